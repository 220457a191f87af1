/**
 * Simulates a Kubernetes cluster around a network of allocators. The API server stores the nodes
 * and the peer list. It responds late, drops requests, and sometimes loses the response to a
 * successful write. Each host runs the address reclaim state machine and sees the node list with
 * its own delay. Each host also decides which peers to remove from the mesh.
 */
import assert from 'node:assert/strict';
import {
  AddressRangeReclaimer,
  type AddressReclaimAction,
  type StoredClusterRecord,
} from '../../../features/kubernetes/node/address-range-reclaimer.ts';
import {
  type ClusterRecord,
  decodeClusterRecord,
  type NodeUids,
} from '../../../features/kubernetes/node/cluster-record.ts';
import { DeletedNodeTracker } from '../../../features/kubernetes/node/deleted-node-tracker.ts';
import { formatPeerName, parsePeerName } from '../../../lib/core/peer-name.ts';
import type { IpamHost } from './ipam-host.ts';
import type { IpamWorld } from './ipam-world.ts';
import type { SeededRandom } from './seeded-random.ts';

const MAX_LATENCY_MS = 500;
const MAX_LAG_MS = 3_000;
const EVICTION_INTERVAL_MS = 10_000;

interface Agent {
  readonly node: string;
  readonly host: IpamHost;
  readonly membership: AddressRangeReclaimer;
  /** Version of the latest node list that this agent has seen. */
  version: number;
  nodes: NodeUids;
  /** On a replaced machine, the UID of the last Node that it mistakes for its own. */
  lastOwnUid?: string | undefined;
}

export class ClusterWorld {
  readonly world: IpamWorld;
  readonly #random: SeededRandom;
  readonly #agents = new Map<IpamHost, Agent>();
  readonly nodes = new Map<string, string>();
  #nodesVersion = 0;
  #record: StoredClusterRecord | null = null;
  #recordVersion = 0;
  /** Fraction of API requests that fail, either before or after taking effect. */
  failures = 0;
  requests = 0;
  /** The hosts that took over each peer's ranges, in order. */
  readonly removals = new Map<string, string[]>();
  /** The peers that have been removed from the mesh because they lost their node. */
  readonly evicted = new Set<string>();

  constructor(world: IpamWorld, random: SeededRandom) {
    this.world = world;
    this.#random = random;
  }

