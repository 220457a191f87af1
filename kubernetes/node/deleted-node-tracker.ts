/**
 * Decides when to remove the peers of deleted nodes from the mesh. Each removal rotates the
 * password for all hosts, so a single node performs removals, in infrequent batches.
 */
import type { ClusterRecord } from './cluster-record.js';

/**
 * Grace period before a deleted node is removed, in case it was deleted by mistake and is
 * registered again.
 */
const GRACE_PERIOD_MS = 60_000;
const MIN_REMOVAL_INTERVAL_MS = 10 * 60_000;

export interface ClusterMembershipSnapshot {
  readonly record: ClusterRecord;
  /** The names of all nodes in the cluster. */
  readonly nodes: ReadonlySet<string>;
  /**
   * Reports whether a node's Ready condition is true. Only a Ready node is chosen to remove deleted
   * nodes from the mesh, because it can probably reach the API server.
   */
  readonly isReady: (node: string) => boolean;
  /** Reports whether a peer is a member of the mesh. */
  readonly isMember: (peer: string) => boolean;
}

export interface PeerOfDeletedNode {
  /** The peer name, formatted as a MAC address. */
  readonly peer: string;
  readonly node: string;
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
  const certified = new Set(record.peers.flatMap(({ peer, node }) => (isMember(peer) ? node : [])));
  const listed = new Set(record.peers.map(({ node }) => node));
  return [...listed].filter((node) => nodes.has(node) && !certified.has(node));
}

export class DeletedNodeTracker {
  /** The local peer name. */
  readonly #self: string;
  /**
   * The node of each mesh member, keyed by peer name. Members are tracked here because the
   * `weave-net` ConfigMap lists only a limited number of deleted nodes. `sinceMs` is the time since
   * which the peer's machine has been gone, or null while it may still be in the cluster.
   */
  readonly #nodesByPeer = new Map<
    string,
    { readonly node: string; readonly sinceMs: number | null }
  >();
  #lastRemovalAtMs = Number.NEGATIVE_INFINITY;

  constructor(self: string) {
    this.#self = self;
  }

  /**
   * Returns the peers that should now be removed from the mesh because their Kubernetes nodes were
   * deleted. Only one node in the cluster performs removals: the Ready member with the lowest peer
   * name. On all other nodes, the result is empty.
   */
  peersToRemove(
    { record, nodes, isReady, isMember }: ClusterMembershipSnapshot,
    nowMs: number,
  ): readonly PeerOfDeletedNode[] {
    const known = [
      ...record.peers.map(({ peer, node }) => [peer, node] as const),
      ...record.removedPeers,
    ];
    for (const [peer, node] of known) {
      const before = this.#nodesByPeer.get(peer);
      this.#nodesByPeer.set(peer, { node, sinceMs: before?.sinceMs ?? null });
    }
    // A machine keeps its peer name when it registers under a new node name.
    const present = new Set(
      record.peers.flatMap(({ peer, node }) => (nodes.has(node) ? peer : [])),
    );
    // A node name that has passed to another peer does not bring the deleted machine back.
    const registered = new Set(record.peers.map(({ node }) => node));
    for (const [peer, { node, sinceMs }] of this.#nodesByPeer) {
      const mayBeBack = present.has(peer) || (nodes.has(node) && !registered.has(node));
      if (isMember(peer))
        this.#nodesByPeer.set(peer, {
          node,
          sinceMs: mayBeBack ? null : (sinceMs ?? nowMs),
        });
      else this.#nodesByPeer.delete(peer);
    }
    const readyPeers = record.peers.filter(
      ({ peer, node }) => nodes.has(node) && isReady(node) && isMember(peer),
    );
    const [first] = readyPeers.map(({ peer }) => peer).sort();
    if (first !== this.#self || nowMs - this.#lastRemovalAtMs < MIN_REMOVAL_INTERVAL_MS) return [];
    return [...this.#nodesByPeer]
      .filter(([, { sinceMs }]) => sinceMs !== null && nowMs - sinceMs >= GRACE_PERIOD_MS)
      .map(([peer, { node }]) => ({ peer, node }));
  }

  handleRemoved(nowMs: number): void {
    this.#lastRemovalAtMs = nowMs;
  }
}
