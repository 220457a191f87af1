/**
 * The state machine of the link to one neighbour, without sockets: whether it can be reached, what
 * size of datagrams passes, and control messages about both. The data plane passes to it what
 * arrives, and performs the actions of `pollAction`.
 * Source: docs/reference/wire-protocol.md 10.1, 10.6, 10.7, 9.4.
 *
 *   prepared ──confirm──▶ probing ──each end hears the other──▶ established
 *                         │   ▲──────── one no longer does ────────┘
 *                         └──────── 60 s in vain ──────▶ failed
 *
 * Send errors other than "message too long" do not end the connection as they do in the original: a
 * neighbour that restarts answers with ECONNREFUSED for a moment, and a route may be missing for a
 * second. Only silence ends it.
 */
import { earliest, type Timeout } from '../../core/clock.js';
import type { Family } from '../../core/ip.js';
import { TokenBucket } from '../../core/rate-limit.js';
import type { SocketAddress, Way } from '../../core/socket-address.js';
import type { DataCipher, OverlayAttributes } from '../../mesh/overlay.js';
import { FRAGMENTATION_TEST_FRAME_BYTES, tunnelOverheadBytes } from '../packet/datagram-layout.js';
import {
  type Contact,
  type ContactAction,
  type ContactOptions,
  ControlTag,
} from './contact-interface.js';
import { OriginalHeartbeats } from './legacy/heartbeats.js';
import { PathFailover } from './path-failover.js';
import { PathMtu } from './pmtu.js';

const HEARTBEAT_TIMEOUT_MS = 60_000;
/** A path that works is established long before, also while a router is busy starting. */
export const DOUBT_MS = 10_000;
/** While frames flow. */
const FRAGMENTATION_TEST_INTERVAL_MS = 5 * 60_000;
/** Answers to path tests: a sweep needs 24 at once, the original's search 8. */
const TEST_ANSWER_BURST = 64;
const TEST_ANSWER_REFILL_MS = 10;
/** More than the largest packet that passes whole: two fragments. */
const FRAGMENTED_BYTES = 100;

export type LinkState = 'prepared' | 'probing' | 'established' | 'failed';

export type LinkAction =
  | ContactAction
  /** A special frame of zeros. */
  | { readonly type: 'send-test'; readonly frameBytes: number; readonly df: boolean }
  /** The same without the don't-fragment bit, marked for a router of ours. */
  | { readonly type: 'test-fragments'; readonly frameBytes: number }
  | { readonly type: 'established' }
  /** The path does not work in both directions, or no longer; it goes on trying. */
  | { readonly type: 'held'; readonly reason: string }
  | {
      readonly type: 'attributes';
      readonly attributes: OverlayAttributes;
      /** Of the underlay, in bytes of IP packet. */
      readonly pathMtu: number;
    }
  | { readonly type: 'failed'; readonly code: string; readonly reason: string };

export interface LinkLifecycleOptions extends ContactOptions {
  /** The connection's identity that heartbeats must show. */
  readonly connectionUid: bigint;
  readonly cipher: DataCipher;
  /** The other end is a router of this project. */
  readonly isOurs: boolean;
  /** See `OverlayPeering`. */
  readonly isPinned?: boolean;
}

export class LinkLifecycle {
  readonly #options: LinkLifecycleOptions;
  readonly #uidHigh: number;
  readonly #uidLow: number;
  readonly #contact: Contact;
  readonly #pmtu: PathMtu;
  #family: Family;
  #state: LinkState = 'prepared';
  #doubtAtMs: number | null = null;
  /** The reason given last. */
  #doubt = '';
  #stackFragmentationTrusted = false;
  #failAtMs: number | null = null;
  #fragmentationTestAtMs: number | null = null;
  /** At the last test of fragmentation. */
  #framesSent = 0;
  /** Overlay MTU reported last; 0 before the first report. */
  #shownMtu = 0;
  #testAnswers: TokenBucket | null = null;
  /** Drained after every input, so BOUNDED by what one input yields. */
  readonly #actions: LinkAction[] = [];