  get peers(): readonly string[] {
    return decodeClusterRecord(this.#record?.annotations ?? {}).peers.map(({ peer }) => peer);
  }

  /** Formats the cluster state for debugging a failed seed. */
  describe(): string {
    const problems = [...this.#agents.values()].map(
      ({ node, host, membership }) => `${node} ${host.name.toString(16)} ${membership.problem}`,
    );
    return [JSON.stringify(this.#record), [...this.nodes].join(' '), ...problems].join('\n');
  }

  /**
   * Returns whether the host is in the peer list, which it must be before it allocates addresses.
   */
  isListed(host: IpamHost): boolean {
    return (this.#agents.get(host)?.membership.listedInClusterUid ?? null) !== null;
  }

  /** Creates the Node object, or replaces it with one that has a new UID. */
  createNode(node: string): void {
    this.nodes.set(node, `uid-${this.#nodesVersion}`);
    this.#publishNodes();
  }

  removeNode(node: string): void {
    this.nodes.delete(node);
    this.#publishNodes();
  }

  /** Starts the host's reclaim agent, replacing any agent from before a crash. */
  startAgent(node: string, host: IpamHost): void {
    const self = { peer: formatPeerName(host.name), node };
    const random = (): number => this.#random.float();
    const membership = new AddressRangeReclaimer(self, { random }, this.world.nowMs);
    const agent: Agent = { node, host, membership, version: -1, nodes: new Map() };
    this.#agents.set(host, agent);
    this.#listLater(agent);
    this.#run(agent);
    this.#evictLater(agent, new DeletedNodeTracker(self.peer));
  }

  /**
   * Marks a running machine as replaced. As if its kubelet were still running, it takes the current
   * Node for its own. It recognises any later Node as another machine's.
   */
  markReplaced(host: IpamHost): void {
    const agent = this.#agents.get(host);
    if (agent !== undefined) agent.lastOwnUid = this.nodes.get(agent.node);
  }

  stopAgent(host: IpamHost): void {
    this.#agents.delete(host);
  }

  #evictLater(agent: Agent, tracker: DeletedNodeTracker): void {
    this.world.after(EVICTION_INTERVAL_MS, () => {
      if (!this.#isRunning(agent)) return;
      const isMember = (peer: string): boolean => !this.evicted.has(peer);
      const listDue = (record: ClusterRecord) =>
        tracker.peersToRemove(
          {
            record,
            nodes: agent.nodes,
            isReady: () => true,
            isInitializing: () => false,
            isMember,
          },
          this.world.nowMs,
        );
      if (listDue(agent.membership.record).length > 0) {
        for (const { peer } of listDue(decodeClusterRecord(this.#record?.annotations ?? {})))
          this.evicted.add(peer);
      }
      this.#evictLater(agent, tracker);
    });
  }

  #publishNodes(): void {
    this.#nodesVersion += 1;
    for (const agent of this.#agents.values()) this.#listLater(agent);
  }

  #listLater(agent: Agent): void {
    const version = this.#nodesVersion;
    const nodes = new Map(this.nodes);
    if (agent.lastOwnUid !== undefined && agent.lastOwnUid !== nodes.get(agent.node))
      nodes.delete(agent.node);
    this.world.after(this.#random.float() * MAX_LAG_MS, () => {
      if (!this.#isRunning(agent) || version < agent.version) return;
      agent.version = version;
      agent.nodes = nodes;
      agent.membership.handleNodes(nodes, this.world.nowMs);
    });
  }

  #isRunning(agent: Agent): boolean {
    return this.#agents.get(agent.host) === agent && agent.host.isUp;
  }

  #run(agent: Agent): void {
    if (!this.#isRunning(agent)) return;
    const { membership } = agent;
    membership.handleTimeout(this.world.nowMs);
    const action = membership.pollAction();
    if (action !== null) {
      this.#perform(agent, action);
      return;
    }
    // Poll at least once a second, because a node change can make the agent due earlier.
    const atMs = membership.nextTimeoutMs();
    const dueMs = atMs === Infinity ? 0 : atMs - this.world.nowMs;
    this.world.after(Math.min(Math.max(dueMs, 1), 1_000), () => this.#run(agent));
  }

  #perform(agent: Agent, action: AddressReclaimAction): void {
    const { membership, host } = agent;
    if (action.kind === 'remove') {
      host.takeOver(parsePeerName(action.peer), true, (refusal) => {
        if (!this.#isRunning(agent)) return;
        if (refusal !== null) membership.handleFailure(refusal, this.world.nowMs);
        else {
          this.#noteRemoval(action, agent);
          membership.handleRemoved();
        }
        this.#run(agent);
      });
      return;
    }
    if (action.kind === 'clear') {
      host.takeOver(parsePeerName(action.peer), false, (refusal) => {
        if (!this.#isRunning(agent)) return;
        if (process.env['SIM_TRACE'] !== undefined)
          console.log(`${this.world.nowMs} CLEAR ${action.peer} by ${host.name}: ${refusal}`);
        if (refusal !== null) membership.handleFailure(refusal, this.world.nowMs);
        else membership.handleCleared();
        this.#run(agent);
      });
      return;
    }
    this.requests += 1;
    const isLost = this.#random.chance(this.failures);
    const hasEffect = !isLost || this.#random.chance(0.5);
    this.world.after(this.#random.float() * MAX_LATENCY_MS, () => {
      const answer = hasEffect ? this.#serve(action) : () => {};
      this.world.after(this.#random.float() * MAX_LATENCY_MS, () => {
        if (!this.#isRunning(agent)) return;
        if (isLost) membership.handleFailure('no answer', this.world.nowMs);
        else answer(membership);
        this.#run(agent);
      });
    });
  }

  /** Applies an API request immediately and returns a function that delivers the response. */
  #serve(action: AddressReclaimAction): (membership: AddressRangeReclaimer) => void {
    const now = (): number => this.world.nowMs;
    if (action.kind === 'look-up') {
      const uid = this.nodes.get(action.node) ?? null;
      return (membership) => membership.handleNodeLookup(uid, now());
    }
    if (action.kind === 'write') {
      if ((this.#record?.resourceVersion ?? null) !== action.resourceVersion) {
        return (membership) => membership.handleConflict(now());
      }
      this.#recordVersion += 1;
      this.#record = {
        annotations: action.annotations,
        resourceVersion: `${this.#recordVersion}`,
        uid: 'uid-1',
      };
    }
    const stored = this.#record;
    return (membership) => membership.handleRecord(stored, now());
  }

  #noteRemoval({ peer, node }: { peer: string; node: string }, agent: Agent): void {
    const takers = this.removals.get(peer) ?? [];
    if (process.env['SIM_TRACE'] !== undefined)
      console.log(`${this.world.nowMs} REMOVED ${peer} by ${agent.host.name}`);
    takers.push(formatPeerName(agent.host.name));
    this.removals.set(peer, takers);
    assert.ok(
      !this.nodes.has(node) || node === agent.node,
      `${peer} was removed although ${node} is in the cluster`,
    );
  }
}
