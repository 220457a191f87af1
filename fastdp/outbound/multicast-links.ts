/**
 * Which neighbours get a frame to a multicast group. What everybody hears goes along the source's
 * broadcast tree; a stream only into branches with a host that needs the group:
 *
 *   a host has told its groups, and this is none of them   it doesn't need the frame
 *   it needs all, or nothing is known of it                it does
 *
 * IGMP and MLD reports are one more group, which nobody lists. Only hosts that need everything get
 * them: where others hear a report, listeners of older versions keep silent about themselves.
 *
 * Which hosts are behind a neighbour follows from our routes for what starts here. For other
 * sources the main thread is asked, and frames go everywhere until it has answered.
 *
 * Groups are known by their MAC addresses, one number for IPv4 and IPv6. Some groups share one, so
 * a host may get more than it needs.
 */
import type { Mac } from '../../core/mac.js';
import type { PeerName } from '../../core/peer-name.js';
import { TokenBucket } from '../../core/rate-limit.js';
import type { ActivePeers } from '../active-peers.js';
import type { Link } from '../link/link.js';
import type { Frame } from '../packet/frame.js';
import { GroupFrame, groupFrameKind } from '../packet/igmp-mld.js';
import type { Routes } from '../routes.js';
import { COUNTED_COPIES, FloodLimit, UNASKED_COPIES } from './flood-limit.js';
import { IgmpSnooping } from './igmp-snooping.js';
import { MulticastCounters } from './multicast-counters.js';

/** Groups of one source that are remembered; with more, all are looked at again. */
const MAX_WAYS = 8_192;
/** Each takes the main thread a search through the topology: so many at once, then 20 a second. */
const BRANCHES_STOCK = { capacity: 20, refillMs: 50 };
const REPORTS = 0;
/** A stream with so many frames a second gets connections of its own, */
const STEADY_FRAMES = 20;
/** unless it has more listeners: relays then take work off this host. */
const MAX_DIRECT = 8;

/** For frames of one source to one group. */
interface GroupWay {
  readonly links: readonly Link[];
  /** Without links to hosts that get every group, and none that has asked for this one. */
  readonly asked: readonly Link[];
  /** Hosts that have asked for it, if they are few. */
  readonly listeners: readonly PeerName[];
}

interface Tree {
  /** By which neighbour each host is reached; null: not known yet. */
  branches: ReadonlyMap<PeerName, PeerName> | null;
  /** By group. BOUNDED by MAX_WAYS. */
  readonly ways: Map<number, GroupWay>;
}

export class MulticastLinks {
  /** Asks for `setBranches`. */
  onBranchesWanted: (source: PeerName) => void = () => {};
  readonly #localPeer: PeerName;
  readonly #routes: Routes;
  readonly #active: ActivePeers;
  /** What each host that has said it needs. BOUNDED by the main thread (multicast/). */
  readonly #needs = new Map<PeerName, ReadonlySet<number>>();
  /** By source. BOUNDED by the peers in the topology; emptied whenever routes change. */
  readonly #trees = new Map<PeerName, Tree>();
  /** Of the routes, as the trees are. */
  #routesVersion = -1;
  #branchesStock: TokenBucket | null = null;
  /** Of workloads here. */
  readonly traffic = new MulticastCounters();
  readonly #floods = new FloodLimit(UNASKED_COPIES);
  /** From workloads here. */
  readonly heard = new IgmpSnooping();
  /** Workloads here get the reports of all others. */
  hearsReports = true;

  constructor(
    { localPeer }: { readonly localPeer: PeerName },
    { routes, active }: { readonly routes: Routes; readonly active: ActivePeers },
  ) {
    this.#localPeer = localPeer;
    this.#routes = routes;
    this.#active = active;
  }

  /** @param macs of groups; null: the host needs everything */
  setNeeds(host: PeerName, macs: readonly Mac[] | null): void {
    const before = this.#needs.get(host);
    if (macs === null) this.#needs.delete(host);
    else this.#needs.set(host, new Set(macs));
    const isOther = macs === null || before === undefined;
    for (const { ways } of this.#trees.values()) {
      if (isOther) ways.clear();
      else for (const mac of [...macs, ...before]) ways.delete(mac);
    }
  }

