/**
 * The progress of the range handshake with one peer: sequence numbers, timers and the peer's
 * answer. Only `RangeHandshakeManager` changes it, and all other code gets a `PeerHandshakeView`.
 */
import { nextBackoffMs } from '../../lib/core/backoff.js';
import type { RangeHandshakeMessage } from './message-codec.js';

export const HANDSHAKE_BACKOFF = { firstMs: 50, maxMs: 2_000 };
/**
 * How long to wait for a peer's first IPAM message. A peer never sends one if it has IPAM disabled,
 * or if it is a legacy peer without a ring.
 */
export const FIRST_IPAM_MESSAGE_TIMEOUT_MS = 5_000;

/** A peer's opinion of the local range claim in the current epoch. */
type RangeClaimVote = 'none' | 'agrees' | 'rejects';

export type PeerHandshakeView = Pick<
  PeerHandshake,
  'vote' | 'hasTimedOut' | 'remoteEpoch' | 'acknowledgedSequence' | 'waitingSinceMs'
>;

/** What the last handshake message to the peer contained. */
interface SentMessage {
  readonly sequenceNumber: bigint;
  readonly claimVersion: bigint;
  /** Whether the message declined to confirm the peer's claim. */
  readonly isRefusal: boolean;
}

export class PeerHandshake {
  #vote: RangeClaimVote = 'none';
  #isConfirmed = false;
  #hasTimedOut = false;

  #remoteEpoch = 0n;
  #lastReceivedSequence = 0n;
  #acknowledgedSequence = 0n;
  #lastSent: SentMessage = { sequenceNumber: 0n, claimVersion: 0n, isRefusal: false };
  /** The sequence number of the first message of the local epoch, or null if none has been sent. */
  #firstSequenceOfEpoch: bigint | null = null;
  /** A summary of the last message, used to avoid sending the same contents in quick succession. */
  #lastSentSummary = '';

  #waitingSinceMs: number;
  #heardAtMs = Number.NEGATIVE_INFINITY;
  #sentAtMs = Number.NEGATIVE_INFINITY;
  #repeatAtMs: number;
  #backoffMs = HANDSHAKE_BACKOFF.firstMs;

  constructor(nowMs: number) {
    this.#waitingSinceMs = nowMs;
    this.#repeatAtMs = nowMs;
  }

  /** The peer's vote, which settles disputes. Only v3 peers vote. */
  get vote(): RangeClaimVote {
    return this.#vote;
  }

  /**
   * Whether the peer has promised not to allocate from the local ranges. Unlike a vote, this is
   * withdrawn by any later message that does not repeat it.
   */
  get isConfirmed(): boolean {
    return this.#isConfirmed;
  }

  /** Whether the wait for a v3 peer has timed out without a vote. */
  get hasTimedOut(): boolean {
    return this.#hasTimedOut;
  }

  /** The epoch in the peer's latest message, or 0 if it has sent none. Echoing it confirms. */
  get remoteEpoch(): bigint {
    return this.#remoteEpoch;
  }

  /** The sequence number of the last message from the peer. */
  get lastReceivedSequence(): bigint {
    return this.#lastReceivedSequence;
  }

  /** The highest local sequence number that the peer has acknowledged. */
  get acknowledgedSequence(): bigint {
    return this.#acknowledgedSequence;
  }

  get lastSent(): SentMessage {
    return this.#lastSent;
  }

  /** Whether the peer has been sent a message in the current local epoch. */
  get wasAsked(): boolean {
    return this.#firstSequenceOfEpoch !== null;
  }

  /**
   * The time at which the wait for the peer's confirmation began. It is Infinity while the request
   * is still queued, so that a peer cannot time out before it is asked.
   */
  get waitingSinceMs(): number {
    return this.#waitingSinceMs;
  }

  get heardAtMs(): number {
    return this.#heardAtMs;
  }

  get sentAtMs(): number {
    return this.#sentAtMs;
  }

  get repeatAtMs(): number {
    return this.#repeatAtMs;
  }

  /**
   * Returns whether a message is older than one already received, and acknowledges nothing new. The
   * second condition keeps one forged, high sequence number from blocking all genuine messages.
   */
  isStale(message: RangeHandshakeMessage): boolean {
    return (
      message.number < this.#lastReceivedSequence &&
      this.#acknowledgedBy(message) <= this.#acknowledgedSequence
    );
  }

  /** Returns whether a message with this summary has only just been sent. */
  isRepetition(summarise: () => string, nowMs: number): boolean {
    return nowMs - this.#sentAtMs < this.#backoffMs / 2 && this.#lastSentSummary === summarise();
  }

