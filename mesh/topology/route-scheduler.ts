/**
 * Schedules route recalculation. Topology changes arrive in bursts, so recalculation is debounced
 * (spec/weave-net-2/wire-protocol.md 7). Gossip that must be relayed does not wait, and can trigger
 * an immediate recalculation.
 */

import type { Clock } from '../../lib/core/clock.ts';
import { announce, dependOn, OwnedFact, untracked } from '../../lib/core/facts.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { Random } from '../../lib/core/random.ts';
import type { GossipRoutes } from '../gossip/gossip.ts';
import type { ForwardingTables } from '../transport/overlay-transport.ts';
import { LinkGraphBuilder, type LinkGraphs } from './link-graph.ts';
import { Routes, type TopologyView } from './routes.ts';

export const ROUTE_RECALCULATION_DELAY_MS = 100;
/**
 * Scales the delay before routes are recalculated after a change to other peers' links. The delay
 * in milliseconds is `Routes.computationSteps` divided by this constant. For 200 hosts with ten
 * links each, that is 0.3 seconds.
 */
const COST_PER_DELAY_MS = 10;
const MAX_DELAY_MS = 1_000;
/**
 * Minimum interval between on-demand route recalculations, so that a flood of gossip cannot exhaust
 * the CPU.
 */
const MIN_RECALCULATION_GAP_MS = 25;
/**
 * A topology counts as small if its `Routes.computationSteps` is below this value. Gossip routes
 * are refreshed more often in a small topology. The value corresponds to about 50 fully meshed
 * hosts, or 250 hosts with ten links each.
 */
const SMALL_COST = 4_000;
/**
 * Limits the CPU time spent on route calculation. The minimum pause between two calculations, in
 * milliseconds, is `Routes.computationSteps` divided by this constant. For example, a topology with
 * a million links takes a third of a second to calculate, and is recalculated about once per
 * second.
 */
const COST_PER_PAUSE_MS = 2_000;
/**
 * Minimum pause between route recalculations, as a multiple of the measured calculation time. It
 * bounds the CPU usage on slow hosts.
 */
const PAUSE_PER_WORK = 3;
/**
 * A token bucket limits the CPU time spent on computing broadcast routes for new sources.
 * WALK_BUDGET_MS is the bucket's capacity in milliseconds of CPU time. WALK_SHARE is the refill
 * rate, as a fraction of one CPU.
 */
const WALK_BUDGET_MS = 250;
const WALK_SHARE = 0.1;
/**
 * The number of links that a slow CPU can traverse per millisecond. It is used to estimate how long
 * a graph traversal took when no clock is available.
 */
const WALK_LINKS_PER_MS = 20_000;

export interface RouteSchedulerDeps {
  readonly topology: TopologyView;
  readonly random: Random;
  /** Clock for timing calculations. If it is omitted, durations are estimated. */
  readonly clock?: Clock | undefined;
  /** Called with the forwarding tables after each recalculation or change in link costs. */
  readonly onRecalculated: (tables: ForwardingTables) => void;
}

export class RouteScheduler {
  /** Returns the cost of a link. Call `updateForwarding` when the costs have changed. */
  linkCostMs = (_a: PeerName, _b: PeerName): number => 0;
  readonly #nextHops = new OwnedFact<ReadonlyMap<PeerName, PeerName>>(new Map(), Object.is);
  readonly #localPeer: PeerName;
  readonly #deps: RouteSchedulerDeps;
  readonly #graphBuilder = new LinkGraphBuilder();
  #graphs: LinkGraphs;
  #routes: Routes;
  #dueAtMs: number | null = null;
  #lastRecalculationAtMs = Number.NEGATIVE_INFINITY;
  #recalculationCount = 0;
  /** Duration of the last recalculation, or 0 if there is no clock. */
  #lastDurationMs = 0;
  /**
   * The CPU time in milliseconds that remains for computing broadcast routes. It can be negative
   * after an expensive graph traversal.
   */
  #walkBudgetMs = WALK_BUDGET_MS;
  #walkBudgetAtMs = Number.NEGATIVE_INFINITY;
  #skippedBroadcastCount = 0;

  constructor(localPeer: PeerName, deps: RouteSchedulerDeps) {
    this.#localPeer = localPeer;
    this.#deps = deps;
    this.#graphs = this.#graphBuilder.read(deps.topology, localPeer);
    this.#routes = new Routes(this.#graphs, localPeer);
  }

  /** The most recently calculated routes. */
  get routes(): Routes {
    return this.#routes;
  }

  /** The next hop for frames to each peer, with relays chosen by cost. It is a fact. */
  get nextHops(): ReadonlyMap<PeerName, PeerName> {
    return this.#nextHops.value;
  }

  /** Returns whether gossip has a route to another peer. The result is a fact of its own. */
  canReach(peer: PeerName, nowMs: number): boolean {
    // The lookup may recalculate the routes, which reads the whole topology.
    const hop = untracked(() => this.routesForGossip(nowMs).unicastHop(peer));
    dependOn(this, peer);
    return hop !== undefined;
  }

  get recalculationCount(): number {
    return this.#recalculationCount;
  }

  /** The number of broadcasts that were not relayed because the CPU budget was exhausted. */
  get skippedBroadcastCount(): number {
    return this.#skippedBroadcastCount;
  }

