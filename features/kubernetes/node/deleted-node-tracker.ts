/**
 * Decides when to remove the peers of deleted nodes from the mesh. Each removal rotates the
 * password for all hosts, so a single node performs removals, in infrequent batches.
 */
import {
  type ClusterPeer,
  type ClusterRecord,
  hasNodeObject,
  listCurrentPeers,
  type NodeUids,
} from './cluster-record.ts';

/**
 * Grace period before a deleted node is removed, in case it was deleted by mistake and is
 * registered again.
 */
const GRACE_PERIOD_MS = 60_000;
const MIN_REMOVAL_INTERVAL_MS = 10 * 60_000;

export interface ClusterMembershipSnapshot {
  readonly record: ClusterRecord;
  readonly nodes: NodeUids;
  /**
   * Reports whether a node's Ready condition is true. Only a Ready node is chosen to remove deleted
   * nodes from the mesh, because it can probably reach the API server.
   */
  readonly isReady: (node: string) => boolean;
  /**
   * Reports whether a Node exists but has no addresses yet. Until its cloud controller sets them,
   * no router can tell that the Node is its own.
   */
  readonly isInitializing: (node: string) => boolean;
  /** Reports whether a peer is a member of the mesh. */
  readonly isMember: (peer: string) => boolean;
}

/**
 * Returns the existing nodes whose peers have no certificate, which is the case for Weave Net 2.
 * A rotation would disconnect them, because they cannot learn the new password.
 */
export function listUncertifiedNodes({
  record,
  nodes,
  isMember,
}: ClusterMembershipSnapshot): readonly string[] {
  const current = [...listCurrentPeers(record, nodes).values()];
  return current.filter(({ peer }) => !isMember(peer)).map(({ node }) => node);
}

export class DeletedNodeTracker {
  /** The local peer name. */
  readonly #self: string;
  /**
   * The last known entry of each mesh member, keyed by peer name. Members are tracked here because
   * the `weave-net` ConfigMap lists only a limited number of deleted nodes. `sinceMs` is the time
   * since which the peer's machine has been gone, or null while it may still be in the cluster.
   */
  readonly #members = new Map<
    string,
    { readonly entry: ClusterPeer; readonly sinceMs: number | null }
  >();
  #lastRemovalAtMs = Number.NEGATIVE_INFINITY;

  constructor(self: string) {
    this.#self = self;
  }

  /**
   * Returns the peers that should now be removed from the mesh because their Kubernetes nodes were
   * deleted or now run another peer. Only one node in the cluster performs removals: the Ready
   * member with the lowest peer name. On all other nodes, the result is empty.
   */
  peersToRemove(
    { record, nodes, isReady, isInitializing, isMember }: ClusterMembershipSnapshot,
    nowMs: number,
  ): readonly ClusterPeer[] {
    const removed = [...record.removedPeers].map(([peer, node]) => ({ peer, node }));
    for (const entry of [...record.peers, ...removed]) {
      const sinceMs = this.#members.get(entry.peer)?.sinceMs ?? null;
      this.#members.set(entry.peer, { entry, sinceMs });
    }
    const current = listCurrentPeers(record, nodes);
    for (const [peer, { entry, sinceMs }] of this.#members) {
      const onNode = current.get(entry.node);
      // A node may have no peer in the record because the ConfigMap was deleted or restored.
      const isInCluster =
        onNode === undefined
          ? (hasNodeObject(entry, nodes) || isInitializing(entry.node)) &&
            !record.removedPeers.has(peer)
          : onNode.peer === peer;
      if (!isMember(peer)) this.#members.delete(peer);
      else this.#members.set(peer, { entry, sinceMs: isInCluster ? null : (sinceMs ?? nowMs) });
    }
    const readyPeers = [...current.values()].filter(
      ({ peer, node }) => isReady(node) && isMember(peer),
    );
    const [first] = readyPeers.map(({ peer }) => peer).sort();
    if (first !== this.#self || nowMs - this.#lastRemovalAtMs < MIN_REMOVAL_INTERVAL_MS) return [];
    return [...this.#members.values()]
      .filter(({ sinceMs }) => sinceMs !== null && nowMs - sinceMs >= GRACE_PERIOD_MS)
      .map(({ entry }) => entry);
  }

  handleRemoved(nowMs: number): void {
    this.#lastRemovalAtMs = nowMs;
  }
}
