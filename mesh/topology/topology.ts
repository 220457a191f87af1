/**
 * Owns the mesh topology. All changes to the peer table go through this class, which triggers route
 * recalculation, gossip about the local entry, garbage collection and dialling.
 * Source: spec/weave-net-2/wire-protocol.md 3.12, 3.13, 6 and 7.
 *
 *   addLink ─> setLinkEstablished ─> removeLink      our own links, one per neighbour
 *   channel                                          gossip about the links of other peers
 *
 * Changes arrive in bursts, so most of this work is debounced.
 */
import type { Clock } from '../../lib/core/clock.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { TopologyGossipSender } from '../gossip/gossip-channel.ts';
import type { ForwardingTables } from '../transport/overlay-transport.ts';
import { toLinkAddress } from './link-address.ts';
import type { PeerIdentity } from './peer-entry.ts';
import {
  PeerTable,
  type PeerTableDeps,
  type PeerTableOptions,
  type TopologyUpdateResult,
} from './peer-table.ts';
import { RouteScheduler } from './route-scheduler.ts';
import { TopologyChannel } from './topology-channel.ts';

/** Debounce delay before changes to the local entry are announced. */
export const TOPOLOGY_ANNOUNCEMENT_DELAY_MS = 1_000;
/**
 * How long to wait before announcing that a link has stopped carrying frames. It is much shorter
 * than the usual announcement delay, so that peers reroute quickly.
 */
const LOSS_DELAY_MS = 20;
/**
 * Delay for batching other peers' updates before relaying them. When many hosts start together,
 * hundreds of changes can arrive within a second.
 */
const RELAY_DELAY_MS = 200;
/**
 * Scales the delay before relaying topology updates with the size of the network. The delay in
 * milliseconds is the number of peers times this constant, limited to between RELAY_DELAY_MS and
 * twice that value.
 */
const RELAY_MS_PER_PEER = 0.4;
/**
 * After a large topology change, this router immediately compares digests with this many
 * neighbours. It compares with all neighbours after SETTLE_DELAY_MS. By then, most of them have
 * received the change from other peers.
 */
const BULK_NEIGHBOURS = 1;
const SETTLE_DELAY_MS = 1_000;
/**
 * Delay before comparing digests on a new outbound link, so that one comparison covers a burst of
 * new links.
 */
const OUTBOUND_SYNC_DELAY_MS = 100;
/**
 * Delay before comparing digests on a new inbound link. By then, the initiator's comparison has
 * usually synchronised both ends.
 */
const INBOUND_SYNC_DELAY_MS = 500;
/**
 * How long to wait before relaying an advance copy of a neighbour's topology entry. A neighbour
 * sends such a copy when its link to this router comes up. Relaying it is usually unnecessary,
 * because the neighbour announces the entry to its other neighbours within this time.
 */
const EARLY_MS = TOPOLOGY_ANNOUNCEMENT_DELAY_MS + 2 * RELAY_DELAY_MS;
const COLLECTION_DELAY_MS = 1_000;
/**
 * A peer's topology entry can arrive before any link that leads to the peer. Such an entry is kept
 * for this long in case the link arrives.
 */
const PREMATURE_MS = 2 * TOPOLOGY_ANNOUNCEMENT_DELAY_MS;
const MAX_COLLECTION_DELAY_MS = 10_000;
/**
 * Limits the CPU time spent on removing unreachable peers. The minimum pause between two passes, in
 * milliseconds, is the number of links divided by this constant. A pass visits about 15,000 links
 * per millisecond, so the pause is about three times as long as a pass.
 */
const LINKS_PER_COLLECTION_PAUSE_MS = 5_000;

/** A neighbour as described in its handshake, and the TCP connection to it. */
export interface NewNeighbourLink extends PeerIdentity {
  /** The remote address as `ip:port`. */
  readonly remoteTcpAddr: string;
  readonly outbound: boolean;
  /** Whether the neighbour supports digest comparison (see gossip/digest-sync.ts). */
  readonly comparesDigests: boolean;
}

export type TopologyEvent =
  /** There are new forwarding tables for the data path. */
  | { readonly type: 'forwarding-changed'; readonly tables: ForwardingTables }
  /** Other peers have reported links, which may contain new addresses to dial. */
  | { readonly type: 'addresses-learnt' }
  /**
   * A topology entry has arrived that has this router's peer name but a different UID. The entry is
   * either left over from before this router restarted, or comes from another host with the same
   * name.
   */
  | {
      readonly type: 'rival-seen';
      readonly rival: NonNullable<TopologyUpdateResult['conflictingOwnEntry']>;
    }
  /** A peer has been removed from the table because it is no longer reachable. */
  | { readonly type: 'peer-removed'; readonly peer: PeerName };