  /** See `Overlay.setBranches`. */
  setBranches(source: PeerName, branches: ReadonlyMap<PeerName, PeerName>): void {
    const tree = this.#trees.get(source);
    if (tree !== undefined) tree.branches = branches;
  }

  /**
   * @param frame to a group address
   * @returns null: the source's broadcast tree
   */
  wayOf(frame: Frame, source: PeerName, nowMs: number): readonly Link[] | null {
    const isOurs = source === this.#localPeer;
    // Mostly nobody is behind us.
    if (!isOurs && this.#routes.broadcastLinks(source).length === 0) return null;
    const kind = groupFrameKind(frame);
    if (kind === GroupFrame.everybody) return null;
    if (isOurs && kind !== GroupFrame.stream) this.heard.hear(frame, kind, nowMs);
    if (kind === GroupFrame.router) return null;
    const isReport = kind === GroupFrame.report;
    const way = this.#find(isReport ? REPORTS : frame.destinationMac, source, nowMs);
    if (way === null) return null;
    return isOurs && !isReport ? this.#limit(frame, way, nowMs) : way.links;
  }

  /** Counts a frame of a workload here. @returns without links that have had too many unasked */
  #limit(frame: Frame, { links, asked, listeners }: GroupWay, nowMs: number): readonly Link[] {
    const unasked = links.length - asked.length;
    const count = Math.min(unasked, COUNTED_COPIES);
    const floods = unasked > 0 && this.#floods.allows(frame.sourceMac, nowMs, count);
    const copies = { asked: asked.length, unasked, floods };
    if (this.traffic.count(frame, copies, nowMs) >= STEADY_FRAMES) {
      for (const host of listeners) this.#active.note(host, nowMs);
    }
    return floods ? links : asked;
  }

  #find(group: number, source: PeerName, nowMs: number): GroupWay | null {
    if (this.#routesVersion !== this.#routes.version) {
      this.#routesVersion = this.#routes.version;
      this.#trees.clear();
    }
    const tree = this.#trees.get(source) ?? this.#addTree(source, nowMs);
    if (tree === null || tree.branches === null) return null;
    let way = tree.ways.get(group);
    if (way === undefined) {
      if (tree.ways.size >= MAX_WAYS) tree.ways.clear();
      way = this.#makeWay(group, source, tree.branches);
      tree.ways.set(group, way);
    }
    return way;
  }

  /** @returns null if too many were asked for lately. */
  #addTree(source: PeerName, nowMs: number): Tree | null {
    const isOurs = source === this.#localPeer;
    this.#branchesStock ??= new TokenBucket(BRANCHES_STOCK, nowMs);
    if (!isOurs && !this.#branchesStock.tryTake(nowMs)) return null;
    const tree = { branches: isOurs ? this.#routes.nextHops : null, ways: new Map() };
    this.#trees.set(source, tree);
    if (!isOurs) this.onBranchesWanted(source);
    return tree;
  }

  #makeWay(group: number, source: PeerName, branches: NonNullable<Tree['branches']>): GroupWay {
    const asked = new Set<PeerName>();
    const listeners: PeerName[] = [];
    const needed = new Set<PeerName>();
    for (const [host, neighbour] of branches) {
      const needs = this.#needs.get(host);
      if (needs === undefined || needs.has(group)) needed.add(neighbour);
      if (needs?.has(group) !== true) continue;
      asked.add(neighbour);
      listeners.push(host);
    }
    const links = this.#routes
      .broadcastLinks(source)
      .filter(({ remotePeer }) => needed.has(remotePeer));
    return {
      links,
      asked: links.filter(({ remotePeer }) => asked.has(remotePeer)),
      listeners: listeners.length > MAX_DIRECT ? [] : listeners,
    };
  }
}
