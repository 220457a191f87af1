/**
 * Finds a UDP path to a neighbour that works in both directions, and detects when it fails. All of
 * the neighbour's IPv4 and IPv6 addresses are candidates.
 *
 *   probe      ──▶  sent on each candidate path until one works
 *   reply      ◀──  sent to the probe's source address, proving that both directions work
 *   heartbeat  ──▶  announces the selected path, which the peer then uses too
 *
 * When the `SilenceDetector` finds that the path has failed, frames go through a relay while this
 * host probes all candidate addresses again. `NatPortDiscovery` follows changes of NAT mappings.
 */
import type { SocketAddress, UnderlayPath } from '../../lib/core/socket-address.js';
import { NatPortDiscovery } from './nat-port-discovery.js';
import {
  describeUdpFailure,
  LinkControlMessageType,
  type ReachabilityAction,
  ReachabilityFrame,
  type ReachabilityMonitor,
  type ReachabilityOptions,
} from './reachability-monitor.js';
import { PROBES_PER_RETRY, REPEAT_MS, SilenceDetector } from './silence-detector.js';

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

interface PathSearchState {
  readonly name: 'searching';
  /** The time of the next round of probes, or null before `start`. */
  nextRoundAtMs: number | null;
  /** Number of rounds so far, which determines the delay before the next round. */
  rounds: number;
  /** Number of consecutive rounds that got a reply. */
  consecutiveSuccesses: number;
  hasRoundReply: boolean;
}

type PathSelectionState = PathSearchState | { readonly name: 'working'; readonly sinceMs: number };

export class UdpPathSelector implements ReachabilityMonitor {
  readonly #options: ReachabilityOptions;
  readonly #candidates: readonly SocketAddress[];
  readonly #silenceDetector: SilenceDetector;
  readonly #natPortDiscovery = new NatPortDiscovery((action) => this.#actions.push(action));
  #state: PathSelectionState = newSearch(0);
  #path: UnderlayPath | null = null;
  #startedMs = 0;
  /** Number of consecutive rounds that must get a reply before a path is selected. */
  #successesNeeded = 1;
  /**
   * Whether the neighbour has reported that it receives no datagrams from this host. If so, this
   * host sends a heartbeat as soon as one of its probes gets a reply.
   */
  #isHeartbeatRequested = false;
  #heartbeatRequestedMs = Number.NEGATIVE_INFINITY;
  #keepPathUntilMs = 0;
  /**
   * Actions waiting to be returned by `pollAction`. The caller empties the queue after every event.
   */
  readonly #actions: ReachabilityAction[] = [];

