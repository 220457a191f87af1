/**
 * Decides which hosts leave the network because their nodes have left the cluster. Each removal
 * changes the password for all, so a single node does it, for several at once, and rarely.
 */
import type { ClusterRecord } from './cluster-record.js';

/** An administrator may have deleted a node by mistake, and registers it again. */
const ABSENT_MS = 60_000;
const PAUSE_MS = 10 * 60_000;

export interface ClusterView {
  readonly record: ClusterRecord;
  /** Names of all nodes. */
  readonly nodes: ReadonlySet<string>;
  /** Its kubelet is well, so its router sees the API server, too. */
  readonly isReady: (node: string) => boolean;
  /** Whether a peer belongs to the network. */
  readonly isMember: (peer: string) => boolean;
}

export interface GoneMember {
  /** MAC form. */
  readonly peer: string;
  readonly node: string;
}

export class DeletedNodes {
  /** Our peer name. */
  readonly #self: string;
  /** By peer, as the record forgets them. BOUNDED by the members of the network. */
  readonly #gone = new Map<string, { readonly node: string; readonly sinceMs: number }>();
  #lastMs = Number.NEGATIVE_INFINITY;

  constructor(self: string) {
    this.#self = self;
  }

  /** @returns those that this node has to remove now. */
  due({ record, nodes, isReady, isMember }: ClusterView, nowMs: number): readonly GoneMember[] {
    const known = [
      ...record.peers.map(({ peer, node }) => [peer, node] as const),
      ...record.former,
    ];
    for (const [peer, node] of known) {
      const isGone = !nodes.has(node) && isMember(peer);
      if (isGone && !this.#gone.has(peer)) this.#gone.set(peer, { node, sinceMs: nowMs });
    }
    for (const [peer, { node }] of this.#gone) {
      if (nodes.has(node) || !isMember(peer)) this.#gone.delete(peer);
    }
    const able = record.peers.filter(({ node }) => nodes.has(node) && isReady(node));
    const [first] = able.map(({ peer }) => peer).sort();
    if (first !== this.#self || nowMs - this.#lastMs < PAUSE_MS) return [];
    return [...this.#gone]
      .filter(([, { sinceMs }]) => nowMs - sinceMs >= ABSENT_MS)
      .map(([peer, { node }]) => ({ peer, node }));
  }

  handleRemoved(nowMs: number): void {
    this.#lastMs = nowMs;
  }
}
