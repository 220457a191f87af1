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
import type { Timeout } from '../../core/clock.js';
import {
  type Annotations,
  type ClusterPeer,
  type ClusterRecord,
  decodeClusterRecord,
  encodeClusterRecord,
  reclaimablePeers,
  withoutFormerPeer,
  withoutPeer,
  withoutReclaimMarker,
  withPeer,
  withReclaimMarker,
} from './cluster-record.js';

export interface StoredClusterRecord {
  readonly annotations: Annotations;
  readonly resourceVersion: string;
  /** The ConfigMap's UID, which changes if the ConfigMap is deleted and recreated. */
  readonly uid: string;
}

export type AddressReclaimAction =
  /** Read the record, and pass the result to `handleRecord`. */
  | { readonly kind: 'read' }
  /** Write the record, and then call `handleRecord` or `handleConflict`. */
  | {
      readonly kind: 'write';
      readonly annotations: Annotations;
      /** The version to replace, or null if the ConfigMap does not exist yet. */
      readonly resourceVersion: string | null;
    }
  /** Check whether the node exists, and pass the result to `handleNode`. */
  | { readonly kind: 'look-up'; readonly node: string }
  /** Reclaim the peer's ranges, and then call `handleRemoved`. */
  | { readonly kind: 'remove'; readonly peer: string; readonly node: string }
  /** Reclaim any ranges that the peer acquired after its removal, and then call `handleCleared`. */
  | { readonly kind: 'clear'; readonly peer: string };

export interface AddressReclaimDeps {
  /** Returns a random number in [0, 1). */
  readonly random: () => number;
  /** Reports whether a node's Ready condition is true. By default, every node counts as ready. */
  readonly isReady?: (node: string) => boolean;
  /**
   * Whether this node has a mesh password. If so, the record is marked as encrypted. Defaults to
   * false.
   */
  readonly isEncrypted?: boolean;
}

/**
 * Maximum random delay before reading the record. All nodes see a deletion at the same time, so
 * their reads are spread out.
 */
const READ_JITTER_MS = 5_000;
/**
 * Interval of the periodic resync, which catches missed deletions and reclaims that another node
 * did not finish.
 */
const RESYNC_MS = 10 * 60_000;
/**
 * Delay before a removed peer is checked for leftover ranges. It must not exceed the shortest
 * resync interval.
 */
const RECHECK_DELAY_MS = RESYNC_MS / 2;
const FIRST_RETRY_MS = 1_000;
const MAX_RETRY_MS = 60_000;

type State =
  | { readonly kind: 'resting'; readonly atMs: number }
  /** The action is waiting to be returned by `pollAction`. */
  | { readonly kind: 'ready'; readonly action: AddressReclaimAction }
  | { readonly kind: 'busy'; readonly action: AddressReclaimAction };

export class AddressReclaim {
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
  /** The node whose deletion the API server has just confirmed. */
  #confirmed: string | null = null;
  /** The peer whose ranges the local router has reclaimed. It may still be listed in the record. */
  #removed: string | null = null;
  /**
   * The time at which the router last refused to reclaim each peer's ranges. BOUNDED by the size of
   * the record.
   */
  readonly #refusedMs = new Map<string, number>();
  /**
   * The time at which to check each former peer for leftover ranges. BOUNDED by the size of the
   * record.
   */
  readonly #clearAtMs = new Map<string, number>();
  #failures = 0;
  #listedIn: string | null = null;
  #problem: string | null = null;
  #nameConflict: string | null = null;

  constructor(self: ClusterPeer, deps: AddressReclaimDeps, nowMs: number) {
    this.self = self;
    this.#random = deps.random;
    this.#isReady = deps.isReady ?? (() => true);
    this.#isEncrypted = deps.isEncrypted ?? false;
    this.#state = { kind: 'resting', atMs: nowMs + this.#random() * FIRST_RETRY_MS };
  }

