/**
 * The range handshake with one peer: its state, the function that decides the next state, and the
 * sequence numbers and timers of its messages. Only `RangeHandshakeManager` changes a handshake,
 * and all other code gets a `PeerHandshakeView`.
 *
 *    unasked ── sent ──> waiting ── timer ──> expired       Allocation pauses in the states
 *       ^                   │                    │          `unasked` and `waiting`. A reset leads
 *       │               confirmed            confirmed      from any state to `unasked`.
 *       │                   v                    │
 *       └─ unconfirmed ─ confirmed <─────────────┘
 */
import { nextBackoffMs } from '../../lib/core/backoff.ts';
import type { RangeHandshakeMessage } from './message-codec.ts';

export const HANDSHAKE_BACKOFF = { firstMs: 50, maxMs: 2_000 };
/**
 * How long to wait for a peer's first IPAM message. A peer never sends one if it has IPAM disabled,
 * or if it is a legacy peer without a ring.
 */
export const FIRST_IPAM_MESSAGE_TIMEOUT_MS = 5_000;
/**
 * How long to wait for a v3 peer to confirm that the local peer owns its address ranges. A dead
 * peer is removed from the topology well before this timeout expires.
 */
const CONFIRM_TIMEOUT_MS = 60_000;

type HandshakeState =
  /** The request has not been sent yet, so the peer cannot time out. */
  | { readonly kind: 'unasked' }
  | { readonly kind: 'waiting'; readonly sinceMs: number }
  /** The peer has promised not to allocate from the local ranges. */
  | { readonly kind: 'confirmed' }
  /** The wait has ended without a promise. A silent peer could have voted, but sent nothing. */
  | { readonly kind: 'expired'; readonly sinceMs: number; readonly isSilent: boolean };

export type HandshakeEvent =
  /** The peer has connected, or a new epoch has begun. */
  | 'reset'
  /** A handshake message or a ping has been sent to the peer. */
  | 'sent'
  | 'timer'
  /** The peer has echoed the local epoch, or is a legacy peer and has sent gossip. */
  | 'confirmed'
  /** The peer's latest message lacks the echo, or its claim contradicts the local one. */
  | 'unconfirmed'
  /** The peer is not in the topology, and such peers have paused allocation for long enough. */
  | 'waived';

/** The facts about a peer that shorten the wait. They are only computed if they matter. */
interface WaitFacts {
  /** Returns whether the peer is a v3 peer in the topology. */
  canReply(): boolean;
  /** Returns whether most owners have confirmed the claim that the peer rejects. */
  isOutvoted(): boolean;
}

/** Returns the state of a handshake after an event. */
export function decideNextState(
  { state, vote }: PeerHandshakeView,
  event: HandshakeEvent,
  { canReply, isOutvoted }: WaitFacts,
  nowMs: number,
): HandshakeState {
  const hasTimedOut = (sinceMs: number): boolean =>
    nowMs - sinceMs >= FIRST_IPAM_MESSAGE_TIMEOUT_MS &&
    (nowMs - sinceMs >= CONFIRM_TIMEOUT_MS || !canReply() || isOutvoted());
  switch (event) {
    case 'reset':
      return { kind: 'unasked' };
    case 'sent':
      return state.kind === 'unasked' ? { kind: 'waiting', sinceMs: nowMs } : state;
    case 'timer':
      if (state.kind !== 'waiting' || !hasTimedOut(state.sinceMs)) return state;
      return { kind: 'expired', sinceMs: state.sinceMs, isSilent: vote === 'none' && canReply() };
    case 'confirmed':
      return { kind: 'confirmed' };
    case 'unconfirmed':
      if (state.kind === 'confirmed') return { kind: 'unasked' };
      if (state.kind !== 'expired') return state;
      // A wait that was cut short resumes if the reason no longer applies.
      if (!hasTimedOut(state.sinceMs)) return { kind: 'waiting', sinceMs: state.sinceMs };
      return { ...state, isSilent: false };
    case 'waived':
      return { kind: 'expired', sinceMs: nowMs - waitedMs(state, nowMs), isSilent: false };
  }
}

/** Returns how long the peer has left the request for its confirmation unfulfilled. */
export function waitedMs(state: HandshakeState | undefined, nowMs: number): number {
  return state !== undefined && 'sinceMs' in state ? nowMs - state.sinceMs : 0;
}

export type PeerHandshakeView = Readonly<
  Pick<PeerHandshake, 'state' | 'vote' | 'remoteEpoch' | 'acknowledgedSequence'>
>;

