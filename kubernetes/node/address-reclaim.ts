/**
 * State machine that keeps this node in the cluster's record and recovers the addresses of deleted
 * nodes. However many nodes notice a deletion, exactly one of them takes the addresses over.
 *
 *   resting ──node deleted, or timer──▶ read ──▶ own entry missing ──▶ write it ──▶ read again
 *                                        │
 *                                        └─────▶ node of an entry missing ──▶ look up this node
 *                                                  ──▶ mark it as ours ──▶ router takes over
 *                                                  ──▶ write without it ──▶ read again
 *
 * A write succeeds only if the record has not changed since it was read. So of several nodes one
 * succeeds, and the others see its marker, which is valid while its writer is in the record. The
 * router refuses while the peer is alive anywhere, and is asked again later. A node that is only
 * unreachable, or was deleted but still runs, keeps its addresses. Some minutes after a removal a
 * router looks once more, because others may have given the peer addresses since.
 * Source: docs/reference/kubernetes.md 7.
 */
import type { Timeout } from '../../core/clock.js';
import {
  type Annotations,
  type ClusterPeer,
  type ClusterRecord,
  gonePeers,
  readRecord,
  withoutFormer,
  withoutPeer,
  withoutTaker,
  withPeer,
  withTaker,
  writeRecord,
} from './cluster-record.js';

export interface StoredRecord {
  readonly annotations: Annotations;
  readonly resourceVersion: string;
  /** Another one if the ConfigMap was deleted and made again. */
  readonly uid: string;
}

export type AddressReclaimAction =
  /** Answered by `handleRecord`. */
  | { readonly kind: 'read' }
  /** Answered by `handleRecord` or `handleConflict`. */
  | {
      readonly kind: 'write';
      readonly annotations: Annotations;
      /** null: it does not exist yet. */
      readonly resourceVersion: string | null;
    }
  /** Answered by `handleNode`. */
  | { readonly kind: 'look-up'; readonly node: string }
  /** Answered by `handleRemoved`. */
  | { readonly kind: 'remove'; readonly peer: string; readonly node: string }
  /** The same for what the peer got after that, usually nothing. Answered by `handleCleared`. */
  | { readonly kind: 'clear'; readonly peer: string };

export interface AddressReclaimDeps {
  /** 0 ≤ value < 1. */
  readonly random: () => number;
  /** Whether the kubelet of a node is well. Default true. */
  readonly isReady?: (node: string) => boolean;
  /** This node has a password, which the record remembers. Default false. */
  readonly isEncrypted?: boolean;
}

/** All nodes learn of a deletion at the same time, and should not all read at once. */
const SPREAD_MS = 5_000;
/** Finds deletions that were missed, and take-overs that another node did not finish. */
const REVIEW_MS = 10 * 60_000;
/** Until a router looks once more what a removed peer has. No longer than the shortest review. */
const CLEAR_MS = REVIEW_MS / 2;
const FIRST_RETRY_MS = 1_000;
const LAST_RETRY_MS = 60_000;

type State =
  | { readonly kind: 'resting'; readonly atMs: number }
  /** The action has not been polled yet. */
  | { readonly kind: 'ready'; readonly action: AddressReclaimAction }
  | { readonly kind: 'busy'; readonly action: AddressReclaimAction };

export class AddressReclaim {
  readonly self: ClusterPeer;
  readonly #random: () => number;
  readonly #isReady: (node: string) => boolean;
  readonly #isEncrypted: boolean;
  #state: State;
  /** null: not known yet. */
  #nodes: ReadonlySet<string> | null = null;
  #stored: StoredRecord | null = null;
  #record: ClusterRecord = { peers: [], takers: new Map(), former: new Map(), isEncrypted: false };
  /** A node that the API server has confirmed to be deleted. */
  #confirmed: string | null = null;
  /** Peer whose addresses our router has taken over, but which may still be in the record. */
  #removed: string | null = null;
  /** When the router last refused to take over from a peer. BOUNDED by the record. */
  readonly #refusedMs = new Map<string, number>();
  /** When to look what the former peers of the record have. BOUNDED as those. */
  readonly #clearAtMs = new Map<string, number>();
  #failures = 0;
  #listedIn: string | null = null;
  #problem: string | null = null;
  #clash: string | null = null;

  constructor(self: ClusterPeer, deps: AddressReclaimDeps, nowMs: number) {
    this.self = self;
    this.#random = deps.random;
    this.#isReady = deps.isReady ?? (() => true);
    this.#isEncrypted = deps.isEncrypted ?? false;
    this.#state = { kind: 'resting', atMs: nowMs + this.#random() * FIRST_RETRY_MS };
  }

