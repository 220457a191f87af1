/**
 * Detects that a working UDP path has failed, by reading the link's traffic counters and probing a
 * neighbour that has gone silent.
 *
 *   responding ──no datagram for a keepalive interval──▶ idle ──IDLE_TIMEOUT_MS──▶ silent
 *       └───────────────── no reply to outgoing frames ────────────────────────────▶ │
 *                                                                stopped ◀──timeout──┘
 *
 * Any datagram from the neighbour leads back to `responding`. A silent path fails after about a
 * second. An idle path has much longer, because a link failure makes every host recompute its
 * routes. The probes on an idle path also keep NAT mappings alive.
 */
import {
  PEER_LIVENESS_CHECK_INTERVAL_MS,
  type ReachabilityOptions,
} from './reachability-monitor.ts';

/**
 * Number of probes sent in each retry when a neighbour does not reply. About 30 probes are sent in
 * total before the link is declared down, so the link survives 50% packet loss.
 */
export const PROBES_PER_RETRY = 3;
export const REPEAT_MS = 50;
/** Minimum probe timeout on an active link. The timeout is twice the RTT if that is longer. */
const SILENT_MS = 750;
/**
 * Outgoing traffic counts as a continuous stream if frames were sent in this many consecutive check
 * intervals. When a stream stops, the peer is probed in case a path failure stopped it.
 */
const STREAM_CHECKS = 3;
const MAX_TIMEOUT_MS = 5_000;
/**
 * How long an idle link waits for a probe reply before it is declared down. The time is long enough
 * for a wireless device to wake up or a VM to migrate.
 */
const IDLE_TIMEOUT_MS = 10_000;
const IDLE_REPEAT_MS = 1_000;
/**
 * Keepalive interval, chosen because most NATs expire an idle UDP mapping after 30 seconds. The
 * peer that opened the connection sends a probe if either direction was idle for a whole interval.
 */
const KEEPALIVE_MS = 25_000;
const FOLLOWER_KEEPALIVE_MS = 40_000;
/**
 * While frames arrive at least every INBOUND_TRAFFIC_MS, a pause of INBOUND_PAUSE_MS causes a
 * probe. This host's NAT may have a new address, which the neighbour learns only from a datagram.
 */
const INBOUND_TRAFFIC_MS = 3_000;
const INBOUND_PAUSE_MS = 1_100;

type SilenceState =
  | { readonly name: 'stopped' }
  | { readonly name: 'responding'; readonly probeAtMs: number }
  /** A keepalive probe has been unanswered since `sinceMs`. */
  | { readonly name: 'idle'; readonly probeAtMs: number; readonly sinceMs: number }
  /** An expected reply has been missing since `sinceMs`, despite `attempts` rounds of probes. */
  | {
      readonly name: 'silent';
      readonly probeAtMs: number;
      readonly sinceMs: number;
      readonly attempts: number;
    };

export interface SilenceDetectorDeps {
  /** Sends `count` probes on the current path. */
  readonly sendProbes: (count: number) => void;
  /** Notifies the neighbour over TCP that its replies are not arriving. */
  readonly reportSilence: () => void;
}

