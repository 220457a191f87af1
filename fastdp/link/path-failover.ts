/**
 * Finds a UDP path to a neighbour that works in both directions, and detects when it fails. All of
 * the neighbour's IPv4 and IPv6 addresses are candidates.
 *
 *   probe      ──▶  sent on each candidate path until one works
 *   reply      ◀──  sent to the probe's source address, proving that both directions work
 *   heartbeat  ──▶  announces the selected path, which the peer then uses too
 *
 * If a neighbour goes silent while frames are flowing, this host probes it, and declares the link
 * down after about a second without a reply. Frames then go through a relay while this host probes
 * all candidate addresses again.
 *
 * An idle link is probed periodically, which also keeps NAT mappings alive. The timeout for an idle
 * link is much longer, because a link failure makes every host recompute its routes.
 */
import type { TimerDeadline } from '../../core/clock.js';
import { type Endpoint, ipBytes, ipFromBytes } from '../../core/ip.js';
import type { SocketAddress, UnderlayPath } from '../../core/socket-address.js';
import {
  describeUdpFailure,
  LinkControlMessageType,
  PEER_LIVENESS_CHECK_INTERVAL_MS,
  type ReachabilityAction,
  ReachabilityFrame,
  type ReachabilityMonitor,
  type ReachabilityOptions,
} from './contact-interface.js';

/**
 * Delays between the first few probes. The first probe is often dropped because the peer has not
 * accepted the connection yet.
 */
const FIRST_WAITS_MS = [40, 80, 160];
const ROUND_MS = 500;
/** Probe interval after backing off from an unresponsive neighbour. */
const MAX_ROUND_MS = 5_000;
const MAX_OPTIONAL_ROUND_MS = 30_000;
const ROUNDS_BEFORE_BACKOFF = 60;
/**
 * A search for a UDP path sends probes in rounds. The first PRIMARY_ONLY_ROUNDS rounds probe only
 * the remote address of the TCP connection. Later rounds also probe the peer's other addresses.
 */
const PRIMARY_ONLY_ROUNDS = 3;
/**
 * Number of probes sent in each retry when a neighbour does not reply. About 30 probes are sent in
 * total before the link is declared down, so the link survives 50% packet loss.
 */
const PROBES_PER_RETRY = 3;
const REPEAT_MS = 50;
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
 * A UDP path counts as flapping if it fails within this time after coming up. Each such failure
 * doubles the number of successful probes required before the path is used again.
 */
const FLAP_WINDOW_MS = 60_000;
const MAX_SUCCESSES_NEEDED = 32;
/**
 * Both hosts may select different UDP paths at the same time. To resolve the conflict, the host
 * that opened the connection ignores the other host's choice for this long after making its own.
 */
const KEEP_MS = 3_000;
/**
 * If the peer's datagrams arrive from an unexpected UDP port, this host probes that port. This is
 * the minimum interval between such probes.
 */
const PORT_MS = 1_000;
/**
 * Number of probes to the same port before the interval grows to SAME_PORT_MS. Several are needed
 * on a lossy path, because frames go to the old port until a probe gets a reply.
 */
const PORT_PROBES_BEFORE_BACKOFF = 5;
const SAME_PORT_MS = 10_000;

