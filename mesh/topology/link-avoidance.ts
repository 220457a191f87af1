/**
 * Steers traffic away from links that work, but are much worse than a path through relays.
 *
 * Weave Net 2 routes by hop count, and mixing routing metrics would create loops. Link costs are
 * therefore not used in the route calculation. Instead, this router advertises a bad link as "not
 * established" for as long as a better path exists. Routers of all versions then route around it.
 * The costs also decide between relays that are equally many hops away (`Routes.selectRelays`).
 *
 * A link is avoided only if every link on the alternative path is cheaper, with ties broken by peer
 * name. Once all hosts know the same costs, the minimum spanning tree therefore stays in use, and
 * the network stays connected. Until then, two hosts may each avoid a link that the other relies
 * on. Each host restores its link when it receives the other's topology update.
 *
 * A hole-punched link is advertised in the same way for as long as other kinds of link lead to its
 * peer. It is then in reserve: it carries its two ends' own frames, but those of no other host.
 */

import type { RateLimitedLog } from '../../lib/core/log.ts';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import { TokenBucket } from '../../lib/core/rate-limits.ts';
import type { RecordPubSub } from '../records/signed-record.ts';
import {
  GOOD_LINK_COST_MS,
  LAST_RESORT_COST_MS,
  type LinkCost,
  type LinkCostSource,
} from '../transport/overlay-transport.ts';
import { isPunchedLink } from './link-address.ts';
import { describeLinkCost, LinkCostTable } from './link-costs.ts';
import type { Routes } from './routes.ts';
import type { Topology } from './topology.ts';

/**
 * A link is avoided when it costs more than LEAVE_RATIO times as much as another path. It is used
 * again when that ratio has fallen to RETURN_RATIO.
 */
const LEAVE_RATIO = 2;
const RETURN_RATIO = 1.25;
/**
 * A link cost at or above this value indicates a fault, such as packet loss, because propagation
 * delay alone is unlikely to be this high.
 */
const FAULTY_COST_MS = 400;
const DEBOUNCE_MS = 50;
/** Rate limit for publishing costs, because every host must verify and relay each new record. */
const PUBLISH_RATE = { capacity: 10, refillMs: 2_000 } as const;
/**
 * Maximum number of links to visit during the path searches in one call to `reviewLinks`. Visiting this
 * many takes a few milliseconds.
 */
const MAX_SEARCH_STEPS = 50_000;

export interface LinkAvoidanceDeps {
  readonly topology: Topology;
  readonly records: RecordPubSub;
  readonly log: RateLimitedLog;
  readonly nowMs: () => number;
  /** Called when a link is avoided or used again, and when a hole-punched link goes up or down. */
  readonly onChange: () => void;
}

export class LinkAvoidance {
  readonly #localPeer: PeerName;
  readonly #deps: LinkAvoidanceDeps;
  readonly #costs: LinkCostTable;
  /** The neighbours that have a working data link. There is at most one entry per connection. */
  readonly #neighboursWithWorkingLink = new Set<PeerName>();
  readonly #publishLimit = new TokenBucket(PUBLISH_RATE, 0);
  #avoidedLinks: ReadonlyMap<PeerName, string> = new Map();
  #linksInReserve: ReadonlySet<PeerName> = new Set();
  #reviewedRoutes: Routes | null = null;
  #reviewAtMs: number | null = null;
  #searchStepsLeft = 0;

  constructor(self: PeerName, deps: LinkAvoidanceDeps) {
    this.#localPeer = self;
    this.#deps = deps;
    this.#costs = new LinkCostTable(self, deps.records, () => this.#reviewSoon(deps.nowMs()));
    deps.topology.routes.linkCostMs = (a, b) =>
      this.#costs.costBetween(a, b).ms + (this.#isPunched(a, b) ? LAST_RESORT_COST_MS : 0);
  }

  /**
   * The peers whose direct link the router is currently routing around. Each value is the reason,
   * such as `30% packet loss`.
   */
  get avoidedLinks(): ReadonlyMap<PeerName, string> {
    return this.#avoidedLinks;
  }

  /** Returns whether the link to a neighbour is hole-punched and works, but has an alternative. */
  isInReserve(peer: PeerName): boolean {
    return this.#linksInReserve.has(peer);
  }