export class SilenceDetector {
  readonly #options: ReachabilityOptions;
  readonly #deps: SilenceDetectorDeps;
  #state: SilenceState = { name: 'stopped' };
  /** Whether the first probe of a silence has been neither answered nor reported over TCP. */
  #isFirstProbePending = false;
  /** The link's traffic counters, as they were when each was last compared. */
  readonly #previousCounters = {
    framesSent: 0,
    framesReceived: 0,
    datagramsSent: 0,
    datagramsReceived: 0,
  };
  /** Number of consecutive check intervals in which this host sent frames to the neighbour. */
  #consecutiveSendingChecks = 0;
  /**
   * Whether this host expects traffic from the neighbour. If so, and nothing arrives by the next
   * `checkTraffic` call, the neighbour is probed even if this host has stopped sending.
   */
  #expectsTraffic = false;
  #lastFramesReceivedMs = -Infinity;
  /** The time until which a pause in the neighbour's traffic causes a probe. */
  #watchInboundUntilMs = 0;

  constructor(options: ReachabilityOptions, deps: SilenceDetectorDeps) {
    this.#options = options;
    this.#deps = deps;
  }

  /** Starts monitoring a path that has come up. */
  start(nowMs: number): void {
    // The first check finds the datagrams of the setup, and waits half an interval more. NAT
    // mappings must not expire in that time.
    this.#state = { name: 'responding', probeAtMs: nowMs + this.#keepaliveMs / 2 };
  }

  handleProbeReply(): void {
    this.#isFirstProbePending = false;
  }

  /** Probes the neighbour if it has not replied to the frames sent since the last call. */
  checkTraffic(nowMs: number): void {
    const { framesSent, framesReceived } = this.#options.traffic;
    const isSending = framesSent !== this.#previousCounters.framesSent;
    const isReceiving = framesReceived !== this.#previousCounters.framesReceived;
    this.#previousCounters.framesSent = framesSent;
    this.#previousCounters.framesReceived = framesReceived;
    this.#consecutiveSendingChecks = isSending ? this.#consecutiveSendingChecks + 1 : 0;
    if (isReceiving) {
      if (nowMs < this.#lastFramesReceivedMs + INBOUND_TRAFFIC_MS)
        this.#watchInboundUntilMs = nowMs + INBOUND_TRAFFIC_MS;
      this.#lastFramesReceivedMs = nowMs;
    }
    const isStream =
      this.#consecutiveSendingChecks >= STREAM_CHECKS || this.#options.isOptional === true;
    const expectedMore = this.#expectsTraffic;
    // Decide whether the neighbour should be probed if nothing arrives by the next check. A probe
    // is needed if this host is sending a continuous stream, because a path failure could stall
    // that stream. It is also needed if this host has sent frames and received none, because the
    // frames may have been lost.
    this.#expectsTraffic = isSending && (isStream || !isReceiving);
    if (this.#state.name === 'stopped' || this.#checkReceived(nowMs)) return;
    if (this.#state.name !== 'silent' && (isSending || expectedMore)) this.#probeSilentPeer(nowMs);
  }

  /** Probes the neighbour immediately, unless it is already being probed. */
  probeNow(nowMs: number): void {
    if (this.#state.name === 'stopped') return;
    this.#checkReceived(nowMs);
    if (this.#state.name !== 'silent') this.#probeSilentPeer(nowMs);
  }

  nextTimeoutMs(): number {
    return this.#state.name === 'stopped' ? Infinity : this.#state.probeAtMs;
  }

  /** Sends the probes that are due. Returns 'failed', and stops, if the path has timed out. */
  handleTimeout(nowMs: number): 'failed' | null {
    const state = this.#state;
    if (state.name === 'stopped' || nowMs < state.probeAtMs) return null;
    const { datagramsSent } = this.#options.traffic;
    const isSendIdle = datagramsSent === this.#previousCounters.datagramsSent;
    this.#previousCounters.datagramsSent = datagramsSent;
    const isWatching = nowMs < this.#watchInboundUntilMs;
    if (this.#checkReceived(nowMs)) {
      if (isSendIdle && !isWatching) this.#sendKeepalive(nowMs);
    } else if (state.name === 'responding' && isWatching) {
      this.#probeSilentPeer(nowMs);
    } else if (state.name !== 'silent') {
      this.#probeIdlePeer(state.name === 'idle' ? state.sinceMs : nowMs, nowMs);
    } else if (nowMs < state.sinceMs + this.#replyTimeoutMs) {
      this.#state = { ...state, probeAtMs: nowMs + REPEAT_MS, attempts: state.attempts + 1 };
      this.#deps.sendProbes(PROBES_PER_RETRY);
      if (state.attempts === 1) this.#reportSilence();
    } else {
      this.#state = { name: 'stopped' };
      return 'failed';
    }
    return null;
  }

  get #keepaliveMs(): number {
    return this.#options.winsPathConflicts === true ? KEEPALIVE_MS : FOLLOWER_KEEPALIVE_MS;
  }

  get #replyTimeoutMs(): number {
    const roundTripMs = this.#options.roundTripMs?.() ?? MAX_TIMEOUT_MS;
    return Math.min(Math.max(SILENT_MS, 2 * roundTripMs), MAX_TIMEOUT_MS);
  }

  /** Returns true and enters `responding` if any datagram has arrived since the last call. */
  #checkReceived(nowMs: number): boolean {
    const { datagramsReceived } = this.#options.traffic;
    if (datagramsReceived === this.#previousCounters.datagramsReceived) return false;
    this.#previousCounters.datagramsReceived = datagramsReceived;
    // The neighbour's datagrams arrive, but it has not replied to this host's probe. The outbound
    // direction may be broken, so notify the neighbour over TCP.
    if (this.#isFirstProbePending) this.#reportSilence();
    // Schedule the next keepalive. The host that opened the connection halves the interval if it
    // has not sent a probe recently, because its NAT mapping may expire soon.
    const usesFullInterval =
      this.#state.name !== 'responding' || this.#options.winsPathConflicts !== true;
    const idleMs = usesFullInterval ? this.#keepaliveMs : this.#keepaliveMs / 2;
    const waitMs = nowMs + INBOUND_PAUSE_MS < this.#watchInboundUntilMs ? INBOUND_PAUSE_MS : idleMs;
    this.#state = { name: 'responding', probeAtMs: nowMs + waitMs };
    return true;
  }

  #sendKeepalive(nowMs: number): void {
    this.#state = { name: 'responding', probeAtMs: nowMs + this.#keepaliveMs };
    this.#deps.sendProbes(1);
  }

  #probeIdlePeer(sinceMs: number, nowMs: number): void {
    if (nowMs >= sinceMs + IDLE_TIMEOUT_MS) {
      this.#probeSilentPeer(nowMs);
      return;
    }
    this.#state = { name: 'idle', probeAtMs: nowMs + IDLE_REPEAT_MS, sinceMs };
    this.#deps.sendProbes(1);
  }

  /** Enters `silent`, and sends the first probe. */
  #probeSilentPeer(nowMs: number): void {
    const waitMs = Math.max(PEER_LIVENESS_CHECK_INTERVAL_MS, this.#replyTimeoutMs / 2);
    this.#state = { name: 'silent', probeAtMs: nowMs + waitMs, sinceMs: nowMs, attempts: 1 };
    this.#isFirstProbePending = true;
    this.#deps.sendProbes(1);
  }

  #reportSilence(): void {
    this.#isFirstProbePending = false;
    this.#deps.reportSilence();
  }
}
