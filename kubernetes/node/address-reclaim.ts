/**
 * The state machine that registers this node in the cluster record and reclaims the address ranges
 * of deleted nodes. Exactly one node reclaims the ranges, no matter how many notice the deletion.
 *
 *   idle ──node deleted, or timer──▶ read ──▶ own entry missing ──▶ add it ──▶ read again
 *                                     │
 *                                     └─────▶ an entry's node is missing ──▶ confirm deletion
 *                                               ──▶ write our marker ──▶ router reclaims ranges
 *                                               ──▶ remove the entry ──▶ read again
 *
 * Writes are conditional on the record's resource version, so only one node can set the marker.
 * Other nodes respect the marker as long as its writer is in the record.
 *
 * The router refuses to reclaim from a peer that is still in the mesh, and the request is retried
 * later. A node that is merely unreachable, or deleted but still running, therefore keeps its
 * ranges. A removed peer is checked again after a few minutes, because it may have been given more
 * ranges.
 * Source: docs/reference/kubernetes.md 7.
 */
import type { TimerDeadline } from '../../core/clock.js';
import {
  type Annotations,
  addPeerToClusterRecord,
  type ClusterPeer,
  type ClusterRecord,
  decodeClusterRecord,
  encodeClusterRecord,
  listReclaimablePeers,
  releaseRangeTakeover,
  removeFormerPeerFromClusterRecord,
  removePeerFromClusterRecord,
  reserveRangeTakeover,
} from './cluster-record.js';

export interface StoredClusterRecord {
  readonly annotations: Annotations;
  readonly resourceVersion: string;
  /** The ConfigMap's UID, which changes if the ConfigMap is deleted and recreated. */
  readonly uid: string;
}

export type AddressReclaimAction =
  /**
   * The caller must read the cluster record from its ConfigMap, and pass the result to
   * `handleRecord`.
   */
  | { readonly kind: 'read' }
  /**
   * The caller must write the cluster record to its ConfigMap, and then call `handleRecord` or
   * `handleConflict`.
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
   * The caller must ask the API server whether the node exists, and pass the result to
   * `handleNode`.
   */
  | { readonly kind: 'look-up'; readonly node: string }
  /** The caller must take over the peer's IP address ranges, and then call `handleRemoved`. */
  | { readonly kind: 'remove'; readonly peer: string; readonly node: string }
  /**
   * The caller must take over any IP address ranges that the peer acquired after its removal, and
   * then call `handleCleared`.
   */
  | { readonly kind: 'clear'; readonly peer: string };

export interface AddressRangeReclaimerDeps {
  /** Returns a random number in [0, 1). */
  readonly random: () => number;
  /** Reports whether a node's Ready condition is true. By default, every node counts as ready. */
  readonly isReady?: (node: string) => boolean;
  /**
   * Whether this node has a network password. If so, it sets the `encrypted` flag in the cluster
   * record. Defaults to false.
   */
  readonly isEncrypted?: boolean;
}

/**
 * Maximum random delay before reading the cluster record. All nodes see a node deletion at the same
 * time, and the jitter keeps them from querying the API server simultaneously.
 */
const READ_JITTER_MS = 5_000;
/**
 * The interval between periodic reads of the cluster record. These reads detect missed node
 * deletions, and address range takeovers that another node left unfinished.
 */
const RESYNC_MS = 10 * 60_000;
/**
 * Delay before checking whether a removed peer still owns any IP address ranges. It must not exceed
 * the shortest resync interval, which is half of RESYNC_MS.
 */
const RECHECK_DELAY_MS = RESYNC_MS / 2;
const FIRST_RETRY_MS = 1_000;
const MAX_RETRY_MS = 60_000;

type State =
  | { readonly kind: 'resting'; readonly atMs: number }
  /** An action is due, but `pollAction` has not returned it yet. */
  | { readonly kind: 'ready'; readonly action: AddressReclaimAction }
  | { readonly kind: 'busy'; readonly action: AddressReclaimAction };

