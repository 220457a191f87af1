/**
 * Finds a UDP path to a neighbour that works in both directions, and detects when it fails. All of
 * the neighbour's IPv4 and IPv6 addresses are candidates.
 *
 *   probe      ──▶  sent on each candidate path until one works
 *   reply      ◀──  sent to the probe's source address, proving that both directions work
 *   heartbeat  ──▶  announces the selected path, which the peer then uses too
 *
 * When the `SilenceDetector` finds that the path has failed, frames go through a relay while this
 * host probes all candidate addresses again.
 *
 * A datagram's source address is not authenticated, so a datagram from a new address only causes a
 * probe to it. The reply must come from that address and echo the probe's token, as in QUIC's path
 * validation (RFC 9000 8.2, 9.3).
 */
import { createHmac } from 'node:crypto';
import { isPrivateAddress } from '../../lib/core/ip.ts';
import type { SocketAddress, UnderlayPath } from '../../lib/core/socket-address.ts';
import { AddressReporter } from './address-reporter.ts';
import {
  describeUdpFailure,
  LinkControlMessageType,
  type ReachabilityAction,
  ReachabilityFrame,
  type ReachabilityMonitor,
  type ReachabilityOptions,
} from './reachability-monitor.ts';
import { PROBES_PER_RETRY, REPEAT_MS, SilenceDetector } from './silence-detector.ts';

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
 * that opened the connection answers the other's choice with its own for this long afterwards.
 */
const KEEP_MS = 3_000;
/** Interval between probes of a private address while frames are sent to a public one. */
const UPGRADE_INTERVAL_MS = 30_000;
/** Minimum interval between probes to unexpected addresses. */
const VALIDATION_INTERVAL_MS = 200;
/** How long an unexpected address is ignored after the current path has proved to work. */
const VALIDATION_BACKOFF_MS = 2_000;
/**
 * How much later than a new address the current path may reply, and still be kept. An attacker who
 * forwards copies of datagrams can pass validation, but cannot silence that path (RFC 9000 9.3.3).
 */
const CURRENT_PATH_GRACE_MS = 100;
/** Minimum interval between reports of the neighbour's `moved` frames. */
const MOVE_REPORT_INTERVAL_MS = 1_000;