  constructor(options: ReachabilityOptions) {
    const { remote, otherAddresses = [] } = options;
    this.#options = options;
    const known = remote.port === 0 ? [] : [remote];
    this.#candidates = [...known, ...otherAddresses.filter((other) => !other.equals(remote))];
    if (remote.port !== 0) this.#path = this.#pathTo(remote);
    this.#silenceDetector = new SilenceDetector(options, {
      sendProbes: (count) => this.#probeCurrentPath(count),
      reportSilence: () => {
        const data = new Uint8Array(0);
        this.#actions.push({ type: 'control', subTag: LinkControlMessageType.wanted, data });
      },
    });
  }

  get path(): UnderlayPath | null {
    return this.#path;
  }

  get isReachable(): boolean {
    return this.#state.name === 'working';
  }

  get downReason(): string {
    const { isInboundWorking, isOutboundWorking } = this.#natPortDiscovery;
    return describeUdpFailure(
      this.#options.remote,
      this.#path,
      isInboundWorking,
      isOutboundWorking,
    );
  }

  start(nowMs: number): void {
    this.#startedMs = nowMs;
    this.#probeCandidates(nowMs);
  }

  handleFrame(frameBytes: number, from: SocketAddress, nowMs: number): void {
    if (frameBytes === ReachabilityFrame.answer) {
      this.#silenceDetector.handleProbeReply();
      this.#handleProbeReply(from, nowMs);
      return;
    }
    this.#natPortDiscovery.reportAddress(from, this.isReachable);
    if (frameBytes === ReachabilityFrame.question) {
      this.#send(ReachabilityFrame.answer, from);
      if (this.#path !== null) return;
      this.#path = this.#pathTo(from);
      this.#probeCandidates(nowMs);
      return;
    }
    // The frame is a heartbeat. The neighbour sends one only after receiving this host's probe
    // reply, so the path works in both directions.
    const isKept = this.#options.winsPathConflicts === true && nowMs < this.#keepPathUntilMs;
    if (!this.isReachable || !isKept) this.#usePath(from, nowMs);
  }

  /** Probes a new source port of the neighbour, in case its NAT mapping has changed. */
  handleUnexpectedPort(from: SocketAddress, nowMs: number): void {
    if (this.isReachable && this.#natPortDiscovery.tryProbePort(from.port, nowMs)) {
      this.#send(ReachabilityFrame.question, from);
    }
  }

  handleControl(subTag: number, data: Uint8Array, nowMs: number): void {
    if (subTag === LinkControlMessageType.wanted) this.#handleProbeRequest(nowMs);
    else this.#natPortDiscovery.handleControl(subTag, data);
  }

  checkForSilence(nowMs: number): void {
    this.#silenceDetector.checkTraffic(nowMs);
  }

  probeNow(nowMs: number): void {
    this.#silenceDetector.probeNow(nowMs);
  }

  nextTimeoutMs(): number {
    const state = this.#state;
    if (state.name === 'searching') return state.nextRoundAtMs ?? Infinity;
    return this.#silenceDetector.nextTimeoutMs();
  }

  handleTimeout(nowMs: number): void {
    const state = this.#state;
    if (state.name === 'searching') {
      if (nowMs >= (state.nextRoundAtMs ?? Infinity)) this.#probeCandidates(nowMs);
    } else if (this.#silenceDetector.handleTimeout(nowMs) === 'failed') {
      this.#restartSearch(nowMs < state.sinceMs + FLAP_WINDOW_MS, nowMs);
    }
  }

  pollAction(): ReachabilityAction | null {
    return this.#actions.shift() ?? null;
  }

  #handleProbeRequest(nowMs: number): void {
    if (this.#path === null || nowMs < this.#heartbeatRequestedMs + REPEAT_MS) return;
    this.#heartbeatRequestedMs = nowMs;
    this.#isHeartbeatRequested = true;
    this.#probeCurrentPath(PROBES_PER_RETRY);
    // Check the inbound direction too. The neighbour will consider the link healthy as soon as it
    // receives the probes sent above, so it would not notice if its own datagrams were being lost.
    this.#silenceDetector.probeNow(nowMs);
  }

  #restartSearch(isFlapping: boolean, nowMs: number): void {
    this.#successesNeeded = isFlapping
      ? Math.min(2 * this.#successesNeeded, MAX_SUCCESSES_NEEDED)
      : 1;
    this.#state = newSearch(PRIMARY_ONLY_ROUNDS);
    this.#natPortDiscovery.handlePathFailed();
    this.#probeCandidates(nowMs);
  }

  /** Sends the next round of probes, if a search is running. */
  #probeCandidates(nowMs: number): void {
    const search = this.#state;
    if (search.name !== 'searching') return;
    if (!search.hasRoundReply) search.consecutiveSuccesses = 0;
    search.hasRoundReply = false;
    const isPrimaryOnly =
      this.#options.lacksTcpConnection !== true && search.rounds < PRIMARY_ONLY_ROUNDS;
    const remotes = new Set(this.#path === null ? [] : [this.#path.remote]);
    if (!isPrimaryOnly) for (const candidate of this.#candidates) remotes.add(candidate);
    for (const remote of remotes) this.#send(ReachabilityFrame.question, remote);
    const restMs = this.#options.isOptional === true ? MAX_OPTIONAL_ROUND_MS : MAX_ROUND_MS;
    const roundMs = search.rounds < ROUNDS_BEFORE_BACKOFF ? ROUND_MS : restMs;
    search.nextRoundAtMs = nowMs + (FIRST_WAITS_MS[search.rounds] ?? roundMs);
    search.rounds += 1;
  }

  #probeCurrentPath(count: number): void {
    const { remote } = this.#path as UnderlayPath;
    for (let i = 0; i < count; i++) this.#send(ReachabilityFrame.question, remote);
  }

  #handleProbeReply(from: SocketAddress, nowMs: number): void {
    const state = this.#state;
    if (state.name === 'working') {
      const hasMoved = this.#natPortDiscovery.confirmsNewPort(
        from,
        (this.#path as UnderlayPath).remote,
      );
      if (hasMoved) this.#natPortDiscovery.reportAddress(from, true);
      if (hasMoved || this.#isHeartbeatRequested) this.#selectAndAnnounce(from, nowMs);
      return;
    }
    if (state.hasRoundReply) return;
    state.hasRoundReply = true;
    state.consecutiveSuccesses += 1;
    if (state.consecutiveSuccesses >= this.#successesNeeded) this.#selectAndAnnounce(from, nowMs);
  }

  #selectAndAnnounce(from: SocketAddress, nowMs: number): void {
    this.#isHeartbeatRequested = false;
    this.#usePath(from, nowMs);
    this.#keepPathUntilMs = nowMs + KEEP_MS;
    this.#natPortDiscovery.handlePathSelected(nowMs);
    this.#send(ReachabilityFrame.heartbeat, from);
  }

  #usePath(remote: SocketAddress, nowMs: number): void {
    this.#path = this.#pathTo(remote);
    if (this.isReachable) return;
    this.#state = { name: 'working', sinceMs: nowMs };
    this.#silenceDetector.start(nowMs - this.#startedMs, nowMs);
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

function newSearch(rounds: number): PathSearchState {
  return {
    name: 'searching',
    nextRoundAtMs: null,
    rounds,
    consecutiveSuccesses: 0,
    hasRoundReply: false,
  };
}
