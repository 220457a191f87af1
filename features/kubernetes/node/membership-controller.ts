/**
 * Keeps the router in sync with the Kubernetes cluster. It watches the nodes, updates the list of
 * peers that the router connects to, maintains the `weave-net` ConfigMap, and reclaims the IP
 * address ranges of deleted nodes.
 *
 * Each node puts the following load on the API server:
 *
 * - One list request for nodes, followed by a watch that is renewed every four to five minutes.
 * - One request for the API servers' addresses, if the control plane runs on nodes.
 * - A ConfigMap read every five to ten minutes, and within five seconds of a node deletion.
 *
 * For each deleted node, one of the other nodes sends five additional requests. Failed requests are
 * retried with a backoff that grows from one second to ten seconds.
 */

import type { PeerRemovalOptions } from '../../../ipam/allocator-types.ts';
import type { ClusterNodeReport } from '../../../lib/api/status-report.ts';
import type { Env } from '../../../lib/core/env.ts';
import { errorCode, errorText, WeaveError } from '../../../lib/core/errors.ts';
import { announce, dependOn } from '../../../lib/core/facts.ts';
import { waitAtMost } from '../../../lib/core/io/waiting.ts';
import type { Ip } from '../../../lib/core/ip.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import { joinLabels } from '../../../lib/core/untrusted-text.ts';
import type { KubernetesConfig } from '../options.ts';
import { DELETED_NODES_ADMITTED, NODE_REPLACED } from '../problems.ts';
import {
  AddressRangeReclaimer,
  type AddressReclaimAction,
  type StoredClusterRecord,
} from './address-range-reclaimer.ts';
import { type ClusterApi, NODES_PATH } from './cluster-api.ts';
import { type ClusterRecord, decodeClusterRecord } from './cluster-record.ts';
import {
  type ClusterMembershipSnapshot,
  DeletedNodeTracker,
  listUncertifiedNodes,
} from './deleted-node-tracker.ts';
import { NodeList, type NodeState } from './node-list.ts';

export interface PeerCommands {
  /** Adds or replaces the peer addresses that the router dials. */
  connect(peers: readonly string[], replace: boolean): Promise<unknown>;
  /** Takes over the address ranges of a peer that has been permanently removed. */
  removePeer(peer: string, options: PeerRemovalOptions): Promise<{ readonly addresses: number }>;
}

export interface ClusterRouter extends PeerCommands {
  /** Called with each version of the ConfigMap that is read, before this node acts on it. */
  handleRecord(stored: StoredClusterRecord | null): Promise<void>;
}

/** Reports whether a peer is a member of the mesh. */
type IsMember = (peer: string) => boolean;

/** The controller is part of the node's context, so it cannot take that context. */
interface ClusterMembershipDeps {
  readonly kubernetes: KubernetesConfig;
  /**
   * Additional peers for the router to dial, such as the nodes of another cluster on the same
   * network.
   */
  readonly otherPeers: readonly string[];
  /** Whether this node has already served pods under its peer name. */
  readonly isInService: boolean;
  readonly api: ClusterApi;
  /** Returns the IP addresses of this host. */
  readonly localAddresses: () => readonly Ip[];
  /**
   * Called once this node has been added to the peer list in the `weave-net` ConfigMap. `peer` is
   * this node's peer name, and `configMapUid` is the ConfigMap's UID.
   */
  readonly onListed: (peer: string, configMapUid: string) => void;
  readonly env: Pick<Env, 'clock' | 'random' | 'log'>;
}

/**
 * Debounce delay for updating the list of peers that the router dials. Nodes appear one by one
 * while a cluster is starting.
 */
const TARGETS_DELAY_MS = 1_000;
const TARGETS_JITTER_MS = 4_000;
const TARGETS_RETRY_MS = 10_000;
/** How long a node that has pods waits for the node list before it starts without it. */
const NODES_TIMEOUT_MS = 10_000;
/** Maximum number of node names in one warning. */
const MAX_NAMED_NODES = 5;

