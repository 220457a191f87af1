/**
 * Tests `weave remove` in simulated meshes. The removed host must be disconnected within seconds
 * and must not be able to rejoin.
 *
 * @suite release
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { StoredMembershipState } from '../../../mesh/members/membership-types.ts';
import { NetworkMembership } from '../../../mesh/members/network-membership.ts';
import { hostKeyOf, networkPassword, removeHosts } from '../../support/members.ts';
import { converge, isFullMesh } from '../world/expect.ts';
import { forSeeds, type SeededRandom } from '../world/seeded-random.ts';
import { SimNetwork } from '../world/sim-network.ts';
import type { SimNode } from '../world/sim-node.ts';

const MINUTE = 60_000;
const PASSWORD = encodeUtf8('wfvAwt7sj');

interface Host {
  readonly node: SimNode;
  readonly members: NetworkMembership;
}

function membersOf(
  name: PeerName,
  network: SimNetwork,
  state?: StoredMembershipState,
): NetworkMembership {
  const { random, hostKeys } = network;
  const options = { name, hostKey: hostKeyOf(name), password: networkPassword(PASSWORD) };
  return new NetworkMembership(
    { ...options, state: state ?? null },
    { random, wallMs: () => 0, verifySignature: hostKeys.isSigned },
  );
}

function mesh(random: SeededRandom, count: number): { network: SimNetwork; hosts: Host[] } {
  const network = new SimNetwork(random, { blockProbability: 0 });
  const hosts = Array.from({ length: count }, (_, i): Host => {
    const name = (i + 1) as PeerName;
    const members = membersOf(name, network);
    return { members, node: network.addNode({ name, members }) };
  });
  const [first] = hosts as [Host];
  for (const { node } of hosts.slice(1)) node.connect([first.node]);
  const nodes = hosts.map(({ node }) => node);
  network.runUntil(() => isFullMesh(nodes), MINUTE, 'a full mesh');
  converge(network, nodes, MINUTE);
  network.run(MINUTE);
  return { network, hosts };
}

const isGone = ({ node }: Host, { mesh: { topology } }: SimNode): boolean =>
  !topology.peers.has(node.name);

/** Restarts a compromised host with all of its state, including its password and key. */
function startCopy(network: SimNetwork, stolen: Host, hosts: readonly Host[]): SimNode {
  const { name } = stolen.node;
  const members = membersOf(name, network, stolen.members.state());
  const copy = network.restart(stolen.node, { members });
  copy.connect(hosts.map(({ node }) => node));
  return copy;
}

test('a removed host is disconnected from all peers within 5 s and cannot rejoin', (t) => {
  forSeeds(8100, 3, (random) => {
    const { network, hosts } = mesh(random, 20);
    const stolen = hosts.pop() as Host;
    const before = network.nowMs;
    removeHosts(random.pick(hosts).members, [stolen.node.name]);
    const isOver = (): boolean => hosts.every(({ node }) => isGone(stolen, node));
    network.runUntil(isOver, 5_000, 'all peers to drop the host');
    t.diagnostic(`gone after ${network.nowMs - before} ms`);
    const copy = startCopy(network, stolen, hosts);
    for (let i = 0; i < 100; i++) {
      network.run(MINUTE / 10);
      assert.ok(isOver(), 'the clone was admitted');
    }
    const codes = copy.status().connections.map(({ lastError }) => lastError?.code);
    assert.ok(codes.length >= 19 && codes.every((code) => code === 'removed'), codes.join());
    assert.ok(isFullMesh(hosts.map(({ node }) => node)), 'the other hosts stay fully connected');
  });
});

test('a clone of a running member cannot obtain the password that is rotated when a host is removed', () => {
  forSeeds(8150, 6, (random) => {
    const { network, hosts } = mesh(random, 5);
    const [remover, member, attacker, ...others] = hosts as [Host, Host, Host, ...Host[]];
    const { name } = member.node;
    const stolen = membersOf(name, network, member.members.state());
    removeHosts(remover.members, [attacker.node.name]);
    attacker.node.kill();
    network.run(random.below(MINUTE));
    const newest = remover.members.password();
    const copy = network.addNode({ name, members: stolen }, '10.0.9.1');
    copy.connect([remover, member, ...others].map(({ node }) => node));
    for (let i = 0; i < 60; i++) {
      network.run(1_000);
      assert.notEqual(stolen.password(), newest, 'the removed host learned the new password');
    }
    assert.equal(member.node.lostTo, null);
    assert.ok(isFullMesh([remover, member, ...others].map(({ node }) => node)));
  });
});

test('a host removed on one side of a partition is disconnected everywhere when the partition heals', () => {
  forSeeds(8200, 4, (random) => {
    const { network, hosts } = mesh(random, 10);
    const stolen = hosts.pop() as Host;
    const nodes = hosts.map(({ node }) => node);
    const left = nodes.slice(0, 4);
    const right = [...nodes.slice(4), stolen.node];
    network.partition(left, right);
    network.run(3 * MINUTE);
    removeHosts((hosts[0] as Host).members, [stolen.node.name]);
    const copy = startCopy(network, stolen, hosts);
    network.run(MINUTE);
    assert.ok(
      nodes.slice(4).every((node) => !isGone(stolen, node)),
      'the host is still a member in the other partition',
    );
    network.heal();
    const isOver = (): boolean => isFullMesh(nodes) && nodes.every((node) => isGone(stolen, node));
    network.runUntil(isOver, 10 * MINUTE, 'the partitions to merge');
    network.run(10 * MINUTE);
    assert.ok(isOver());
    assert.equal(
      copy.status().connections.filter(({ state }) => state === 'established').length,
      0,
    );
  });
});

test('a member that was offline during a password rotation rejoins within a second', () => {
  forSeeds(8300, 4, (random) => {
    const { network, hosts } = mesh(random, 6);
    const off = hosts.pop() as Host;
    off.node.kill();
    network.run(MINUTE);
    hosts[1]?.members.prepareRotation().apply();
    network.run(MINUTE);
    const members = membersOf(off.node.name, network, off.members.state());
    const back = network.restart(off.node, { members });
    const nodes = hosts.map(({ node }) => node);
    back.connect(nodes);
    network.runUntil(() => isFullMesh([back, ...nodes]), 1_000, 'the host to be back');
    assert.equal(members.caKey, hosts[1]?.members.caKey);
    assert.equal(members.isAdmin, false);
  });
});
