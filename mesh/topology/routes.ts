/**
 * Computes the four routing tables for a topology: unicast and broadcast, each in two variants. The
 * "strict" tables, used for data frames, only include links that both ends report as established.
 * The "all" tables, used for gossip, include every reported link. All routers order peers by name,
 * so each broadcast reaches every peer exactly once.
 * Source: spec/weave-net-2/wire-protocol.md 7.
 */
import { isDeepStrictEqual } from 'node:util';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { Random } from '../../lib/core/random.ts';
import type { AdjacencyGraph, LinkGraphs } from './link-graph.ts';

export type { PeerRoutingInput, TopologyView } from './link-graph.ts';

const UNREACHED = -1;

/**
 * The number of neighbours whose broadcast routes are computed in a single pass over the graph.
 * Each neighbour is represented by one bit of a 32-bit integer.
 */
const NEIGHBOURS_AT_ONCE = 31;

/** A relay is replaced only if its path costs this many times as much as another relay's. */
const RELAY_SWITCH_RATIO = 1.25;

/** An immutable set of routing tables. The tables for gossip are computed on first use. */
export class Routes {
  /** All known peers. */
  readonly peers: ReadonlySet<PeerName>;
  /**
   * Maps each destination peer to the next hop towards it, regardless of link costs. Only
   * established links are used. There is no entry for this router itself.
   */
  readonly unicast: ReadonlyMap<PeerName, PeerName>;
  /**
   * Maps each peer to the neighbours to which this router forwards that peer's broadcasts. Only
   * established links are used.
   */
  readonly broadcast: ReadonlyMap<PeerName, readonly PeerName[]>;
  readonly #names: readonly PeerName[];
  readonly #indexOf: ReadonlyMap<PeerName, number>;
  readonly #localIndex: number;
  readonly #allLinks: AdjacencyGraph;
  readonly #establishedLinks: AdjacencyGraph;
  /** The cached result of `cachedGossipUnicast`, or null until it is first needed. */
  #cachedGossipUnicast: ReadonlyMap<PeerName, PeerName> | null;
  /**
   * The intermediate arrays from which `unicast` and `broadcast` were built. The next route
   * calculation compares its own arrays with these, and reuses a table if they are equal.
   */
  #strictHops: Int32Array = NO_INDEXES;
  #strictMissed: readonly Int32Array[] = [];
  /**
   * Approximate number of steps needed to compute these tables, at about 7,000 steps per
   * millisecond. It grows with the number of links, and with the number of peers times the number
   * of neighbours.
   */
  readonly computationSteps: number;
  /**
   * Cached broadcast hops by source. The size of the map is limited by the number of known peers,
   * because unknown sources are not cached.
   */
  readonly #cachedGossipBroadcastHops = new Map<PeerName, readonly PeerName[]>();
  #cachedWeightedNeighbours: {
    readonly names: readonly PeerName[];
    readonly weights: Int32Array;
  } | null = null;

  /**
   * Computes the routing tables for data frames, which use only established links.
   * @param last The previous routes. Tables that have not changed are reused from them.
   */
  constructor(
    { names, indexOf, allLinks, establishedLinks }: LinkGraphs,
    self: PeerName,
    last: Routes | null = null,
  ) {
    const similar = last !== null && last.#names === names ? last : null;
    this.#names = names;
    this.#indexOf = indexOf;
    this.#localIndex = indexOf.get(self) ?? UNREACHED;
    this.#allLinks = allLinks;
    this.#establishedLinks = establishedLinks;
    this.peers = similar?.peers ?? new Set(names);
    this.#strictHops = this.#firstHops(establishedLinks);
    this.unicast =
      similar !== null && isSame(similar.#strictHops, this.#strictHops)
        ? similar.unicast
        : this.#unicastTable(this.#strictHops);
    // Usually all links are established, in which case both unicast tables are identical.
    this.#cachedGossipUnicast =
      establishedLinks.edgeTargets.length === allLinks.edgeTargets.length ? this.unicast : null;
    const neighbours = Int32Array.from(this.#neighbours(establishedLinks));
    this.#strictMissed = [neighbours, ...this.#findMissed(establishedLinks, neighbours)];
    const missed = this.#strictMissed;
    this.broadcast =
      similar !== null &&
      similar.#strictMissed.length === missed.length &&
      similar.#strictMissed.every((before, i) => isSame(before, missed[i]))
        ? similar.broadcast
        : this.#strictBroadcastTable();
    this.computationSteps = allLinks.edgeTargets.length + (names.length * neighbours.length) / 2;
  }

  /**
   * Maps each destination peer to the next hop for gossip, which may also use links that are not
   * established yet. There is no entry for this router itself.
   */
  get gossipUnicast(): ReadonlyMap<PeerName, PeerName> {
    this.#cachedGossipUnicast ??= this.#unicastTable(this.#firstHops(this.#allLinks));
    return this.#cachedGossipUnicast;
  }

  /**
   * The number of links between known peers, which bounds the cost of `cachedGossipBroadcastHops`.
   */
  get linkCount(): number {
    return this.#allLinks.edgeTargets.length;
  }

  /**
   * Returns true if `cachedGossipBroadcastHops` can answer for this source without a graph
   * traversal.
   */
  hasCachedGossipBroadcastHops(source: PeerName): boolean {
    return this.#cachedGossipBroadcastHops.has(source) || !this.#indexOf.has(source);
  }

  /**
   * Returns the neighbours to which this router forwards gossip broadcasts from `source`. Links
   * that are not established yet are also used. The list is empty if the source is unknown.
   */
  gossipBroadcastHops(source: PeerName): readonly PeerName[] {
    const known = this.#cachedGossipBroadcastHops.get(source);
    if (known !== undefined) return known;
    const start = this.#indexOf.get(source);
    if (start === undefined || this.#localIndex === UNREACHED) return [];
    const { met, firstHop } = walk(this.#allLinks, this.#names.length, start, this.#localIndex);
    const hops = met
      ? this.#neighbours(this.#allLinks).filter((r) => firstHop[r] === UNREACHED)
      : [];
    const names = hops.map((index) => this.#names[index] as PeerName);
    this.#cachedGossipBroadcastHops.set(source, names);
    return names;
  }

  /**
   * Returns the next hop for each peer that receives broadcasts from `source` through this router,
   * over established links. This takes about 1.5 ms with 1,000 hosts.
   */
  broadcastBranches(source: PeerName): ReadonlyMap<PeerName, PeerName> {
    const start = this.#indexOf.get(source);
    if (start === undefined || this.#localIndex === UNREACHED) return new Map();
    const { firstHop } = walk(
      this.#establishedLinks,
      this.#names.length,
      start,
      UNREACHED,
      this.#localIndex,
    );
    return this.#unicastTable(firstHop.map((hop) => (hop === start ? UNREACHED : hop)));
  }

  /**
   * Returns `unicast` with the cheapest relay for each peer that is two hops away. Every candidate
   * has its own link to the peer, so routers that disagree about costs cannot form a loop.
   *
   * The default relay in `unicast` wins a tie, and needs no margin to take over again. A network
   * without costly links therefore has the same routes as Weave Net 2.
   * Source: spec/protocol.md 7.4.
   * @param current The previous result, which is returned if nothing has changed.
   */
  selectRelays(
    linkCostMs: (a: PeerName, b: PeerName) => number,
    current: ReadonlyMap<PeerName, PeerName>,
  ): ReadonlyMap<PeerName, PeerName> {
    const self = this.#names[this.#localIndex] as PeerName;
    const hops = new Map(this.unicast);
    for (const [peer, defaultHop] of this.unicast) {
      if (defaultHop === peer) continue;
      let lowestMs = linkCostMs(self, defaultHop) + linkCostMs(defaultHop, peer);
      for (const index of this.#neighbours(this.#establishedLinks, this.#indexOf.get(peer))) {
        if (this.#strictHops[index] !== index) continue;
        const relay = this.#names[index] as PeerName;
        const ratio = relay === current.get(peer) ? 1 : RELAY_SWITCH_RATIO;
        const ms = ratio * (linkCostMs(self, relay) + linkCostMs(relay, peer));
        if (ms >= lowestMs) continue;
        lowestMs = ms;
        hops.set(peer, relay);
      }
    }
    return isDeepStrictEqual(hops, current) ? current : hops;
  }

  /** Returns the number of neighbours that `randomNeighbours` selects. */
  randomNeighbourCount(except: PeerName | null): number {
    const { names } = this.#weightedNeighbours();
    const candidates = names.length - (except !== null && names.includes(except) ? 1 : 0);
    return Math.floor(Math.min(2 * Math.log2(this.gossipUnicast.size + 1), candidates));
  }

  /**
   * Returns distinct random neighbours for gossip, weighted by the number of peers reachable
   * through each.
   * @param except The neighbour that sent the gossip, or null if it originated here.
   */
  randomNeighbours(except: PeerName | null, random: Random): PeerName[] {
    const { names, weights } = this.#weightedNeighbours();
    const left = weights.slice();
    if (except !== null && names.includes(except)) left[names.indexOf(except)] = 0;
    const needed = this.randomNeighbourCount(except);
    let total = left.reduce((sum, weight) => sum + weight, 0);
    const picked: PeerName[] = [];
    while (picked.length < needed) {
      let rest = Math.floor(random.float() * total);
      let at = 0;
      while (rest >= (left[at] as number)) rest -= left[at++] as number;
      picked.push(names[at] as PeerName);
      total -= left[at] as number;
      left[at] = 0;
    }
    return picked;
  }

  /** Returns all next hops, each with the number of destinations that are routed through it. */
  #weightedNeighbours(): { readonly names: readonly PeerName[]; readonly weights: Int32Array } {
    if (this.#cachedWeightedNeighbours === null) {
      const counts = new Map<PeerName, number>();
      for (const hop of this.gossipUnicast.values()) counts.set(hop, (counts.get(hop) ?? 0) + 1);
      this.#cachedWeightedNeighbours = {
        names: [...counts.keys()],
        weights: Int32Array.from(counts.values()),
      };
    }
    return this.#cachedWeightedNeighbours;
  }

  #neighbours(graph: AdjacencyGraph, index = this.#localIndex): number[] {
    if (index === UNREACHED) return [];
    const { edgeOffsets, edgeTargets } = graph;
    return [...edgeTargets.subarray(edgeOffsets[index], edgeOffsets[index + 1])];
  }

  #firstHops(graph: AdjacencyGraph): Int32Array {
    if (this.#localIndex === UNREACHED) return NO_INDEXES;
    return walk(graph, this.#names.length, this.#localIndex, UNREACHED).firstHop;
  }

  #unicastTable(firstHop: Int32Array): ReadonlyMap<PeerName, PeerName> {
    const table = new Map<PeerName, PeerName>();
    const names = this.#names;
    for (let index = 0; index < firstHop.length; index++) {
      const hop = firstHop[index] as number;
      if (hop === UNREACHED || index === this.#localIndex) continue;
      table.set(names[index] as PeerName, names[hop] as PeerName);
    }
    return table;
  }

  /**
   * Works out, for every source peer at once, which neighbours this router must forward that
   * source's broadcasts to. Only established links are used. The result has one bitmask of
   * neighbours per source, in groups of NEIGHBOURS_AT_ONCE neighbours.
   *
   * The reference algorithm (wire-protocol.md 7.3) does a breadth-first walk from each source S
   * until it reaches this router, at distance d. The router then forwards to every neighbour r that
   * the walk has not visited. The walk visits r if and only if one of these conditions holds:
   *
   * - r is at most d steps from S.
   * - r has a neighbour p that is at most d steps from S and has a lower name than this router.
   *
   * Established links are symmetric, so one search per neighbour can replace one walk per source.
   * Each search starts from r and all its neighbours with a lower name than this router, and checks
   * whether it reaches S within d steps.
   */
  #findMissed(graph: AdjacencyGraph, neighbours: Int32Array): Int32Array[] {
    const count = this.#names.length;
    if (neighbours.length === 0) return [];
    const levels = levelsFrom(graph, count, this.#localIndex);
    const groups: Int32Array[] = [];
    for (let at = 0; at < neighbours.length; at += NEIGHBOURS_AT_ONCE) {
      const some = [...neighbours.subarray(at, at + NEIGHBOURS_AT_ONCE)];
      const starts = some.map((r) => [r, ...lowerNeighbours(graph, r, this.#localIndex)]);
      const missedBy = new Int32Array(count);
      searchTogether(graph, count, starts, levels, (source, missed) => {
        missedBy[source] = missed;
      });
      groups.push(missedBy);
    }
    return groups;
  }

  /** Builds the broadcast table over established links from the result of `#findMissed`. */
  #strictBroadcastTable(): ReadonlyMap<PeerName, readonly PeerName[]> {
    const names = this.#names;
    const [neighbours = NO_INDEXES, ...groups] = this.#strictMissed;
    // Many sources have the same list of hops, so cache the lists by bitmask.
    const lists = groups.map(() => new Map<number, readonly PeerName[]>([[0, NO_HOPS]]));
    const listOf = (group: number, missed: number): readonly PeerName[] => {
      const known = lists[group]?.get(missed);
      if (known !== undefined) return known;
      const at = group * NEIGHBOURS_AT_ONCE;
      const some = [...neighbours.subarray(at, at + NEIGHBOURS_AT_ONCE)];
      const chosen = some.filter((_, i) => (missed & (1 << i)) !== 0);
      const list = chosen.map((index) => names[index] as PeerName);
      lists[group]?.set(missed, list);
      return list;
    };
    const table = new Map<PeerName, readonly PeerName[]>();
    for (let source = 0; source < names.length; source++) {
      let hops = NO_HOPS;
      for (let group = 0; group < groups.length; group++) {
        const more = listOf(group, groups[group]?.[source] as number);
        hops = hops.length === 0 ? more : more.length === 0 ? hops : [...hops, ...more];
      }
      table.set(names[source] as PeerName, hops);
    }
    return table;
  }
}

const NO_INDEXES = new Int32Array(0);

function isSame(a: Int32Array, b: Int32Array | undefined): boolean {
  if (a.length !== b?.length) return false;
  for (let i = 0; i < a.length; i++) if (a[i] !== b[i]) return false;
  return true;
}

const NO_HOPS: readonly PeerName[] = [];

/**
 * Performs the breadth-first walk from wire-protocol.md 7.1. Each level is visited in name order,
 * so a peer is reached through the lowest-named peer of the previous level. The walk ends early if
 * it reaches `stop`.
 * @param root The peer whose first hops are recorded. Defaults to `start`.
 * @returns In `firstHop[i]`, the neighbour of `root` through which peer i was reached, or `start`
 *   if the path bypasses `root`.
 */
function walk(
  graph: AdjacencyGraph,
  count: number,
  start: number,
  stop: number,
  root: number = start,
): { readonly met: boolean; readonly firstHop: Int32Array } {
  const { edgeOffsets, edgeTargets } = graph;
  const firstHop = new Int32Array(count).fill(UNREACHED);
  const queue = new Int32Array(count);
  firstHop[start] = start;
  queue[0] = start;
  let levelStart = 0;
  let levelEnd = 1;
  while (levelStart < levelEnd) {
    queue.subarray(levelStart, levelEnd).sort();
    let length = levelEnd;
    for (let at = levelStart; at < levelEnd; at++) {
      const current = queue[at] as number;
      if (current === stop) return { met: true, firstHop };
      const end = edgeOffsets[current + 1] as number;
      for (let edge = edgeOffsets[current] as number; edge < end; edge++) {
        const target = edgeTargets[edge] as number;
        if (firstHop[target] !== UNREACHED) continue;
        firstHop[target] = current === root ? target : (firstHop[current] as number);
        queue[length++] = target;
      }
    }
    levelStart = levelEnd;
    levelEnd = length;
  }
  return { met: false, firstHop };
}

/** Groups peers by their distance from `start`. Element d holds the peers at distance d. */
function levelsFrom(graph: AdjacencyGraph, count: number, start: number): readonly Int32Array[] {
  const { edgeOffsets, edgeTargets } = graph;
  const reached = new Uint8Array(count);
  const queue = new Int32Array(count);
  const levels: Int32Array[] = [];
  reached[start] = 1;
  queue[0] = start;
  for (let from = 0, end = 1; from < end;) {
    levels.push(queue.subarray(from, end));
    let length = end;
    for (let at = from; at < end && length < count; at++) {
      const current = queue[at] as number;
      for (
        let edge = edgeOffsets[current] as number;
        edge < (edgeOffsets[current + 1] as number);
        edge++
      ) {
        const target = edgeTargets[edge] as number;
        if (reached[target] === 1) continue;
        reached[target] = 1;
        queue[length++] = target;
      }
    }
    from = end;
    end = length;
  }
  return levels;
}

/**
 * Runs several breadth-first searches at once, using one bit per search. Each search starts from
 * its own set of peers.
 * @param levels The peers, grouped by their distance d from this router.
 * @param found Called once for each peer in `levels`. `missed` is a bitmask of the searches that
 *   did not reach that peer within d steps.
 */
function searchTogether(
  { edgeOffsets, edgeTargets }: AdjacencyGraph,
  count: number,
  searches: readonly (readonly number[])[],
  levels: readonly Int32Array[],
  found: (peer: number, missed: number) => void,
): void {
  const every = 2 ** searches.length - 1;
  const reached = new Int32Array(count);
  /** For each peer, a bitmask of the searches that reached it in the last step. */
  let fresh = new Int32Array(count);
  let coming = new Int32Array(count);
  let frontier: number[] = [];
  let complete = 0;
  for (const [i, from] of searches.entries()) {
    for (const peer of from) {
      if (fresh[peer] === 0) frontier.push(peer);
      (fresh[peer] as number) |= 1 << i;
    }
  }
  for (const level of levels) {
    for (const peer of frontier) {
      const now = (reached[peer] as number) | (fresh[peer] as number);
      reached[peer] = now;
      if (now === every) complete++;
    }
    for (let i = 0; i < level.length; i++) {
      const peer = level[i] as number;
      found(peer, every & ~(reached[peer] as number));
    }
    const next: number[] = [];
    // In dense graphs the first steps reach every peer, so the remaining links can be skipped.
    for (let at = 0; at < frontier.length; at++) {
      const peer = frontier[at] as number;
      const bits = fresh[peer] as number;
      fresh[peer] = 0;
      if (complete === count) continue;
      for (
        let edge = edgeOffsets[peer] as number;
        edge < (edgeOffsets[peer + 1] as number);
        edge++
      ) {
        const target = edgeTargets[edge] as number;
        const newBits = bits & ~(reached[target] as number);
        if (newBits === 0) continue;
        const before = coming[target] as number;
        if (before === 0) next.push(target);
        coming[target] = before | newBits;
      }
    }
    [fresh, coming] = [coming, fresh];
    frontier = next;
  }
}

/** Returns the neighbours of `peer` whose index is lower than `limit`. */
function lowerNeighbours(graph: AdjacencyGraph, peer: number, limit: number): number[] {
  const { edgeOffsets, edgeTargets } = graph;
  const lower: number[] = [];
  for (let edge = edgeOffsets[peer] as number; edge < (edgeOffsets[peer + 1] as number); edge++) {
    const target = edgeTargets[edge] as number;
    if (target < limit) lower.push(target);
  }
  return lower;
}