export class UdpPathSelector implements ReachabilityMonitor {
  readonly #options: ReachabilityOptions;
  readonly #candidates: readonly SocketAddress[];
  #path: UnderlayPath | null = null;
  #works = false;
  #startedMs = 0;
  /** The time at which the next probe is due, or null before `start`. */
  #probeAtMs: number | null = null;
  /**
   * Number of times that probes have been sent in the current search for a working UDP path. It
   * determines the delay before the next attempt.
   */
  #rounds = 0;
  /**
   * Number of consecutive probe attempts that got a reply. A path is selected when this count
   * reaches `#successesNeeded`.
   */
  #successes = 0;
  #successesNeeded = 1;
  #hasRoundReply = false;
  /**
   * Whether the neighbour has reported that it receives no datagrams from this host. If so, this
   * host sends a heartbeat as soon as one of its probes gets a reply.
   */
  #isHeartbeatRequested = false;
  #heartbeatRequestedMs = Number.NEGATIVE_INFINITY;
  #worksSinceMs = Number.NEGATIVE_INFINITY;
  /**
   * The time at which the first unanswered probe was sent on an active link, or null if the
   * neighbour is responding.
   */
  #silentSinceMs: number | null = null;
  /** Number of probe attempts made since the neighbour stopped responding. */
  #retries = 0;
  /**
   * Whether the neighbour has stopped responding and the first probe is still unanswered. The flag
   * is cleared when a reply arrives, or when this host reports the problem to the neighbour over
   * TCP.
   */
  #isFirstProbePending = false;
  /**
   * The time at which the first unanswered keepalive was sent on an idle link, or null if the
   * neighbour is responding.
   */
  #idleSinceMs: number | null = null;
  #framesSent = 0;
  #framesReceived = 0;
  /** Number of consecutive check intervals in which this host sent frames to the neighbour. */
  #busyChecks = 0;
  /**
   * Whether this host expects traffic from the neighbour. If so, and nothing arrives by the next
   * `watch` call, the neighbour is probed even if this host has stopped sending.
   */
  #expectsMore = false;
  #received = 0;
  #sent = 0;
  #keepUntilMs = 0;
  /**
   * The neighbour's source address as this host sees it, after any NAT. It is stored so that the
   * same address is not reported to the neighbour twice.
   */
  #reportedAddress: SocketAddress | null = null;
  /** Whether the neighbour has lost its UDP path, and needs to learn if its probes still arrive. */
  #mustReportAgain = false;
  /** Whether the neighbour has confirmed that it receives our probes. */
  #isSeen = false;
  #otherPort = 0;
  #otherPortProbes = 0;
  #portProbeAtMs = 0;
  /**
   * Actions waiting to be returned by `pollAction`. The caller empties the queue after every event.
   */
  readonly #actions: ReachabilityAction[] = [];

  constructor(options: ReachabilityOptions) {
    const { remote, others = [] } = options;
    this.#options = options;
    const known = remote.port === 0 ? [] : [remote];
    this.#candidates = [...known, ...others.filter((other) => !other.equals(remote))];
    if (remote.port !== 0) this.#path = this.#pathTo(remote);
  }

  get path(): UnderlayPath | null {
    return this.#path;
  }

  get works(): boolean {
    return this.#works;
  }

  get downReason(): string {
    return describeUdpFailure(
      this.#options.remote,
      this.#path,
      this.#reportedAddress !== null,
      this.#isSeen,
    );
  }

  start(nowMs: number): void {
    this.#startedMs = nowMs;
    this.#probeCandidates(nowMs);
  }

