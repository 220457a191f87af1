/**
 * Simulates Kubernetes nodes joining and leaving in random order. Another node must reclaim each
 * departed node's addresses, and the ring must stay consistent throughout. A machine that is
 * replaced under the same name must be removed from the mesh, even if it keeps running.
 *
 * @suite release
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseIpv4Cidr } from '../../../lib/core/numeric-ipv4.ts';
import { formatPeerName, type PeerName } from '../../../lib/core/peer-name.ts';
import { ClusterWorld } from '../world/cluster-world.ts';
import { expectNoLeakedAddresses } from '../world/ipam-final.ts';
import type { IpamHost } from '../world/ipam-host.ts';
import { IpamWorld } from '../world/ipam-world.ts';
import { forSeeds, type SeededRandom } from '../world/seeded-random.ts';

const MINUTE = 60_000;
/** Total number of nodes that join during a run. */
const NODES = 50;
const FIRST = 3;
/** Maximum number of nodes in the cluster at the same time. */
const MAX_CONCURRENT_NODES = 20;

interface Member {
  readonly node: string;
  readonly host: IpamHost;
}

class ClusterScenario {
  readonly cluster: ClusterWorld;
  readonly world: IpamWorld;
  readonly random: SeededRandom;
  readonly members: Member[] = [];
  readonly gone: PeerName[] = [];
  /** Machines that have kept running after another machine took their node name. */
  readonly replaced: IpamHost[] = [];
  #joined = FIRST;

  constructor(random: SeededRandom) {
    this.random = random;
    this.world = new IpamWorld(
      {
        hosts: FIRST,
        universe: parseIpv4Cidr('10.32.0.0/24'),
        init: () => ({ mode: 'consensus', peers: FIRST }),
        reclaimAfterMs: null,
        loss: random.pick([0, 0.02]),
        maxDelayMs: random.pick([50, 500]),
      },
      random,
    );
    this.cluster = new ClusterWorld(this.world, random);
    this.cluster.failures = random.pick([0, 0.05, 0.2]);
    for (const host of this.world.hosts) this.#enter(`node-${host.name}`, host);
    for (const { host } of this.members) host.allocate();
    this.world.run(MINUTE);
  }

  get isComplete(): boolean {
    return this.#joined === NODES;
  }

  join(): void {
    if (this.members.length >= MAX_CONCURRENT_NODES || this.isComplete) return;
    this.#joined += 1;
    const name = this.#joined as PeerName;
    const reused = this.random.chance(0.3) ? this.random.pick(this.members) : null;
    if (reused === null) {
      this.#enter(`node-${name}`, this.world.join(name));
      return;
    }
    // A reinstalled or new machine takes over a node name, with or without a new Node object.
    this.#drop(reused);
    if (this.random.chance(0.7)) this.cluster.createNode(reused.node);
    if (reused.host.isUp && this.cluster.isListed(reused.host) && this.random.chance(0.6)) {
      this.replaced.push(reused.host);
      this.cluster.markReplaced(reused.host);
      this.#killOnceEvicted(reused.host);
    } else this.world.kill(reused.host);
    this.#enter(reused.node, this.world.join(name));
  }

  /** Recreates the Node object of a running machine, as a restart of its kubelet would. */
  registerAgain(): void {
    this.cluster.createNode(this.random.pick(this.members).node);
  }

  leave(): void {
    if (this.members.length <= FIRST) return;
    const member = this.random.pick(this.members);
    this.#drop(member);
    // The operator may delete the Node object before or after the machine shuts down.
    const nodeFirst = this.random.chance(0.5);
    const endMachine = (): void => {
      this.cluster.stopAgent(member.host);
      this.world.kill(member.host);
    };
    if (nodeFirst) this.cluster.removeNode(member.node);
    else endMachine();
    this.world.after(this.random.float() * MINUTE, () => {
      if (nodeFirst) endMachine();
      else this.cluster.removeNode(member.node);
    });
  }

