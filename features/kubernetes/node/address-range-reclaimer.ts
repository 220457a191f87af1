/**
 * The state machine that registers this node in the `weave-net` ConfigMap, and reclaims the IP
 * address ranges of deleted nodes. Exactly one node reclaims a deleted node's ranges, no matter how
 * many nodes notice the deletion.
 *
 *   idle ──node deleted, or timer──▶ read ──▶ this node is not listed ──▶ add it ──▶ read again
 *                                     │
 *                                     └─────▶ a listed node no longer exists ──▶ confirm deletion
 *                                               ──▶ reserve its ranges ──▶ router reclaims them
 *                                               ──▶ remove the entry ──▶ read again
 *
 * A router registers when it starts, and again when its Node is recreated. It does not take its
 * node back from a peer that has registered after it, because that peer is a new machine.
 *
 * A node reserves the ranges by adding an annotation to the ConfigMap. Writes are conditional on
 * the ConfigMap's resource version, so only one node can succeed. Other nodes respect the
 * reservation as long as the node that made it is listed in the ConfigMap and still exists.
 *
 * The router refuses to reclaim the ranges of a peer that is still in the mesh, and the request is
 * retried later. An unreachable node keeps its ranges as long as its Node object exists. A deleted
 * node keeps them as long as it is still connected to the mesh. A few minutes after a peer has been
 * removed, it is checked again in case it has acquired more ranges.
 * Source: spec/weave-net-2/kubernetes.md 7.
 */

import { nextBackoffMs, withJitter } from '../../../lib/core/backoff.ts';
import { announce, dependOn } from '../../../lib/core/facts.ts';
import {
  type Annotations,
  addPeerToClusterRecord,
  type ClusterPeer,
  type ClusterRecord,
  cancelAddressRangeTakeover,
  decodeClusterRecord,
  encodeClusterRecord,
  hasNodeObject,
  listCurrentPeers,
  listReclaimablePeers,
  type NodeUids,
  removeFormerPeerFromClusterRecord,
  removePeerFromClusterRecord,
  reserveAddressRangeTakeover,
} from './cluster-record.ts';

export interface StoredClusterRecord {
  readonly annotations: Annotations;
  readonly resourceVersion: string;
  /** The ConfigMap's UID, which changes if the ConfigMap is deleted and recreated. */
  readonly uid: string;
}

export type AddressReclaimAction =
  /**
   * Asks the caller to read the `weave-net` ConfigMap, and to pass the result to `handleRecord`.
   */
  | { readonly kind: 'read' }
  /**
   * Asks the caller to write these annotations to the `weave-net` ConfigMap. The caller must then
   * call `handleRecord` on success, or `handleConflict` if another node changed the ConfigMap
   * first.
   */
  | {
      readonly kind: 'write';
      readonly annotations: Annotations;
      /**
       * The resource version of the ConfigMap to replace, or null if the ConfigMap does not exist
       * yet.
       */
      readonly resourceVersion: string | null;
    }
  /**
   * The caller must ask the API server for the node's UID, and pass it to `handleNodeLookup`.
   */
  | { readonly kind: 'look-up'; readonly node: string }
  /** The caller must take over the peer's IP address ranges, and then call `handleRemoved`. */
  | { readonly kind: 'remove'; readonly peer: string; readonly node: string }
  /**
   * Asks the caller to remove an already removed peer a second time, in case it has acquired new IP
   * address ranges since then. The caller must then call `handleCleared`.
   */
  | { readonly kind: 'clear'; readonly peer: string };

export interface AddressRangeReclaimerDeps {
  /** Returns a random number in [0, 1). */
  readonly random: () => number;
  /** Reports whether a node's Ready condition is true. By default, every node counts as ready. */
  readonly isReady?: (node: string) => boolean;
  /**
   * Whether this node has a network password. If so, the node marks the network as encrypted in the
   * `weave-net` ConfigMap. Defaults to false.
   */
  readonly isEncrypted?: boolean;
  /**
   * Reports whether a peer is a member of the mesh. The peer of a deleted node stays in the
   * ConfigMap while it is one, so that its pending removal survives a restart of the routers.
   */
  readonly isMember?: (peer: string) => boolean;
}

/**
 * Maximum random delay before reading the `weave-net` ConfigMap after a node is deleted. All nodes
 * see the deletion at the same time, and the jitter keeps them from querying the API server
 * simultaneously.
 */