  handleFrame(frameBytes: number, from: SocketAddress, nowMs: number): void {
    if (frameBytes === ReachabilityFrame.answer) {
      this.#isFirstProbePending = false;
      this.#handleAnswer(from, nowMs);
      return;
    }
    this.#reportAddress(from);
    if (frameBytes === ReachabilityFrame.question) {
      this.#send(ReachabilityFrame.answer, from);
      if (this.#path !== null) return;
      this.#path = this.#pathTo(from);
      this.#probeCandidates(nowMs);
      return;
    }
    // The frame is a heartbeat. The neighbour sends one only after receiving this host's probe
    // reply, so the path works in both directions.
    const isKept = this.#options.isLeader === true && nowMs < this.#keepUntilMs;
    if (!this.#works || !isKept) this.#use(from, nowMs);
  }

  /** Probes a new source port of the neighbour, in case its NAT mapping has changed. */
  handleOtherPort(from: SocketAddress, nowMs: number): void {
    if (!this.#works || nowMs < this.#portProbeAtMs) return;
    this.#otherPortProbes = from.port === this.#otherPort ? this.#otherPortProbes + 1 : 1;
    // Some NATs always use several ports, so back off after a few probes to the same port.
    const shouldBackOff = this.#otherPortProbes >= PORT_PROBES_BEFORE_BACKOFF;
    this.#portProbeAtMs = nowMs + (shouldBackOff ? SAME_PORT_MS : PORT_MS);
    this.#otherPort = from.port;
    this.#send(ReachabilityFrame.question, from);
  }

  handleControl(subTag: number, data: Uint8Array, nowMs: number): void {
    if (subTag === LinkControlMessageType.tcpProbe && data[0] === 1) this.#mustReportAgain = true;
    if (
      subTag === LinkControlMessageType.wanted &&
      this.#path !== null &&
      nowMs >= this.#heartbeatRequestedMs + REPEAT_MS
    ) {
      this.#heartbeatRequestedMs = nowMs;
      this.#isHeartbeatRequested = true;
      for (let i = 0; i < PROBES_PER_RETRY; i++)
        this.#send(ReachabilityFrame.question, this.#path.remote);
      // Check the inbound direction too. The neighbour will consider the link healthy as soon as it
      // receives the probes sent above, so it would not notice if its own datagrams were being
      // lost.
      this.doubt(nowMs);
    }
    if (subTag !== LinkControlMessageType.seen || (data.length !== 6 && data.length !== 18)) return;
    this.#isSeen = true;
    const port = ((data.at(-2) as number) << 8) | (data.at(-1) as number);
    const endpoint = { ip: ipFromBytes(data.subarray(0, -2)), port };
    this.#actions.push({ type: 'seen', endpoint });
  }

  watch(nowMs: number): void {
    const { framesSent, framesReceived } = this.#options.traffic;
    const isSending = framesSent !== this.#framesSent;
    const isReceiving = framesReceived !== this.#framesReceived;
    this.#framesSent = framesSent;
    this.#framesReceived = framesReceived;
    this.#busyChecks = isSending ? this.#busyChecks + 1 : 0;
    const isStream = this.#busyChecks >= STREAM_CHECKS || this.#options.isOptional === true;
    const expectedMore = this.#expectsMore;
    // Decide whether the neighbour should be probed if nothing arrives by the next check. A probe
    // is needed if this host is sending a continuous stream, because a path failure could stall
    // that stream. It is also needed if this host has sent frames and received none, because the
    // frames may have been lost.
    this.#expectsMore = isSending && (isStream || !isReceiving);
    if (!this.#works || this.#checkReceived(nowMs) || this.#silentSinceMs !== null) return;
    if (isSending || expectedMore) this.#probeSilentPeer(nowMs);
  }

  doubt(nowMs: number): void {
    if (!this.#works) return;
    this.#checkReceived(nowMs);
    if (this.#silentSinceMs === null) this.#probeSilentPeer(nowMs);
  }

  nextTimeout(): TimerDeadline | null {
    return this.#probeAtMs === null ? null : { atMs: this.#probeAtMs, reason: 'question' };
  }

  handleTimeout(nowMs: number): void {
    if (this.#probeAtMs === null || nowMs < this.#probeAtMs) return;
    const { datagramsSent } = this.#options.traffic;
    const isSendIdle = datagramsSent === this.#sent;
    this.#sent = datagramsSent;
    if (!this.#works) this.#probeCandidates(nowMs);
    else if (!this.#checkReceived(nowMs)) this.#retryProbe(nowMs);
    else if (isSendIdle) {
      this.#send(ReachabilityFrame.question, (this.#path as UnderlayPath).remote);
      this.#probeAtMs = nowMs + this.#keepaliveMs;
    }
  }

  pollAction(): ReachabilityAction | null {
    return this.#actions.shift() ?? null;
  }

  get #keepaliveMs(): number {
    return this.#options.isLeader === true ? KEEPALIVE_MS : FOLLOWER_KEEPALIVE_MS;
  }

  /**
   * The RTT to assume until one has been measured. Opening a link takes at least one round trip, so
   * that duration is an upper bound. Only a hole-punched link uses this estimate, because it always
   * has a relay to fall back to, and its failure does not change the topology.
   */
  get #initialRoundTripMs(): number {
    return this.#options.isDirect === true ? this.#worksSinceMs - this.#startedMs : MAX_TIMEOUT_MS;
  }

  /** Returns true and resets the silence timers if any datagram has arrived since the last call. */
  #checkReceived(nowMs: number): boolean {
    const { datagramsReceived } = this.#options.traffic;
    if (datagramsReceived === this.#received) return false;
    this.#received = datagramsReceived;
    // The neighbour's datagrams arrive, but it has not replied to this host's probe. The outbound
    // direction may be broken, so notify the neighbour over TCP.
    if (this.#isFirstProbePending) this.#reportSilence();
    // Schedule the next keepalive. The host that opened the connection halves the interval if it
    // has not sent a probe recently, because its NAT mapping may expire soon.
    const wasProbed = this.#silentSinceMs !== null || this.#idleSinceMs !== null;
    const usesFullInterval = wasProbed || this.#options.isLeader !== true;
    this.#silentSinceMs = null;
    this.#idleSinceMs = null;
    this.#probeAtMs = nowMs + (usesFullInterval ? this.#keepaliveMs : this.#keepaliveMs / 2);
    return true;
  }

  #retryProbe(nowMs: number): void {
    this.#idleSinceMs ??= nowMs;
    const isWithinTimeout = nowMs < this.#idleSinceMs + IDLE_TIMEOUT_MS;
    if (this.#silentSinceMs !== null || !isWithinTimeout) {
      this.#probeSilentPeer(nowMs);
      return;
    }
    this.#send(ReachabilityFrame.question, (this.#path as UnderlayPath).remote);
    this.#probeAtMs = nowMs + IDLE_REPEAT_MS;
  }

  /** Probes a neighbour that is unexpectedly silent, and declares the link down after a timeout. */
  #probeSilentPeer(nowMs: number): void {
    const answerMs = this.#options.roundTripMs?.() ?? this.#initialRoundTripMs;
    const timeoutMs = Math.min(Math.max(SILENT_MS, 2 * answerMs), MAX_TIMEOUT_MS);
    if (this.#silentSinceMs === null) this.#retries = 0;
    this.#silentSinceMs ??= nowMs;
    if (nowMs >= this.#silentSinceMs + timeoutMs) {
      this.#giveUp(nowMs);
      return;
    }
    const isFirst = this.#retries === 0;
    this.#probeAtMs =
      nowMs + (isFirst ? Math.max(PEER_LIVENESS_CHECK_INTERVAL_MS, timeoutMs / 2) : REPEAT_MS);
    const { remote } = this.#path as UnderlayPath;
    for (let i = 0; i < (isFirst ? 1 : PROBES_PER_RETRY); i++)
      this.#send(ReachabilityFrame.question, remote);
    this.#retries += 1;
    if (isFirst) this.#isFirstProbePending = true;
    else if (this.#retries === 2) this.#reportSilence();
  }

  #reportSilence(): void {
    this.#isFirstProbePending = false;
    const data = new Uint8Array(0);
    this.#actions.push({ type: 'control', subTag: LinkControlMessageType.wanted, data });
  }

  #giveUp(nowMs: number): void {
    const isFlapping = nowMs < this.#worksSinceMs + FLAP_WINDOW_MS;
    this.#successesNeeded = isFlapping
      ? Math.min(2 * this.#successesNeeded, MAX_SUCCESSES_NEEDED)
      : 1;
    this.#works = false;
    this.#silentSinceMs = null;
    this.#idleSinceMs = null;
    this.#reportedAddress = null;
    this.#isSeen = false;
    this.#rounds = PRIMARY_ONLY_ROUNDS;
    this.#successes = 0;
    this.#probeCandidates(nowMs);
  }

  #probeCandidates(nowMs: number): void {
    if (!this.#hasRoundReply) this.#successes = 0;
    this.#hasRoundReply = false;
    const isPrimaryOnly = this.#options.isDirect !== true && this.#rounds < PRIMARY_ONLY_ROUNDS;
    const remotes = new Set(this.#path === null ? [] : [this.#path.remote]);
    if (!isPrimaryOnly) for (const candidate of this.#candidates) remotes.add(candidate);
    for (const remote of remotes) this.#send(ReachabilityFrame.question, remote);
    const restMs = this.#options.isOptional === true ? MAX_OPTIONAL_ROUND_MS : MAX_ROUND_MS;
    const roundMs = this.#rounds < ROUNDS_BEFORE_BACKOFF ? ROUND_MS : restMs;
    this.#probeAtMs = nowMs + (FIRST_WAITS_MS[this.#rounds] ?? roundMs);
    this.#rounds += 1;
  }

  #handleAnswer(from: SocketAddress, nowMs: number): void {
    if (this.#works) {
      // The neighbour's frames may have started to arrive from a new UDP port. If this reply comes
      // from that port, switch to it.
      const isPort = from.port === this.#otherPort && this.#path?.remote.hasSameIp(from) === true;
      const hasMoved = isPort && this.#path?.remote.port !== from.port;
      if (hasMoved) this.#reportAddress(from);
      if (hasMoved || this.#isHeartbeatRequested) this.#choose(from, nowMs);
      return;
    }
    if (this.#hasRoundReply) return;
    this.#hasRoundReply = true;
    this.#successes += 1;
    if (this.#successes >= this.#successesNeeded) this.#choose(from, nowMs);
  }

  #choose(from: SocketAddress, nowMs: number): void {
    this.#isHeartbeatRequested = false;
    this.#use(from, nowMs);
    this.#keepUntilMs = nowMs + KEEP_MS;
    // The probe for this port succeeded, so allow a new probe soon in case the port changes again.
    this.#portProbeAtMs = Math.min(this.#portProbeAtMs, nowMs + PORT_MS);
    this.#send(ReachabilityFrame.heartbeat, from);
  }

  #use(remote: SocketAddress, nowMs: number): void {
    if (this.#path?.remote.equals(remote) !== true) this.#path = this.#pathTo(remote);
    if (this.#works) return;
    this.#works = true;
    this.#worksSinceMs = nowMs;
    this.#probeAtMs = nowMs + this.#keepaliveMs;
  }

  #reportAddress(from: SocketAddress): void {
    if (this.#reportedAddress?.equals(from) === true && !this.#mustReportAgain) return;
    // While no path is selected, the neighbour's probes may arrive from several addresses. Report
    // only the first of those addresses back to the neighbour.
    if (this.#reportedAddress !== null && !this.#works) return;
    this.#reportedAddress = from;
    this.#mustReportAgain = false;
    this.#actions.push({
      type: 'control',
      subTag: LinkControlMessageType.seen,
      data: encodeObservedAddress(from),
    });
  }

  #send(frameBytes: ReachabilityFrame, remote: SocketAddress): void {
    this.#actions.push({ type: 'send-contact', frameBytes, way: this.#pathTo(remote) });
  }

  #pathTo(remote: SocketAddress): UnderlayPath {
    if (this.#path?.remote.equals(remote) === true) return this.#path;
    const { source } = this.#options;
    return { remote, source: source?.family === remote.family ? source : null };
  }
}

const encodeObservedAddress = ({ ip, port }: Endpoint): Uint8Array =>
  Uint8Array.of(...ipBytes(ip), port >>> 8, port & 0xff);
