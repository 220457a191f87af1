/**
 * Connects this node with its cluster: watches the nodes, tells the router which peers to connect
 * to, maintains the record of peers, and recovers the addresses of deleted nodes.
 *
 * Load on the API server, per node: one list and a watch that is renewed every five minutes; one
 * read of the record every ten minutes, and within five seconds after a node was deleted. For each
 * deleted node, one of the others sends four more requests, and another one some minutes later.
 * Failed requests are retried with a backoff from one second to one minute.
 */
import type { Env } from '../../core/env.js';
import { errorCode, errorText } from '../../core/errors.js';
import type { FollowedKind } from '../client/follower.js';
import { AddressReclaim, type AddressReclaimAction } from './address-reclaim.js';
import { type ClusterApi, NODES_PATH } from './cluster-api.js';
import { NodeList, type NodeState } from './node-list.js';
import { DeletedNodes } from './remove-deleted-nodes.js';
import type { RouterMembers, RouterPeers } from './router-interface.js';

export interface ClusterMemberOptions {
  readonly nodeName: string;
  /** The router connects to the nodes of the cluster; false: its peers are given. */
  readonly followsNodes: boolean;
  /** Others that the router calls, e.g. nodes of another cluster on the same network. */
  readonly otherPeers: readonly string[];
}

export interface ClusterMemberDeps {
  readonly api: ClusterApi;
  /** The cluster has recorded the node under this peer name. @param record its unique id. */
  readonly onListed: (peer: string, record: string) => void;
  readonly env: Pick<Env, 'clock' | 'random' | 'log'>;
}

/** Collects the changes while a cluster starts, when nodes appear one by one. */
const TARGETS_DELAY_MS = 1_000;
const TARGETS_SPREAD_MS = 4_000;
const TARGETS_RETRY_MS = 10_000;

export class ClusterMember {
  readonly #options: ClusterMemberOptions;
  readonly #deps: ClusterMemberDeps;
  readonly #nodes: NodeList;
  /** To be followed from before the first call of `peers` on. */
  readonly kinds: readonly FollowedKind[];
  /** null: no router runs. */
  #router: RouterPeers | null = null;
  #reclaim: AddressReclaim | null = null;
  #deleted: DeletedNodes | null = null;
  #timer: NodeJS.Timeout | undefined;
  #targetsTimer: NodeJS.Timeout | undefined;
  #targets: string | null = null;
  #onComplete: (() => void)[] = [];
  #lastProblem: string | null = null;
  #listedIn: string | null = null;

