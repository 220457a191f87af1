/**
 * Converts the topology's links to adjacency arrays for route calculation. With 100,000 links,
 * reading them from the topology entries takes ten times as long as calculating the routes. The
 * links are therefore cached, and only entries that have changed are read again.
 */
import type { PeerName } from '../../lib/core/peer-name.ts';

/** The part of a peer's entry that routing needs. */
export interface PeerRoutingInput {
  /**
   * The peer's links, keyed by remote peer. Changes are detected by object identity, so the map
   * must be replaced rather than modified. Only this router's own map may be modified in place.
   */
  readonly connections: ReadonlyMap<
    PeerName,
    { readonly remotePeer: PeerName; readonly established: boolean }
  >;
}

export interface TopologyView {
  readonly peers: ReadonlyMap<PeerName, PeerRoutingInput>;
}

/**
 * Adjacency lists in compressed sparse row form. Peers are indexed in name order, so comparing
 * indexes compares names. The neighbours of peer i are
 * `edgeTargets[edgeOffsets[i]] … edgeTargets[edgeOffsets[i + 1] - 1]`.
 */
export interface AdjacencyGraph {
  readonly edgeOffsets: Int32Array;
  readonly edgeTargets: Int32Array;
}

interface GraphPair {
  /** The graph of all reported links. */
  readonly allLinks: AdjacencyGraph;
  /** The graph of links that both ends report as established. */
  readonly establishedLinks: AdjacencyGraph;
}

export interface LinkGraphs extends GraphPair {
  /** Peer names in ascending order. */
  readonly names: readonly PeerName[];
  readonly indexOf: ReadonlyMap<PeerName, number>;
}

/**
 * The cached links of one peer. `cacheId` is an ID that the cache assigns to the peer. Unlike the
 * peer's index in the graph, it does not change when other peers join or leave.
 */
interface CachedPeer {
  readonly name: PeerName;
  readonly cacheId: number;
  /**
   * The sequence number of the last full topology scan in which this peer was present. It is used
   * to detect peers that have joined or left.
   */
  lastScanNumber: number;
  connections: PeerRoutingInput['connections'] | null;
  /**
   * The peer's links, with one element per link. An established link is stored as the remote peer's
   * `cacheId`, and any other link as `-1 - cacheId`.
   */
  links: Int32Array;
}

const NO_LINKS = new Int32Array(0);
const ABSENT = -1;
/** The number of entries for departed peers that the cache always tolerates (see `#cachedPeers`). */
const MAX_GONE = 1_000;

export class LinkGraphBuilder {
  /**
   * The cached links of each peer, keyed by peer name. The cache is rebuilt when its size exceeds
   * twice the number of peers plus MAX_GONE.
   */
  #cachedPeers = new Map<PeerName, CachedPeer>();
  #scanNumber = 0;
  #names: readonly PeerName[] = [];
  #indexOf: ReadonlyMap<PeerName, number> = new Map();
  /** The current peers, sorted by name. */
  #peersSortedByName: readonly CachedPeer[] = [];
  #graphs: LinkGraphs | null = null;

  /**
   * Returns a snapshot of the link graphs. If no link has changed, the previous object is returned.
   */
  read({ peers }: TopologyView, self: PeerName): LinkGraphs {
    if (this.#cachedPeers.size > 2 * peers.size + MAX_GONE) {
      this.#cachedPeers = new Map();
      this.#names = [];
    }
    const hasChanged = this.#readAll(peers, self);
    if (hasChanged || this.#graphs === null)
      this.#graphs = { names: this.#names, indexOf: this.#indexOf, ...this.#buildAll() };
    return this.#graphs;
  }

  /** Rereads one peer's links. Returns true if they have changed. */
  #reread(known: CachedPeer, connections: PeerRoutingInput['connections']): boolean {
    const before = known.links;
    known.connections = connections;
    known.links = this.#readLinks(connections);
    return known.links.length !== before.length || known.links.some((l, i) => l !== before[i]);
  }

  /** Brings the cache up to date. Returns true if a link or the set of peers has changed. */
  #readAll(peers: TopologyView['peers'], self: PeerName): boolean {
    const last = this.#scanNumber++;
    let hasSamePeers = peers.size === this.#names.length;
    let hasSameLinks = true;
    for (const [name, { connections }] of peers) {
      const known = this.#getOrCreate(name);
      if (known.lastScanNumber !== last) hasSamePeers = false;
      known.lastScanNumber = this.#scanNumber;
      if (known.connections === connections && name !== self) continue;
      if (this.#reread(known, connections)) hasSameLinks = false;
    }
    if (!hasSamePeers) this.#sort(peers.keys());
    return !hasSamePeers || !hasSameLinks;
  }