export class AddressRangeReclaimer {
  readonly self: ClusterPeer;
  readonly #random: () => number;
  readonly #isReady: (node: string) => boolean;
  readonly #isEncrypted: boolean;
  #state: State;
  /** The names of the cluster's nodes, or null until they have been listed. */
  #nodes: ReadonlySet<string> | null = null;
  #stored: StoredClusterRecord | null = null;
  #record: ClusterRecord = {
    peers: [],
    reclaimers: new Map(),
    former: new Map(),
    isEncrypted: false,
  };
  /** The name of the node that the API server has just confirmed as deleted, or null. */
  #confirmed: string | null = null;
  /**
   * The peer whose IP address ranges the local router has taken over. The cluster record may still
   * list that peer.
   */
  #removed: string | null = null;
  /**
   * The time at which the router last refused to take over each peer's IP address ranges. BOUNDED
   * by the number of peers in the cluster record.
   */
  readonly #refusedMs = new Map<string, number>();
  /**
   * The time at which to check whether each removed peer still owns IP address ranges. BOUNDED by
   * the number of former peers in the cluster record.
   */
  readonly #clearAtMs = new Map<string, number>();
  #failures = 0;
  #listedIn: string | null = null;
  #problem: string | null = null;
  #nameConflict: string | null = null;

  constructor(self: ClusterPeer, deps: AddressRangeReclaimerDeps, nowMs: number) {
    this.self = self;
    this.#random = deps.random;
    this.#isReady = deps.isReady ?? (() => true);
    this.#isEncrypted = deps.isEncrypted ?? false;
    this.#state = { kind: 'resting', atMs: nowMs + this.#random() * FIRST_RETRY_MS };
  }

  /**
   * The UID of the ConfigMap in which this node last found its own entry, or null if it has not
   * found the entry yet.
   */
  get listedIn(): string | null {
    return this.#listedIn;
  }

  /**
   * The reason why the cluster record cannot be reconciled at present, or null if there is no
   * problem.
   */
  get problem(): string | null {
    return this.#problem;
  }

  /**
   * A description of a peer name conflict that would cause duplicate pod addresses, or null if
   * there is none.
   */
  get nameConflict(): string | null {
    return this.#nameConflict;
  }

  /** The cluster record as this node last read or wrote it. */
  get record(): ClusterRecord {
    return this.#record;
  }

  /**
   * Updates the set of node names in the cluster. Schedules a read of the cluster record if a node
   * has been deleted.
   */
  handleNodes(nodes: ReadonlySet<string>, nowMs: number): void {
    const before = this.#nodes;
    this.#nodes = nodes;
    const hasLeft = before === null || [...before].some((node) => !nodes.has(node));
    if (!hasLeft || this.#state.kind !== 'resting') return;
    const atMs = nowMs + this.#random() * READ_JITTER_MS;
    this.#state = { kind: 'resting', atMs: Math.min(atMs, this.#state.atMs) };
  }

  nextTimeout(): TimerDeadline | null {
    return this.#state.kind === 'resting'
      ? { atMs: this.#state.atMs, reason: 'read the record' }
      : null;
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
   * Handles the result of reading or writing the cluster record. `stored` is null if its ConfigMap
   * does not exist.
   */
  handleRecord(stored: StoredClusterRecord | null, nowMs: number): void {
    this.#stored = stored;
    this.#confirmed = null;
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
   * Handles a write conflict, which means that another node changed the cluster record after this
   * node read it.
   */
  handleConflict(nowMs: number): void {
    const waitMs = FIRST_RETRY_MS * (0.5 + this.#random() / 2);
    this.#state = { kind: 'resting', atMs: nowMs + waitMs };
  }

  handleNode(exists: boolean, nowMs: number): void {
    const { action } = this.#state as { action: AddressReclaimAction };
    if (action.kind !== 'look-up') return;
    // If the node still exists, the cached node list is stale. Try again later.
    if (exists)
      this.#idle(null, nowMs, this.#hasReservedTakeover(action.node) ? MAX_RETRY_MS : RESYNC_MS);
    else {
      this.#confirmed = action.node;
      this.#decide(nowMs);
    }
  }

  /**
   * Handles the successful takeover of a peer's IP address ranges by removing that peer from the
   * cluster record.
   */
  handleRemoved(): void {
    const { action } = this.#state as { action: AddressReclaimAction };
    if (action.kind !== 'remove') return;
    this.#removed = action.peer;
    this.#write(removePeerFromClusterRecord(this.#record, action.peer));
    this.#failures = 0;
    this.#problem = null;
  }

  /**
   * Handles the confirmation that a removed peer owns no more IP address ranges by dropping it from
   * the list of former peers.
   */
  handleCleared(): void {
    const { action } = this.#state as { action: AddressReclaimAction };
    if (action.kind === 'clear')
      this.#write(removeFormerPeerFromClusterRecord(this.#record, action.peer));
  }

  /** Handles a failed action by scheduling a retry. `reason` is reported as the current problem. */
  handleFailure(reason: string, nowMs: number): void {
    const { action } = this.#state as { action: AddressReclaimAction };
    if (action.kind === 'clear') {
      // A failure here usually means that the removed peer is still running. Check it again later.
      this.#clearAtMs.set(action.peer, nowMs + RECHECK_DELAY_MS);
      this.#decide(nowMs);
      return;
    }
    // Move this peer to the back of the queue. Otherwise, a deleted node that is still running
    // would block the takeover of other nodes' address ranges.
    if (action.kind === 'remove') this.#refusedMs.set(action.peer, nowMs);
    const limitMs = Math.min(MAX_RETRY_MS, FIRST_RETRY_MS * 2 ** Math.min(this.#failures, 20));
    this.#failures += 1;
    this.#problem = reason;
    this.#state = { kind: 'resting', atMs: nowMs + limitMs * (0.5 + this.#random() / 2) };
  }

  #decide(nowMs: number): void {
    const nodes = this.#nodes;
    const self = this.self;
    this.#nameConflict = null;
    const localEntry = this.#record.peers.find(({ peer }) => peer === self.peer);
    if (localEntry?.node === self.node) this.#listedIn = this.#stored?.uid ?? null;
    if (nodes === null) {
      this.#idle("the cluster's nodes have not been listed yet", nowMs);
    } else if (!nodes.has(self.node)) {
      // Don't register under the name of a node that doesn't exist. Other nodes would treat this
      // node as deleted and take over its address ranges.
      this.#idle(
        `the cluster has no node "${self.node}"; HOSTNAME must be the name of this node`,
        nowMs,
      );
    } else if (
      localEntry !== undefined &&
      localEntry.node !== self.node &&
      nodes.has(localEntry.node)
    ) {
      const text = `node "${localEntry.node}" has the same peer name ${self.peer}`;
      if (this.#isReady(localEntry.node)) {
        this.#nameConflict = `${text}, probably because the disk was cloned; give this node a new /etc/machine-id, delete its /var/lib/weave and reboot it`;
      }
      const renamed = `${text}; if that is this node's former name, delete the node "${localEntry.node}"`;
      // If there is a peer name conflict, check again soon. The other node may have shut down
      // already, because its Ready condition stays true for a while.
      const pauseMs = this.#nameConflict === null ? RESYNC_MS : MAX_RETRY_MS;
      this.#idle(this.#nameConflict ?? renamed, nowMs, pauseMs);
    } else if (localEntry?.node !== self.node || (this.#isEncrypted && !this.#record.isEncrypted)) {
      const isEncrypted = this.#isEncrypted || this.#record.isEncrypted;
      this.#write({ ...addPeerToClusterRecord(this.#record, self), isEncrypted });
    } else {
      const returned = this.#findReappeared(nodes);
      // If this node has already taken over the peer's address ranges, remove the peer from the
      // cluster record. Otherwise, only remove the annotation that reserves the takeover for this
      // node.
      const without =
        returned?.peer === this.#removed ? removePeerFromClusterRecord : releaseRangeTakeover;
      if (returned !== undefined) this.#write(without(this.#record, returned.peer));
      else this.#removeNext(listReclaimablePeers(this.#record, self, nodes), nowMs);
    }
  }

  #removeNext(gone: readonly ClusterPeer[], nowMs: number): void {
    const listedPeers = new Set(this.#record.peers.map(({ peer }) => peer));
    /**
     * Whether another node is taking over the address ranges of this node's previous peer name. If
     * so, the cluster record is read again sooner.
     */
    let isAwaited = false;
    for (const peer of this.#refusedMs.keys())
      if (!listedPeers.has(peer)) this.#refusedMs.delete(peer);
    const refusedMs = ({ peer }: ClusterPeer): number => this.#refusedMs.get(peer) ?? 0;
    for (const { peer, node } of [...gone].sort((a, b) => refusedMs(a) - refusedMs(b))) {
      const reclaimer = this.#record.reclaimers.get(peer);
      const isReservedLocally = reclaimer === this.self.peer;
      if (
        !isReservedLocally &&
        reclaimer !== undefined &&
        listedPeers.has(reclaimer) &&
        reclaimer !== peer
      ) {
        isAwaited ||= node === this.self.node;
        continue;
      }
      const action: AddressReclaimAction =
        isReservedLocally && this.#removed === peer
          ? this.#writeAction(removePeerFromClusterRecord(this.#record, peer))
          : node !== this.self.node && this.#confirmed !== node
            ? { kind: 'look-up', node }
            : isReservedLocally
              ? { kind: 'remove', peer, node }
              : this.#writeAction(reserveRangeTakeover(this.#record, peer, this.self.peer));
      this.#state = { kind: 'ready', action };
      return;
    }
    this.#removed = null;
    const former = this.#nextFormer(nowMs);
    if (former !== null) this.#state = { kind: 'ready', action: { kind: 'clear', peer: former } };
    else this.#idle(null, nowMs, isAwaited ? MAX_RETRY_MS : RESYNC_MS);
  }

  /**
   * Returns a removed peer that is due to be checked for remaining IP address ranges, or null if
   * there is none. A peer qualifies only if its node has been deleted or now runs a different peer.
   */
  #nextFormer(nowMs: number): string | null {
    const { former, peers } = this.#record;
    for (const peer of this.#clearAtMs.keys()) if (!former.has(peer)) this.#clearAtMs.delete(peer);
    const inUse = new Set(peers.map(({ node }) => node));
    for (const [peer, node] of former) {
      const atMs = this.#clearAtMs.get(peer) ?? nowMs + RECHECK_DELAY_MS;
      this.#clearAtMs.set(peer, atMs);
      if (nowMs >= atMs && (inUse.has(node) || this.#nodes?.has(node) === false)) return peer;
    }
    return null;
  }

  #write(record: ClusterRecord): void {
    this.#state = { kind: 'ready', action: this.#writeAction(record) };
  }

  #writeAction(record: ClusterRecord): AddressReclaimAction {
    const annotations = encodeClusterRecord(this.#stored?.annotations ?? {}, record);
    const resourceVersion = this.#stored?.resourceVersion ?? null;
    return { kind: 'write', annotations, resourceVersion };
  }

  #hasReservedTakeover(node: string): boolean {
    const { peers, reclaimers: takers } = this.#record;
    return peers.some((one) => one.node === node && takers.get(one.peer) === this.self.peer);
  }

  /**
   * Returns a peer whose address ranges this node has reserved for takeover, but whose Kubernetes
   * node exists again. That node may be a new machine with the same name. Only the machine itself
   * can determine this, so the reservation must be released to let it take over the ranges.
   */
  #findReappeared(nodes: ReadonlySet<string>): ClusterPeer | undefined {
    return this.#record.peers.find(({ peer, node }) => {
      const isReservedLocally = this.#record.reclaimers.get(peer) === this.self.peer;
      return isReservedLocally && node !== this.self.node && nodes.has(node);
    });
  }

  #idle(problem: string | null, nowMs: number, pauseMs = RESYNC_MS): void {
    this.#problem = problem;
    this.#failures = 0;
    // If the node list has not arrived yet, `handleNodes` shortens this delay when it does.
    this.#state = { kind: 'resting', atMs: nowMs + pauseMs * (0.5 + this.#random() / 2) };
  }
}
