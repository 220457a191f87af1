/**
 * Decides when to check that frames pass between this host's bridge and another host's, and judges
 * the outcome. This is a sans-IO state machine.
 *
 *   request ──▶ the peer sends the probes that this host lacks, and replies
 *   reply   ──▶ this host sends the probes that the peer lacks, pauses, and requests again
 *
 * A check passes once every probe has arrived in both directions. It fails if some are missing
 * after FAIL_MS of rounds that the peer has answered, so a stalled router causes no failure. Each
 * host reports only what its own check has found.
 *
 * A check counts for one path. A path that loses frames but not heartbeats is left and resumed
 * about once a second, and the probes would pass in between. So a check pauses while traffic takes
 * a new fallback, and starts again if that lasts, or if its probes may have taken another path.
 * Source: spec/protocol.md 6.4.
 */
import { MAX_DELIVERY_CHECKS } from '../../lib/api/probe-endpoints.ts';
import type { DeliveryFailure } from '../../lib/api/status-report.ts';
import { isMulticastOrBroadcastMac, type Mac } from '../../lib/core/mac.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { type Random, randomIntBelow } from '../../lib/core/random.ts';
import { TokenBucket } from '../../lib/core/rate-limits.ts';
import { PEER_ACTIVITY_REPORT_INTERVAL_MS } from '../../mesh/transport/overlay-transport.ts';
import type { DataPath } from '../../mesh/transport/transport-selector.ts';
import {
  ARP_PROBE,
  type Bridge,
  type CheckMessage,
  decodeCheckMessage,
  ProbeExchange,
} from './probe-exchange.ts';
import { buildProbe, type CapturedProbe } from './probe-frames.ts';

/** The time between checks of a path that carries traffic, and before its first check. */
const INTERVAL_MS = 10_000;
const FIRST_CHECK_MS = 5_000;
/** The time between checks of a path that has failed. */
const RECHECK_MS = 2_000;
/** How long checks continue after a report of traffic. The last follows the last frame. */
const ACTIVE_MS = PEER_ACTIVITY_REPORT_INTERVAL_MS + INTERVAL_MS;
/** The pause between rounds is as long as the check has lasted, within these limits. */
const PAUSE_MS = { min: 2, max: 250 };
/** A round counts for at most this long, so that a failure takes at least 16 rounds. */
const MAX_ROUND_MS = 500;
const SUSPECT_MS = 1_500;
/** This is longer than a link needs to find a new path or MTU on its own. */
const FAIL_MS = 8_000;
const REPLY_TIMEOUT_MS = 1_000;
const MAX_UNANSWERED = 3;
/** How long a fallback must last before it is checked, and how often a paused check looks again. */
const FALLBACK_MS = { min: 1_500, poll: 100 };
/**
 * The time within which a check ends on the slowest path whose replies are not late. After this
 * time, a change of path ends a check without a result.
 */
export const MAX_CHECK_MS = (FAIL_MS / MAX_ROUND_MS + 1) * (REPLY_TIMEOUT_MS + PAUSE_MS.max);
/** The limit on each host's requests. */
const REQUEST_RATE = { capacity: 128, refillMs: 20 } as const;
/** The port is watched for at least this long, because closing its sockets blocks the thread. */
const MIN_WATCH_MS = 3_000;
/** How long a failed path is left. The time doubles whenever delivery to the host fails again. */
const SUSPEND_MS = { first: 60_000, max: 3_600_000 };