  /** Unique id of the record in which this node was last seen; null: not yet. */
  get listedIn(): string | null {
    return this.#listedIn;
  }

  /** What prevents progress, for the log; null: nothing. */
  get problem(): string | null {
    return this.#problem;
  }

  /** Why pods of this node would get addresses that others have; null: they do not. */
  get clash(): string | null {
    return this.#clash;
  }

  /** As this node has last read or written it. */
  get record(): ClusterRecord {
    return this.#record;
  }

  /** @param nodes names of all nodes of the cluster. */
  handleNodes(nodes: ReadonlySet<string>, nowMs: number): void {
    const before = this.#nodes;
    this.#nodes = nodes;
    const hasLeft = before === null || [...before].some((node) => !nodes.has(node));
    if (!hasLeft || this.#state.kind !== 'resting') return;
    const atMs = nowMs + this.#random() * SPREAD_MS;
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

  /** @returns the next action. The caller reports its outcome by one of the inputs below. */
  pollAction(): AddressReclaimAction | null {
    if (this.#state.kind !== 'ready') return null;
    const { action } = this.#state;
    this.#state = { kind: 'busy', action };
    return action;
  }

  /** @param stored null: it does not exist yet. */
  handleRecord(stored: StoredRecord | null, nowMs: number): void {
    this.#stored = stored;
    this.#confirmed = null;
    try {
      this.#record = readRecord(stored?.annotations ?? {});
    } catch {
      this.#rest('the list of peers in the ConfigMap is damaged; delete the ConfigMap', nowMs);
      return;
    }
    this.#decide(nowMs);
  }

  /** The record has changed since it was read. */
  handleConflict(nowMs: number): void {
    const waitMs = FIRST_RETRY_MS * (0.5 + this.#random() / 2);
    this.#state = { kind: 'resting', atMs: nowMs + waitMs };
  }

  handleNode(exists: boolean, nowMs: number): void {
    const { action } = this.#state as { action: AddressReclaimAction };
    if (action.kind !== 'look-up') return;
    // The list of nodes is out of date. Wait until it has caught up.
    if (exists) this.#rest(null, nowMs, this.#hasBegun(action.node) ? LAST_RETRY_MS : REVIEW_MS);
    else {
      this.#confirmed = action.node;
      this.#decide(nowMs);
    }
  }

  /** The router has taken the addresses over. */
  handleRemoved(): void {
    const { action } = this.#state as { action: AddressReclaimAction };
    if (action.kind !== 'remove') return;
    this.#removed = action.peer;
    this.#write(withoutPeer(this.#record, action.peer));
    this.#failures = 0;
    this.#problem = null;
  }

  /** Our router owns all that the peer had. */
  handleCleared(): void {
    const { action } = this.#state as { action: AddressReclaimAction };
    if (action.kind === 'clear') this.#write(withoutFormer(this.#record, action.peer));
  }

  /** @param reason a sentence. */
  handleFailure(reason: string, nowMs: number): void {
    const { action } = this.#state as { action: AddressReclaimAction };
    if (action.kind === 'clear') {
      // Mostly it is alive, although nobody lists it.
      this.#clearAtMs.set(action.peer, nowMs + CLEAR_MS);
      this.#decide(nowMs);
      return;
    }
    // One that was deleted and goes on running must not keep the others from their turn.
    if (action.kind === 'remove') this.#refusedMs.set(action.peer, nowMs);
    const limitMs = Math.min(LAST_RETRY_MS, FIRST_RETRY_MS * 2 ** Math.min(this.#failures, 20));
    this.#failures += 1;
    this.#problem = reason;
    this.#state = { kind: 'resting', atMs: nowMs + limitMs * (0.5 + this.#random() / 2) };
  }

  #decide(nowMs: number): void {
    const nodes = this.#nodes;
    const self = this.self;
    this.#clash = null;
    const own = this.#record.peers.find(({ peer }) => peer === self.peer);
    if (own?.node === self.node) this.#listedIn = this.#stored?.uid ?? null;
    if (nodes === null) {
      this.#rest('the nodes of the cluster are not known yet', nowMs);
    } else if (!nodes.has(self.node)) {
      // Other nodes would take over our addresses.
      this.#rest(
        `the cluster has no node "${self.node}"; HOSTNAME must be the name of this node`,
        nowMs,
      );
    } else if (own !== undefined && own.node !== self.node && nodes.has(own.node)) {
      const text = `node "${own.node}" has the same peer name ${self.peer}`;
      if (this.#isReady(own.node)) {
        this.#clash =
          `${text}, probably from a copied disk; give this node another /etc/machine-id, delete ` +
          'its /var/lib/weave and reboot it';
      }
      const renamed = `${text}; if that is this node's former name, delete the node "${own.node}"`;
      // A node that has gone counts as ready for some time yet.
      const pauseMs = this.#clash === null ? REVIEW_MS : LAST_RETRY_MS;
      this.#rest(this.#clash ?? renamed, nowMs, pauseMs);
    } else if (own?.node !== self.node || (this.#isEncrypted && !this.#record.isEncrypted)) {
      const isEncrypted = this.#isEncrypted || this.#record.isEncrypted;
      this.#write({ ...withPeer(this.#record, self), isEncrypted });
    } else {
      const returned = this.#returned(nodes);
      // We have its addresses already if only the last write has failed.
      const without = returned?.peer === this.#removed ? withoutPeer : withoutTaker;
      if (returned !== undefined) this.#write(without(this.#record, returned.peer));
      else this.#removeNext(gonePeers(this.#record, self, nodes), nowMs);
    }
  }

  #removeNext(gone: readonly ClusterPeer[], nowMs: number): void {
    const living = new Set(this.#record.peers.map(({ peer }) => peer));
    /** Another node takes the addresses of this one's old name, or leaves them to us. */
    let isAwaited = false;
    for (const peer of this.#refusedMs.keys()) if (!living.has(peer)) this.#refusedMs.delete(peer);
    const refusedMs = ({ peer }: ClusterPeer): number => this.#refusedMs.get(peer) ?? 0;
    for (const { peer, node } of [...gone].sort((a, b) => refusedMs(a) - refusedMs(b))) {
      const taker = this.#record.takers.get(peer);
      const isOurs = taker === this.self.peer;
      if (!isOurs && taker !== undefined && living.has(taker) && taker !== peer) {
        isAwaited ||= node === this.self.node;
        continue;
      }
      const action: AddressReclaimAction =
        isOurs && this.#removed === peer
          ? this.#writing(withoutPeer(this.#record, peer))
          : node !== this.self.node && this.#confirmed !== node
            ? { kind: 'look-up', node }
            : isOurs
              ? { kind: 'remove', peer, node }
              : this.#writing(withTaker(this.#record, peer, this.self.peer));
      this.#state = { kind: 'ready', action };
      return;
    }
    this.#removed = null;
    const former = this.#nextFormer(nowMs);
    if (former !== null) this.#state = { kind: 'ready', action: { kind: 'clear', peer: former } };
    else this.#rest(null, nowMs, isAwaited ? LAST_RETRY_MS : REVIEW_MS);
  }

  /** Its node is not in the cluster, or runs another peer now. */
  #nextFormer(nowMs: number): string | null {
    const { former, peers } = this.#record;
    for (const peer of this.#clearAtMs.keys()) if (!former.has(peer)) this.#clearAtMs.delete(peer);
    const inUse = new Set(peers.map(({ node }) => node));
    for (const [peer, node] of former) {
      const atMs = this.#clearAtMs.get(peer) ?? nowMs + CLEAR_MS;
      this.#clearAtMs.set(peer, atMs);
      if (nowMs >= atMs && (inUse.has(node) || this.#nodes?.has(node) === false)) return peer;
    }
    return null;
  }

  #write(record: ClusterRecord): void {
    this.#state = { kind: 'ready', action: this.#writing(record) };
  }

  #writing(record: ClusterRecord): AddressReclaimAction {
    const annotations = writeRecord(this.#stored?.annotations ?? {}, record);
    const resourceVersion = this.#stored?.resourceVersion ?? null;
    return { kind: 'write', annotations, resourceVersion };
  }

  #hasBegun(node: string): boolean {
    const { peers, takers } = this.#record;
    return peers.some((one) => one.node === node && takers.get(one.peer) === this.self.peer);
  }

  /**
   * A peer whose addresses we were about to take when its node came back. It may be another machine
   * of that name, and only that one knows; our marker would keep it from them.
   */
  #returned(nodes: ReadonlySet<string>): ClusterPeer | undefined {
    return this.#record.peers.find(({ peer, node }) => {
      const isOurs = this.#record.takers.get(peer) === this.self.peer;
      return isOurs && node !== this.self.node && nodes.has(node);
    });
  }

  #rest(problem: string | null, nowMs: number, pauseMs = REVIEW_MS): void {
    this.#problem = problem;
    this.#failures = 0;
    // If the nodes are not known yet, `handleNodes` ends the rest earlier.
    this.#state = { kind: 'resting', atMs: nowMs + pauseMs * (0.5 + this.#random() / 2) };
  }
}
