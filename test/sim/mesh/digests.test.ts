/**
 * Checks that digest comparison makes routers converge after lost updates, including in meshes with
 * legacy peers.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { GossipSender } from '../../../mesh/gossip/gossip-channel.ts';
import { isConverged } from '../world/expect.ts';
import { type FullHost, makeFullHost } from '../world/machines.ts';
import { forSeeds, type SeededRandom } from '../world/seeded-random.ts';
import { SimNetwork } from '../world/sim-network.ts';
import type { SimNode } from '../world/sim-node.ts';

const MINUTE = 60_000;
const CHECK_MS = 5_000;
/** Options for a node that acts as a legacy peer and so does not support digests. */
const LEGACY = { maxVersion: 2 } as const;

/**
 * Makes the router drop outgoing updates whenever `isLost` returns true. This affects the record
 * store and any channel registered later.
 */
function dropUpdates({ mesh }: SimNode, isLost: () => boolean): void {
  const lossy = (sender: GossipSender): GossipSender => ({
    unicast: (to, payload) => sender.unicast(to, payload),
    broadcast: (data) => {
      if (!isLost()) sender.broadcast(data);
    },
    sendToRandomNeighbours: (data) => {
      if (!isLost()) sender.sendToRandomNeighbours(data);
    },
  });
  const register = mesh.registerChannel.bind(mesh);
  mesh.registerChannel = (channel) => lossy(register(channel));
  mesh.records.sender = lossy(mesh.records.sender);
}

function start(
  network: SimNetwork,
  count: number,
  legacyFraction: number,
  isLost = () => false,
): FullHost[] {
  const { random } = network;
  const hosts = Array.from({ length: count }, (_, i) => {
    const kind = random.chance(legacyFraction) ? LEGACY : {};
    const node = network.addNode({ name: (i + 1) as PeerName, channels: [], ...kind });
    dropUpdates(node, isLost);
    return makeFullHost(node);
  });
  for (let i = 1; i < count; i++) {
    const { node } = hosts[random.below(i)] as FullHost;
    hosts[i]?.node.connect([node]);
  }
  return hosts;
}

/** Returns a host's DNS names and IPAM ring digest as a string for comparison. */
function replicatedState({ names, allocator }: FullHost): string {
  const entries = [...names.table.all()]
    .filter(({ tombstone }) => tombstone === 0)
    .map(({ hostname, data, version }) => `${hostname} ${data} ${version}`);
  return `${entries.sort().join()} ${allocator.machine.digestSync.digests().get(0)}`;
}

function agree(hosts: readonly FullHost[]): boolean {
  const known = replicatedState(hosts[0] as FullHost);
  return (
    isConverged(hosts.map(({ node }) => node)) && hosts.every((h) => replicatedState(h) === known)
  );
}

/** Runs until all hosts agree. Polls less often than `runUntil` because the comparison is slow. */
function expectAgreement(
  network: SimNetwork,
  hosts: readonly FullHost[],
  limitMs: number,
  what: string,
): void {
  const endMs = network.nowMs + limitMs;
  while (!agree(hosts)) {
    assert.ok(
      network.nowMs < endMs,
      `${what}: timed out\n${hosts.map(replicatedState).join('\n')}`,
    );
    network.run(CHECK_MS);
  }
}

function change(random: SeededRandom, hosts: readonly FullHost[], step: number): void {
  const { names, node } = random.pick(hosts);
  const data = `10.40.0.${step}`;
  if (random.chance(0.3)) names.remove({ containerId: `c${random.below(step + 1)}` });
  else names.register(`n${random.below(4)}.weave.local.`, `c${step}`, { type: 'A', data });
  random.pick(hosts).allocator.allocate(`w${step}-${node.name}`);
}

test('a periodic digest comparison recovers gossip updates that were lost', () => {
  forSeeds(6000, 2, (random) => {
    const network = new SimNetwork(random);
    let isLossy = false;
    const hosts = start(network, 7, 0, () => isLossy && random.chance(0.7));
    expectAgreement(network, hosts, 2 * MINUTE, 'agreement at the start');
    isLossy = true;
    for (let step = 0; step < 12; step++) {
      change(random, hosts, step);
      network.run(random.below(5_000));
    }
    expectAgreement(network, hosts, 5 * MINUTE, 'agreement');
  });
});

test('legacy and v3 peers converge after making changes during a partition', () => {
  forSeeds(6100, 2, (random) => {
    const network = new SimNetwork(random);
    const hosts = start(network, 8, 0.4);
    expectAgreement(network, hosts, 2 * MINUTE, 'agreement at the start');
    const nodes = hosts.map(({ node }) => node);
    network.partition(nodes.slice(0, 3), nodes.slice(3));
    for (let step = 0; step < 8; step++) change(random, hosts, step);
    network.run(3 * MINUTE);
    network.heal();
    expectAgreement(network, hosts, 15 * MINUTE, 'agreement after the partition');
  });
});