export interface DeliveryCheckerDeps {
  readonly random: Random;
  /** The set of probes to exchange. See `CheckPlan.wanted`. */
  readonly wanted: () => number;
  /** Returns whether a host has a route and can answer. */
  readonly canCheck: (peer: PeerName) => boolean;
  /** Returns null if frames cannot be sent or captured on the bridge. */
  readonly openBridge: () => Bridge | null;
  /** Captures the probes with these IDs from now on, on the bridge and optionally on its port. */
  readonly listen: (ids: readonly number[], watchesPort: boolean) => void;
  /** Returns the probes that were captured since the last call. */
  readonly receive: () => Iterable<readonly [probe: CapturedProbe, isAtPort: boolean]>;
  readonly sendFrame: (frame: Uint8Array) => void;
  readonly sendMessage: (peer: PeerName, payload: Uint8Array) => void;
  readonly pathTo: (peer: PeerName) => DataPath;
  readonly testPath: (peer: PeerName) => void;
  /** Moves the traffic for a host to the next path, if there is one. */
  readonly suspendPath: (peer: PeerName, durationMs: number) => void;
  /** Called when delivery starts to fail, and with null when it works again. */
  readonly onChange: (peer: PeerName, failure: DeliveryFailure | null) => void;
}

interface RunningCheck {
  readonly exchange: ProbeExchange;
  /** The path that is being tested, or null if the check began on a new fallback. */
  readonly path: DataPath | null;
  /** The time at which the check began, before any restart. */
  readonly startedMs: number;
  /** The duration of the answered rounds. */
  waitedMs: number;
  roundStartedMs: number;
  /** The number of requests since the last reply. */
  unanswered: number;
}

class PeerState {
  check: RunningCheck | null = null;
  /** The time of the running check's next request, or else of the next check. */
  dueMs = Infinity;
  activeUntilMs = -Infinity;
  /** The time at which a check last passed or failed. */
  judgedMs = -Infinity;
  /** The name of the path on which a check last passed or failed. */
  judgedPath: string | null = null;
  /** The path as it was last seen, and the time at which it was first seen in that version. */
  seen: { readonly path: DataPath; readonly sinceMs: number } | null = null;
  failure: DeliveryFailure | null = null;
  suspendMs = SUSPEND_MS.first / 2;
  /** The number of probes that were sent since the kernel last reported traffic. */
  probesSent = 0;
  readonly requestLimit = new TokenBucket(REQUEST_RATE, 0);
}

export class DeliveryChecker {
  readonly #deps: DeliveryCheckerDeps;
  /** There is at most one entry for each host that has a route. */
  readonly #peers = new Map<PeerName, PeerState>();
  /** This host's halves of the checks that others run. Holds at most MAX_DELIVERY_CHECKS entries. */
  readonly #answers = new Map<PeerName, { exchange: ProbeExchange; untilMs: number }>();
  #watchesPort = false;
  /** The time until which the port stays watched even if no check is suspect. */
  #watchUntilMs: number | null = null;

  constructor(deps: DeliveryCheckerDeps) {
    this.#deps = deps;
  }

  /** Whether a check is running whose result may differ from what is being reported. */
  get isBusy(): boolean {
    return this.#peers
      .values()
      .some(
        ({ check, failure }) => check !== null && (failure === null || !check.exchange.isSuspect),
      );
  }

  failureOf(peer: PeerName): DeliveryFailure | null {
    return this.#peers.get(peer)?.failure ?? null;
  }

  /** Returns whether delivery to a host is failing, or was confirmed on its path since then. */
  isChecked(peer: PeerName, sinceMs: number): boolean {
    const state = this.#peers.get(peer);
    if (state === undefined) return false;
    if (state.failure !== null) return true;
    return state.judgedMs >= sinceMs && state.judgedPath === this.#deps.pathTo(peer).name;
  }