/** The validation of an unexpected source address. */
interface PathValidation {
  readonly address: SocketAddress;
  /** Whether the neighbour has selected this path, so that it replaces even a working one. */
  readonly isAnnounced: boolean;
  readonly probedAtMs: number;
  hasCurrentPathReplied: boolean;
  /** The time at which the link moves to the address, or Infinity if it is not going to. */
  moveAtMs: number;
}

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
  #candidates: readonly SocketAddress[] = [];
  #nextUpgradeAtMs = 0;
  readonly #silenceDetector: SilenceDetector;
  readonly #addressReporter = new AddressReporter((action) => this.#actions.push(action));
  #state: PathSelectionState = newSearch(0);
  #path: UnderlayPath | null = null;
  #hasEverWorked = false;
  #validation: PathValidation | null = null;
  #nextMoveReportAtMs = 0;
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
    this.setOtherAddresses(otherAddresses);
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
    const { inboundAddress, isOutboundWorking } = this.#addressReporter;
    return describeUdpFailure(
      this.#options.remote,
      this.#path ?? (inboundAddress && this.#pathTo(inboundAddress)),
      inboundAddress !== null,
      isOutboundWorking,
    );
  }

  setOtherAddresses(addresses: readonly SocketAddress[]): void {
    const { remote } = this.#options;
    const known = remote.port === 0 ? [] : [remote];
    this.#candidates = [...known, ...addresses.filter((other) => !other.equals(remote))];
    // Hole punching needs this host's NAT mapping, which a neighbour sees only over IPv4.
    const ipv4 = this.#candidates.find(({ family, ip }) => family === 4 && !isPrivateAddress(ip));
    if (ipv4 !== undefined && this.isReachable && this.#path?.remote.family === 6)
      this.#probe(ipv4);
  }

  start(nowMs: number): void {
    this.#nextUpgradeAtMs = nowMs + UPGRADE_INTERVAL_MS;
    this.#probeCandidates(nowMs);
  }

  handleFrame(frameBytes: number, from: SocketAddress, nowMs: number, token: number): void {
    if (frameBytes === ReachabilityFrame.question) this.#handleProbe(from, token, nowMs);
    else if (frameBytes !== ReachabilityFrame.answer)
      this.#handleHeartbeat(frameBytes, from, nowMs);
    else if (token === this.#tokenFor(from)) this.#handleProbeReply(from, nowMs);
    else this.handleUnexpectedAddress(from, nowMs);
  }

  /** Probes a new source address of the neighbour, and the current path for comparison. */
  handleUnexpectedAddress(from: SocketAddress, nowMs: number): void {
    if (this.#isCurrent(from)) return;
    const last = this.#validation;
    const isRepeat = last?.address.equals(from) === true;
    if (last !== null) {
      const isNeedless = isRepeat && last.hasCurrentPathReplied;
      const waitMs = isNeedless ? VALIDATION_BACKOFF_MS : VALIDATION_INTERVAL_MS;
      if (nowMs < last.probedAtMs + waitMs || last.moveAtMs !== Infinity) return;
    }
    if (this.isReachable) this.#probeCurrentPath(1);
    this.#validate(from, isRepeat && last.isAnnounced, nowMs);
  }

  /** Announces the path again, unless a change is under way, in case the two ends disagree. */
  handleRejectedSource(nowMs: number): void {
    const last = this.#validation;
    // The peer's probes renew a validation for ever, so one that kept the path must not count.
    const mayMove = last !== null && (last.isAnnounced || !last.hasCurrentPathReplied);
    if (mayMove && nowMs < last.probedAtMs + KEEP_MS) return;
    if (!this.isReachable || nowMs < this.#keepPathUntilMs) return;
    this.#selectAndAnnounce((this.#path as UnderlayPath).remote, nowMs);
  }

  handleControl(subTag: number, data: Uint8Array, nowMs: number): void {
    if (subTag === LinkControlMessageType.wanted) this.#handleProbeRequest(nowMs);
    else this.#addressReporter.handleControl(subTag, data);
  }

  checkForSilence(nowMs: number): void {
    this.#silenceDetector.checkTraffic(nowMs);
    if (this.isReachable && nowMs >= this.#nextUpgradeAtMs) this.#tryPrivatePath(nowMs);
  }

  /** Looks for a private path, which is not billed and works without the Internet. */
  #tryPrivatePath(nowMs: number): void {
    if (this.#validation !== null && nowMs < this.#validation.probedAtMs + KEEP_MS) return;
    this.#nextUpgradeAtMs = nowMs + UPGRADE_INTERVAL_MS;
    if (isPrivateAddress((this.#path as UnderlayPath).remote.ip)) return;
    const better = this.#candidates.find(({ ip }) => isPrivateAddress(ip));
    if (better !== undefined) this.#validate(better, true, nowMs);
  }

  probeNow(nowMs: number): void {
    this.#silenceDetector.probeNow(nowMs);
  }

  sendMoveNotices(): void {
    const { remote } = this.#path as UnderlayPath;
    // A host behind NAT has no other way to learn of its new address, so allow for loss.
    for (let i = 0; i < PROBES_PER_RETRY; i++) this.#send(ReachabilityFrame.moved, remote);
  }

  nextTimeoutMs(): number {
    const state = this.#state;
    if (state.name === 'searching') return state.nextRoundAtMs ?? Infinity;
    return Math.min(this.#silenceDetector.nextTimeoutMs(), this.#validation?.moveAtMs ?? Infinity);
  }

  handleTimeout(nowMs: number): void {
    const state = this.#state;
    if (state.name === 'searching') {
      if (nowMs >= (state.nextRoundAtMs ?? Infinity)) this.#probeCandidates(nowMs);
    } else if (this.#validation !== null && nowMs >= this.#validation.moveAtMs) {
      this.#selectAndAnnounce(this.#validation.address, nowMs);
    } else if (this.#silenceDetector.handleTimeout(nowMs) === 'failed') {
      this.#restartSearch(nowMs < state.sinceMs + FLAP_WINDOW_MS, nowMs);
    }
  }

  pollAction(): ReachabilityAction | null {
    return this.#actions.shift() ?? null;
  }

  #handleProbe(from: SocketAddress, token: number, nowMs: number): void {
    if (!this.isReachable || this.#isCurrent(from) || from.family !== this.#path?.remote.family)
      this.#addressReporter.reportAddress(from, this.isReachable);
    this.#send(ReachabilityFrame.answer, from, token);
    // The TCP handshake has already validated the connection's own address.
    if (this.#path === null && from.hasSameIp(this.#options.remote)) {
      this.#path = this.#pathTo(from);
      this.#probeCandidates(nowMs);
    } else this.handleUnexpectedAddress(from, nowMs);
  }

  /** Handles a heartbeat, which the neighbour sends only on a path that works both ways. */
  #handleHeartbeat(frameBytes: number, from: SocketAddress, nowMs: number): void {
    if (!this.#isCurrent(from)) {
      const isKept = this.#options.winsPathConflicts === true && nowMs < this.#keepPathUntilMs;
      if (!this.isReachable || !isKept) this.#validate(from, true, nowMs);
      else this.#send(ReachabilityFrame.heartbeat, (this.#path as UnderlayPath).remote);
      return;
    }
    this.#usePath(from, nowMs);
    if (frameBytes !== ReachabilityFrame.moved || nowMs < this.#nextMoveReportAtMs) return;
    this.#nextMoveReportAtMs = nowMs + MOVE_REPORT_INTERVAL_MS;
    this.#actions.push({ type: 'moved', endpoint: { ip: from.ip, port: from.port } });
  }

  #validate(address: SocketAddress, isAnnounced: boolean, probedAtMs: number): void {
    this.#validation = {
      address,
      isAnnounced,
      probedAtMs,
      hasCurrentPathReplied: false,
      moveAtMs: Infinity,
    };
    this.#probe(address);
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
    this.#validation = null;
    this.#addressReporter.handlePathFailed();
    this.#probeCandidates(nowMs);
  }

  /** Sends the next round of probes, if a search is running. */
  #probeCandidates(nowMs: number): void {
    const search = this.#state;
    if (search.name !== 'searching') return;
    if (!search.hasRoundReply) search.consecutiveSuccesses = 0;
    search.hasRoundReply = false;
    const isPrimaryOnly = search.rounds < PRIMARY_ONLY_ROUNDS;
    const remotes = new Set(this.#path === null ? [] : [this.#path.remote]);
    if (!isPrimaryOnly) for (const candidate of this.#candidates) remotes.add(candidate);
    for (const remote of remotes) this.#probe(remote);
    const restMs = this.#options.isOptional === true ? MAX_OPTIONAL_ROUND_MS : MAX_ROUND_MS;
    const roundMs = search.rounds < ROUNDS_BEFORE_BACKOFF ? ROUND_MS : restMs;
    search.nextRoundAtMs = nowMs + (FIRST_WAITS_MS[search.rounds] ?? roundMs);
    search.rounds += 1;
  }

  #probeCurrentPath(count: number): void {
    const { remote } = this.#path as UnderlayPath;
    for (let i = 0; i < count; i++) this.#probe(remote);
  }

  #handleProbeReply(from: SocketAddress, nowMs: number): void {
    this.#silenceDetector.handleProbeReply();
    const state = this.#state;
    const validation = this.#validation;
    const isValidated = validation?.address.equals(from) === true;
    if (isValidated && validation.isAnnounced) this.#selectAndAnnounce(from, nowMs);
    else if (state.name === 'searching') {
      if (state.hasRoundReply) return;
      state.hasRoundReply = true;
      state.consecutiveSuccesses += 1;
      if (state.consecutiveSuccesses >= this.#successesNeeded) this.#selectAndAnnounce(from, nowMs);
    } else if (this.#isCurrent(from)) {
      if (validation !== null) {
        validation.hasCurrentPathReplied = true;
        validation.moveAtMs = Infinity;
      }
      if (this.#isHeartbeatRequested) this.#selectAndAnnounce(from, nowMs);
    } else if (isValidated && !validation.hasCurrentPathReplied) {
      validation.moveAtMs = Math.min(validation.moveAtMs, nowMs + CURRENT_PATH_GRACE_MS);
    }
  }

  #selectAndAnnounce(from: SocketAddress, nowMs: number): void {
    const hasMoved = this.#hasEverWorked && !this.#isCurrent(from);
    this.#isHeartbeatRequested = false;
    this.#validation = null;
    this.#usePath(from, nowMs);
    this.#keepPathUntilMs = nowMs + KEEP_MS;
    if (hasMoved) {
      this.sendMoveNotices();
      this.#actions.push({ type: 'moved', endpoint: { ip: from.ip, port: from.port } });
    } else this.#send(ReachabilityFrame.heartbeat, from);
  }

  #usePath(remote: SocketAddress, nowMs: number): void {
    this.#path = this.#pathTo(remote);
    this.#addressReporter.reportAddress(remote, true);
    if (this.isReachable) return;
    this.#hasEverWorked = true;
    this.#state = { name: 'working', sinceMs: nowMs };
    this.#silenceDetector.start(nowMs);
  }

  #probe(remote: SocketAddress): void {
    this.#send(ReachabilityFrame.question, remote, this.#tokenFor(remote));
  }

  #tokenFor({ ip, port }: SocketAddress): number {
    const { pathSecret = '' } = this.#options;
    return createHmac('sha256', pathSecret).update(`${ip} ${port}`).digest().readUInt32BE();
  }

  #send(frameBytes: ReachabilityFrame, remote: SocketAddress, token?: number): void {
    this.#actions.push({ type: 'send-contact', frameBytes, way: this.#pathTo(remote), token });
  }

  #isCurrent(remote: SocketAddress): boolean {
    return this.#path?.remote.equals(remote) === true;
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