export class ClusterMembershipController {
  readonly #deps: ClusterMembershipDeps;
  readonly nodes = new NodeList(() => this.#nodesChanged());
  /**
   * The Kubernetes resources that this controller needs. The caller must start watching them before
   * it calls `peers`.
   */
  readonly watchedResources = [{ path: NODES_PATH, sink: this.nodes }];
  /** The running router, or null if it is stopped. */
  #router: ClusterRouter | null = null;
  #reclaimer: AddressRangeReclaimer | null = null;
  #deletedNodeTracker: DeletedNodeTracker | null = null;
  #timer: NodeJS.Timeout | undefined;
  #targetsTimer: NodeJS.Timeout | undefined;
  #dialTargetsKey: string | null = null;
  readonly #listed = Promise.withResolvers<void>();
  #lastProblem: string | null = null;
  #listedInClusterUid: string | null = null;
  /** The UID of the last Node that described this machine. */
  #ownNodeUid: string | undefined;
  /** Whether the Node with this node's name exists and describes this machine. */
  #isNodeLocal = false;

  constructor(deps: ClusterMembershipDeps) {
    this.#deps = deps;
  }

  /**
   * Checks whether this node has been added to the peer list in the `weave-net` ConfigMap. Returns
   * null if it has, or otherwise a message that explains why not.
   */
  notListedReason(): string | null {
    if (this.#listedInClusterUid !== null) return null;
    return (
      this.#reclaimer?.problem ?? 'this node has not been added to the weave-net ConfigMap yet'
    );
  }

  /**
   * Checks whether another node has the same peer name as this node, which would cause duplicate
   * pod addresses. Returns an error message if so or if that is unknown, or null otherwise.
   */
  nameConflict(): string | null {
    if (!this.#deps.isInService && !this.#reclaimer?.hasReadRecord) return this.notListedReason();
    return this.#reclaimer?.nameConflict ?? null;
  }

  /** Returns the Node that has this node's name, even if it belongs to another machine. */
  nodeWithOwnName(): NodeState | undefined {
    return this.nodes.stateOf(this.#deps.kubernetes.nodeName);
  }

  /**
   * Returns this machine's Node. Returns undefined if it has been deleted, if another machine has
   * taken over its name, or if the nodes have not been listed yet.
   */
  ownNode(): NodeState | undefined {
    return this.#isNodeLocal && !this.#reclaimer?.isReplaced ? this.nodeWithOwnName() : undefined;
  }

  /** Checks whether this machine still has its Node. Call this regularly, as addresses change. */
  checkOwnNode(): void {
    if (!this.nodes.isComplete) return;
    const { nodeName } = this.#deps.kubernetes;
    const { clock } = this.#deps.env;
    const node = this.nodeWithOwnName();
    this.#isNodeLocal = node !== undefined && this.#describesThisMachine(node);
    if (this.#isNodeLocal) this.#ownNodeUid = node?.uid;
    if (this.#reclaimer === null) return;
    // Hide another machine's Node, so that this router does not register under it.
    const nodes = new Map(this.nodes.uids);
    if (!this.#isNodeLocal) nodes.delete(nodeName);
    this.#reclaimer.handleNodes(nodes, clock.nowMs());
    this.#armTimer();
  }

  /** Returns a problem if the Node with this node's name describes another machine. */
  findReplacementProblem(): Problem | null {
    const node = this.nodeWithOwnName();
    if (!node?.families.length || this.ownNode() !== undefined) return null;
    const evidence = this.#isNodeLocal
      ? "another machine's router has registered under it"
      : `this machine does not have its address ${node.internalIps.join(' or ')}`;
    return NODE_REPLACED.create(
      'membership',
      `this machine no longer counts as the Node "${this.#deps.kubernetes.nodeName}", because ${evidence}`,
    );
  }

  #describesThisMachine({ uid, internalIps, families }: NodeState): boolean {
    // A recreated Node has no addresses until the cloud controller sets them, and may turn out to
    // be another machine's.
    if (internalIps.length === 0) return families.length > 0 || uid === (this.#ownNodeUid ?? uid);
    const local = this.#deps.localAddresses();
    return internalIps.some((address) => local.includes(address));
  }

  /** Waits until the cluster's nodes have been listed. Returns false on timeout. */
  async waitForNodes(timeoutMs = NODES_TIMEOUT_MS): Promise<boolean> {
    if (!this.nodes.isComplete) await waitAtMost(this.#listed.promise, timeoutMs);
    return this.nodes.isComplete;
  }

  /**
   * Waits until the cluster's nodes have been listed, and returns the node addresses that the
   * router should connect to. Returns null on timeout.
   */
  async peers(timeoutMs = NODES_TIMEOUT_MS): Promise<readonly string[] | null> {
    if (!(await this.waitForNodes(timeoutMs))) return null;
    await waitAtMost(this.#loadApiServerAddresses(), timeoutMs);
    const peers = this.nodes.peers(this.#deps.kubernetes.nodeName);
    this.#dialTargetsKey = peers.join();
    return peers;
  }

  /** Asks for the API servers' addresses until they are known. Returns false if it must retry. */
  async #loadApiServerAddresses(): Promise<boolean> {
    const nodes = this.nodes;
    if (!nodes.hasControlPlane || nodes.apiServerAddresses.length > 0) return true;
    try {
      nodes.apiServerAddresses = await this.#deps.api.apiServerAddresses();
    } catch (error) {
      const fields = { error: errorText(error) };
      this.#deps.env.log.warn("failed to read the API server's addresses; retrying", fields);
    }
    return nodes.apiServerAddresses.length > 0;
  }

  /** Returns the other nodes that the router is expected to reach. */
  reportNodes(): readonly ClusterNodeReport[] {
    const { nodeName, connectsToNodes } = this.#deps.kubernetes;
    const peers = this.#mapPeersByNode();
    return (connectsToNodes ? this.nodes.otherNodes(nodeName) : []).map((node) => ({
      ...node,
      peer: peers.get(node.name) ?? null,
    }));
  }

  /** Clears the NetworkUnavailable condition of this machine's Node, and publishes addresses. */
  async markNetworkAvailable(
    bridgeAddress: string,
    announcedIps: readonly string[],
  ): Promise<void> {
    const { nodeName } = this.#deps.kubernetes;
    if (this.ownNode() === undefined)
      throw new WeaveError('no-own-node', `the cluster has no Node "${nodeName}" for this machine`);
    await this.#deps.api.markNetworkAvailable(nodeName, bridgeAddress, announcedIps);
  }

  /**
   * Registers a newly started router in the `weave-net` ConfigMap, and starts keeping the peer list
   * there up to date.
   * @param peer The router's peer name, formatted as a MAC address.
   * @param isMember Null if the network has no password. If it has one,
   *   the ConfigMap marks the network as encrypted.
   */
  join(peer: string, router: ClusterRouter, isMember: IsMember | null): void {
    const { clock } = this.#deps.env;
    const random = (): number => this.#deps.env.random.float();
    const self = { peer, node: this.#deps.kubernetes.nodeName };
    this.#router = router;
    this.#listedInClusterUid = null;
    this.#deletedNodeTracker = new DeletedNodeTracker(peer);
    this.#reclaimer = new AddressRangeReclaimer(
      self,
      { random, isReady: this.#isReady, ...(isMember && { isMember, isEncrypted: true }) },
      clock.nowMs(),
    );
    this.#nodesChanged();
  }

  /**
   * Stops updating the `weave-net` ConfigMap and the router's peers. Call this when the router has
   * stopped.
   */
  leave(): void {
    this.#router = null;
    this.#reclaimer = null;
    announce(this);
    // The next router starts with the peers from the pod's start.
    this.#dialTargetsKey = null;
    clearTimeout(this.#timer);
    clearTimeout(this.#targetsTimer);
    this.#targetsTimer = undefined;
  }

  /** Returns the names of the existing nodes, by the peer that runs on each. This is a fact. */
  listNodeNames(): Map<string, string> {
    dependOn(this);
    // Ignore the UID, because the cached record may predate the machine's new registration.
    const peers = this.#mapPeersByNode();
    const existing = [...peers].filter(([node]) => this.nodes.stateOf(node) !== undefined);
    return new Map(existing.map(([node, peer]) => [peer, node]));
  }

  /**
   * Removes the peers of deleted Kubernetes nodes from the mesh. Only one node in the cluster
   * performs these removals. On all other nodes, this method changes nothing.
   * @param rotate Changes the network password and removes the given peers.
   * @returns A problem if deleted nodes cannot be removed.
   */
  async removeDeletedNodes(
    isMember: IsMember,
    rotate: (removedPeers: readonly string[]) => Promise<void>,
  ): Promise<Problem | null> {
    const { api } = this.#deps;
    const { clock, log } = this.#deps.env;
    const deletedNodes = this.#deletedNodeTracker;
    const reclaim = this.#reclaimer;
    if (deletedNodes === null || reclaim === null || this.ownNode() === undefined) return null;
    const snapshotOf = (record: ClusterRecord): ClusterMembershipSnapshot => ({
      record,
      nodes: this.nodes.uids,
      isReady: this.#isReady,
      isInitializing: (node) => this.nodes.stateOf(node)?.families.length === 0,
      isMember,
    });
    let view = snapshotOf(reclaim.record);
    let due = deletedNodes.peersToRemove(view, clock.nowMs());
    if (due.length === 0) return null;
    const warn = (reason: string, fix?: string): Problem => {
      const nodes = joinLabels(
        due.map(({ node }) => node),
        MAX_NAMED_NODES,
      );
      const text = `deleted nodes still have access to the network (${nodes}): ${reason}`;
      return DELETED_NODES_ADMITTED.create('membership', text, fix);
    };
    try {
      // The cached record may be minutes old, and a machine may have registered again since then.
      view = snapshotOf(decodeClusterRecord(await api.peekRecord()));
      due = deletedNodes.peersToRemove(view, clock.nowMs());
      const uncertified = listUncertifiedNodes(view);
      if (due.length > 0 && uncertified.length > 0) {
        return warn(
          `changing the password would disconnect nodes that run Weave Net 2 or have never connected (${joinLabels(uncertified, MAX_NAMED_NODES)})`,
          'upgrade or repair those nodes, or delete them if they no longer exist',
        );
      }
      // Confirm each deletion with the API server, because the node list may be stale.
      const uids = await Promise.all(due.map(({ node }) => api.nodeUid(node)));
      due = due.filter(({ node }, index) => uids[index] === (view.nodes.get(node) ?? null));
      if (due.length === 0) return null;
      await rotate(due.map(({ peer }) => peer));
    } catch (error) {
      return warn(errorText(error));
    }
    deletedNodes.handleRemoved(clock.nowMs());
    const nodes = due.map(({ node }) => node).join(' ');
    log.info('removed deleted nodes from the network and rotated the password', { nodes });
    return null;
  }

  readonly #isReady = (node: string): boolean => this.nodes.stateOf(node)?.isReady ?? false;

  #mapPeersByNode(): Map<string, string> {
    return new Map(this.#reclaimer?.record.peers.map(({ node, peer }) => [node, peer]));
  }

  #nodesChanged(): void {
    announce(this);
    if (!this.nodes.isComplete) return;
    this.#listed.resolve();
    this.checkOwnNode();
    if (this.#reclaimer === null) return;
    this.#scheduleTargetUpdate(
      TARGETS_DELAY_MS + this.#deps.env.random.float() * TARGETS_JITTER_MS,
    );
  }

  #scheduleTargetUpdate(delayMs: number): void {
    if (!this.#deps.kubernetes.connectsToNodes || this.#targetsTimer !== undefined) return;
    this.#targetsTimer = setTimeout(() => {
      this.#targetsTimer = undefined;
      void this.#updateTargets();
    }, delayMs);
  }

  async #updateTargets(): Promise<void> {
    const { log } = this.#deps.env;
    const isLoaded = await this.#loadApiServerAddresses();
    if (!isLoaded && this.#router !== null) this.#scheduleTargetUpdate(TARGETS_RETRY_MS);
    const peers = this.nodes.peers(this.#deps.kubernetes.nodeName);
    const targets = peers.join();
    if (targets === this.#dialTargetsKey || this.#router === null) return;
    try {
      await this.#router.connect([...peers, ...this.#deps.otherPeers], true);
      this.#dialTargetsKey = targets;
      log.info('updated peers from the node list', { count: peers.length });
    } catch (error) {
      log.warn("failed to update the router's peers; retrying", { error: errorText(error) });
      this.#scheduleTargetUpdate(TARGETS_RETRY_MS);
    }
  }

  #armTimer(): void {
    clearTimeout(this.#timer);
    const dueMs = this.#reclaimer?.nextTimeoutMs() ?? Infinity;
    if (dueMs === Infinity) return;
    const waitMs = Math.max(0, dueMs - this.#deps.env.clock.nowMs());
    this.#timer = setTimeout(() => void this.#drive(), waitMs);
  }

  async #drive(): Promise<void> {
    const reclaim = this.#reclaimer;
    if (reclaim === null) return;
    const { clock } = this.#deps.env;
    reclaim.handleTimeout(clock.nowMs());
    for (;;) {
      const action = reclaim.pollAction();
      const router = this.#router;
      if (router === null || reclaim !== this.#reclaimer) return;
      if (action === null) break;
      try {
        await this.#perform(reclaim, action, router);
      } catch (error) {
        this.#deps.env.log.debug('failed to process the peer list in the weave-net ConfigMap', {
          step: action.kind,
          code: errorCode(error),
        });
        reclaim.handleFailure(errorText(error), clock.nowMs());
      }
    }
    this.#report(reclaim);
    this.#armTimer();
  }

  async #perform(
    reclaim: AddressRangeReclaimer,
    action: AddressReclaimAction,
    router: ClusterRouter,
  ): Promise<void> {
    const { api } = this.#deps;
    const { clock, log } = this.#deps.env;
    switch (action.kind) {
      case 'read': {
        const stored = await api.readRecord();
        await router.handleRecord(stored);
        reclaim.handleRecord(stored, clock.nowMs());
        return;
      }
      case 'write': {
        const stored = await api.writeRecord(action.annotations);
        if (stored === null) reclaim.handleConflict(clock.nowMs());
        else reclaim.handleRecord(stored, clock.nowMs());
        return;
      }
      case 'look-up':
        reclaim.handleNodeLookup(await api.nodeUid(action.node), clock.nowMs());
        return;
      case 'remove': {
        const { peer, node } = action;
        // It is safe to force the removal. This node has reserved the peer's address ranges in the
        // `weave-net` ConfigMap, so no other node will try to take them over.
        const { addresses } = await router.removePeer(peer, { force: true, isDeleted: true });
        log.info('reclaimed the addresses of a deleted node', { node, peer, addresses });
        reclaim.handleRemoved();
        return;
      }
      case 'clear':
        // Don't force this removal. The peer's address ranges are not reserved in the `weave-net`
        // ConfigMap, so the routers must agree among themselves which router takes them over.
        await router.removePeer(action.peer, { force: false, isDeleted: true });
        reclaim.handleCleared();
    }
  }

  #report(reclaim: AddressRangeReclaimer): void {
    const { onListed } = this.#deps;
    const { log } = this.#deps.env;
    const { problem } = reclaim;
    if (problem !== this.#lastProblem && problem !== null) {
      log.warn('failed to reconcile the peer list in the weave-net ConfigMap', { reason: problem });
    }
    this.#lastProblem = problem;
    const { listedInClusterUid, self } = reclaim;
    if (listedInClusterUid === null || listedInClusterUid === this.#listedInClusterUid) return;
    this.#listedInClusterUid = listedInClusterUid;
    onListed(self.peer, listedInClusterUid);
  }
}