  /** Stops a random node and restarts it within a minute. The node stays in the cluster. */
  restart(): void {
    const { host, node } = this.random.pick(this.members);
    if (!host.isUp) return;
    this.cluster.stopAgent(host);
    this.world.stop(host);
    this.world.after(this.random.float() * MINUTE, () => {
      if (host.dead) return;
      this.world.start(host);
      this.cluster.startAgent(node, host);
    });
  }

  work(): void {
    const { host } = this.random.pick(this.members);
    if (!this.cluster.isListed(host)) return;
    const workloads = [...host.workloads.values()];
    if (workloads.length < 6 || this.random.chance(0.5)) host.allocate();
    else host.release(this.random.pick(workloads));
  }

  /** Disconnects a host when it is removed from the mesh, which the allocators cannot do here. */
  #killOnceEvicted(host: IpamHost): void {
    if (this.cluster.evicted.has(formatPeerName(host.name))) this.world.kill(host);
    else this.world.after(1_000, () => this.#killOnceEvicted(host));
  }

  #enter(node: string, host: IpamHost): void {
    this.members.push({ node, host });
    if (!this.cluster.nodes.has(node)) this.cluster.createNode(node);
    this.cluster.startAgent(node, host);
  }

  #drop(member: Member): void {
    this.members.splice(this.members.indexOf(member), 1);
    this.gone.push(member.host.name);
  }
}

function runScenario(random: SeededRandom): ClusterScenario {
  const scenario = new ClusterScenario(random);
  while (!scenario.isComplete) {
    const roll = random.float();
    if (roll < 0.35) scenario.join();
    else if (roll < 0.6) scenario.leave();
    else if (roll < 0.65) scenario.restart();
    else if (roll < 0.7) scenario.registerAgain();
    for (let i = 0; i < 3; i++) scenario.work();
    scenario.world.run(random.pick([200, 2_000, 20_000]));
  }
  return scenario;
}

test(`addresses of departed nodes are reclaimed exactly once as ${NODES} nodes join and leave`, (t) => {
  let most = 0;
  forSeeds(90_000, 3, (random) => {
    const scenario = runScenario(random);
    const { cluster, world } = scenario;
    cluster.failures = 0;
    // Run for longer than the longest interval between polls of the peer list.
    for (let minute = 0; minute < 30; minute++) {
      const before = cluster.requests;
      world.run(MINUTE, 15_000);
      most = Math.max(most, (cluster.requests - before) / scenario.members.length);
    }
    if (process.env['SIM_TRACE'] !== undefined) console.log(cluster.describe());
    const living = scenario.members.map(({ host }) => formatPeerName(host.name)).sort();
    assert.deepEqual([...cluster.peers].sort(), living, 'the peer list matches the live nodes');
    assert.ok(scenario.replaced.length > 0);
    for (const { name, dead } of scenario.replaced) assert.ok(dead, `host${name} was not removed`);
    assert.deepEqual(
      living.filter((peer) => cluster.evicted.has(peer)),
      [],
      'live nodes are kept',
    );
    for (const peer of scenario.gone) {
      const takers = cluster.removals.get(formatPeerName(peer)) ?? [];
      const many = `${formatPeerName(peer)} was taken over by ${takers.join()}`;
      // If a node is deleted before it records a takeover, another node repeats the takeover.
      const gone = new Set(scenario.gone.map(formatPeerName));
      assert.ok(
        takers.slice(0, -1).every((taker) => gone.has(taker)),
        many,
      );
    }
    const owners = new Set(world.up.flatMap((host) => host.status().owners.map((o) => o.peer)));
    for (const peer of scenario.gone)
      assert.ok(!owners.has(peer), `host${peer} still owns a range`);
    expectNoLeakedAddresses(world);
  });
  t.diagnostic(`at most ${most.toFixed(1)} requests per minute per node in steady state`);
  assert.ok(most < 20);
});