  // The following methods record what the peer did.

  noteHeard(nowMs: number): void {
    this.#heardAtMs = nowMs;
  }

  /** Forgets the sequence numbers and the epoch of the peer's previous router process. */
  noteRestart(): void {
    this.#remoteEpoch = 0n;
    this.#lastReceivedSequence = 0n;
    this.#acknowledgedSequence = 0n;
  }

  /** Handles the appearance in the topology of a peer that has already sent a message. */
  noteConnect(nowMs: number): void {
    this.#vote = 'none';
    if (!this.#isConfirmed) this.#waitingSinceMs = Math.max(this.#waitingSinceMs, nowMs);
  }

  /** Counts a claim that contradicts the local claim as a vote against it. */
  noteConflictingClaim(): void {
    this.#vote = 'rejects';
  }

  /**
   * Records a message's sequence numbers and vote.
   * @param isConsistent Whether the claim in the message is compatible with the local claim.
   */
  receive(message: RangeHandshakeMessage, localEpoch: bigint, isConsistent: boolean): void {
    const acknowledged = this.#acknowledgedBy(message);
    if (message.epoch !== this.#remoteEpoch) this.#resetBackoff();
    this.#remoteEpoch = message.epoch;
    this.#lastReceivedSequence = message.number;
    if (acknowledged > this.#acknowledgedSequence) this.#acknowledgedSequence = acknowledged;
    if (message.confirms === localEpoch) this.#vote = isConsistent ? 'agrees' : 'rejects';
    else if (this.#firstSequenceOfEpoch !== null && acknowledged >= this.#firstSequenceOfEpoch)
      this.#vote = 'rejects';
    this.#hasTimedOut = false;
  }

  /** Records whether a v3 peer's latest message confirms. A withdrawal starts a new wait. */
  setConfirmed(isConfirmed: boolean, nowMs: number): void {
    if (!isConfirmed && this.#isConfirmed) this.#waitingSinceMs = nowMs;
    if (isConfirmed && !this.#isConfirmed) this.#resetBackoff();
    this.#isConfirmed = isConfirmed;
  }

  /** Records gossip from a legacy peer, which counts as its confirmation. */
  noteLegacyGossip(): void {
    this.#isConfirmed = true;
  }

  /** @param canReply Whether the peer is a v3 peer in the topology. */
  noteTimeout(canReply: boolean): void {
    this.#hasTimedOut = this.#vote === 'none' && canReply;
  }

  // The following methods record what the local peer did.

  /** Discards the peer's answer, and starts the wait for a new one. */
  discardAnswer(nowMs: number): void {
    this.#vote = 'none';
    this.#isConfirmed = false;
    this.#hasTimedOut = false;
    this.#waitingSinceMs = nowMs;
  }

  /** Prepares the first message of a local epoch. The timeout starts when that message is sent. */
  beginEpoch(): void {
    this.#firstSequenceOfEpoch = null;
    this.#waitingSinceMs = Number.POSITIVE_INFINITY;
    this.#resetBackoff();
  }

  /** Starts the timers. Call this for each handshake message or ping to the peer. */
  startTimers(nowMs: number): void {
    this.#waitingSinceMs = Math.min(this.#waitingSinceMs, nowMs);
    this.#sentAtMs = nowMs;
    this.#repeatAtMs = nowMs + this.#backoffMs;
    this.#backoffMs = nextBackoffMs(HANDSHAKE_BACKOFF, this.#backoffMs);
  }

  postponeRepeat(untilMs: number): void {
    this.#repeatAtMs = Math.max(this.#repeatAtMs, untilMs);
  }

  noteSent(
    { number: sequenceNumber, claim, confirms }: RangeHandshakeMessage,
    summary: string,
  ): void {
    const isRefusal = confirms === 0n && this.#remoteEpoch !== 0n;
    this.#lastSent = { sequenceNumber, claimVersion: claim.version, isRefusal };
    this.#firstSequenceOfEpoch ??= sequenceNumber;
    this.#lastSentSummary = summary;
  }

  /** Ignores the acknowledgement of a number that was never sent, which predates a restart. */
  #acknowledgedBy({ answers }: RangeHandshakeMessage): bigint {
    return answers <= this.#lastSent.sequenceNumber ? answers : 0n;
  }

  /** Resets the backoff and duplicate suppression, so that the next message is sent promptly. */
  #resetBackoff(): void {
    this.#backoffMs = HANDSHAKE_BACKOFF.firstMs;
    this.#lastSentSummary = '';
  }
}
