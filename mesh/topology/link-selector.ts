/**
 * Selects the peers that this router keeps connections to. A small network is a full mesh. If the
 * network exceeds the full mesh limit (`--eager`) or the connection limit, each router selects:
 *
 * - Its neighbours in several hash rings. Each ring orders peers by a different hash of their
 *   names, so two ring neighbours select each other without having to coordinate. Four rings give
 *   eight neighbours, which keeps the mesh connected if a fifth of the hosts fail.
 * - The peers that its workloads exchange traffic with. Frames to such a peer are relayed until the
 *   connection is up.
 *
 * All other peers are reached through relays. A connection is closed when neither end has selected
 * the other for a while, and both ends have enough connections to their ring neighbours.
 * Connections to routers that want a full mesh, such as Weave Net 2 peers, are kept open.
 *
 * A router that has reached its connection limit still connects to its ring neighbours. It also
 * accepts peers that have few links or no other path into the mesh. To get back within the limit,
 * it then closes a connection to a peer that it has not selected, even if that peer wants the
 * connection. This keeps the mesh connected regardless of the limit and the join order.
 */
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { Random } from '../../lib/core/random.ts';
import type { PeerEntry } from './peer-entry.ts';

/**
 * A peer with fewer links than this is accepted even at the connection limit. With three links, a
 * peer survives two link failures.
 */
const ENOUGH_LINKS = 3;
/**
 * Unneeded connections are only closed once the number of hosts exceeds the full mesh limit
 * (`--eager`) by this factor. The margin stops connections from flapping when the network size is
 * near the limit.
 */
const MARGIN = 1.25;
const MAX_RINGS = 4;
/** How long a connection is kept after it last carried workload traffic. */
export const LINK_IDLE_TIMEOUT_MS = 5 * 60_000;
/** How long a connection is kept once neither end needs it. */
export const UNNEEDED_LINK_GRACE_PERIOD_MS = 60_000;
/**
 * A shorter grace period that replaces UNNEEDED_LINK_GRACE_PERIOD_MS when a neighbour has just
 * closed an unneeded connection. This router then closes its other unneeded connections early, so
 * that a single topology update announces all the closures.
 */
const EARLY_CLOSE_GRACE_PERIOD_MS = 45_000;
/** How long a router may have too few links before it dials every peer. */
const FEW_LINKS_TIMEOUT_MS = 10_000;
/** Interval between checks for links that are no longer needed. */
const REVIEW_INTERVAL_MS = 10_000;
/**
 * How often to look for a connection to close while this router is over its connection limit. The
 * interval gives the previous change time to reach other peers, which takes over a second.
 */
const OVER_LIMIT_INTERVAL_MS = 2_000;

/**
 * The handshake feature in which a router announces its full mesh limit (`--eager`). In networks of
 * up to that many hosts, the router wants a connection to every host.
 */
export const FULL_MESH_LIMIT_FEATURE_KEY = 'FullMeshLimit';

/**
 * Parses a peer's full mesh limit from the `FullMeshLimit` handshake feature. Returns Infinity if
 * the value is invalid or missing. Weave Net 2 peers omit it, and always want a full mesh.
 */
export const parseFullMeshLimitHandshakeField = (feature: string | undefined): number =>
  feature !== undefined && /^\d{1,6}$/.test(feature) ? Number(feature) : Number.POSITIVE_INFINITY;

type PeerEntries = ReadonlyMap<PeerName, PeerEntry>;

export interface LinkSelection {
  /**
   * This router's neighbours in the hash rings. A hash ring arranges all peers in a circle, ordered
   * by a hash of their names. Connections to ring neighbours keep the mesh connected, so they are
   * opened even at the connection limit.
   */
  readonly hashRingNeighbours: ReadonlySet<PeerName>;
  readonly selectedPeers: ReadonlySet<PeerName>;
  /** The selected peers that have recent workload traffic. */
  readonly peersWithTraffic: ReadonlySet<PeerName>;
  /** Whether to connect to all other peers too, at a lower priority. */
  readonly isFullMesh: boolean;
}

export interface LinkSelectorOptions {
  readonly localPeer: PeerName;
  /**
   * The full mesh limit. In networks of up to this many hosts, this router connects to every peer.
   * Infinity means that it always does.
   */
  readonly fullMeshLimit: number;
  /** Maximum number of connections, or 0 for no limit. */
  readonly connLimit: number;
}