  /**
   * Schedules a recalculation after a topology change.
   * @param isUrgent Whether the change may affect the path of local traffic.
   */
  requestRecalculation(nowMs: number, isUrgent = true): void {
    const delayMs = isUrgent ? ROUTE_RECALCULATION_DELAY_MS : this.#debounceMs();
    const dueMs = Math.max(nowMs + delayMs, this.#lastRecalculationAtMs + this.#minIntervalMs());
    this.#dueAtMs = Math.min(this.#dueAtMs ?? dueMs, dueMs);
  }

  /** Returns up-to-date routes, or null if it is too soon for another recalculation. */
  upToDateRoutes(nowMs: number): Routes | null {
    if (this.#dueAtMs === null) return this.#routes;
    if (nowMs - this.#lastRecalculationAtMs < this.#minIntervalMs()) return null;
    this.#recalculate(nowMs);
    return this.#routes;
  }

  /**
   * Returns the routes for gossip, recalculating them first if the rate limit allows. A large
   * network is recalculated less often, so its routes may be slightly stale. Looking up a
   * destination that has no route triggers an earlier recalculation.
   */
  routesForGossip(nowMs: number): GossipRoutes {
    const refresh = (pauseMs: number): void => {
      if (nowMs - this.#lastRecalculationAtMs >= pauseMs) this.upToDateRoutes(nowMs);
    };
    refresh(
      this.#routes.computationSteps < SMALL_COST ? MIN_RECALCULATION_GAP_MS : this.#debounceMs(),
    );
    return {
      unicastHop: (destination, isOwn = false) => {
        if (!this.#routes.gossipUnicast.has(destination)) refresh(MIN_RECALCULATION_GAP_MS);
        const strict = isOwn ? this.nextHops.get(destination) : undefined;
        return strict ?? this.#routes.gossipUnicast.get(destination);
      },
      broadcastHops: (source) => this.#broadcastHops(source, nowMs),
      randomNeighbours: (exclude) => this.#routes.randomNeighbours(exclude, this.#deps.random),
    };
  }

  /** Selects the relays and reports the forwarding tables, without recalculating the routes. */
  updateForwarding(): void {
    // The routes are stale, and the pending recalculation will call this method again.
    if (this.#dueAtMs !== null) return;
    const { peers, unicast, broadcast } = this.#routes;
    this.#nextHops.value = this.#routes.selectRelays(this.linkCostMs, this.nextHops);
    this.#deps.onRecalculated({ peers, unicast: this.nextHops, broadcast, ownBranches: unicast });
  }

  handleTimeout(nowMs: number): void {
    if (this.#dueAtMs !== null && nowMs >= this.#dueAtMs) this.#recalculate(nowMs);
  }

  nextTimeoutMs(): number {
    return this.#dueAtMs ?? Infinity;
  }

  /**
   * Returns the neighbours to which broadcasts from `source` must be relayed. Returns an empty list
   * if the CPU budget for computing them is exhausted. The budget is needed because each new source
   * costs a graph traversal, and a hostile peer could invent thousands of sources.
   */
  #broadcastHops(source: PeerName, nowMs: number): readonly PeerName[] {
    const routes = this.#routes;
    if (routes.hasCachedGossipBroadcastHops(source)) return routes.gossipBroadcastHops(source);
    const filled = this.#walkBudgetMs + (nowMs - this.#walkBudgetAtMs) * WALK_SHARE;
    this.#walkBudgetMs = Math.min(WALK_BUDGET_MS, filled);
    this.#walkBudgetAtMs = nowMs;
    if (this.#walkBudgetMs <= 0) {
      this.#skippedBroadcastCount++;
      return [];
    }
    const { clock } = this.#deps;
    const startedMs = clock?.nowMs() ?? 0;
    const hops = routes.gossipBroadcastHops(source);
    const tookMs = clock ? clock.nowMs() - startedMs : routes.linkCount / WALK_LINKS_PER_MS;
    this.#walkBudgetMs -= tookMs;
    return hops;
  }

  #debounceMs(): number {
    const delayMs = Math.min(this.#routes.computationSteps / COST_PER_DELAY_MS, MAX_DELAY_MS);
    return Math.max(Math.floor(delayMs), ROUTE_RECALCULATION_DELAY_MS);
  }

  #minIntervalMs(): number {
    const estimateMs = Math.floor(this.#routes.computationSteps / COST_PER_PAUSE_MS);
    // If the calculation is cheap, use its estimated duration. The measured duration of such a
    // short calculation mostly reflects other load on the host.
    if (estimateMs < MIN_RECALCULATION_GAP_MS) return estimateMs;
    return Math.max(estimateMs, Math.ceil(this.#lastDurationMs * PAUSE_PER_WORK));
  }

  #setRoutes(routes: Routes): void {
    const [before, after] = [this.#routes.gossipUnicast, routes.gossipUnicast];
    this.#routes = routes;
    if (before === after) return;
    for (const peer of before.keys()) if (!after.has(peer)) announce(this, peer);
    for (const peer of after.keys()) if (!before.has(peer)) announce(this, peer);
  }

  #recalculate(nowMs: number): void {
    const { topology, clock } = this.#deps;
    const startedMs = clock?.nowMs() ?? 0;
    this.#dueAtMs = null;
    this.#lastRecalculationAtMs = nowMs;
    this.#recalculationCount++;
    const graphs = this.#graphBuilder.read(topology, this.#localPeer);
    // Keep the existing routes if no link has changed.
    if (graphs !== this.#graphs) this.#setRoutes(new Routes(graphs, this.#localPeer, this.#routes));
    this.#graphs = graphs;
    this.updateForwarding();
    this.#lastDurationMs = clock ? clock.nowMs() - startedMs : 0;
  }
}