export interface TopologyDeps extends PeerTableDeps {
  readonly clock?: Clock | undefined;
  readonly onEvent: (event: TopologyEvent) => void;
}

export class Topology {
  /** Returns true while further chunks of a large update are waiting to be processed. */
  hasUnprocessedChunks: () => boolean = () => false;
  /** The peer table. Other classes may read it but must not modify it. */
  readonly table: PeerTable;
  readonly routes: RouteScheduler;
  /** The topology's gossip channel, which the mesh must register. */
  readonly channel: TopologyChannel;
  readonly #deps: TopologyDeps;
  #sender: TopologyGossipSender | null = null;
  /**
   * The peers whose topology entries must be sent to neighbours. Each value lists the neighbours
   * that already have the current version. The size of the map is limited by the number of peers
   * times the number of neighbours.
   */
  #entriesToAnnounce = new Map<PeerName, Set<PeerName>>();
  #updateAtMs: number | null = null;
  /** The time at which the local entry is next announced, or null if it is unchanged. */
  #localAnnouncementAtMs: number | null = null;
  /**
   * Whether a topology update has already been scheduled to relay the entries received from other
   * peers.
   */
  #isRelaying = false;
  #settleAtMs: number | null = null;
  /**
   * The time at which to compare topology digests with each new neighbour. The size of the map is
   * limited by the number of local links.
   */
  readonly #pendingComparisons = new Map<PeerName, number>();
  /**
   * Peers that have sent this router an advance copy of their latest entry. The copy has not been
   * relayed yet, because the peer will soon announce the entry itself (see EARLY_MS). The size of
   * the set is limited by the number of known peers.
   */
  readonly #peersSentInAdvance = new Set<PeerName>();
  #earlyAtMs: number | null = null;
  /**
   * Peers whose complete topology entry must be requested, because a delta could not be applied.
   * Each value is the neighbour to ask. The size of the map is limited by the number of known
   * peers.
   */
  readonly #peersNeedingFullEntry = new Map<PeerName, PeerName>();
  /**
   * Peers that are known only from other peers' links. Their entries are requested if they do not
   * arrive soon. Each value is the neighbour to ask. The size of the map is limited by the number
   * of known peers.
   */
  readonly #peersKnownOnlyFromLinks = new Map<PeerName, PeerName>();
  #fetchAtMs: number | null = null;
  #garbageCollectionAtMs: number | null = null;
  #lastGarbageCollectionAtMs = Number.NEGATIVE_INFINITY;
  #forgetAtMs: number | null = null;
  #incompleteSinceMs: number | null = null;

  constructor(options: PeerTableOptions, deps: TopologyDeps) {
    const { random, clock, onEvent } = deps;
    this.#deps = deps;
    this.table = new PeerTable(options, deps);
    const { table } = this;
    let sent: ForwardingTables | null = null;
    const onRecalculated = (tables: ForwardingTables): void => {
      const shortIds = table.shortIds.owners();
      // Most remote changes leave the tables unchanged, so avoid copying them to the data plane
      // thread again.
      const isKnown =
        sent?.shortIds === shortIds &&
        sent.peers === tables.peers &&
        sent.unicast === tables.unicast &&
        sent.ownBranches === tables.ownBranches &&
        sent.broadcast === tables.broadcast;
      if (isKnown) return;
      sent = { ...tables, shortIds };
      onEvent({ type: 'forwarding-changed', tables: sent });
    };
    this.routes = new RouteScheduler(options.localPeer.name, {
      topology: table,
      random,
      clock,
      onRecalculated,
    });
    this.channel = new TopologyChannel({
      topology: this.table,
      onUpdate: (result, sender, nowMs) => this.#handleUpdate(result, sender, nowMs),
    });
  }

  /**
   * Sets the gossip sender and schedules the first route calculation. Call before adding any link.
   */
  start(sender: TopologyGossipSender, nowMs: number): void {
    this.#sender = sender;
    // The data path needs tables that contain this router before any peer joins.
    this.routes.requestRecalculation(nowMs);
  }

