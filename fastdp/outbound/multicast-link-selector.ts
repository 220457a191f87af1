/**
 * Selects the neighbours that receive a multicast frame. Some groups are always flooded along the
 * source's whole broadcast tree. For all other groups, the tree is pruned to the branches that lead
 * to a subscribed host. Hosts subscribe by publishing a list of groups. A host that has not
 * published a list receives all groups.
 *
 * IGMP and MLD reports are sent only to hosts that receive all groups. They are kept from other
 * hosts because listeners that use older protocol versions suppress their own report when they hear
 * another listener's report.
 *
 * For local sources, the unicast routes determine which hosts are behind each neighbour. For remote
 * sources, the main thread computes the tree, and frames are flooded until the result is available.
 *
 * Groups are identified by MAC address, for both IPv4 and IPv6. Several groups can share a MAC
 * address, so a host may receive more than it needs.
 */
import type { Mac } from '../../lib/core/mac.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { TokenBucket } from '../../lib/core/rate-limits.ts';
import type { ActivePeerTracker } from '../active-peer-tracker.ts';
import type { ForwardingTable } from '../forwarding-table.ts';
import type { Link } from '../link/link.ts';
import type { Frame } from '../packet/frame.ts';
import { classifyMulticastFrame, MulticastFrameKind } from '../packet/igmp-mld.ts';
import {
  FloodRateLimiter,
  MAX_FLOODED_MULTICAST_COPIES_PER_SECOND,
  MAX_RATE_LIMIT_TOKENS_PER_FRAME,
} from './flood-rate-limiter.ts';
import { IgmpSnooping } from './igmp-snooping.ts';
import { MulticastCounters } from './multicast-counters.ts';

/** Maximum number of cached group routes per source. The cache is cleared when it fills up. */
const MAX_GROUP_ROUTES = 8_192;
/**
 * Rate limit for requesting multicast trees from the main thread: a burst of 20, then 20 per
 * second. Each request causes a search of the topology.
 */
const BRANCH_REQUEST_LIMIT = { capacity: 20, refillMs: 50 };
const REPORTS = 0;
/**
 * If a multicast stream reaches this many frames per second, this host tries to connect directly to
 * the hosts that listen to it.
 */
const STEADY_FRAMES = 20;
/**
 * Maximum number of listening hosts to connect to directly. If a group has more listeners, relays
 * replicate its frames instead.
 */
const MAX_DIRECT = 8;

/** The forwarding state for one source and group. */
interface MulticastGroupRoute {
  readonly links: readonly Link[];
  /** The links that lead to at least one host that has explicitly joined the multicast group. */
  readonly subscribedLinks: readonly Link[];
  /** The hosts that have joined the group, or an empty list if there are more than MAX_DIRECT. */
  readonly subscribedPeers: readonly PeerName[];
}

interface MulticastTree {
  /** The next hop towards each host, or null until the main thread has computed the branches. */
  branches: ReadonlyMap<PeerName, PeerName> | null;
  /**
   * Cached multicast routes, keyed by group MAC address. Holds at most MAX_GROUP_ROUTES entries.
   */
  readonly groupRoutes: Map<number, MulticastGroupRoute>;
}

export class MulticastLinkSelector {
  /**
   * Called to request the multicast tree of a source peer. The main thread responds by calling
   * `setBranches`.
   */
  onBranchesWanted: (source: PeerName) => void = () => {};
  readonly #localPeer: PeerName;
  readonly #routes: ForwardingTable;
  readonly #activePeers: ActivePeerTracker;
  /**
   * The MAC addresses of the multicast groups that each remote host subscribes to. A host without
   * an entry receives all groups. MAX_PAIRS in features/multicast/group-subscriptions.ts limits the
   * total size.
   */
  readonly #subscriptions = new Map<PeerName, ReadonlySet<number>>();
  /** The multicast distribution tree of each source peer. The map is cleared when routes change. */
  readonly #trees = new Map<PeerName, MulticastTree>();
  /** The version of the routes from which the cached trees were built. */
  #routesVersion = -1;
  #branchRequestLimit: TokenBucket | null = null;
  /** Counters for multicast sent by local workloads. */
  readonly counters = new MulticastCounters();
  readonly #floodLimiter = new FloodRateLimiter(MAX_FLOODED_MULTICAST_COPIES_PER_SECOND);
  /** IGMP and MLD messages snooped from local workloads. */
  readonly snooping = new IgmpSnooping();
  /** Whether IGMP and MLD reports from other hosts are delivered to local workloads. */
  deliversIgmpReports = true;

  constructor(
    { localPeer }: { readonly localPeer: PeerName },
    {
      routes,
      activePeers,
    }: { readonly routes: ForwardingTable; readonly activePeers: ActivePeerTracker },
  ) {
    this.#localPeer = localPeer;
    this.#routes = routes;
    this.#activePeers = activePeers;
  }