  /** Records whether frames pass to and from a neighbour, and updates the topology. */
  setLinkWorking(peer: PeerName, works: boolean, nowMs: number): void {
    if (works) this.#neighboursWithWorkingLink.add(peer);
    else this.#neighboursWithWorkingLink.delete(peer);
    // Decide which links to avoid before updating the topology, so that a link that is known to be
    // bad is not advertised even briefly.
    if (works) this.reviewLinks(nowMs);
    else if (this.#avoidedLinks.has(peer)) this.#reviewSoon(nowMs);
    this.#advertise(peer, nowMs);
    if (this.#isPunched(this.#localPeer, peer)) this.#deps.onChange();
  }

  /** Sets and publishes the cost of a link, or clears it if `cost` is null. */
  setCost(peer: PeerName, source: LinkCostSource, cost: LinkCost | null, nowMs: number): void {
    this.#costs.set(peer, source, cost);
    this.#reviewSoon(nowMs);
  }

  /** Forgets a closed link. The data plane reports its cost again if the link is reopened. */
  handleClosed(peer: PeerName, nowMs: number): void {
    this.#neighboursWithWorkingLink.delete(peer);
    if (this.#costs.delete(peer) || this.#avoidedLinks.has(peer)) this.#reviewSoon(nowMs);
  }

  /** Re-evaluates which links to avoid, if the routing table has changed since the last check. */
  reviewIfRoutesChanged(nowMs: number): void {
    if (this.#reviewedRoutes !== this.#deps.topology.routes.routes) this.reviewLinks(nowMs);
  }

  nextTimeoutMs(): number {
    return this.#reviewAtMs ?? Infinity;
  }

  handleTimeout(nowMs: number): void {
    if (nowMs < (this.#reviewAtMs ?? Infinity)) return;
    this.#reviewAtMs = null;
    if (!this.#costs.isPublished) {
      if (this.#publishLimit.tryTake(nowMs)) this.#costs.publish();
      else this.#reviewAtMs = Math.ceil(this.#publishLimit.nextTokenMs(nowMs));
    }
    this.#deps.topology.routes.updateForwarding();
    this.reviewLinks(nowMs);
  }

  /** Decides which links to avoid, and applies the changes. */
  reviewLinks(nowMs: number): void {
    const { topology, log, onChange } = this.#deps;
    this.#reviewedRoutes = topology.routes.routes;
    const before = this.#avoidedLinks;
    const wasInReserve = this.#linksInReserve;
    this.#linksInReserve = this.#selectReserve();
    const now = this.#costs.isEmpty && before.size === 0 ? before : this.#selectAvoided();
    this.#avoidedLinks = now;
    for (const peer of [...wasInReserve, ...this.#linksInReserve]) this.#advertise(peer, nowMs);
    const changed = [...before.keys(), ...now.keys()].filter((p) => before.has(p) !== now.has(p));
    for (const peer of changed) {
      const reason = now.get(peer);
      this.#advertise(peer, nowMs);
      const text = reason === undefined ? 'no longer avoiding link' : 'avoiding degraded link';
      log.info(text, text, { peer: formatPeerName(peer), ...(reason && { reason }) }, nowMs);
    }
    if (changed.length > 0) onChange();
  }

  #reviewSoon(nowMs: number): void {
    this.#reviewAtMs = Math.min(this.#reviewAtMs ?? Infinity, nowMs + DEBOUNCE_MS);
  }

  #advertise(peer: PeerName, nowMs: number): void {
    const isUsed = !this.#avoidedLinks.has(peer) && !this.#linksInReserve.has(peer);
    const works = this.#neighboursWithWorkingLink.has(peer);
    this.#deps.topology.setLinkEstablished(peer, works && isUsed, nowMs);
  }

  /** Returns the working hole-punched links to peers that other kinds of link lead to. */
  #selectReserve(): Set<PeerName> {
    const self = this.#localPeer;
    const punched = [...this.#neighboursWithWorkingLink].filter((p) => this.#isPunched(self, p));
    const { peers } = this.#deps.topology.table;
    const reached = new Set([self]);
    for (const from of reached) {
      if (punched.every((peer) => reached.has(peer))) break;
      for (const [to, link] of peers.get(from)?.connections ?? [])
        if (!reached.has(to) && !isPunchedLink(link) && this.#isInUse(from, to)) reached.add(to);
    }
    return new Set(punched.filter((peer) => reached.has(peer)));
  }

  #isPunched(from: PeerName, to: PeerName): boolean {
    return isPunchedLink(this.#deps.topology.table.peers.get(from)?.connections.get(to));
  }

  #selectAvoided(): Map<PeerName, string> {
    const links = [...this.#neighboursWithWorkingLink]
      .map((peer) => {
        const cost = this.#costs.costBetween(this.#localPeer, peer);
        const { ms } = cost;
        const limitMs = ms / (this.#avoidedLinks.has(peer) ? RETURN_RATIO : LEAVE_RATIO);
        return { peer, ms, reason: describeLinkCost(cost), limitMs };
      })
      // Skip links that are too cheap for a relayed path to beat. Such a path costs at least as
      // much as two good links.
      .filter(({ limitMs }) => limitMs > 2 * GOOD_LINK_COST_MS)
      .sort((a, b) => a.ms - b.ms || a.peer - b.peer);
    const avoided = new Map<PeerName, string>();
    if (links.length === 0) return avoided;
    this.#searchStepsLeft = MAX_SEARCH_STEPS;
    const paths = this.#findPathCosts(
      this.#localPeer,
      Math.max(...links.map((link) => link.limitMs)),
    );
    const kept: PeerName[] = [];
    for (const { peer, ms, reason, limitMs } of links) {
      const hasBetterPath =
        (paths.get(peer) ?? Infinity) < limitMs &&
        (!this.isInReserve(peer) || this.#minRelayedCostMs(peer) < limitMs);
      if (hasBetterPath || this.#attractsTransit(peer, kept, ms, limitMs)) {
        avoided.set(peer, reason);
      } else if (this.#isInUse(this.#localPeer, peer)) kept.push(peer);
    }
    return avoided;
  }

  /**
   * Returns a lower bound for the cost of reaching `peer` through the next hop in the routing
   * table. Traffic takes that route if the hole-punched link to `peer` is avoided.
   *
   * Checking only the cheapest path is not enough. Routes are chosen by hop count, so traffic may
   * not take that path. If that path is idle, its costs can also be several minutes old.
   */
  #minRelayedCostMs(peer: PeerName): number {
    const relay = this.#deps.topology.routes.nextHops.get(peer);
    if (relay === undefined) return Infinity;
    const onwardMs = this.#isInUse(relay, peer)
      ? this.#costs.costBetween(relay, peer).ms
      : 2 * GOOD_LINK_COST_MS;
    return this.#costs.costBetween(this.#localPeer, relay).ms + onwardMs;
  }

  /**
   * Returns true if advertising the link to `peer` could attract transit traffic that has a much
   * better path elsewhere. The traffic in question is between `peer` and the neighbours in `kept`.
   * Routing often considers only the hop count, so it could choose this host as their relay even
   * if all of this host's links are bad.
   */
  #attractsTransit(peer: PeerName, kept: PeerName[], costMs: number, limitMs: number): boolean {
    if (this.isInReserve(peer)) return false;
    const connections = this.#deps.topology.table.peers.get(peer)?.connections;
    const relayed = kept
      .filter((other) => !this.#isInUse(peer, other))
      // Unless the link is faulty, consider only neighbours that have a connection to `peer`. In a
      // large network, most pairs of hosts have no connection, so a host would otherwise give up
      // its links merely because it is far away.
      .filter((other) => costMs >= FAULTY_COST_MS || connections?.has(other) === true);
    if (relayed.length === 0) return false;
    const paths = this.#findPathCosts(peer, limitMs);
    return relayed.some((other) => paths.has(other));
  }

  /**
   * Returns the cost of the best path from `start` to each peer that it can reach for less than
   * `limitMs` (Bellman-Ford). Paths with many hops are missed if MAX_SEARCH_STEPS is exhausted.
   */
  #findPathCosts(start: PeerName, limitMs: number): ReadonlyMap<PeerName, number> {
    const { peers } = this.#deps.topology.table;
    const best = new Map([[start, 0]]);
    const queue = new Set([start]);
    for (const from of queue) {
      queue.delete(from);
      for (const to of peers.get(from)?.connections.keys() ?? []) {
        if (this.#searchStepsLeft-- <= 0) return best;
        const ms = (best.get(from) as number) + this.#costs.costBetween(from, to).ms;
        if (ms >= (best.get(to) ?? limitMs) || !this.#isInUse(from, to)) continue;
        best.set(to, ms);
        queue.add(to);
      }
    }
    return best;
  }

  /** Returns true if both ends announce the link as established. */
  #isInUse(a: PeerName, b: PeerName): boolean {
    const { peers } = this.#deps.topology.table;
    return (
      peers.get(a)?.connections.get(b)?.established === true &&
      peers.get(b)?.connections.get(a)?.established === true
    );
  }
}