  constructor(options: ClusterMemberOptions, deps: ClusterMemberDeps) {
    this.#options = options;
    this.#deps = deps;
    const { log } = deps.env;
    this.#nodes = new NodeList({
      changed: () => this.#nodesChanged(),
      failing: (reason) => {
        if (reason === null) log.info('watching the nodes of the cluster');
        else log.warn('list of nodes may be out of date', { error: reason });
      },
    });
    this.kinds = [{ path: NODES_PATH, sink: this.#nodes }];
  }

  /** @returns null if the cluster has recorded the node, else the reason why not. */
  notListed(): string | null {
    if (this.#listedIn !== null) return null;
    return this.#reclaim?.problem ?? 'not written yet';
  }

  /** Why pods of this node would get addresses that others have; null: they do not. */
  clash(): string | null {
    return this.#reclaim?.clash ?? null;
  }

  /** What the object of this node says; undefined: there is none. */
  ownNode(): NodeState | undefined {
    return this.#nodes.stateOf(this.#options.nodeName);
  }

  /** @returns null if the nodes are still unknown after the timeout. */
  async peers(timeoutMs: number): Promise<readonly string[] | null> {
    if (!this.#nodes.isComplete) {
      await new Promise<void>((resolve) => {
        const timer = setTimeout(resolve, timeoutMs);
        this.#onComplete.push(() => {
          clearTimeout(timer);
          resolve();
        });
      });
    }
    if (!this.#nodes.isComplete) return null;
    const peers = this.#nodes.peers(this.#options.nodeName);
    this.#targets = peers.join();
    return peers;
  }

  /** Nodes that the router of this one cannot call. */
  unreachable(): readonly string[] {
    return this.#nodes.unreachable(this.#options.nodeName);
  }

  /** See `NodeList.ranges`. */
  ranges(): ReturnType<NodeList['ranges']> {
    return this.#nodes.ranges();
  }

  nodeCount(): number {
    return this.#nodes.names.size;
  }

  /** Of all nodes, also those whose addresses are not known yet. */
  routerCount(): number {
    return this.#nodes.routerCount(this.#options.nodeName);
  }

  /**
   * A router has started.
   * @param peer its name, MAC form.
   * @param isEncrypted it has a password, which the record remembers.
   */
  join(peer: string, router: RouterPeers, isEncrypted: boolean): void {
    const { clock } = this.#deps.env;
    const random = (): number => this.#deps.env.random.float();
    const self = { peer, node: this.#options.nodeName };
    const isReady = (node: string): boolean => this.#nodes.stateOf(node)?.isReady ?? false;
    this.#router = router;
    this.#listedIn = null;
    this.#deleted = new DeletedNodes(peer);
    this.#reclaim = new AddressReclaim(self, { random, isReady, isEncrypted }, clock.nowMs());
    this.#nodesChanged();
  }

  /** It has stopped. */
  leave(): void {
    this.#router = null;
    this.#reclaim = null;
    clearTimeout(this.#timer);
    clearTimeout(this.#targetsTimer);
    this.#targetsTimer = undefined;
  }

  /** @returns the node on which this peer runs; null: it is in no node that exists. */
  nodeOf(peer: string): string | null {
    const found = this.#reclaim?.record.peers.find((one) => one.peer === peer);
    return found !== undefined && this.#nodes.names.has(found.node) ? found.node : null;
  }

  /** Removes the hosts of deleted nodes from the network, if that is up to this node. */
  async removeGone(members: RouterMembers): Promise<void> {
    const { api } = this.#deps;
    const { clock, log } = this.#deps.env;
    const [gone, reclaim] = [this.#deleted, this.#reclaim];
    if (gone === null || reclaim === null || !this.#nodes.isComplete) return;
    const view = {
      record: reclaim.record,
      nodes: this.#nodes.names,
      isReady: (node: string) => this.#nodes.stateOf(node)?.isReady ?? false,
      isMember: (peer: string) => members.isMember(peer),
    };
    const due = gone.due(view, clock.nowMs());
    // The list may be out of date.
    const exist = await Promise.all(due.map(({ node }) => api.nodeExists(node)));
    const removed = due.filter((_, index) => exist[index] === false);
    if (removed.length === 0) return;
    gone.handleRemoved(clock.nowMs());
    const nodes = removed.map(({ node }) => node).join(' ');
    log.info('removing deleted nodes from the network, which gets a new password', { nodes });
    await members.change({ remove: removed.map(({ peer }) => peer), back: [] });
  }

  #nodesChanged(): void {
    if (!this.#nodes.isComplete) return;
    for (const resolve of this.#onComplete.splice(0)) resolve();
    if (this.#reclaim === null) return;
    this.#reclaim.handleNodes(this.#nodes.names, this.#deps.env.clock.nowMs());
    this.#arm();
    this.#targetsLater(TARGETS_DELAY_MS + this.#deps.env.random.float() * TARGETS_SPREAD_MS);
  }

  #targetsLater(delayMs: number): void {
    if (!this.#options.followsNodes || this.#targetsTimer !== undefined) return;
    this.#targetsTimer = setTimeout(() => {
      this.#targetsTimer = undefined;
      void this.#updateTargets();
    }, delayMs);
  }

  async #updateTargets(): Promise<void> {
    const { log } = this.#deps.env;
    const peers = this.#nodes.peers(this.#options.nodeName);
    const targets = peers.join();
    if (targets === this.#targets || this.#router === null) return;
    try {
      await this.#router.connect([...peers, ...this.#options.otherPeers], true);
      this.#targets = targets;
      log.info('peers updated from the list of nodes', { count: peers.length });
    } catch (error) {
      log.warn('could not update the peers of the router', { error: errorText(error) });
      this.#targetsLater(TARGETS_RETRY_MS);
    }
  }

  #arm(): void {
    clearTimeout(this.#timer);
    const due = this.#reclaim?.nextTimeout() ?? null;
    if (due === null) return;
    const waitMs = Math.max(0, due.atMs - this.#deps.env.clock.nowMs());
    this.#timer = setTimeout(() => void this.#drive(), waitMs);
  }

  async #drive(): Promise<void> {
    const reclaim = this.#reclaim;
    if (reclaim === null) return;
    const { clock } = this.#deps.env;
    reclaim.handleTimeout(clock.nowMs());
    for (;;) {
      const action = reclaim.pollAction();
      const router = this.#router;
      if (router === null || reclaim !== this.#reclaim) return;
      if (action === null) break;
      try {
        await this.#perform(reclaim, action, router);
      } catch (error) {
        this.#deps.env.log.debug('membership step failed', {
          step: action.kind,
          code: errorCode(error),
        });
        reclaim.handleFailure(errorText(error), clock.nowMs());
      }
    }
    this.#report(reclaim);
    this.#arm();
  }

  async #perform(
    reclaim: AddressReclaim,
    action: AddressReclaimAction,
    router: RouterPeers,
  ): Promise<void> {
    const { api } = this.#deps;
    const { clock, log } = this.#deps.env;
    switch (action.kind) {
      case 'read':
        reclaim.handleRecord(await api.readRecord(), clock.nowMs());
        return;
      case 'write': {
        const stored = await api.writeRecord(action.annotations);
        if (stored === null) reclaim.handleConflict(clock.nowMs());
        else reclaim.handleRecord(stored, clock.nowMs());
        return;
      }
      case 'look-up':
        reclaim.handleNode(await api.nodeExists(action.node), clock.nowMs());
        return;
      case 'remove': {
        const { peer, node } = action;
        // Our marker in the record keeps all others from the same.
        const { addresses } = await router.removePeer(peer, { force: true, isDeleted: true });
        log.info('recovered the addresses of a deleted node', { node, peer, addresses });
        reclaim.handleRemoved();
        return;
      }
      case 'clear':
        // Others may do the same at this moment, so the routers have to agree.
        await router.removePeer(action.peer, { force: false, isDeleted: true });
        reclaim.handleCleared();
    }
  }

  #report(reclaim: AddressReclaim): void {
    const { onListed } = this.#deps;
    const { log } = this.#deps.env;
    const { problem } = reclaim;
    if (problem !== this.#lastProblem && problem !== null) {
      log.warn('problem with the record of peers', { reason: problem });
    }
    this.#lastProblem = problem;
    const { listedIn, self } = reclaim;
    if (listedIn === null || listedIn === this.#listedIn) return;
    this.#listedIn = listedIn;
    onListed(self.peer, listedIn);
  }
}