  /**
   * Sets the multicast groups that a host subscribes to, identified by their MAC addresses. If
   * `macs` is null, the host receives all groups.
   */
  setSubscriptions(host: PeerName, macs: readonly Mac[] | null): void {
    const before = this.#subscriptions.get(host);
    if (macs === null) this.#subscriptions.delete(host);
    else this.#subscriptions.set(host, new Set(macs));
    const isOther = macs === null || before === undefined;
    for (const { groupRoutes } of this.#trees.values()) {
      if (isOther) groupRoutes.clear();
      else for (const mac of [...macs, ...before]) groupRoutes.delete(mac);
    }
  }

  /**
   * Sets the distribution tree for multicast from the `source` peer. `branches` maps each
   * destination host to the neighbour that leads to it.
   */
  setBranches(source: PeerName, branches: ReadonlyMap<PeerName, PeerName>): void {
    const tree = this.#trees.get(source);
    if (tree !== undefined) tree.branches = branches;
  }

  /**
   * Returns the links on which to forward a multicast frame, or null to use the source's whole
   * broadcast tree.
   */
  selectLinks(frame: Frame, source: PeerName, nowMs: number): readonly Link[] | null {
    const isLocal = source === this.#localPeer;
    // Return early if this host does not forward the source's broadcasts to any neighbour, which is
    // the common case.
    if (!isLocal && this.#routes.broadcastLinks(source).length === 0) return null;
    const kind = classifyMulticastFrame(frame);
    if (kind === MulticastFrameKind.everybody) return null;
    if (isLocal && kind !== MulticastFrameKind.stream) this.snooping.snoop(frame, kind, nowMs);
    if (kind === MulticastFrameKind.router) return null;
    const isReport = kind === MulticastFrameKind.report;
    const route = this.#findGroupRoute(isReport ? REPORTS : frame.destinationMac, source, nowMs);
    if (route === null) return null;
    return isLocal && !isReport ? this.#applyFloodLimit(frame, route, nowMs) : route.links;
  }

  /**
   * Counts a multicast frame from a local workload and returns the links to send it on. If the
   * workload exceeds its flood rate limit, only links to subscribed hosts are returned.
   */
  #applyFloodLimit(
    frame: Frame,
    { links, subscribedLinks, subscribedPeers }: MulticastGroupRoute,
    nowMs: number,
  ): readonly Link[] {
    const unasked = links.length - subscribedLinks.length;
    const count = Math.min(unasked, MAX_RATE_LIMIT_TOKENS_PER_FRAME);
    const floods = unasked > 0 && this.#floodLimiter.allows(frame.sourceMac, nowMs, count);
    const copies = { asked: subscribedLinks.length, unasked, floods };
    if (this.counters.countFrame(frame, copies, nowMs) >= STEADY_FRAMES) {
      for (const host of subscribedPeers) this.#activePeers.noteTraffic(host, nowMs);
    }
    return floods ? links : subscribedLinks;
  }

  #findGroupRoute(group: number, source: PeerName, nowMs: number): MulticastGroupRoute | null {
    if (this.#routesVersion !== this.#routes.version) {
      this.#routesVersion = this.#routes.version;
      this.#trees.clear();
    }
    const tree = this.#trees.get(source) ?? this.#addTree(source, nowMs);
    if (tree === null || tree.branches === null) return null;
    let route = tree.groupRoutes.get(group);
    if (route === undefined) {
      if (tree.groupRoutes.size >= MAX_GROUP_ROUTES) tree.groupRoutes.clear();
      route = this.#buildRoute(group, source, tree.branches);
      tree.groupRoutes.set(group, route);
    }
    return route;
  }

  /**
   * Creates the multicast tree for a source peer. Returns null if the rate limit for tree requests
   * is exceeded.
   */
  #addTree(source: PeerName, nowMs: number): MulticastTree | null {
    const isLocal = source === this.#localPeer;
    this.#branchRequestLimit ??= new TokenBucket(BRANCH_REQUEST_LIMIT, nowMs);
    if (!isLocal && !this.#branchRequestLimit.tryTake(nowMs)) return null;
    const tree = { branches: isLocal ? this.#routes.ownBranches : null, groupRoutes: new Map() };
    this.#trees.set(source, tree);
    if (!isLocal) this.onBranchesWanted(source);
    return tree;
  }

  #buildRoute(
    group: number,
    source: PeerName,
    branches: NonNullable<MulticastTree['branches']>,
  ): MulticastGroupRoute {
    const subscribedHops = new Set<PeerName>();
    const subscribedPeers: PeerName[] = [];
    const needed = new Set<PeerName>();
    for (const [host, neighbour] of branches) {
      const needs = this.#subscriptions.get(host);
      if (needs === undefined || needs.has(group)) needed.add(neighbour);
      if (needs?.has(group) !== true) continue;
      subscribedHops.add(neighbour);
      subscribedPeers.push(host);
    }
    const links = this.#routes
      .broadcastLinks(source)
      .filter(({ remotePeer }) => needed.has(remotePeer));
    return {
      links,
      subscribedLinks: links.filter(({ remotePeer }) => subscribedHops.has(remotePeer)),
      subscribedPeers: subscribedPeers.length > MAX_DIRECT ? [] : subscribedPeers,
    };
  }
}