const READ_JITTER_MS = 5_000;
/**
 * The maximum interval between periodic reads of the `weave-net` ConfigMap. The periodic read
 * catches node deletions that this node missed. It also catches cases in which another node started
 * to reclaim a deleted node's addresses but did not finish.
 */
const RESYNC_MS = 10 * 60_000;
/**
 * How long to wait after removing a peer before checking whether it still owns any IP address
 * ranges. The check is made during a periodic read of the `weave-net` ConfigMap, so this delay must
 * not exceed the shortest interval between reads.
 */
const RECHECK_DELAY_MS = RESYNC_MS / 2;
const RETRY_BACKOFF = { firstMs: 1_000, maxMs: 10_000 };

type ReclaimerState =
  | { readonly kind: 'resting'; readonly atMs: number }
  /** An action is due, but `pollAction` has not returned it yet. */
  | { readonly kind: 'ready'; readonly action: AddressReclaimAction }
  | { readonly kind: 'busy'; readonly action: AddressReclaimAction };

export class AddressRangeReclaimer {
  readonly self: ClusterPeer;
  readonly #deps: AddressRangeReclaimerDeps;
  #state: ReclaimerState;
  /** The cluster's nodes, or null until they have been listed. */
  #nodes: NodeUids | null = null;
  /** Whether the nodes have changed in a way that matters since the record was last read. */
  #hasNodeChanges = false;
  #storedRecord: StoredClusterRecord | null = null;
  #hasReadRecord = false;
  #record = decodeClusterRecord({});
  /**
   * The name of a node whose deletion or UID the API server has just confirmed. It is reset to null
   * whenever the ConfigMap is read or written.
   */
  #confirmedNode: string | null = null;
  /**
   * The name of the peer whose IP address ranges the local router has just taken over, or null. The
   * `weave-net` ConfigMap may not reflect the takeover yet.
   */
  #removedPeer: string | null = null;
  /**
   * Maps a peer name to the time of the last failed attempt to take over that peer's IP address
   * ranges. Holds at most one entry for each peer in the `weave-net` ConfigMap.
   */
  readonly #refusedAtMs = new Map<string, number>();
  /**
   * Maps the name of each removed peer to the time at which to check whether it still owns IP
   * address ranges. Holds at most one entry for each removed peer in the `weave-net` ConfigMap.
   */
  readonly #clearAtMs = new Map<string, number>();
  #backoffMs = 0;
  #listedInClusterUid: string | null = null;
  #problem: string | null = null;
  #nameConflict: string | null = null;
  #successor: string | null = null;

  constructor(self: ClusterPeer, deps: AddressRangeReclaimerDeps, nowMs: number) {
    this.self = self;
    this.#deps = deps;
    this.#state = { kind: 'resting', atMs: nowMs + this.#deps.random() * RETRY_BACKOFF.firstMs };
  }

  /**
   * The UID of the `weave-net` ConfigMap in which this node is registered. Null if this node has
   * not been registered yet.
   */
  get listedInClusterUid(): string | null {
    return this.#listedInClusterUid;
  }

  /**
   * An error message that explains why the peer list in the `weave-net` ConfigMap cannot be brought
   * up to date. Null if there is no error.
   */
  get problem(): string | null {
    return this.#problem;
  }

  /**
   * An error message if another node has the same peer name as this node, or null otherwise. Two
   * nodes with the same peer name would assign the same addresses to their pods.
   */
  get nameConflict(): string | null {
    return this.#nameConflict;
  }

  get hasReadRecord(): boolean {
    return this.#hasReadRecord;
  }

  /** Whether another peer has taken this router's node over. */
  get isReplaced(): boolean {
    return this.#successor !== null;
  }

  /** The contents of the `weave-net` ConfigMap, as this node last read or wrote them. */
  get record(): ClusterRecord {
    dependOn(this);
    return this.#record;
  }