export class LinkSelector {
  /**
   * The full mesh limit. In networks of up to this many hosts, this router connects to every peer.
   */
  readonly fullMeshLimit: number;
  readonly #localPeer: PeerName;
  readonly #connLimit: number;
  readonly #hashRingCount: number;
  /** The minimum number of links that every peer should keep. */
  readonly #minLinks: number;
  /**
   * The time at which workload traffic was last exchanged with each peer. The size of the map is
   * limited by the number of known peers.
   */
  readonly #lastTrafficAtMs = new Map<PeerName, number>();
  /**
   * The neighbours whose connections are no longer needed, each with the time at which that was
   * first noticed. The size of the map is limited by the number of connections.
   */
  #unneededSinceMs = new Map<PeerName, number>();
  #fewLinksSinceMs: number | null = null;
  readonly #random: Random;
  /** The time of the next check for unneeded connections, or null until `start` is called. */
  #reviewAtMs: number | null = null;
  /** Whether a neighbour has just closed a connection that neither end needed. */
  #closesEarly = false;

  constructor(
    { localPeer, fullMeshLimit, connLimit }: LinkSelectorOptions,
    { random }: { readonly random: Random },
  ) {
    this.#random = random;
    this.#localPeer = localPeer;
    this.#connLimit = connLimit === 0 ? Number.POSITIVE_INFINITY : connLimit;
    this.fullMeshLimit =
      fullMeshLimit === Number.POSITIVE_INFINITY
        ? fullMeshLimit
        : Math.min(fullMeshLimit, this.#connLimit + 1);
    this.#hashRingCount = Math.max(1, Math.min(MAX_RINGS, Math.floor(this.#connLimit / 2)));
    this.#minLinks = Math.max(1, Math.min(ENOUGH_LINKS, this.#connLimit - 1));
  }

  /**
   * Records traffic with a peer. Returns true if the peer was idle before, which means that the set
   * of selected peers has changed.
   */
  noteTraffic(peer: PeerName, nowMs: number): boolean {
    const isNew = !this.#hasTraffic(peer, nowMs);
    this.#lastTrafficAtMs.set(peer, nowMs);
    return isNew;
  }

  /** Discards the traffic record of a peer that has left the mesh. */
  forget(peer: PeerName): void {
    this.#lastTrafficAtMs.delete(peer);
  }

  selectLinks(peers: PeerEntries, nowMs: number): LinkSelection {
    const hashRingNeighbours = this.#hashRingNeighboursOf(this.#localPeer, peers);
    const isFullMesh =
      peers.size <= this.fullMeshLimit || this.#lacksLinks(hashRingNeighbours, peers, nowMs);
    const peersWithTraffic = new Set<PeerName>();
    for (const peer of this.#lastTrafficAtMs.keys()) {
      if (this.#hasTraffic(peer, nowMs)) peersWithTraffic.add(peer);
      else this.#lastTrafficAtMs.delete(peer);
    }
    return {
      hashRingNeighbours,
      selectedPeers: hashRingNeighbours.union(peersWithTraffic),
      peersWithTraffic,
      isFullMesh,
    };
  }

  /**
   * Returns true if a peer should be accepted despite the connection limit, because it has too few
   * other links or is a ring neighbour.
   */
  needsLink(peer: PeerName, otherLinks: number, peers: PeerEntries): boolean {
    const hasEnoughLinks =
      otherLinks >= this.#requiredLinks(this.#hashRingNeighboursOf(peer, peers));
    return !hasEnoughLinks || this.#hashRingNeighboursOf(this.#localPeer, peers).has(peer);
  }

  start(nowMs: number): void {
    this.#reviewAtMs = nowMs + REVIEW_INTERVAL_MS * this.#random.float();
  }

  /**
   * Handles a new connection. If this router is now over its connection limit, the next check for
   * unneeded connections is brought forward.
   */
  noteLinkAdded(peers: PeerEntries, nowMs: number): void {
    this.#reviewAtMs = Math.min(this.#reviewAtMs ?? nowMs, this.#nextReviewMs(peers, nowMs));
  }

  /**
   * Handles a neighbour closing its connection. If that connection had been unneeded for a while,
   * this router checks its other unneeded connections immediately. Closing them together lets one
   * topology update announce them all.
   */
  noteLinkClosed(neighbour: PeerName, nowMs: number): void {
    const sinceMs = this.#unneededSinceMs.get(neighbour);
    if (sinceMs === undefined || nowMs - sinceMs < EARLY_CLOSE_GRACE_PERIOD_MS) return;
    this.#closesEarly = true;
    this.#reviewAtMs = nowMs;
  }

  /** Returns the time at which `findUnneededLinks` is next due. */
  nextTimeoutMs(): number {
    return this.#reviewAtMs ?? Infinity;
  }

  /**
   * Returns the neighbours whose connections can be closed.
   * @param eagerOf Returns the largest network size at which a neighbour wants a full mesh.
   */
  findUnneededLinks(
    peers: PeerEntries,
    eagerOf: (neighbour: PeerName) => number,
    nowMs: number,
  ): PeerName[] {
    const waitMs = this.#closesEarly ? EARLY_CLOSE_GRACE_PERIOD_MS : UNNEEDED_LINK_GRACE_PERIOD_MS;
    this.#closesEarly = false;
    this.#reviewAtMs = this.#nextReviewMs(peers, nowMs);
    const links = linksOf(this.#localPeer, peers);
    const isOver = links.size > this.#connLimit;
    const before = this.#unneededSinceMs;
    this.#unneededSinceMs = new Map();
    if (peers.size <= this.fullMeshLimit * MARGIN && !isOver) return [];
    const chosen = this.selectLinks(peers, nowMs);
    const rings = new HashRings(peers.keys(), this.#hashRingCount);
    const hasEnoughLinks = (peer: PeerName): boolean =>
      this.#hasEnoughRingLinks(peer, peers, rings);
    // Keep all connections if this router wants a full mesh and is within its connection limit.
    // Also keep them all if this router has too few connections to its hash ring neighbours.
    if ((chosen.isFullMesh && !isOver) || !hasEnoughLinks(this.#localPeer)) return [];
    // Keep the connections to peers that count this router as a hash ring neighbour. Those peers
    // may use more rings than this router does, so all MAX_RINGS rings are normally checked. While
    // this router is over its connection limit, only its own rings are checked.
    const others = isOver
      ? chosen.hashRingNeighbours
      : findHashRingNeighbours(this.#localPeer, peers.keys());
    for (const neighbour of links.keys()) {
      const isWanted =
        others.has(neighbour) || (!isOver && peers.size <= eagerOf(neighbour) * MARGIN);
      if (chosen.selectedPeers.has(neighbour) || isWanted) continue;
      this.#unneededSinceMs.set(neighbour, before.get(neighbour) ?? nowMs);
    }
    const ending = [...this.#unneededSinceMs]
      .filter(([peer, sinceMs]) => nowMs - sinceMs >= waitMs && hasEnoughLinks(peer))
      .map(([peer]) => peer);
    if (ending.length > 0 || !isOver) return ending;
    // Close one link at a time, because other routers may be closing links to the same peers.
    const first = this.#unneededSinceMs.keys().find(hasEnoughLinks);
    return first === undefined ? [] : [first];
  }

  /**
   * Returns the time of the next check for unneeded connections. When this router is over its
   * connection limit, the interval is randomised, so that two routers do not close a peer's last
   * two links at the same time.
   */
  #nextReviewMs(peers: PeerEntries, nowMs: number): number {
    const isOver = linksOf(this.#localPeer, peers).size > this.#connLimit;
    if (!isOver) return nowMs + REVIEW_INTERVAL_MS;
    return nowMs + OVER_LIMIT_INTERVAL_MS * (1 + this.#random.float());
  }

  #hasTraffic(peer: PeerName, nowMs: number): boolean {
    const lastMs = this.#lastTrafficAtMs.get(peer);
    return lastMs !== undefined && nowMs - lastMs < LINK_IDLE_TIMEOUT_MS;
  }

  /**
   * Returns true if this router has had too few links for a while, for example because its ring
   * neighbours are behind a firewall.
   */
  #lacksLinks(ring: ReadonlySet<PeerName>, peers: PeerEntries, nowMs: number): boolean {
    const links = linksOf(this.#localPeer, peers);
    if (links.size >= this.#requiredLinks(ring)) this.#fewLinksSinceMs = null;
    else this.#fewLinksSinceMs ??= nowMs;
    return this.#fewLinksSinceMs !== null && nowMs - this.#fewLinksSinceMs >= FEW_LINKS_TIMEOUT_MS;
  }

  /**
   * Returns whether the peer has enough links to its hash ring neighbours. Only those links count,
   * because neither end ever closes them.
   */
  #hasEnoughRingLinks(name: PeerName, peers: PeerEntries, rings: HashRings): boolean {
    const links = peers.get(name)?.connections;
    if (links === undefined) return false;
    const ring = rings.neighboursOf(name);
    let held = 0;
    for (const neighbour of ring) if (links.has(neighbour)) held++;
    return held >= this.#requiredLinks(ring);
  }

  /**
   * Returns the number of links that a peer must keep. It never exceeds the peer's number of
   * distinct hash ring neighbours.
   */
  #requiredLinks(ring: ReadonlySet<PeerName>): number {
    return Math.min(this.#minLinks, ring.size);
  }

  #hashRingNeighboursOf(name: PeerName, peers: PeerEntries): Set<PeerName> {
    return findHashRingNeighbours(name, peers.keys(), this.#hashRingCount);
  }
}

const linksOf = (name: PeerName, peers: PeerEntries): PeerEntry['connections'] =>
  peers.get(name)?.connections ?? new Map();

/**
 * Returns the neighbours that have few links. They are sent every update, because random gossip
 * could miss them.
 */
export function listPoorlyConnectedNeighbours(self: PeerEntry, peers: PeerEntries): PeerName[] {
  return [...self.connections.keys()].filter(
    (name) => (peers.get(name)?.connections.size ?? 0) < ENOUGH_LINKS,
  );
}

/** Returns a peer's predecessor and successor in each ring. `names` may include `self`. */
export function findHashRingNeighbours(
  self: PeerName,
  names: Iterable<PeerName>,
  rings = MAX_RINGS,
): Set<PeerName> {
  const selfPosition = Array.from({ length: rings }, (_, ring) => ringPosition(self, ring));
  const before = new Array<PeerName>(rings);
  const after = new Array<PeerName>(rings);
  /**
   * For each hash ring, the distance to the closest predecessor and to the closest successor found
   * so far.
   */
  const beforeBy = new Float64Array(rings).fill(Number.POSITIVE_INFINITY);
  const afterBy = new Float64Array(rings).fill(Number.POSITIVE_INFINITY);
  for (const name of names) {
    if (name === self) continue;
    for (let ring = 0; ring < rings; ring++) {
      const distance = (ringPosition(name, ring) - (selfPosition[ring] as number)) >>> 0;
      const distanceBack = -distance >>> 0;
      if (distance < (afterBy[ring] as number)) {
        afterBy[ring] = distance;
        after[ring] = name;
      }
      if (distanceBack < (beforeBy[ring] as number)) {
        beforeBy[ring] = distanceBack;
        before[ring] = name;
      }
    }
  }
  // If there are no other peers, the arrays have holes, which are filtered out.
  return new Set([...before, ...after].filter((name) => name !== undefined));
}

/**
 * Precomputed hash rings for looking up the neighbours of many peers. Construction costs about as
 * much as five `findHashRingNeighbours` calls, and each lookup is then a binary search.
 */
export class HashRings {
  readonly #names: readonly PeerName[];
  /**
   * The order of the peers in each hash ring, as a sorted array. Each element packs two numbers as
   * `ringPosition * peerCount + peerIndex`, where `peerIndex` refers to `#names`.
   */
  readonly #peerOrderByRing: readonly Float64Array[];

  constructor(names: Iterable<PeerName>, count = MAX_RINGS) {
    const all = [...names];
    this.#names = all;
    this.#peerOrderByRing = Array.from({ length: count }, (_, ring) => {
      const order = new Float64Array(all.length);
      for (let i = 0; i < all.length; i++) {
        order[i] = ringPosition(all[i] as PeerName, ring) * all.length + i;
      }
      return order.sort();
    });
  }

  neighboursOf(self: PeerName): Set<PeerName> {
    const before: PeerName[] = [];
    const after: PeerName[] = [];
    for (const [ring, order] of this.#peerOrderByRing.entries()) {
      const selfPosition = ringPosition(self, ring) * order.length;
      let from = 0;
      let to = order.length;
      while (from < to) {
        const middle = (from + to) >> 1;
        if ((order[middle] as number) < selfPosition) from = middle + 1;
        else to = middle;
      }
      before.push(...this.#walkRing(order, from - 1, -1, self));
      after.push(...this.#walkRing(order, from, 1, self));
    }
    return new Set([...before, ...after]);
  }

  /**
   * Steps through a hash ring from index `from` in the direction of `step`, wrapping around at the
   * ends. Returns a list with the first peer other than `self`, or an empty list if there is no
   * such peer.
   */
  #walkRing(order: Float64Array, from: number, step: 1 | -1, self: PeerName): PeerName[] {
    const count = order.length;
    for (let i = 0; i < Math.min(2, count); i++) {
      const key = order[(from + i * step + 2 * count) % count] as number;
      const name = this.#names[key % count] as PeerName;
      if (name !== self) return [name];
    }
    return [];
  }
}

/**
 * Returns a peer's position in a ring as an unsigned 32-bit hash. All routers must compute the same
 * value.
 */
function ringPosition(name: PeerName, ring: number): number {
  const low = name >>> 0;
  const high = (name - low) / 0x1_0000_0000;
  let hash = low ^ Math.imul(high + 1, 0x9e3779b1) ^ Math.imul(ring + 1, 0x27d4eb2f);
  for (const factor of [0x85ebca6b, 0xc2b2ae35]) {
    hash = Math.imul(hash ^ (hash >>> 16), factor);
  }
  return (hash ^ (hash >>> 15)) >>> 0;
}