  /**
   * The UID of the record in which this node was last seen, or null if it has not been seen yet.
   */
  get listedIn(): string | null {
    return this.#listedIn;
  }

  /** The problem that is currently blocking progress, or null if there is none. */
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

  /** The record as this node last read or wrote it. */
  get record(): ClusterRecord {
    return this.#record;
  }

  /**
   * Updates the set of all node names, and schedules a read of the record if a node has
   * disappeared.
   */
  handleNodes(nodes: ReadonlySet<string>, nowMs: number): void {
    const before = this.#nodes;
    this.#nodes = nodes;
    const hasLeft = before === null || [...before].some((node) => !nodes.has(node));
    if (!hasLeft || this.#state.kind !== 'resting') return;
    const atMs = nowMs + this.#random() * READ_JITTER_MS;
    this.#state = { kind: 'resting', atMs: Math.min(atMs, this.#state.atMs) };
  }

  nextTimeout(): Timeout | null {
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

  /** Handles the result of a read or write. `stored` is null if the ConfigMap does not exist. */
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

  /** Handles a write that failed because the record changed after it was read. */
  handleConflict(nowMs: number): void {
    const waitMs = FIRST_RETRY_MS * (0.5 + this.#random() / 2);
    this.#state = { kind: 'resting', atMs: nowMs + waitMs };
  }

  handleNode(exists: boolean, nowMs: number): void {
    const { action } = this.#state as { action: AddressReclaimAction };
    if (action.kind !== 'look-up') return;
    // If the node exists, our node list is stale. Wait for the list to catch up.
    if (exists) this.#idle(null, nowMs, this.#hasBegun(action.node) ? MAX_RETRY_MS : RESYNC_MS);
    else {
      this.#confirmed = action.node;
      this.#decide(nowMs);
    }
  }

  /**
   * Records that the router has reclaimed the peer's ranges, and removes the peer from the record.
   */
  handleRemoved(): void {
    const { action } = this.#state as { action: AddressReclaimAction };
    if (action.kind !== 'remove') return;
    this.#removed = action.peer;
    this.#write(withoutPeer(this.#record, action.peer));
    this.#failures = 0;
    this.#problem = null;
  }

  /** Records that a former peer has no ranges left, and drops it from the list of former peers. */
  handleCleared(): void {
    const { action } = this.#state as { action: AddressReclaimAction };
    if (action.kind === 'clear') this.#write(withoutFormerPeer(this.#record, action.peer));
  }

  /** Handles a failed action by scheduling a retry. `reason` is reported as the current problem. */
  handleFailure(reason: string, nowMs: number): void {
    const { action } = this.#state as { action: AddressReclaimAction };
    if (action.kind === 'clear') {
      // This usually means that the peer is still running, although it is no longer in the record.
      this.#clearAtMs.set(action.peer, nowMs + RECHECK_DELAY_MS);
      this.#decide(nowMs);
      return;
    }
    // Move this peer to the back of the queue, so that a deleted node that is still running cannot
    // block other reclaims.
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
    const own = this.#record.peers.find(({ peer }) => peer === self.peer);
    if (own?.node === self.node) this.#listedIn = this.#stored?.uid ?? null;
    if (nodes === null) {
      this.#idle("the cluster's nodes have not been listed yet", nowMs);
    } else if (!nodes.has(self.node)) {
      // Don't register under a node name that doesn't exist, because other nodes would reclaim our
      // ranges.
      this.#idle(
        `the cluster has no node "${self.node}"; HOSTNAME must be the name of this node`,
        nowMs,
      );
    } else if (own !== undefined && own.node !== self.node && nodes.has(own.node)) {
      const text = `node "${own.node}" has the same peer name ${self.peer}`;
      if (this.#isReady(own.node)) {
        this.#nameConflict = `${text}, probably because the disk was cloned; give this node a new /etc/machine-id, delete its /var/lib/weave and reboot it`;
      }
      const renamed = `${text}; if that is this node's former name, delete the node "${own.node}"`;
      // Check a conflict again soon, because a node that has shut down stays Ready for a while.
      const pauseMs = this.#nameConflict === null ? RESYNC_MS : MAX_RETRY_MS;
      this.#idle(this.#nameConflict ?? renamed, nowMs, pauseMs);
    } else if (own?.node !== self.node || (this.#isEncrypted && !this.#record.isEncrypted)) {
      const isEncrypted = this.#isEncrypted || this.#record.isEncrypted;
      this.#write({ ...withPeer(this.#record, self), isEncrypted });
    } else {
      const returned = this.#findReappeared(nodes);
      // If we already reclaimed the ranges and only the final write failed, remove the entry.
      // Otherwise just withdraw our marker.
      const without = returned?.peer === this.#removed ? withoutPeer : withoutReclaimMarker;
      if (returned !== undefined) this.#write(without(this.#record, returned.peer));
      else this.#removeNext(reclaimablePeers(this.#record, self, nodes), nowMs);
    }
  }

  #removeNext(gone: readonly ClusterPeer[], nowMs: number): void {
    const listedPeers = new Set(this.#record.peers.map(({ peer }) => peer));
    /**
     * Whether another node holds the marker for this node's previous peer name. If so, we check
     * again sooner.
     */
    let isAwaited = false;
    for (const peer of this.#refusedMs.keys())
      if (!listedPeers.has(peer)) this.#refusedMs.delete(peer);
    const refusedMs = ({ peer }: ClusterPeer): number => this.#refusedMs.get(peer) ?? 0;
    for (const { peer, node } of [...gone].sort((a, b) => refusedMs(a) - refusedMs(b))) {
      const reclaimer = this.#record.reclaimers.get(peer);
      const hasOurMarker = reclaimer === this.self.peer;
      if (
        !hasOurMarker &&
        reclaimer !== undefined &&
        listedPeers.has(reclaimer) &&
        reclaimer !== peer
      ) {
        isAwaited ||= node === this.self.node;
        continue;
      }
      const action: AddressReclaimAction =
        hasOurMarker && this.#removed === peer
          ? this.#writeAction(withoutPeer(this.#record, peer))
          : node !== this.self.node && this.#confirmed !== node
            ? { kind: 'look-up', node }
            : hasOurMarker
              ? { kind: 'remove', peer, node }
              : this.#writeAction(withReclaimMarker(this.#record, peer, this.self.peer));
      this.#state = { kind: 'ready', action };
      return;
    }
    this.#removed = null;
    const former = this.#nextFormer(nowMs);
    if (former !== null) this.#state = { kind: 'ready', action: { kind: 'clear', peer: former } };
    else this.#idle(null, nowMs, isAwaited ? MAX_RETRY_MS : RESYNC_MS);
  }

  /**
   * Returns a former peer that is due to be checked for leftover ranges. Its node must have been
   * deleted, or be running a different peer.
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

  #hasBegun(node: string): boolean {
    const { peers, reclaimers: takers } = this.#record;
    return peers.some((one) => one.node === node && takers.get(one.peer) === this.self.peer);
  }

  /**
   * Returns a peer that we had marked for reclaiming, but whose node has reappeared. The node may
   * be a new machine with the same name. Only that machine can tell, and our marker would stop it
   * from reclaiming the ranges.
   */
  #findReappeared(nodes: ReadonlySet<string>): ClusterPeer | undefined {
    return this.#record.peers.find(({ peer, node }) => {
      const hasOurMarker = this.#record.reclaimers.get(peer) === this.self.peer;
      return hasOurMarker && node !== this.self.node && nodes.has(node);
    });
  }

  #idle(problem: string | null, nowMs: number, pauseMs = RESYNC_MS): void {
    this.#problem = problem;
    this.#failures = 0;
    // If the nodes have not been listed yet, `handleNodes` shortens this wait.
    this.#state = { kind: 'resting', atMs: nowMs + pauseMs * (0.5 + this.#random() / 2) };
  }
}