  /**
   * Updates the cluster's nodes. If a node has been deleted or recreated, or this node has
   * appeared, this schedules a read of the `weave-net` ConfigMap.
   */
  handleNodes(nodes: NodeUids, nowMs: number): void {
    const before = this.#nodes;
    this.#nodes = nodes;
    this.#hasNodeChanges ||=
      before === null ||
      before.has(this.self.node) !== nodes.has(this.self.node) ||
      [...before].some(([node, uid]) => !nodes.has(node) || nodes.get(node) !== uid);
    if (!this.#hasNodeChanges || this.#state.kind !== 'resting') return;
    const atMs = nowMs + this.#deps.random() * READ_JITTER_MS;
    this.#state = { kind: 'resting', atMs: Math.min(atMs, this.#state.atMs) };
  }

  nextTimeoutMs(): number {
    return this.#state.kind === 'resting' ? this.#state.atMs : Infinity;
  }

  handleTimeout(nowMs: number): void {
    if (this.#state.kind !== 'resting' || this.#state.atMs > nowMs) return;
    this.#state = { kind: 'ready', action: { kind: 'read' } };
  }

  /**
   * Returns the next action, or null if there is none. The caller reports the outcome through one
   * of the `handle` methods.
   */
  pollAction(): AddressReclaimAction | null {
    if (this.#state.kind !== 'ready') return null;
    const { action } = this.#state;
    this.#state = { kind: 'busy', action };
    return action;
  }

  /**
   * Handles the result of reading or writing the `weave-net` ConfigMap, and decides on the next
   * action. `stored` is null if the ConfigMap does not exist.
   */
  handleRecord(stored: StoredClusterRecord | null, nowMs: number): void {
    announce(this);
    this.#storedRecord = stored;
    this.#hasReadRecord = true;
    this.#confirmedNode = null;
    this.#hasNodeChanges = false;
    try {
      this.#record = decodeClusterRecord(stored?.annotations ?? {});
    } catch {
      this.#idle(
        'the peer list in the weave-net ConfigMap is corrupt; delete the ConfigMap',
        nowMs,
      );
      return;
    }
    this.#decide(nowMs);
  }

  /**
   * Handles a write that failed because another node changed the `weave-net` ConfigMap first. The
   * ConfigMap is read again after a short random delay.
   */
  handleConflict(nowMs: number): void {
    const waitMs = withJitter(RETRY_BACKOFF.firstMs, this.#deps.random());
    this.#state = { kind: 'resting', atMs: nowMs + waitMs };
  }

  /** @param uid The Node's UID according to the API server, or null if there is no such Node. */
  handleNodeLookup(uid: string | null, nowMs: number): void {
    const action = this.#action;
    if (action.kind !== 'look-up') return;
    // If the cached node list is stale, try again later.
    if (uid !== (this.#nodes?.get(action.node) ?? null))
      this.#idle(
        null,
        nowMs,
        this.#hasReservedTakeover(action.node) ? RETRY_BACKOFF.maxMs : RESYNC_MS,
      );
    else {
      this.#confirmedNode = action.node;
      this.#decide(nowMs);
    }
  }

  /**
   * Called when the local router has taken over a peer's IP address ranges. The next action removes
   * that peer from the peer list in the `weave-net` ConfigMap.
   */
  handleRemoved(): void {
    const action = this.#action;
    if (action.kind !== 'remove') return;
    this.#removedPeer = action.peer;
    this.#write(removePeerFromClusterRecord(this.#record, action.peer));
    this.#backoffMs = 0;
    this.#problem = null;
  }

  /**
   * Called when a previously removed peer is confirmed to own no IP address ranges. The next action
   * deletes that peer from the list of removed peers in the `weave-net` ConfigMap.
   */
  handleCleared(): void {
    const action = this.#action;
    if (action.kind === 'clear')
      this.#write(removeFormerPeerFromClusterRecord(this.#record, action.peer));
  }

  /**
   * Handles the failure of the current action by scheduling a retry. The error message `reason` is
   * reported through the `problem` property, unless the failed action was `clear`.
   */
  handleFailure(reason: string, nowMs: number): void {
    const action = this.#action;
    if (action.kind === 'clear') {
      // A failure here usually means that the removed peer is still running. Check it again later.
      this.#clearAtMs.set(action.peer, nowMs + RECHECK_DELAY_MS);
      this.#decide(nowMs);
      return;
    }
    // Record the time of the failure, so that other deleted nodes are processed first on the next
    // attempt. Otherwise, one deleted node that is still running would prevent all other addresses
    // from being reclaimed.
    if (action.kind === 'remove') this.#refusedAtMs.set(action.peer, nowMs);
    this.#backoffMs = nextBackoffMs(RETRY_BACKOFF, this.#backoffMs);
    this.#problem = reason;
    this.#state = {
      kind: 'resting',
      atMs: nowMs + withJitter(this.#backoffMs, this.#deps.random()),
    };
  }

  /** The action whose outcome the caller reports. */
  get #action(): AddressReclaimAction {
    return (this.#state as { action: AddressReclaimAction }).action;
  }

  #decide(nowMs: number): void {
    const nodes = this.#nodes;
    const self = this.self;
    this.#nameConflict = null;
    if (this.#record.reclaimers.get(this.#removedPeer ?? '') !== self.peer)
      this.#removedPeer = null;
    const localEntry = this.#record.peers.find(({ peer }) => peer === self.peer);
    const current = listCurrentPeers(this.#record, nodes ?? new Map());
    const onOwnNode = current.get(self.node);
    if (nodes?.has(self.node)) this.#successor = this.#findSuccessor(onOwnNode?.peer ?? null);
    if (onOwnNode?.peer === self.peer) this.#listedInClusterUid = this.#storedRecord?.uid ?? null;
    if (nodes === null) {
      this.#idle("the cluster's nodes have not been listed yet", nowMs);
    } else if (!nodes.has(self.node)) {
      // The cluster has no Node object with this node's name, so don't add this node to the peer
      // list. Other nodes would treat it as deleted and take over its address ranges.
      this.#idle(
        `the cluster has no node "${self.node}"; set HOSTNAME to this node's Kubernetes name`,
        nowMs,
      );
    } else if (this.#successor !== null) {
      this.#idle(`node "${self.node}" now runs the peer ${this.#successor}`, nowMs);
    } else if (
      localEntry !== undefined &&
      localEntry.node !== self.node &&
      current.get(localEntry.node) === localEntry
    ) {
      if (this.#deps.isReady?.(localEntry.node) ?? true) {
        this.#nameConflict = `node "${localEntry.node}" has the same peer name ${self.peer}, probably because the disk was cloned; give this node a new /etc/machine-id, delete its /var/lib/weave and reboot it`;
      }
      const renamed = `node "${localEntry.node}" has the same peer name ${self.peer}; if that is this node's former name, delete the node "${localEntry.node}"`;
      // If another node has the same peer name, check again soon. The conflict may not be real,
      // because a node that has shut down continues to be reported as Ready for a while.
      const pauseMs = this.#nameConflict === null ? RESYNC_MS : RETRY_BACKOFF.maxMs;
      this.#idle(this.#nameConflict ?? renamed, nowMs, pauseMs);
    } else if (
      onOwnNode?.peer !== self.peer ||
      onOwnNode.nodeUid !== nodes.get(self.node) ||
      (this.#deps.isEncrypted && !this.#record.isEncrypted)
    ) {
      const isEncrypted = this.#deps.isEncrypted || this.#record.isEncrypted;
      const entry = { ...self, nodeUid: nodes.get(self.node) };
      this.#write({ ...addPeerToClusterRecord(this.#record, entry), isEncrypted });
    } else if (this.#removedPeer !== null) {
      // The ranges have been taken over, so finish the removal even if the node has returned.
      this.#write(removePeerFromClusterRecord(this.#record, this.#removedPeer));
    } else {
      const returned = this.#findReappearedPeer(nodes);
      if (returned === undefined) this.#removeNext(nodes, nowMs);
      else this.#write(cancelAddressRangeTakeover(this.#record, returned.peer));
    }
  }

  /**
   * Returns the peer that has replaced this router on its node, or null if there is none.
   * @param onOwnNode The peer that the record lists for this node.
   */
  #findSuccessor(onOwnNode: string | null): string | null {
    const { peer, node } = this.self;
    if (onOwnNode === peer || this.#listedInClusterUid === null) return null;
    // A record that does not mention this router was restored from a backup, and so it names a
    // predecessor.
    const { peers, removedPeers } = this.#record;
    const isMentioned =
      removedPeers.has(peer) || peers.some((entry) => entry.peer === peer && entry.node === node);
    return isMentioned || onOwnNode === this.#successor ? onOwnNode : null;
  }

  #removeNext(nodes: NodeUids, nowMs: number): void {
    const gone = listReclaimablePeers(this.#record, this.self, nodes);
    const listedPeers = new Set(this.#record.peers.map(({ peer }) => peer));
    // A deleted peer's reservation does not count, because two such peers can reserve each other.
    const livePeers = new Set(listedPeers);
    for (const { peer } of gone) livePeers.delete(peer);
    /**
     * Whether this node has changed its peer name, and another node is still reclaiming the address
     * ranges of the old name. If so, the ConfigMap is polled more often.
     */
    let isAwaited = false;
    for (const peer of this.#refusedAtMs.keys())
      if (!listedPeers.has(peer)) this.#refusedAtMs.delete(peer);
    const refusedMs = ({ peer }: ClusterPeer): number => this.#refusedAtMs.get(peer) ?? 0;
    for (const entry of [...gone].sort((a, b) => refusedMs(a) - refusedMs(b))) {
      const { peer, node } = entry;
      const reclaimer = this.#record.reclaimers.get(peer);
      const isReservedLocally = reclaimer === this.self.peer;
      if (!isReservedLocally && reclaimer !== undefined && livePeers.has(reclaimer)) {
        isAwaited ||= node === this.self.node;
        continue;
      }
      const action: AddressReclaimAction =
        !hasNodeObject(entry, nodes) && this.#confirmedNode !== node
          ? { kind: 'look-up', node }
          : isReservedLocally
            ? { kind: 'remove', peer, node }
            : this.#writeAction(reserveAddressRangeTakeover(this.#record, peer, this.self.peer));
      this.#state = { kind: 'ready', action };
      return;
    }
    const former = this.#nextFormerPeer(nowMs);
    if (former !== null) this.#state = { kind: 'ready', action: { kind: 'clear', peer: former } };
    else this.#idle(null, nowMs, isAwaited ? RETRY_BACKOFF.maxMs : RESYNC_MS);
  }

  /**
   * Returns a removed peer that is due to be checked for remaining IP address ranges, or null if
   * there is none. A peer qualifies only if it is no longer a member, and its node has been deleted
   * or now runs a different peer.
   */
  #nextFormerPeer(nowMs: number): string | null {
    const { removedPeers, peers } = this.#record;
    for (const peer of this.#clearAtMs.keys())
      if (!removedPeers.has(peer)) this.#clearAtMs.delete(peer);
    const inUse = new Set(peers.map(({ node }) => node));
    for (const [peer, node] of removedPeers) {
      const atMs = this.#clearAtMs.getOrInsert(peer, nowMs + RECHECK_DELAY_MS);
      const isGone = inUse.has(node) || this.#nodes?.has(node) === false;
      if (nowMs >= atMs && isGone && !this.#deps.isMember?.(peer)) return peer;
    }
    return null;
  }

  #write(record: ClusterRecord): void {
    this.#state = { kind: 'ready', action: this.#writeAction(record) };
  }

  #writeAction(record: ClusterRecord): AddressReclaimAction {
    const annotations = encodeClusterRecord(this.#storedRecord?.annotations ?? {}, record);
    const resourceVersion = this.#storedRecord?.resourceVersion ?? null;
    return { kind: 'write', annotations, resourceVersion };
  }

  #hasReservedTakeover(node: string): boolean {
    const { peers, reclaimers: takers } = this.#record;
    return peers.some((entry) => entry.node === node && takers.get(entry.peer) === this.self.peer);
  }

  /**
   * Finds a peer whose address ranges this node has reserved for takeover, but whose Kubernetes
   * node has since been recreated. Returns undefined if there is none.
   *
   * The recreated node may be the original machine, or a new machine with the same name. The local
   * node cannot tell which is the case, so it must cancel the takeover.
   */
  #findReappearedPeer(nodes: NodeUids): ClusterPeer | undefined {
    return this.#record.peers.find(({ peer, node }) => {
      const isReservedLocally = this.#record.reclaimers.get(peer) === this.self.peer;
      return isReservedLocally && node !== this.self.node && nodes.has(node);
    });
  }

  #idle(problem: string | null, nowMs: number, pauseMs = RESYNC_MS): void {
    this.#problem = problem;
    this.#backoffMs = 0;
    // Schedule the next read of the ConfigMap. If the node list has not been received yet,
    // `handleNodes` brings the read forward when the list arrives.
    const waitMs = this.#hasNodeChanges ? READ_JITTER_MS : pauseMs;
    this.#state = { kind: 'resting', atMs: nowMs + withJitter(waitMs, this.#deps.random()) };
  }
}