  constructor(options: LinkLifecycleOptions) {
    const { connectionUid, cipher, remote, isOurs } = options;
    this.#options = options;
    this.#uidHigh = Number(connectionUid >> 32n);
    this.#uidLow = Number(connectionUid & 0xffff_ffffn);
    this.#contact = isOurs ? new PathFailover(options) : new OriginalHeartbeats(options);
    const { family } = remote;
    this.#family = family;
    this.#pmtu = new PathMtu({ family, overheadBytes: tunnelOverheadBytes(cipher, family) });
  }

  get state(): LinkState {
    return this.#state;
  }

  /** null while the neighbour's port is unknown; nothing can be sent then. */
  get way(): Way | null {
    return this.#contact.way;
  }

  get mtu(): number {
    return this.#pmtu.mtu;
  }

  get mtuKnown(): boolean {
    return this.#pmtu.known;
  }

  get maxPayloadBytes(): number {
    return this.#pmtu.maxPayloadBytes;
  }

  /** Large datagrams may be left to the IP stack to fragment; both ends have seen it work. */
  get stackFragmentationTrusted(): boolean {
    return this.#stackFragmentationTrusted;
  }

  /**
   * Datagrams that may be fragmented are even if they would fit: with IPv6 it happens here, and the
   * fragments have to pass any link.
   */
  get fragmentsEarly(): boolean {
    return this.#family === 6 && this.#pmtu.known;
  }

  get uidHigh(): number {
    return this.#uidHigh;
  }

  get uidLow(): number {
    return this.#uidLow;
  }

  /** The connection is part of the topology: heartbeats may start. */
  confirm(nowMs: number): void {
    if (this.#state !== 'prepared') return;
    this.#state = 'probing';
    this.#doubtAtMs = nowMs + DOUBT_MS;
    this.#startDeadline(nowMs);
    this.#testAnswers = new TokenBucket(
      { capacity: TEST_ANSWER_BURST, refillMs: TEST_ANSWER_REFILL_MS },
      nowMs,
    );
    this.#contact.start(nowMs);
    this.#collect(nowMs);
  }

