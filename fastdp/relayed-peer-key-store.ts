/**
 * Holds the end-to-end keys for peers that are reached through relays, and the frames that are
 * waiting for a key. A key is requested when the first frame is sent to a peer, and is renewed
 * every three minutes while there is traffic. A peer's keys are wiped after five minutes without
 * traffic.
 */
import type { AeadCiphers } from '../lib/core/crypto/datagram-ciphers.ts';
import type { PeerName } from '../lib/core/peer-name.ts';
import { TokenBucket } from '../lib/core/rate-limits.ts';
import type { PairKey } from '../mesh/transport/overlay-transport.ts';
import type { DataPlaneCounters } from './counters.ts';
import { DropReason } from './drop-reason.ts';
import { PairKeyring } from './keys/peer-pair-keyring.ts';
import type { FrameBytes } from './packet/frame.ts';

/** Maximum number of peers with end-to-end keys. The least recently used peer is evicted. */
const MAX_PAIRS = 1024;
const SILENCE_MS = 5 * 60_000;
const EXPIRY_SCAN_INTERVAL_MS = 30_000;
/** Maximum number of frames waiting for a key, per peer and in total. */
const MAX_WAITING_EACH = 64;
const MAX_WAITING = 1024;
/**
 * How long a frame waits for a key. Linux queues packets for the same time during ARP resolution.
 */
const WAIT_MS = 3_000;
const KEY_REQUEST_INTERVAL_MS = 1_000;
/**
 * This host starts a key exchange when it receives an encrypted frame for which it has no key, for
 * example after a restart. These exchanges are rate-limited, because the frame's source peer could
 * be spoofed.
 */
const UNKNOWN_PEER_LIMIT = { capacity: 16, refillMs: 100 };
/**
 * How long GSO frames are sent as segments after a relay's first report. The pause is short,
 * because a transfer's hops allow pieces at slightly different times. Each further one is doubled.
 */
const FIRST_SEGMENTS_PAUSE_MS = 1_000;

export interface RelayedPeerKeyState {
  readonly keys: PairKeyring;
  /** The MTU of the relayed path, as reported by a relay. It is reset at the next rekey. */
  mtu: number;
  /** The time until which GSO frames are not sealed whole, because of a relay's report. */
  segmentsUntilMs: number;
  /** The duration of the next such pause. It is reset at the next rekey. */
  nextPauseMs: number;
  usedAtMs: number;
  keyRequestedAtMs: number;
  /**
   * Frames that are waiting for an encryption key, oldest first. Holds at most MAX_WAITING_EACH
   * frames.
   */
  waitingFrames: WaitingFrame[];
}

interface WaitingFrame {
  readonly bytes: Uint8Array;
  readonly untilMs: number;
}

export interface RelayedPeerKeyStoreDeps extends AeadCiphers {
  readonly counters: DataPlaneCounters;
  /** Called to request a key for a peer, normally at most once per second. */
  readonly onKeyNeeded: (peer: PeerName) => void;
}

export class RelayedPeerKeyStore {
  /** Called when a peer's key becomes usable, so that the waiting frames can be sent. */
  onKeyReady: (peer: PeerName) => void = () => {};
  readonly #localPeer: PeerName;
  readonly #deps: RelayedPeerKeyStoreDeps;
  /** The end-to-end encryption state for each peer. Holds at most MAX_PAIRS entries. */
  readonly #stateByPeer = new Map<PeerName, RelayedPeerKeyState>();
  /** Total number of frames waiting for a key. */
  #waitingFrameCount = 0;
  /** The time at which the oldest waiting frame expires. */
  #dropWaitingAtMs = Number.POSITIVE_INFINITY;
  readonly #unknownPeerLimit = new TokenBucket(UNKNOWN_PEER_LIMIT, 0);
  #expiryScanAtMs: number | null = null;

  constructor(options: { readonly localPeer: PeerName }, deps: RelayedPeerKeyStoreDeps) {
    this.#localPeer = options.localPeer;
    this.#deps = deps;
  }

  install(peer: PeerName, key: PairKey, nowMs: number): void {
    const pair = this.#findOrAddState(peer, nowMs);
    pair.keys.install(key, nowMs);
    pair.mtu = Number.POSITIVE_INFINITY;
    pair.nextPauseMs = FIRST_SEGMENTS_PAUSE_MS;
    if (key.isReady) this.onKeyReady(peer);
  }

  /**
   * Handles a relay's report that a frame was too big for its next hop: lowers the path's MTU, and
   * pauses whole GSO frames. Does nothing if the peer has no key state.
   */
  setRelayedPathMtu(peer: PeerName, mtu: number, nowMs: number): void {
    const pair = this.#stateByPeer.get(peer);
    if (pair === undefined) return;
    pair.mtu = Math.min(pair.mtu, mtu);
    if (nowMs < pair.segmentsUntilMs) return;
    pair.segmentsUntilMs = nowMs + pair.nextPauseMs;
    pair.nextPauseMs *= 2;
  }

  /**
   * Returns the key state for encrypting a frame to a peer, or null if there is no usable key.
   * Requests a new key if one is due.
   */
  findSealingState(peer: PeerName, nowMs: number): RelayedPeerKeyState | null {
    const pair = this.#findOrAddState(peer, nowMs);
    if (pair.keys.isRekeyDue(nowMs)) this.#requestKey(peer, pair, nowMs);
    return pair.keys.canSeal ? pair : null;
  }

