/**
 * Simulates a Kubernetes cluster around a network of allocators. The API server stores the nodes
 * and the peer list. It responds late, drops requests, and sometimes loses the response to a
 * successful write. Each host runs the address reclaim state machine and sees the node list with
 * its own delay.
 */
import assert from 'node:assert/strict';
import { formatPeerName, parsePeerName } from '../../../core/peer-name.js';
import {
  AddressRangeReclaimer,
  type AddressReclaimAction,
  type StoredClusterRecord,
} from '../../../kubernetes/node/address-range-reclaimer.js';
import { decodeClusterRecord } from '../../../kubernetes/node/cluster-record.js';
import type { IpamHost } from './ipam-host.js';
import type { IpamWorld } from './ipam-world.js';
import type { SeededRandom } from './seeded-random.js';

const MAX_LATENCY_MS = 500;
const MAX_LAG_MS = 3_000;

interface Agent {
  readonly node: string;
  readonly host: IpamHost;
  readonly membership: AddressRangeReclaimer;
  /** Version of the latest node list that this agent has seen. */
  version: number;
}

export class ClusterWorld {
  readonly world: IpamWorld;
  readonly #random: SeededRandom;
  readonly #agents = new Map<IpamHost, Agent>();
  readonly nodes = new Set<string>();
  #nodesVersion = 0;
  #record: StoredClusterRecord | null = null;
  #recordVersion = 0;
  /** Fraction of API requests that fail, either before or after taking effect. */
  failures = 0;
  requests = 0;
  /** The hosts that took over each peer's ranges, in order. */
  readonly removals = new Map<string, string[]>();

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
    return [JSON.stringify(this.#record), [...this.nodes].join(), ...problems].join('\n');
  }

  /**
   * Returns whether the host is in the peer list, which it must be before it allocates addresses.
   */
  isListed(host: IpamHost): boolean {
    return (this.#agents.get(host)?.membership.listedInClusterUid ?? null) !== null;
  }

  addNode(node: string, host: IpamHost): void {
    this.nodes.add(node);
    this.#publishNodes();
    this.startAgent(node, host);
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
    const agent: Agent = { node, host, membership, version: -1 };
    this.#agents.set(host, agent);
    this.#listLater(agent);
    this.#run(agent);
  }

  stopAgent(host: IpamHost): void {
    this.#agents.delete(host);
  }

  #publishNodes(): void {
    this.#nodesVersion += 1;
    for (const agent of this.#agents.values()) this.#listLater(agent);
  }

  #listLater(agent: Agent): void {
    const version = this.#nodesVersion;
    const nodes = new Set(this.nodes);
    this.world.after(this.#random.float() * MAX_LAG_MS, () => {
      if (!this.#isRunning(agent) || version < agent.version) return;
      agent.version = version;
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
    const dueMs = (membership.nextTimeout()?.atMs ?? 0) - this.world.nowMs;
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
      const exists = this.nodes.has(action.node);
      return (membership) => membership.handleNodeLookup(exists, now());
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