  /**
   * Adds a link to the topology for an admitted connection. Returns true if the neighbour may need
   * the complete state of all gossip channels.
   *
   * If a new connection replaces an existing one to the same neighbour, call this method again
   * without calling `removeLink` first.
   * @throws {ProtocolError} With code `too-many-peers`. The topology is unchanged in that case.
   */
  addLink(link: NewNeighbourLink, nowMs: number): boolean {
    const { name, nickname, uid, shortId, outbound, comparesDigests } = link;
    const replaces = this.table.self.connections.has(name);
    // A neighbour that had no route until now needs the complete gossip state. If up-to-date routes
    // are not available, assume that it had no route.
    const routes = comparesDigests ? this.routes.routes : this.routes.upToDateRoutes(nowMs);
    const hadRoute = !replaces && routes?.unicast.has(name) === true;
    const hasRestarted = this.table.addFromHandshake(name, nickname, uid, shortId);
    const address = toLinkAddress(link.remoteTcpAddr, outbound);
    this.table.addConnection({ remotePeer: name, ...address });
    this.#handleLinksChanged([name], nowMs);
    const needsFullState = hasRestarted || !hadRoute;
    if (comparesDigests && needsFullState) {
      this.#pendingComparisons.set(
        name,
        nowMs + (outbound ? OUTBOUND_SYNC_DELAY_MS : INBOUND_SYNC_DELAY_MS),
      );
    }
    return needsFullState;
  }

  /** Records whether an overlay transport currently carries data to and from the neighbour. */
  setLinkEstablished(name: PeerName, works: boolean, nowMs: number): void {
    if (!this.table.setEstablished(name, works)) return;
    this.#handleLinksChanged([], nowMs);
    // A link is only used once both ends report it, so notify the neighbour immediately.
    if (works) this.#sender?.sendToNeighbour(name, this.channel.earlyUpdate());
    else {
      // Announce the loss quickly. The neighbour may keep sending on the dead link until the update
      // reaches it.
      this.#localAnnouncementAtMs = Math.min(
        this.#localAnnouncementAtMs ?? Infinity,
        nowMs + LOSS_DELAY_MS,
      );
      this.#updateAtMs = Math.min(this.#updateAtMs ?? Infinity, this.#localAnnouncementAtMs);
    }
  }

  /** Removes the link to a neighbour whose connection has closed without being replaced. */
  removeLink(name: PeerName, nowMs: number): void {
    this.#pendingComparisons.delete(name);
    if (!this.table.removeConnection(name)) return;
    this.#handleLinksChanged([], nowMs);
    if (this.#mayCollectGarbage(nowMs)) this.#collectGarbage(nowMs);
    else this.#garbageCollectionAtMs ??= nowMs + COLLECTION_DELAY_MS;
  }

  rename(nickname: string, nowMs: number): void {
    this.table.rename(nickname);
    this.#scheduleAnnouncement([], nowMs);
  }

  /**
   * Announces this router's topology entry again with a higher version. Call this after a host has
   * been removed from the network, to overwrite any entry that the removed host may have forged for
   * this router.
   */
  republishOwnEntry(nowMs: number): void {
    this.table.republishOwnEntry();
    this.#scheduleAnnouncement([], nowMs);
  }

  /** Announces a new UID after this VM has been cloned while running. */
  renewUid(nowMs: number): void {
    this.table.renewUid();
    this.#scheduleAnnouncement([], nowMs);
  }

  /** Schedules a digest comparison with all neighbours, in case they have missed updates. */
  scheduleDigestSync(nowMs: number): void {
    this.#settleAtMs ??= nowMs + SETTLE_DELAY_MS;
  }

  handleTimeout(nowMs: number): void {
    const isComplete = !this.#isIncomplete(nowMs);
    if (isComplete && nowMs >= (this.#garbageCollectionAtMs ?? Infinity))
      this.#collectGarbage(nowMs);
    // Remove unreachable peers before sending any topology update. Otherwise neighbours would keep
    // announcing dead hosts to each other.
    const isSending = nowMs >= (this.#updateAtMs ?? Infinity) || nowMs >= this.#comparisonAtMs();
    if (isComplete && isSending && this.table.mayHaveGarbage && this.#mayCollectGarbage(nowMs)) {
      this.#collectGarbage(nowMs);
    }
    if (this.#updateAtMs !== null && nowMs >= this.#updateAtMs) this.#sendUpdates(nowMs);
    if (this.#earlyAtMs !== null && nowMs >= this.#earlyAtMs) {
      this.#earlyAtMs = null;
      this.#relayEntries([...this.#peersSentInAdvance], nowMs);
    }
    this.#compareWithNewNeighbours(nowMs);
    if (this.#settleAtMs !== null && nowMs >= this.#settleAtMs) {
      this.#settleAtMs = null;
      this.#sender?.compareDigests(null);
    }
    if (this.#fetchAtMs !== null && nowMs >= this.#fetchAtMs) this.#fetchMissing();
    if (this.#forgetAtMs !== null && nowMs >= this.#forgetAtMs) {
      this.#forgetAtMs = null;
      this.table.discardUnlinkedEntries();
    }
    this.routes.handleTimeout(nowMs);
  }

  nextTimeoutMs(): number {
    return Math.min(
      this.#updateAtMs ?? Infinity,
      this.#garbageCollectionAtMs ?? Infinity,
      this.#fetchAtMs ?? Infinity,
      this.#earlyAtMs ?? Infinity,
      this.#forgetAtMs ?? Infinity,
      this.#comparisonAtMs(),
      this.routes.nextTimeoutMs(),
    );
  }

  /**
   * Schedules a route recalculation and a topology announcement after a local link change.
   * @param others Peers whose topology entries are announced together with the local entry.
   */
  #handleLinksChanged(others: readonly PeerName[], nowMs: number): void {
    this.routes.requestRecalculation(nowMs);
    this.#scheduleAnnouncement(others, nowMs);
  }

  #scheduleAnnouncement(others: readonly PeerName[], nowMs: number): void {
    for (const name of [this.table.self.name, ...others]) {
      this.#entriesToAnnounce.set(name, new Set());
    }
    this.#localAnnouncementAtMs ??= nowMs + TOPOLOGY_ANNOUNCEMENT_DELAY_MS;
    this.#updateAtMs ??= this.#localAnnouncementAtMs;
  }

  #compareWithNewNeighbours(nowMs: number): void {
    const due = [...this.#pendingComparisons]
      .filter(([, atMs]) => nowMs >= atMs)
      .map(([name]) => name);
    for (const name of due) this.#pendingComparisons.delete(name);
    if (due.length > 0) this.#sender?.compareDigests(due);
  }

  #sendUpdates(nowMs: number): void {
    const self = this.table.self.name;
    const isOwnDue = this.#localAnnouncementAtMs === null || nowMs >= this.#localAnnouncementAtMs;
    if (isOwnDue) this.#localAnnouncementAtMs = null;
    this.#updateAtMs = this.#localAnnouncementAtMs;
    this.#isRelaying = false;
    const known = [...this.#entriesToAnnounce.keys()].filter((name) => this.table.peers.has(name));
    const names = new Set(known);
    if (!isOwnDue) names.delete(self);
    this.table.noteAnnounced(names, nowMs);
    const updates = this.channel.deltaUpdate(names, this.#entriesToAnnounce);
    this.#entriesToAnnounce = isOwnDue ? new Map() : new Map([[self, new Set()]]);
    if (updates === null) return;
    if (updates.isBulk === true) this.scheduleDigestSync(nowMs);
    this.#sender?.spreadLimited(updates, BULK_NEIGHBOURS);
  }

  /** Schedules the follow-up work after a received update has been merged into the table. */
  #handleUpdate(result: TopologyUpdateResult, sender: PeerName, nowMs: number): void {
    const {
      updatedPeers,
      hasOwnEntryChanged,
      peersNeedingFullEntry,
      peersKnownOnlyFromLinks,
      peersWithSameVersion,
      peersSentInAdvance,
    } = result;
    for (const name of peersNeedingFullEntry) this.#peersNeedingFullEntry.set(name, sender);
    for (const name of peersKnownOnlyFromLinks) this.#peersKnownOnlyFromLinks.set(name, sender);
    if (peersNeedingFullEntry.size + peersKnownOnlyFromLinks.size > 0)
      this.#fetchAtMs ??= nowMs + RELAY_DELAY_MS;
    const updates = [...updatedPeers].filter((name) => !peersSentInAdvance.has(name));
    for (const name of peersWithSameVersion)
      if (!peersSentInAdvance.has(name) && this.#peersSentInAdvance.has(name)) updates.push(name);
    for (const name of updatedPeers)
      if (peersSentInAdvance.has(name)) this.#peersSentInAdvance.add(name);
    if (this.#peersSentInAdvance.size > 0) this.#earlyAtMs ??= nowMs + EARLY_MS;
    this.#relayEntries(updates, nowMs);
    if (updatedPeers.size > 0) {
      this.#deps.onEvent({ type: 'addresses-learnt' });
      this.routes.requestRecalculation(nowMs, this.#confirmsLocalLink(updatedPeers));
    }
    for (const name of peersWithSameVersion) this.#entriesToAnnounce.get(name)?.add(sender);
    if (hasOwnEntryChanged) this.#scheduleAnnouncement([], nowMs);
    if (result.conflictingOwnEntry !== null)
      this.#deps.onEvent({ type: 'rival-seen', rival: result.conflictingOwnEntry });
    this.#garbageCollectionAtMs ??= nowMs + COLLECTION_DELAY_MS;
  }

  #relayEntries(names: Iterable<PeerName>, nowMs: number): void {
    for (const name of names) {
      this.#peersSentInAdvance.delete(name);
      this.#entriesToAnnounce.set(name, new Set());
      if (this.#isRelaying) continue;
      this.#isRelaying = true;
      // Add jitter, so that two neighbours do not send each other the same update simultaneously.
      const collectMs = Math.max(RELAY_DELAY_MS, this.table.peers.size * RELAY_MS_PER_PEER);
      const delayMs = Math.min(collectMs, 2 * RELAY_DELAY_MS) * (0.5 + this.#deps.random.float());
      this.#updateAtMs = Math.min(this.#updateAtMs ?? Infinity, nowMs + delayMs);
    }
  }

  /**
   * Returns true if the updated entries show that a neighbour now also considers its link to this
   * router established. Frames can then be sent to that neighbour directly, so the routes should be
   * recalculated promptly.
   */
  #confirmsLocalLink(improved: ReadonlySet<PeerName>): boolean {
    const { self, peers } = this.table;
    for (const { remotePeer, established } of self.connections.values()) {
      if (!established || !improved.has(remotePeer)) continue;
      const isMutual = peers.get(remotePeer)?.connections.get(self.name)?.established === true;
      if (isMutual && this.routes.routes.unicast.get(remotePeer) !== remotePeer) return true;
    }
    return false;
  }

  /**
   * Requests the complete topology entries of peers for which only partial information has arrived.
   * Each request goes to the neighbour that sent the partial information.
   */
  #fetchMissing(): void {
    this.#fetchAtMs = null;
    for (const [name, from] of this.#peersKnownOnlyFromLinks) {
      if (this.table.peers.get(name)?.version === 0n) this.#peersNeedingFullEntry.set(name, from);
    }
    this.#peersKnownOnlyFromLinks.clear();
    for (const neighbour of new Set(this.#peersNeedingFullEntry.values())) {
      const names = [...this.#peersNeedingFullEntry].filter(([, from]) => from === neighbour);
      this.#sender?.requestStateParts(neighbour, new Set(names.map(([name]) => name)));
    }
    this.#peersNeedingFullEntry.clear();
  }

  /**
   * Returns whether enough time has passed since the last garbage collection. The pause is only
   * significant in very large topologies.
   */
  #mayCollectGarbage(nowMs: number): boolean {
    const pauseMs = Math.floor(this.routes.routes.linkCount / LINKS_PER_COLLECTION_PAUSE_MS);
    return nowMs - this.#lastGarbageCollectionAtMs >= pauseMs;
  }

  /**
   * Returns the time at which the next digest comparison is due, or Infinity if none is scheduled.
   */
  #comparisonAtMs(): number {
    return Math.min(this.#settleAtMs ?? Infinity, ...this.#pendingComparisons.values());
  }

  /**
   * Returns true if a large topology update is only partly processed, and has been in that state
   * for less than MAX_COLLECTION_DELAY_MS. Unreachable peers should not be removed during that
   * time, because the rest of the update may contain links to them.
   */
  #isIncomplete(nowMs: number): boolean {
    this.#incompleteSinceMs = this.hasUnprocessedChunks()
      ? (this.#incompleteSinceMs ?? nowMs)
      : null;
    return nowMs - (this.#incompleteSinceMs ?? -Infinity) < MAX_COLLECTION_DELAY_MS;
  }

  /** Removes peers that are no longer reachable over any links. */
  #collectGarbage(nowMs: number): void {
    this.#garbageCollectionAtMs = null;
    this.#lastGarbageCollectionAtMs = nowMs;
    const { removed, hasOwnEntryChanged } = this.table.collectGarbage();
    if (hasOwnEntryChanged) this.#scheduleAnnouncement([], nowMs);
    if (removed.length === 0) return;
    this.#forgetAtMs ??= nowMs + PREMATURE_MS;
    this.routes.requestRecalculation(nowMs);
    for (const peer of removed) this.#deps.onEvent({ type: 'peer-removed', peer });
  }
}