  /**
   * Queues a copy of a frame until a key is available. Call this only if the peer has no usable
   * key.
   */
  queueUntilKeyed(
    peer: PeerName,
    { buffer, offset, bytes }: FrameBytes,
    nowMs: number,
  ): DropReason {
    const { waitingFrames } = this.#findOrAddState(peer, nowMs);
    if (waitingFrames.length >= MAX_WAITING_EACH || this.#waitingFrameCount >= MAX_WAITING) {
      return DropReason.noPairKey;
    }
    const untilMs = nowMs + WAIT_MS;
    waitingFrames.push({ bytes: buffer.slice(offset, offset + bytes), untilMs });
    this.#waitingFrameCount += 1;
    this.#dropWaitingAtMs = Math.min(this.#dropWaitingAtMs, untilMs);
    return DropReason.none;
  }

  /** Returns the peers for which frames are waiting. */
  waitingPeers(): readonly PeerName[] {
    if (this.#waitingFrameCount === 0) return [];
    return [...this.#stateByPeer]
      .filter(([, { waitingFrames }]) => waitingFrames.length > 0)
      .map(([peer]) => peer);
  }

  /** Removes and returns the frames waiting for a peer's key, oldest first. */
  takeWaitingFrames(peer: PeerName): readonly Uint8Array[] {
    const pair = this.#stateByPeer.get(peer);
    if (pair === undefined || pair.waitingFrames.length === 0) return [];
    const taken = pair.waitingFrames;
    pair.waitingFrames = [];
    this.#waitingFrameCount -= taken.length;
    return taken.map(({ bytes }) => bytes);
  }

  /** Decrypts a sealed frame in place. Returns `none`, `epochUnknown`, `replayed` or `forged`. */
  open(
    peer: PeerName,
    buffer: Uint8Array,
    offset: number,
    bytes: number,
    nowMs: number,
  ): DropReason {
    const pair = this.#stateByPeer.get(peer);
    if (pair === undefined) {
      if (this.#unknownPeerLimit.tryTake(nowMs)) this.#deps.onKeyNeeded(peer);
      return DropReason.epochUnknown;
    }
    const couldSeal = pair.keys.canSeal;
    const reason = pair.keys.open(buffer, offset, bytes, nowMs);
    if (reason === DropReason.none) {
      pair.usedAtMs = nowMs;
      if (!couldSeal && pair.keys.canSeal) this.onKeyReady(peer);
    }
    if (reason === DropReason.epochUnknown || pair.keys.isRekeyDue(nowMs)) {
      this.#requestKey(peer, pair, nowMs);
    }
    return reason;
  }

  forget(peer: PeerName): void {
    this.#stateByPeer.get(peer)?.keys.destroy();
    this.#waitingFrameCount -= this.#stateByPeer.get(peer)?.waitingFrames.length ?? 0;
    this.#stateByPeer.delete(peer);
  }

  nextTimeoutMs(): number {
    return this.#waitingFrameCount > 0 ? this.#dropWaitingAtMs : (this.#expiryScanAtMs ?? Infinity);
  }

  handleTimeout(nowMs: number): void {
    if (nowMs >= this.#dropWaitingAtMs) this.#dropExpiredFrames(nowMs);
    if (this.#expiryScanAtMs === null || nowMs < this.#expiryScanAtMs) return;
    for (const [peer, { keys, usedAtMs }] of this.#stateByPeer) {
      if (nowMs - usedAtMs >= SILENCE_MS) this.forget(peer);
      else keys.handleTimeout(nowMs);
    }
    this.#expiryScanAtMs = this.#stateByPeer.size === 0 ? null : nowMs + EXPIRY_SCAN_INTERVAL_MS;
  }

  #findOrAddState(peer: PeerName, nowMs: number): RelayedPeerKeyState {
    const known = this.#stateByPeer.get(peer);
    if (known !== undefined) {
      known.usedAtMs = nowMs;
      return known;
    }
    if (this.#stateByPeer.size >= MAX_PAIRS) this.#forgetOldest();
    const keys = new PairKeyring({ localPeer: this.#localPeer, remotePeer: peer }, this.#deps);
    const times = { usedAtMs: nowMs, keyRequestedAtMs: Number.NEGATIVE_INFINITY };
    const pair: RelayedPeerKeyState = {
      keys,
      mtu: Number.POSITIVE_INFINITY,
      segmentsUntilMs: 0,
      nextPauseMs: FIRST_SEGMENTS_PAUSE_MS,
      ...times,
      waitingFrames: [],
    };
    this.#stateByPeer.set(peer, pair);
    this.#expiryScanAtMs ??= nowMs + EXPIRY_SCAN_INTERVAL_MS;
    return pair;
  }

  #forgetOldest(): void {
    let oldest: PeerName | null = null;
    let oldestMs = Number.POSITIVE_INFINITY;
    for (const [peer, { usedAtMs }] of this.#stateByPeer) {
      if (usedAtMs >= oldestMs) continue;
      oldest = peer;
      oldestMs = usedAtMs;
    }
    if (oldest !== null) this.forget(oldest);
  }

  #requestKey(peer: PeerName, pair: RelayedPeerKeyState, nowMs: number): void {
    if (nowMs - pair.keyRequestedAtMs < KEY_REQUEST_INTERVAL_MS) return;
    pair.keyRequestedAtMs = nowMs;
    this.#deps.onKeyNeeded(peer);
  }

  #dropExpiredFrames(nowMs: number): void {
    this.#dropWaitingAtMs = Number.POSITIVE_INFINITY;
    for (const { waitingFrames } of this.#stateByPeer.values()) {
      while (waitingFrames.length > 0 && (waitingFrames[0] as WaitingFrame).untilMs <= nowMs) {
        waitingFrames.shift();
        this.#waitingFrameCount -= 1;
        this.#deps.counters.countDrop(DropReason.noPairKey);
      }
      this.#dropWaitingAtMs = Math.min(
        this.#dropWaitingAtMs,
        waitingFrames[0]?.untilMs ?? Number.POSITIVE_INFINITY,
      );
    }
  }
}