  /** Starts checks of up to MAX_DELIVERY_CHECKS hosts, least recently checked first. */
  checkNow(peers: readonly PeerName[], nowMs: number): void {
    const idle = peers
      .filter(this.#deps.canCheck)
      .map((peer) => [peer, this.#stateOf(peer)] as const)
      .filter(([, { check }]) => check === null)
      .sort(([, a], [, b]) => a.judgedMs - b.judgedMs || 0);
    for (const [peer, state] of idle.slice(0, MAX_DELIVERY_CHECKS)) this.#start(peer, state, nowMs);
  }

  /**
   * Schedules checks of a host with which workloads exchange frames.
   * @param kernelFrames The number of frames that the kernel fast path has sent, including probes.
   */
  handleTraffic(peer: PeerName, kernelFrames: number | undefined, nowMs: number): void {
    if (!this.#deps.canCheck(peer)) return;
    const state = this.#stateOf(peer);
    if (kernelFrames !== undefined) {
      const { probesSent } = state;
      state.probesSent = 0;
      if (kernelFrames <= probesSent) return;
    }
    state.activeUntilMs = nowMs + ACTIVE_MS;
    if (state.dueMs === Infinity) state.dueMs = nowMs + FIRST_CHECK_MS;
  }

  /** @throws {DecodeError} If the untrusted payload is malformed. */
  handleMessage(peer: PeerName, payload: Uint8Array, nowMs: number): void {
    const message = decodeCheckMessage(payload);
    if (isMulticastOrBroadcastMac(message.mac as Mac) || !this.#deps.canCheck(peer)) return;
    if (message.isReply) this.#handleReply(peer, message, nowMs);
    else if (this.#stateOf(peer).requestLimit.tryTake(nowMs))
      this.#handleRequest(peer, message, nowMs);
  }

  nextTimeoutMs(): number {
    let nextMs = this.#watchUntilMs ?? Infinity;
    for (const { dueMs } of this.#peers.values()) nextMs = Math.min(nextMs, dueMs);
    for (const { untilMs } of this.#answers.values()) nextMs = Math.min(nextMs, untilMs);
    return nextMs;
  }

  handleTimeout(nowMs: number): void {
    for (const [peer, { untilMs }] of this.#answers) {
      if (nowMs >= untilMs) this.#answers.delete(peer);
    }
    for (const [peer, state] of this.#peers) {
      const { check } = state;
      // A host without a route is reported as unreachable instead.
      if (!this.#deps.canCheck(peer)) this.#peers.delete(peer);
      else if (nowMs < state.dueMs) continue;
      else if (check === null) {
        if (!this.#start(peer, state, nowMs)) this.#scheduleNext(state, nowMs);
      } else if (check.unanswered < MAX_UNANSWERED) this.#request(peer, state, check, nowMs);
      else this.#scheduleNext(state, nowMs);
    }
    this.#listen(nowMs);
  }

  #stateOf(peer: PeerName): PeerState {
    return this.#peers.getOrInsertComputed(peer, () => new PeerState());
  }

  #listRunning(): ProbeExchange[] {
    return [...this.#peers.values()].flatMap(({ check }) => check?.exchange ?? []);
  }

  #listExchanges(): ProbeExchange[] {
    return [...this.#listRunning(), ...[...this.#answers.values()].map(({ exchange }) => exchange)];
  }

  #listen(nowMs: number): void {
    const exchanges = this.#listExchanges();
    const hasSuspect = exchanges.some(({ isSuspect }) => isSuspect);
    if (hasSuspect && !this.#watchesPort) this.#watchUntilMs = nowMs + MIN_WATCH_MS;
    else if (nowMs >= (this.#watchUntilMs ?? 0)) this.#watchUntilMs = null;
    this.#watchesPort = hasSuspect || this.#watchUntilMs !== null;
    this.#deps.listen(
      exchanges.flatMap(({ plan }) => [plan.arpId, plan.tcpId]),
      this.#watchesPort,
    );
  }

  #receive(): void {
    const exchanges = this.#listExchanges();
    for (const [probe, isAtPort] of this.#deps.receive()) {
      for (const exchange of exchanges) exchange.handleProbe(probe, isAtPort);
    }
  }

  /** Returns false if the check cannot run now. */
  #start(peer: PeerName, state: PeerState, nowMs: number, startedMs = nowMs): boolean {
    const { openBridge, random, wanted } = this.#deps;
    const bridge = this.#listRunning().length < MAX_DELIVERY_CHECKS ? openBridge() : null;
    if (bridge === null) return false;
    const createId = (): number => randomIntBelow(random, 2 ** 32);
    const plan = { arpId: createId(), tcpId: createId(), wanted: wanted() };
    const exchange = new ProbeExchange(plan, bridge);
    const { path, isTestable } = this.#observePath(peer, state, nowMs);
    state.check = {
      exchange,
      path: isTestable ? path : null,
      startedMs,
      waitedMs: 0,
      roundStartedMs: nowMs,
      unanswered: 0,
    };
    this.#listen(nowMs);
    this.#request(peer, state, state.check, nowMs);
    return true;
  }

  /** Replaces the running check, because the probes that have arrived say nothing of this path. */
  #restart(peer: PeerName, state: PeerState, { startedMs }: RunningCheck, nowMs: number): void {
    this.#scheduleNext(state, nowMs);
    if (nowMs - startedMs < MAX_CHECK_MS && this.#start(peer, state, nowMs, startedMs)) return;
    this.#listen(nowMs);
  }

  /** Returns the current path to a host, and whether it is likely to outlast a check. */
  #observePath(
    peer: PeerName,
    state: PeerState,
    nowMs: number,
  ): { path: DataPath; isTestable: boolean } {
    const path = this.#deps.pathTo(peer);
    if (state.seen?.path.name !== path.name || state.seen.path.version !== path.version)
      state.seen = { path, sinceMs: nowMs };
    return { path, isTestable: !path.isFallback || nowMs - state.seen.sinceMs >= FALLBACK_MS.min };
  }

  /** Returns the check's path if traffic takes it now. Otherwise, pauses or restarts the check. */
  #followPath(
    peer: PeerName,
    state: PeerState,
    check: RunningCheck,
    nowMs: number,
  ): DataPath | null {
    const { path, isTestable } = this.#observePath(peer, state, nowMs);
    if (path.name === check.path?.name) return path;
    if (isTestable || nowMs - check.startedMs >= MAX_CHECK_MS) {
      this.#restart(peer, state, check, nowMs);
    } else {
      check.roundStartedMs = nowMs;
      state.dueMs = nowMs + FALLBACK_MS.poll;
    }
    return null;
  }

  #request(peer: PeerName, state: PeerState, check: RunningCheck, nowMs: number): void {
    if (this.#followPath(peer, state, check, nowMs) === null) return;
    check.unanswered += 1;
    state.dueMs = nowMs + REPLY_TIMEOUT_MS;
    this.#receive();
    this.#deps.sendMessage(peer, check.exchange.encodeMessage(false));
  }

  #handleRequest(peer: PeerName, request: CheckMessage, nowMs: number): void {
    let exchange = this.#answers.get(peer)?.exchange;
    if (exchange?.plan.tcpId !== request.tcpId) {
      const hasRoom = exchange !== undefined || this.#answers.size < MAX_DELIVERY_CHECKS;
      const bridge = hasRoom ? this.#deps.openBridge() : null;
      if (bridge === null) return;
      exchange = new ProbeExchange(request, bridge);
    }
    this.#answers.set(peer, { exchange, untilMs: nowMs + MAX_UNANSWERED * REPLY_TIMEOUT_MS });
    exchange.peerMac = request.mac;
    exchange.isSuspect = request.isSuspect;
    this.#listen(nowMs);
    this.#receive();
    // The reply must not describe the probes below, which have had no time to leave.
    const reply = exchange.encodeMessage(true);
    const state = this.#stateOf(peer);
    this.#sendProbes(state, exchange, request);
    this.#deps.sendMessage(peer, reply);
    // Find out whether this host has the same problem, so that both ends report it.
    if (request.isSuspect && state.check === null)
      state.dueMs = Math.min(state.dueMs, Math.max(nowMs, state.judgedMs + RECHECK_MS));
  }

  #handleReply(peer: PeerName, reply: CheckMessage, nowMs: number): void {
    const state = this.#stateOf(peer);
    const { check } = state;
    if (check?.exchange.plan.tcpId !== reply.tcpId || check.unanswered === 0) return;
    const { exchange } = check;
    exchange.peerMac = reply.mac;
    check.unanswered = 0;
    const path = this.#followPath(peer, state, check, nowMs);
    if (path === null) return;
    check.waitedMs += Math.min(nowMs - check.roundStartedMs, MAX_ROUND_MS);
    check.roundStartedMs = nowMs;
    this.#receive();
    const isDelivered = (exchange.missing | reply.missing) === 0;
    // The other host may have sent its probes while traffic was briefly on another path.
    if (isDelivered && path.version !== check.path?.version) {
      this.#restart(peer, state, check, nowMs);
      // Repeated restarts must still raise the suspicion. The other host then starts a check of its
      // own, which knows the path of each of these probes.
      if (state.check !== null) state.check.waitedMs = Math.min(check.waitedMs, SUSPECT_MS);
      return;
    }
    if (isDelivered || check.waitedMs >= FAIL_MS) {
      this.#judge(peer, state, isDelivered ? null : diagnose(exchange, reply), nowMs);
      return;
    }
    if (check.waitedMs >= SUSPECT_MS && !exchange.isSuspect) {
      exchange.isSuspect = true;
      this.#listen(nowMs);
      this.#deps.testPath(peer);
    }
    this.#sendProbes(state, exchange, reply);
    state.dueMs = nowMs + Math.min(Math.max(check.waitedMs, PAUSE_MS.min), PAUSE_MS.max);
  }

  #sendProbes(state: PeerState, exchange: ProbeExchange, message: CheckMessage): void {
    for (const probe of exchange.takeProbes(message)) {
      state.probesSent += 1;
      this.#deps.sendFrame(buildProbe(probe, exchange.mac, exchange.packetBytes));
    }
  }

  #judge(peer: PeerName, state: PeerState, failure: DeliveryFailure | null, nowMs: number): void {
    const hasChanged = (failure === null) !== (state.failure === null);
    state.failure = failure;
    state.judgedMs = nowMs;
    state.judgedPath = state.check?.path?.name ?? null;
    this.#scheduleNext(state, nowMs);
    this.#listen(nowMs);
    if (hasChanged) this.#deps.onChange(peer, failure);
    // Another path would end at the same bridges.
    if (failure?.stage !== 'outbound' && failure?.stage !== 'inbound') return;
    if (hasChanged) state.suspendMs = Math.min(2 * state.suspendMs, SUSPEND_MS.max);
    this.#deps.suspendPath(peer, Math.max(state.suspendMs, SUSPEND_MS.first));
    // The next check then need not wait for the fallback to last.
    this.#observePath(peer, state, nowMs);
  }

  /** Ends the running check. A failure stands until a later check passes. */
  #scheduleNext(state: PeerState, nowMs: number): void {
    state.check = null;
    if (state.failure !== null) state.dueMs = nowMs + RECHECK_MS;
    else state.dueMs = nowMs < state.activeUntilMs ? nowMs + INTERVAL_MS : Infinity;
  }
}

/** Names the first kind of probe that is missing, and the stage at which it vanishes. */
function diagnose(exchange: ProbeExchange, reply: CheckMessage): DeliveryFailure {
  const lacksArp = ((exchange.missing | reply.missing) & ARP_PROBE) !== 0;
  const frames = lacksArp ? 'arp' : 'tcp';
  if (exchange.isBridgeAtFault) return { frames, stage: 'local-bridge' };
  if (reply.isBridgeAtFault) return { frames, stage: 'remote-bridge' };
  const isOutbound = (lacksArp ? reply.missing & ARP_PROBE : reply.missing) !== 0;
  return { frames, stage: isOutbound ? 'outbound' : 'inbound' };
}
