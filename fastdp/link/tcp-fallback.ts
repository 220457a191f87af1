/**
 * Decides when a link sends its datagrams over the TCP session instead of UDP. This is a sans-IO
 * state machine.
 * Source: spec/protocol.md 9.8.
 *
 * Each end reports over TCP whether its UDP path works. The link falls back to TCP if either end
 * reports a failure, because only one end may notice a firewall that blocks a single direction. The
 * fallback is used only while the neighbour responds over TCP, so that traffic is not routed over a
 * link on which both protocols have failed.
 */
import { SocketAddress, type UnderlayPath } from '../../lib/core/socket-address.ts';
import type { PeerTrafficCounters } from '../counters.ts';
import {
  LinkControlMessageType,
  type ReachabilityAction,
  type ReachabilityMonitor,
} from './reachability-monitor.ts';

/**
 * Sentinel values for the source address and underlay path of a datagram that is carried over TCP.
 * They are compared by object identity.
 */
export const TCP_SOURCE = new SocketAddress(4, 0, 0);
export const TCP_PATH: UnderlayPath = { remote: TCP_SOURCE, source: null };

/** Replaces a link's reachability monitor once TCP is forced. It sends and answers no probes. */
export const UDP_DISABLED: ReachabilityMonitor = {
  path: null,
  isReachable: false,
  downReason: 'TCP is forced, and the peer does not respond over it',
  start: () => {},
  handleFrame: () => {},
  handleUnexpectedAddress: () => {},
  handleControl: () => {},
  checkForSilence: () => {},
  nextTimeoutMs: () => Infinity,
  handleTimeout: () => {},
  pollAction: () => null,
};

/** How long a new link searches for a UDP path before it falls back to TCP. */
const FIRST_DELAY_MS = 2_000;
/**
 * How long to wait after the current UDP path fails before falling back to TCP. The delay gives the
 * neighbour time to reply from another UDP address.
 */
const FAILOVER_DELAY_MS = 100;
/** Lower and upper bounds for the probe timeout, which is three times the TCP connection's RTT. */
const MIN_TIMEOUT_MS = 1_000;
const MAX_TIMEOUT_MS = 5_000;

export class TcpFallback {
  readonly #traffic: PeerTrafficCounters;
  readonly #send: (action: ReachabilityAction) => void;
  #isLocalUdpDown = false;
  #isRemoteUdpDown = false;
  /** The time until which UDP counts as down although it answers probes, or null. */
  #suspendedUntilMs: number | null = null;
  #isResponsive = false;
  #fallBackAtMs = Number.POSITIVE_INFINITY;
  #timeoutAtMs = Number.POSITIVE_INFINITY;
  /** The time at which the oldest unanswered probe was sent, or null if there is none. */
  #unansweredProbeSentMs: number | null = null;
  #roundTripMs = 0;
  #lastFramesSent = 0;
  /** Whether datagrams have arrived over TCP since the last call to `checkForSilence`. */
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

  /** Starts using TCP without a probe, because the user has ruled out UDP. */
  force(): void {
    this.#fallBackAtMs = Number.POSITIVE_INFINITY;
    this.#isLocalUdpDown = true;
    this.#isResponsive = true;
  }

  suspendUdp(durationMs: number, nowMs: number): void {
    this.#suspendedUntilMs = nowMs + durationMs;
    this.#probe(nowMs);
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

  /**
   * Probes the neighbour over TCP if frames are being sent to it but nothing is coming back. Call
   * this periodically while any link carries frames.
   */
  checkForSilence(nowMs: number): void {
    const isSending = this.#traffic.framesSent !== this.#lastFramesSent;
    const hasReceived = this.#hasReceived;
    this.#lastFramesSent = this.#traffic.framesSent;
    this.#hasReceived = false;
    if (!this.isInUse) return;
    if (isSending && !hasReceived) this.probeNow(nowMs);
    // If this host is only receiving, send an unsolicited report to show that it is alive. The
    // neighbour's probes could otherwise time out while they are queued behind its data frames.
    if (hasReceived && !isSending) this.#sendState(LinkControlMessageType.tcpReport);
  }

  /** Probes the neighbour over TCP now, if the link depends on TCP. */
  probeNow(nowMs: number): void {
    if (this.isInUse && this.#unansweredProbeSentMs === null) this.#probe(nowMs);
  }

  nextTimeoutMs(): number {
    return Math.min(this.#fallBackAtMs, this.#timeoutAtMs, this.#suspendedUntilMs ?? Infinity);
  }

  handleTimeout(nowMs: number): void {
    if (nowMs >= (this.#suspendedUntilMs ?? Infinity)) {
      this.#suspendedUntilMs = null;
      this.#sendState(LinkControlMessageType.tcpReport);
    }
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
    return this.#refusesUdp || this.#isRemoteUdpDown;
  }

  get #refusesUdp(): boolean {
    return this.#isLocalUdpDown || this.#suspendedUntilMs !== null;
  }

  #noteResponse(nowMs: number): void {
    if (this.#unansweredProbeSentMs !== null) {
      const sampleMs = Math.min(nowMs - this.#unansweredProbeSentMs, MAX_TIMEOUT_MS);
      this.#roundTripMs = Math.max(sampleMs, this.#roundTripMs / 2);
    }
    this.#unansweredProbeSentMs = null;
    this.#timeoutAtMs = Number.POSITIVE_INFINITY;
    this.#isResponsive = true;
  }

  #probe(nowMs: number): void {
    this.#unansweredProbeSentMs ??= nowMs;
    const timeoutMs = Math.min(Math.max(MIN_TIMEOUT_MS, 3 * this.#roundTripMs), MAX_TIMEOUT_MS);
    this.#timeoutAtMs = nowMs + timeoutMs;
    this.#sendState(LinkControlMessageType.tcpProbe);
  }

  #sendState(subTag: number): void {
    this.#send({ type: 'control', subTag, data: Uint8Array.of(this.#refusesUdp ? 1 : 0) });
  }
}