  /**
   * A heartbeat, or a question or answer of our own routers.
   * @param from address of the datagram
   * @returns false if it belongs to another connection, or comes from where frames must not go
   */
  handleContact(
    frameBytes: number,
    uidHigh: number,
    uidLow: number,
    from: SocketAddress,
    nowMs: number,
  ): boolean {
    if (uidHigh !== this.#uidHigh || uidLow !== this.#uidLow) return false;
    const { remote, others = [], isPinned } = this.#options;
    const isKnown = [remote, ...others].some(({ family }) => family === from.family);
    if (!isKnown || (isPinned === true && !from.hasSameIp(remote))) return false;
    if (!this.#isLive()) return true;
    if (this.#failAtMs !== null) this.#failAtMs = nowMs + HEARTBEAT_TIMEOUT_MS;
    this.#contact.handleFrame(frameBytes, from, nowMs);
    this.#collect(nowMs);
    return true;
  }

  /** A datagram came from another port than heartbeats do. */
  handleOtherPort(from: SocketAddress, nowMs: number): void {
    if (this.#state !== 'established') return;
    this.#contact.handleOtherPort(from, nowMs);
    this.#collect(nowMs);
  }

  /** @returns false if the peer sends more tests than are worth answering. */
  handleFragmentationTest(nowMs: number): boolean {
    if (!this.#isLive()) return true;
    if (this.#testAnswers?.tryTake(nowMs) !== true) return false;
    this.#control(ControlTag.fragmentationReceived, new Uint8Array(0));
    return true;
  }

  /** @param mtu length of the test frame without its Ethernet header, 1 to 65 521. */
  handleMtuTest(mtu: number, nowMs: number): boolean {
    // 0 would crash the search of an original router, so it is never sent.
    if (!this.#isLive() || mtu === 0) return true;
    if (this.#testAnswers?.tryTake(nowMs) !== true) return false;
    this.#control(ControlTag.mtuVerified, new Uint8Array([mtu >>> 8, mtu & 0xff]));
    return true;
  }

  /** A control message of the neighbour's overlay. Any content; the unknown is ignored. */
  handleControl(subTag: number, data: Uint8Array, nowMs: number): void {
    if (!this.#isLive()) return;
    if (subTag === ControlTag.fragmentationReceived) {
      if (this.#fragmentationTestAtMs !== null) this.#stackFragmentationTrusted = true;
    } else if (subTag === ControlTag.mtuVerified && data.length >= 2) {
      const mtu = ((data[0] as number) << 8) | (data[1] as number);
      if (mtu !== 0) this.#pmtu.handleVerified(mtu, nowMs);
    }
    this.#contact.handleControl(subTag, data, nowMs);
    this.#collect(nowMs);
  }

  /** The system refused a DF datagram because of its size. */
  handleTooBig(pathMtuBytes: number, nowMs: number): void {
    if (!this.#isLive()) return;
    this.#pmtu.handleTooBig(pathMtuBytes, nowMs);
    this.#collect(nowMs);
  }

  /** Packets, or large ones, may no longer arrive. */
  handleDoubt(nowMs: number): void {
    if (this.#state !== 'established') return;
    this.#contact.doubt?.(nowMs);
    this.#pmtu.handleDoubt(nowMs);
    this.#collect(nowMs);
  }

  /** Called for each large DF datagram; costs nothing. */
  noteLargeTraffic(): void {
    this.#pmtu.noteLargeTraffic();
  }

  /** To be called every WATCH_MS while frames flow on any link. */
  watch(nowMs: number): void {
    if (this.#state !== 'established') return;
    this.#contact.watch(nowMs);
    this.#collect(nowMs);
  }

  nextTimeout(): Timeout | null {
    if (!this.#isLive()) return null;
    let next = earliest(this.#pmtu.nextTimeout(), this.#contact.nextTimeout());
    next = earliest(next, timeoutAt(this.#fragmentationTestAtMs, 'fragmentation-test'));
    next = earliest(next, timeoutAt(this.#doubtAtMs, 'path-in-doubt'));
    return earliest(next, timeoutAt(this.#failAtMs, 'heartbeat-timeout'));
  }

  handleTimeout(nowMs: number): void {
    if (!this.#isLive()) return;
    if (this.#failAtMs !== null && nowMs >= this.#failAtMs) {
      this.#state = 'failed';
      const reason = `${this.#contact.fault} (tried for ${HEARTBEAT_TIMEOUT_MS / 1000} s)`;
      this.#actions.push({ type: 'failed', code: 'heartbeat-timeout', reason });
      return;
    }
    this.#contact.handleTimeout(nowMs);
    if (this.#doubtAtMs !== null && nowMs >= this.#doubtAtMs) this.#tellDoubt(nowMs);
    if (this.#fragmentationTestAtMs !== null && nowMs >= this.#fragmentationTestAtMs) {
      this.#testFragmentation(nowMs);
    }
    this.#pmtu.handleTimeout(nowMs);
    this.#collect(nowMs);
  }

  pollAction(): LinkAction | null {
    return this.#actions.shift() ?? null;
  }

  #isLive(): boolean {
    return this.#state === 'probing' || this.#state === 'established';
  }

  #establish(nowMs: number): void {
    this.#state = 'established';
    this.#doubtAtMs = null;
    // The original gives up 60 s after the last heartbeat.
    if (this.#options.isOurs) this.#failAtMs = null;
    this.#doubt = '';
    if (this.#options.isDirect !== true) this.#actions.push({ type: 'established' });
    if (!this.#options.isOurs) this.#sendFragmentationTest(nowMs);
    this.#pmtu.start(nowMs);
    // After an interruption the path may be another one.
    this.#pmtu.handlePathChange(nowMs);
  }

  /** The path has stopped working in one direction at least. */
  #hold(nowMs: number): void {
    this.#state = 'probing';
    this.#startDeadline(nowMs);
    this.#tellDoubt(nowMs);
  }

  #startDeadline(nowMs: number): void {
    if (this.#options.isOptional !== true) this.#failAtMs ??= nowMs + HEARTBEAT_TIMEOUT_MS;
  }

  #tellDoubt(nowMs: number): void {
    this.#doubtAtMs = nowMs + DOUBT_MS;
    const reason = this.#contact.fault;
    if (reason === this.#doubt) return;
    this.#doubt = reason;
    this.#actions.push({ type: 'held', reason });
  }

  /** Without frames, nobody would notice a difference. */
  #testFragmentation(nowMs: number): void {
    const { framesSent } = this.#options.traffic;
    if (framesSent === this.#framesSent && this.#stackFragmentationTrusted) {
      this.#fragmentationTestAtMs = nowMs + FRAGMENTATION_TEST_INTERVAL_MS;
    } else this.#sendFragmentationTest(nowMs);
  }

  /**
   * Fragmentation is not used until the answer arrives, so that a path that drops fragments is
   * noticed.
   */
  #sendFragmentationTest(nowMs: number): void {
    this.#framesSent = this.#options.traffic.framesSent;
    this.#stackFragmentationTrusted = false;
    this.#fragmentationTestAtMs = nowMs + FRAGMENTATION_TEST_INTERVAL_MS;
    const { isOurs } = this.#options;
    const frameBytes = Math.min(this.mtu + FRAGMENTED_BYTES, FRAGMENTATION_TEST_FRAME_BYTES);
    this.#actions.push(
      isOurs
        ? { type: 'test-fragments', frameBytes }
        : { type: 'send-test', frameBytes: FRAGMENTATION_TEST_FRAME_BYTES, df: false },
    );
  }

  #control(subTag: number, data: Uint8Array): void {
    this.#actions.push({ type: 'control', subTag, data });
  }

  /** Takes results from the contact, and tests and results from the path MTU search. */
  #collect(nowMs: number): void {
    const contact = this.#contact;
    for (let next = contact.pollAction(); next !== null; next = contact.pollAction()) {
      this.#actions.push(next);
    }
    const { cipher } = this.#options;
    const family = contact.way?.remote.family ?? this.#family;
    if (family !== this.#family) {
      this.#family = family;
      this.#pmtu.setFamily(family, tunnelOverheadBytes(cipher, family), nowMs);
    }
    if (contact.works !== (this.#state === 'established')) {
      if (contact.works) this.#establish(nowMs);
      else this.#hold(nowMs);
    }
    for (let bytes = this.#pmtu.pollTest(); bytes !== 0; bytes = this.#pmtu.pollTest()) {
      this.#actions.push({ type: 'send-test', frameBytes: bytes, df: true });
    }
    const mtu = this.#pmtu.pollChange();
    if (mtu === 0) return;
    // The IP stack may still fragment to the old size, which the path now drops.
    const isNew = this.#options.isOurs || mtu < this.#shownMtu;
    if (isNew) this.#sendFragmentationTest(nowMs);
    this.#shownMtu = mtu;
    // Frames come from a way that works already, and wait until this one takes them whole.
    if (this.#options.isDirect === true) this.#actions.push({ type: 'established' });
    this.#actions.push({
      type: 'attributes',
      attributes: attributesOf(cipher, mtu),
      pathMtu: mtu + tunnelOverheadBytes(cipher, family),
    });
  }
}

/** Attributes that the original reports have the same names and values. */
function attributesOf(cipher: DataCipher, mtu: number): OverlayAttributes {
  if (cipher === 'none') return { mtu };
  return cipher === 'nacl' ? { encrypted: true, mtu } : { cipher, encrypted: true, mtu };
}

function timeoutAt(atMs: number | null, reason: string): Timeout | null {
  return atMs === null ? null : { atMs, reason };
}