/** What the last handshake message to the peer contained. */
interface SentMessage {
  readonly sequenceNumber: bigint;
  readonly claimVersion: bigint;
  /** Whether the message declined to confirm the peer's claim. */
  readonly isRefusal: boolean;
}

export class PeerHandshake {
  state: HandshakeState = { kind: 'unasked' };
  /**
   * A v3 peer's opinion of the local range claim in the current epoch, which settles disputes.
   * Unlike a confirmation, it survives a message that does not refer to that epoch.
   */
  vote: 'none' | 'agrees' | 'rejects' = 'none';

  /** The epoch in the peer's latest message, or 0 if it has sent none. Echoing it confirms. */
  remoteEpoch = 0n;
  lastReceivedSequence = 0n;
  /** The highest local sequence number that the peer has acknowledged. */
  acknowledgedSequence = 0n;
  lastSent: SentMessage = { sequenceNumber: 0n, claimVersion: 0n, isRefusal: false };
  /** The sequence number of the first message of the local epoch, or null if none has been sent. */
  firstSequenceOfEpoch: bigint | null = null;
  /** A summary of the last message, used to avoid sending the same contents in quick succession. */
  #lastSentSummary = '';

  heardAtMs = Number.NEGATIVE_INFINITY;
  sentAtMs = Number.NEGATIVE_INFINITY;
  repeatAtMs: number;
  #backoffMs = HANDSHAKE_BACKOFF.firstMs;

  constructor(nowMs: number) {
    this.repeatAtMs = nowMs;
  }

  /**
   * Returns whether a message is older than one already received, and acknowledges nothing new. The
   * second condition keeps one forged, high sequence number from blocking all genuine messages.
   */
  isStale(message: RangeHandshakeMessage): boolean {
    return (
      message.number < this.lastReceivedSequence &&
      this.#acknowledgedBy(message) <= this.acknowledgedSequence
    );
  }

  /** Returns whether a message with this summary has only just been sent. */
  isRepetition(summarise: () => string, nowMs: number): boolean {
    return nowMs - this.sentAtMs < this.#backoffMs / 2 && this.#lastSentSummary === summarise();
  }

  /** Forgets the sequence numbers and the epoch of the peer's previous router process. */
  noteRestart(): void {
    this.remoteEpoch = 0n;
    this.lastReceivedSequence = 0n;
    this.acknowledgedSequence = 0n;
  }

  /**
   * Records a message's sequence numbers and vote.
   * @param isConsistent Whether the claim in the message is compatible with the local claim.
   */
  receive(message: RangeHandshakeMessage, localEpoch: bigint, isConsistent: boolean): void {
    const acknowledged = this.#acknowledgedBy(message);
    if (message.epoch !== this.remoteEpoch) this.resetBackoff();
    this.remoteEpoch = message.epoch;
    this.lastReceivedSequence = message.number;
    if (acknowledged > this.acknowledgedSequence) this.acknowledgedSequence = acknowledged;
    if (message.confirms === localEpoch) this.vote = isConsistent ? 'agrees' : 'rejects';
    else if (this.firstSequenceOfEpoch !== null && acknowledged >= this.firstSequenceOfEpoch)
      this.vote = 'rejects';
  }

  /** Prepares the first message of a local epoch. */
  beginEpoch(): void {
    this.firstSequenceOfEpoch = null;
    this.resetBackoff();
  }

  /** Starts the timers. Call this for each handshake message or ping to the peer. */
  startTimers(nowMs: number): void {
    this.sentAtMs = nowMs;
    this.repeatAtMs = nowMs + this.#backoffMs;
    this.#backoffMs = nextBackoffMs(HANDSHAKE_BACKOFF, this.#backoffMs);
  }

  noteSent(
    { number: sequenceNumber, claim, confirms }: RangeHandshakeMessage,
    summary: string,
  ): void {
    const isRefusal = confirms === 0n && this.remoteEpoch !== 0n;
    this.lastSent = { sequenceNumber, claimVersion: claim.version, isRefusal };
    this.firstSequenceOfEpoch ??= sequenceNumber;
    this.#lastSentSummary = summary;
  }

  /** Ignores the acknowledgement of a number that was never sent, which predates a restart. */
  #acknowledgedBy({ answers }: RangeHandshakeMessage): bigint {
    return answers <= this.lastSent.sequenceNumber ? answers : 0n;
  }

  /** Resets the backoff and duplicate suppression, so that the next message is sent promptly. */
  resetBackoff(): void {
    this.#backoffMs = HANDSHAKE_BACKOFF.firstMs;
    this.#lastSentSummary = '';
  }
}