  #getOrCreate(name: PeerName): CachedPeer {
    let known = this.#cachedPeers.get(name);
    if (known === undefined) {
      const cacheId = this.#cachedPeers.size;
      known = { name, cacheId, lastScanNumber: ABSENT, connections: null, links: NO_LINKS };
      this.#cachedPeers.set(name, known);
    }
    return known;
  }

  #readLinks(connections: PeerRoutingInput['connections']): Int32Array {
    const links = new Int32Array(connections.size);
    let length = 0;
    for (const { remotePeer, established } of connections.values()) {
      const { cacheId } = this.#getOrCreate(remotePeer);
      links[length++] = established ? cacheId : -1 - cacheId;
    }
    return links;
  }

  #sort(keys: Iterable<PeerName>): void {
    const names = [...Float64Array.from(keys).sort()] as PeerName[];
    this.#names = names;
    this.#indexOf = new Map(names.map((name, index) => [name, index]));
    this.#peersSortedByName = names.map((name) => this.#getOrCreate(name));
  }

  #buildAll(): GraphPair {
    const order = this.#peersSortedByName;
    const count = order.length;
    const indexes = new Int32Array(this.#cachedPeers.size).fill(ABSENT);
    let total = 0;
    for (let index = 0; index < count; index++) {
      const { cacheId, links } = order[index] as CachedPeer;
      indexes[cacheId] = index;
      total += links.length;
    }
    const starts = new Int32Array(count + 1);
    const targets = new Int32Array(total);
    const established = new Uint8Array(total);
    let length = 0;
    for (let index = 0; index < count; index++) {
      const { links } = order[index] as CachedPeer;
      for (let i = 0; i < links.length; i++) {
        const link = links[i] as number;
        const target = indexes[link < 0 ? -1 - link : link] as number;
        if (target === ABSENT || target === index) continue;
        established[length] = link < 0 ? 0 : 1;
        targets[length++] = target;
      }
      starts[index + 1] = length;
    }
    const allLinks = { edgeOffsets: starts, edgeTargets: targets.subarray(0, length) };
    return { allLinks, establishedLinks: strictPart(allLinks, established) };
  }
}

/**
 * Returns the subgraph of links that are established in both directions.
 * @param established One flag for each link in the graph.
 */
function strictPart(
  { edgeOffsets: starts, edgeTargets: targets }: AdjacencyGraph,
  established: Uint8Array,
): AdjacencyGraph {
  const count = starts.length - 1;
  // Build the reverse graph, which lists the peers that report an established link to each peer.
  const ends = new Int32Array(count + 1);
  for (let i = 0; i < targets.length; i++) {
    if (established[i] === 1) (ends[(targets[i] as number) + 1] as number)++;
  }
  for (let index = 0; index < count; index++) {
    ends[index + 1] = (ends[index + 1] as number) + (ends[index] as number);
  }
  const reporters = new Int32Array(ends[count] as number);
  const next = ends.slice();
  for (let index = 0; index < count; index++) {
    for (let i = starts[index] as number; i < (starts[index + 1] as number); i++) {
      if (established[i] !== 1) continue;
      const target = targets[i] as number;
      const at = next[target] as number;
      reporters[at] = index;
      next[target] = at + 1;
    }
  }
  const reportedTo = new Int32Array(count).fill(ABSENT);
  const strictStarts = new Int32Array(count + 1);
  const strictTargets = new Int32Array(reporters.length);
  let length = 0;
  for (let index = 0; index < count; index++) {
    for (let i = ends[index] as number; i < (ends[index + 1] as number); i++) {
      reportedTo[reporters[i] as number] = index;
    }
    for (let i = starts[index] as number; i < (starts[index + 1] as number); i++) {
      const target = targets[i] as number;
      if (established[i] === 1 && reportedTo[target] === index) strictTargets[length++] = target;
    }
    strictStarts[index + 1] = length;
  }
  return { edgeOffsets: strictStarts, edgeTargets: strictTargets.subarray(0, length) };
}
