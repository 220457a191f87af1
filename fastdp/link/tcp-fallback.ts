/**
 * Decides when a link sends its datagrams over the TCP session instead of UDP. This is a sans-IO
 * state machine.
 * Source: docs/protocol.md 9.8.
 *
 * Each end reports over TCP whether it has a UDP path. The link uses TCP while either end has none,
 * because a firewall that blocks one direction may be noticed by only one end. It does so only
 * while the neighbour responds over TCP, so a path that is completely dead attracts no traffic.
 */
import type { TimerDeadline } from '../../core/clock.js';
import { SocketAddress, type UnderlayPath } from '../../core/socket-address.js';
import type { PeerTrafficCounters } from '../counters.js';
import { LinkControlMessageType, type ReachabilityAction } from './contact-interface.js';

/** Placeholders for the source and path of a datagram on TCP. They are compared by identity. */
export const TCP_SOURCE = new SocketAddress(4, 0, 0);
export const TCP_PATH: UnderlayPath = { remote: TCP_SOURCE, source: null };

/** How long a new link searches for a UDP path before it falls back to TCP. */
const FIRST_DELAY_MS = 2_000;
/** How long the neighbour's other UDP addresses have to reply after the current path has failed. */
const FAILOVER_DELAY_MS = 100;
/** Limits of the probe timeout, which is three times the RTT of the TCP session. */
const MIN_TIMEOUT_MS = 1_000;
const MAX_TIMEOUT_MS = 5_000;

export class TcpFallback {
  readonly #traffic: PeerTrafficCounters;
  readonly #send: (action: ReachabilityAction) => void;
  #isLocalUdpDown = false;
  #isRemoteUdpDown = false;
  #isResponsive = false;
  #fallBackAtMs = Number.POSITIVE_INFINITY;
  #timeoutAtMs = Number.POSITIVE_INFINITY;
  /** The time at which the oldest unanswered probe was sent, or null if there is none. */
  #probedMs: number | null = null;
  #roundTripMs = 0;
  #framesSent = 0;
  /** Whether datagrams have arrived over TCP since the last call to `watch`. */
  #hasReceived = false;

  /** @param send Queues a control message for the neighbour. */
  constructor(traffic: PeerTrafficCounters, send: (action: ReachabilityAction) => void) {
    this.#traffic = traffic;
    this.#send = send;
  }

  /** Whether datagrams must be sent over TCP. */
  get isInUse(): boolean {
    return this.#isResponsive && this.#isNeeded;
  }

  start(nowMs: number): void {
    this.#fallBackAtMs = nowMs + FIRST_DELAY_MS;
  }

  handleUdpDown(nowMs: number): void {
    this.#fallBackAtMs = nowMs + FAILOVER_DELAY_MS;
  }

  handleUdpUp(): void {
    this.#fallBackAtMs = Number.POSITIVE_INFINITY;
    if (!this.#isLocalUdpDown) return;
    this.#isLocalUdpDown = false;
    this.#sendState(LinkControlMessageType.tcpReport);
  }

  /** Handles a control message with an untrusted payload. Unknown tags are ignored. */
  handleControl(subTag: number, data: Uint8Array, nowMs: number): void {
    const { tcpProbe, tcpReport } = LinkControlMessageType;
    if ((subTag !== tcpProbe && subTag !== tcpReport) || data.length === 0) return;
    this.#isRemoteUdpDown = data[0] === 1;
    this.#noteResponse(nowMs);
    if (subTag === tcpProbe) this.#sendState(tcpReport);
  }

  /** Records that datagrams have arrived over TCP. */
  handleDatagrams(nowMs: number): void {
    this.#hasReceived = true;
    if (this.#isResponsive) this.#noteResponse(nowMs);
  }

  /** Probes a silent neighbour. Call this periodically while any link carries frames. */
  watch(nowMs: number): void {
    const isSending = this.#traffic.framesSent !== this.#framesSent;
    const hasReceived = this.#hasReceived;
    this.#framesSent = this.#traffic.framesSent;
    this.#hasReceived = false;
    if (!this.isInUse) return;
    if (isSending && !hasReceived && this.#probedMs === null) this.#probe(nowMs);
    // Acknowledge a one-way stream, because the sender's probes may be queued behind its frames.
    if (hasReceived && !isSending) this.#sendState(LinkControlMessageType.tcpReport);
  }

  nextTimeout(): TimerDeadline | null {
    const atMs = Math.min(this.#fallBackAtMs, this.#timeoutAtMs);
    return atMs === Number.POSITIVE_INFINITY ? null : { atMs, reason: 'tcp-fallback' };
  }

  handleTimeout(nowMs: number): void {
    if (nowMs >= this.#timeoutAtMs) {
      this.#timeoutAtMs = Number.POSITIVE_INFINITY;
      this.#isResponsive = false;
      if (this.#isNeeded) this.#probe(nowMs);
    }
    if (nowMs >= this.#fallBackAtMs) {
      this.#fallBackAtMs = Number.POSITIVE_INFINITY;
      // A response from before the UDP failure does not show that TCP still works.
      this.#isResponsive = this.isInUse;
      this.#isLocalUdpDown = true;
      this.#probe(nowMs);
    }
  }

  get #isNeeded(): boolean {
    return this.#isLocalUdpDown || this.#isRemoteUdpDown;
  }

  #noteResponse(nowMs: number): void {
    if (this.#probedMs !== null) {
      const sampleMs = Math.min(nowMs - this.#probedMs, MAX_TIMEOUT_MS);
      this.#roundTripMs = Math.max(sampleMs, this.#roundTripMs / 2);
    }
    this.#probedMs = null;
    this.#timeoutAtMs = Number.POSITIVE_INFINITY;
    this.#isResponsive = true;
  }

  #probe(nowMs: number): void {
    this.#probedMs ??= nowMs;
    const timeoutMs = Math.min(Math.max(MIN_TIMEOUT_MS, 3 * this.#roundTripMs), MAX_TIMEOUT_MS);
    this.#timeoutAtMs = nowMs + timeoutMs;
    this.#sendState(LinkControlMessageType.tcpProbe);
  }

  #sendState(subTag: number): void {
    this.#send({ type: 'control', subTag, data: Uint8Array.of(this.#isLocalUdpDown ? 1 : 0) });
  }
}
