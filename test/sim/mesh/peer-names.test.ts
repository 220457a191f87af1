/**
 * Tests peer name collisions caused by cloned disks, restored backups, restarts and partitions. One
 * host must keep the name, and the existing owner must not be disrupted.
 *
 * @suite release
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { formatProblem } from '../../../lib/core/problem.ts';
import { NetworkMembership } from '../../../mesh/members/network-membership.ts';
import { hostKeyOf, networkPassword } from '../../support/members.ts';
import { converge, isConverged, isFullMesh } from '../world/expect.ts';
import { forSeeds, SeededRandom } from '../world/seeded-random.ts';
import { SimNetwork } from '../world/sim-network.ts';
import { COPIED_HOST, NEW_HOST, type SimNode, type SimNodeOptions } from '../world/sim-node.ts';

const MINUTE = 60_000;
const COPY_IP = '10.0.9.1';
const PASSWORD = encodeUtf8('wfvAwt7sj');

/**
 * Creates a network. Half of the networks have a password, so that clones must prove that they have
 * the host key.
 */
const newNetwork = (random: SeededRandom): SimNetwork =>
  new SimNetwork(random, { password: random.chance(0.5) ? PASSWORD : null });

/** Creates a converged mesh that has been running for a minute. */
function mesh(
  random: SeededRandom,
  count: number,
  options: Partial<SimNodeOptions> = {},
): { network: SimNetwork; nodes: SimNode[] } {
  const network = newNetwork(random);
  const nodes = network.addNodes(count, options);
  for (const [i, node] of nodes.entries()) if (i > 0) node.connect([nodes[i - 1] as SimNode]);
  converge(network, nodes, MINUTE);
  network.run(MINUTE);
  return { network, nodes };
}

const copyOf = (network: SimNetwork, node: SimNode, ip = COPY_IP): SimNode =>
  network.addNode({ name: node.name, ...COPIED_HOST }, ip);

/**
 * Returns the membership state of a separately installed host with the same name but a different
 * key.
 */
function withOtherKey({ name }: Pick<SimNode, 'name'>, key = 99): NetworkMembership {
  const options = { hostKey: hostKeyOf(key as PeerName), password: networkPassword(PASSWORD) };
  return new NetworkMembership(
    { name, ...options },
    { random: new SeededRandom(key), wallMs: () => 0 },
  );
}

/**
 * Returns each node's topology version and connection IDs, which would change if a clone disrupted
 * it.
 */
const snapshot = (nodes: readonly SimNode[]): string =>
  nodes
    .map(({ mesh, sockets }) => `${mesh.topology.self.version} ${[...sockets.keys()].join()}`)
    .join(';');

test('a clone of a running host is refused, and the error names the host that already uses its peer name', () => {
  forSeeds(7000, 12, (random) => {
    const { network, nodes } = mesh(random, 2 + random.below(5));
    const [owner, ...others] = nodes as [SimNode, ...SimNode[]];
    const before = snapshot(nodes);
    const copy = copyOf(network, owner);
    copy.connect(random.chance(0.5) ? others : [random.pick(others)]);
    network.runUntil(() => copy.lostTo !== null, 1_000, 'the clone to give up the name');
    assert.equal(copy.lostTo?.nickname, `host${owner.name}`);
    assert.match(copy.lostTo?.address ?? '', /^10\.0\.0\.1:/);
    network.run(MINUTE);
    assert.equal(snapshot(nodes), before, 'no link and no session has changed');
    assert.equal(owner.lostTo, null);
  });
});

test('a slow host keeps its peer name when a clone with the same key and password connects', () => {
  forSeeds(7050, 6, (random) => {
    let lagMs = 0;
    const { network, nodes } = mesh(random, 4, { password: PASSWORD, lagMs: () => lagMs });
    const [owner, ...others] = nodes as [SimNode, ...SimNode[]];
    lagMs = random.below(1_500);
    const copy = network.addNode({ name: owner.name, password: PASSWORD, ...COPIED_HOST }, COPY_IP);
    copy.connect(others);
    network.runUntil(() => copy.lostTo !== null, 20_000, 'the clone to give up the name');
    lagMs = 0;
    network.run(MINUTE);
    assert.equal(owner.lostTo, null);
    assert.ok(isFullMesh(nodes));
  });
});

test('a clone must give up its peer name whether it dials the original host or a distant peer', () => {
  forSeeds(7100, 20, (random) => {
    const { network, nodes } = mesh(random, 4, { discovery: false });
    const [owner] = nodes as [SimNode];
    const before = snapshot(nodes);
    const copy = copyOf(network, owner);
    copy.connect([random.pick([owner, nodes[3] as SimNode])]);
    network.runUntil(() => copy.lostTo !== null, 1_000, 'the clone to give up the name');
    network.run(MINUTE);
    assert.equal(snapshot(nodes), before);
  });
});

test('when two standalone hosts share a peer name, the one with the longer uptime keeps it', () => {
  forSeeds(7200, 10, (random) => {
    const network = newNetwork(random);
    const older = network.addNode({ name: 1 as PeerName });
    network.run(random.below(10 * MINUTE));
    const younger = copyOf(network, older);
    network.run(3_000 + random.below(10_000));
    const [dialer, listener] = random.chance(0.5) ? [older, younger] : [younger, older];
    dialer.connect([listener]);
    const loser = network.nowMs > 20_000 ? younger : null;
    network.runUntil(
      () => older.lostTo !== null || younger.lostTo !== null,
      5_000,
      'one host to give up the name',
    );
    network.run(MINUTE);
    assert.equal([older, younger].filter(({ lostTo }) => lostTo !== null).length, 1);
    if (loser !== null) assert.notEqual(loser.lostTo, null);
  });
});

test('a peer name collision is resolved when one of the hosts supports only protocol 2', () => {
  forSeeds(7230, 10, (random) => {
    const network = newNetwork(random);
    const name = 1 as PeerName;
    const isOldFirst = random.chance(0.5);
    const first = network.addNode({ name, ...NEW_HOST, maxVersion: isOldFirst ? 2 : 3 });
    network.run(3 * MINUTE);
    const second = network.addNode({ name, ...NEW_HOST, maxVersion: isOldFirst ? 3 : 2 }, COPY_IP);
    network.run(MINUTE + random.below(5 * MINUTE));
    first.connect([second]);
    network.run(MINUTE);
    assert.equal([first, second].filter(({ lostTo }) => lostTo !== null).length, 1);
  });
});

test('a VM cloned from a memory snapshot gives up its peer name, and the original VM keeps it', () => {
  forSeeds(7250, 10, (random) => {
    const { network, nodes } = mesh(random, 3);
    const [original, ...others] = nodes as [SimNode, ...SimNode[]];
    const { uid } = original.mesh.topology.self;
    const copy = network.addNode({ name: original.name, uid, ...COPIED_HOST }, COPY_IP);
    copy.input((nowMs) => copy.mesh.handleCloned(nowMs));
    copy.connect(others);
    network.runUntil(() => copy.lostTo !== null, 1_000, 'the clone to give up the name');
    network.run(MINUTE);
    assert.equal(original.lostTo, null);
    assert.ok(isFullMesh(nodes));
  });
});

test('a restarted host regains its peer name immediately, even if neighbours have stale state', () => {
  forSeeds(7300, 10, (random) => {
    const { network, nodes } = mesh(random, 2 + random.below(5));
    const [, ...others] = nodes as [SimNode, ...SimNode[]];
    let [host] = nodes as [SimNode];
    for (let round = 0; round < 4; round++) {
      host = network.restart(host);
      host.connect(others);
      const isBack = (): boolean => isFullMesh([host, ...others]);
      network.runUntil(isBack, 2_000, 'all connections restored');
      network.run(random.below(3_000));
      assert.equal(host.lostTo, null);
    }
    converge(network, [host, ...others], MINUTE);
  });
});

test('a host restored from backup takes over the peer name of a host that lost power', () => {
  forSeeds(7400, 10, (random) => {
    const { network, nodes } = mesh(random, 2 + random.below(4));
    const [dead, ...others] = nodes as [SimNode, ...SimNode[]];
    dead.losePower();
    const restored = copyOf(network, dead);
    restored.connect(others);
    network.runUntil(() => isFullMesh([restored, ...others]), 5_000, 'all connections restored');
    network.run(MINUTE);
    assert.equal(restored.lostTo, null);
  });
});

test('a clone gives up its duplicate peer name within 15 s, even if only legacy peers connect it to the original host', () => {
  forSeeds(7500, 20, (random) => {
    const network = newNetwork(random);
    const original = { maxVersion: 2, discovery: false } as const;
    const [a, b] = network.addNodes(2, original) as [SimNode, SimNode];
    const owner = network.addNode({ name: 9 as PeerName, discovery: false });
    a.connect([b]);
    owner.connect([a]);
    converge(network, [a, b, owner], MINUTE);
    network.run(MINUTE);
    const copy = network.addNode({ name: owner.name, discovery: false, ...COPIED_HOST }, COPY_IP);
    copy.connect([b]);
    network.runUntil(() => copy.lostTo !== null, 15_000, 'the clone to give up the name');
    network.run(MINUTE);
    assert.equal(owner.lostTo, null);
    assert.ok(isConverged([a, b, owner]), network.describe());
  });
});

test('the original host keeps its peer name when it and its clone connect to the same legacy peer', () => {
  forSeeds(7560, 10, (random) => {
    const network = newNetwork(random);
    const hub = network.addNode({ name: 1 as PeerName, maxVersion: 2, discovery: false });
    const owner = network.addNode({ name: 9 as PeerName, discovery: false });
    owner.connect([hub]);
    converge(network, [hub, owner], MINUTE);
    network.run(15 * MINUTE);
    const copy = network.addNode({ name: owner.name, discovery: false, ...COPIED_HOST }, COPY_IP);
    copy.connect([hub]);
    network.run(10 * MINUTE);
    assert.equal(owner.lostTo, null);
    converge(network, [hub, owner], MINUTE);
    const isRefused = copy.status().connections.every(({ state }) => state !== 'established');
    assert.ok(copy.lostTo !== null || isRefused, 'the clone has no connection');
  });
});

test('exactly one of several clones that start simultaneously keeps the peer name', () => {
  forSeeds(7580, 10, (random) => {
    const { network, nodes } = mesh(random, 4);
    const name = 9 as PeerName;
    const copies = [1, 2, 3].map((i) => network.addNode({ name, ...COPIED_HOST }, `10.0.9.${i}`));
    for (const copy of copies) copy.connect([random.pick(nodes), random.pick(copies)]);
    const owners = (): SimNode[] => copies.filter(({ lostTo }) => lostTo === null);
    network.runUntil(() => owners().length === 1, 30_000, 'a single owner of the name');
    converge(network, [...nodes, ...owners()], MINUTE);
  });
});

test('a clone started during a partition gives up its peer name when the partition heals', () => {
  forSeeds(7600, 8, (random) => {
    const { network, nodes } = mesh(random, 6);
    const [owner, ...others] = nodes as [SimNode, ...SimNode[]];
    const left = others.slice(0, 2);
    const right = others.slice(2);
    network.partition([owner, ...left], right);
    network.run(3 * MINUTE);
    const copy = copyOf(network, owner);
    network.partition([copy], [owner, ...left]);
    copy.connect(right);
    network.run(MINUTE + random.below(10 * MINUTE));
    assert.equal(copy.lostTo, null);
    network.heal();
    network.runUntil(() => copy.lostTo !== null, 2 * MINUTE, 'the clone to give up the name');
    network.run(MINUTE);
    assert.equal(owner.lostTo, null);
    converge(network, nodes, 5 * MINUTE);
  });
});

test('a new host gives up its peer name within 30 s if a running host with a different key already uses it', () => {
  forSeeds(7610, 6, (random) => {
    const { network, nodes } = mesh(random, 4, { password: PASSWORD });
    const [owner, ...others] = nodes as [SimNode, ...SimNode[]];
    const newcomer = network.addNode(
      { ...NEW_HOST, name: owner.name, members: withOtherKey(owner) },
      COPY_IP,
    );
    newcomer.connect(random.chance(0.5) ? others : [random.pick(nodes)]);
    network.runUntil(() => newcomer.lostTo !== null, 30_000, 'the newcomer to give up the name');
    network.run(MINUTE);
    assert.equal(owner.lostTo, null);
    assert.ok(isFullMesh(nodes));
  });
});

test('a reinstalled host regains its peer name within 15 s, before its old connections time out', () => {
  forSeeds(7615, 6, (random) => {
    // Use a chain, so that most peers learn of the reinstalled host indirectly.
    const { network, nodes } = mesh(random, 6, { password: PASSWORD, discovery: false });
    const [dead, ...others] = nodes as [SimNode, ...SimNode[]];
    dead.losePower();
    const again = network.addNode(
      { name: dead.name, members: withOtherKey(dead), discovery: false },
      COPY_IP,
    );
    again.connect([others[0] as SimNode]);
    const { uid } = again.mesh.topology.self;
    const knows = ({ mesh }: SimNode): boolean => mesh.topology.peers.get(again.name)?.uid === uid;
    network.runUntil(() => others.every(knows), 15_000, 'the restarted peer in all topologies');
    converge(network, [again, ...others], MINUTE);
    assert.equal(again.lostTo, null);
  });
});

test('when several new hosts with different keys use the same peer name, at most one keeps it', () => {
  forSeeds(7617, 10, (random) => {
    const { network, nodes } = mesh(random, 4, { password: PASSWORD });
    const name = 9 as PeerName;
    const clones = [1, 2, 3].map((i) =>
      network.addNode(
        { name, members: withOtherKey({ name }, 90 + i), ...NEW_HOST },
        `10.0.9.${i}`,
      ),
    );
    for (const clone of clones) clone.connect([random.pick(nodes)]);
    const owners = (): SimNode[] => clones.filter(({ lostTo }) => lostTo === null);
    network.runUntil(() => owners().length <= 1, 30_000, 'a single owner of the name');
    // In about 2% of runs, every host gives up the name. That is acceptable, because each then
    // picks a new name.
    network.run(MINUTE);
    converge(network, [...nodes, ...owners()], MINUTE);
  });
});

test('if two long-running hosts have the same peer name, only one keeps it after a partition heals', () => {
  forSeeds(7620, 3, (random) => {
    const { network, nodes } = mesh(random, 5, { password: PASSWORD });
    const [owner, ...others] = nodes as [SimNode, ...SimNode[]];
    const left = others.slice(0, 2);
    const right = others.slice(2);
    network.partition([owner, ...left], right);
    const other = network.addNode({ name: owner.name, members: withOtherKey(owner) }, COPY_IP);
    network.partition([other], [owner, ...left]);
    other.connect(right);
    network.run(30 * MINUTE);
    network.heal();
    const owners = (): SimNode[] => [owner, other].filter(({ lostTo }) => lostTo === null);
    network.runUntil(() => owners().length < 2, 3 * MINUTE, 'one host to give up the name');
    converge(network, [...others, ...owners()], 5 * MINUTE);
    assert.equal(owners().length, 1);
  });
});

test('when a partition heals, a host reclaims its peer name from its clone', () => {
  forSeeds(7650, 8, (random) => {
    const { network, nodes } = mesh(random, 4);
    const [owner, ...others] = nodes as [SimNode, ...SimNode[]];
    network.partition([owner], others);
    network.run(3 * MINUTE);
    const copy = copyOf(network, owner);
    network.partition([copy], [owner]);
    copy.connect(others);
    network.run(MINUTE);
    assert.equal(copy.lostTo, null);
    network.heal();
    network.runUntil(() => copy.lostTo !== null, MINUTE, 'the clone to give up the name');
    assert.equal(owner.lostTo, null);
    converge(network, nodes, 5 * MINUTE);
  });
});

test('peer names end up unique after a random sequence of host cloning, restarts and partitions', () => {
  forSeeds(7700, 30, (random) => {
    const network = newNetwork(random);
    const others = network.addNodes(5);
    for (const node of others) node.connect(others);
    const name = 9 as PeerName;
    let hosts = [network.addNode({ name }, '10.0.9.0')];
    hosts[0]?.connect(others);
    for (let i = 1; i <= 12; i++) {
      network.run(random.below(15_000));
      const chosen = random.pick(hosts);
      const kind = random.below(5);
      if (kind === 0) network.partition([chosen], others.slice(random.below(others.length)));
      else if (kind === 1) network.heal();
      else if (kind === 2) {
        const again = network.restart(chosen, chosen.ip === '10.0.9.0' ? {} : COPIED_HOST);
        again.connect(others);
        hosts = hosts.map((host) => (host === chosen ? again : host));
      } else {
        const copy = network.addNode({ name, ...COPIED_HOST }, `10.0.9.${i}`);
        copy.connect([random.pick(others), random.pick(hosts)]);
        hosts.push(copy);
      }
      hosts = hosts.filter(({ lostTo }) => lostTo === null);
      assert.ok(hosts.length > 0, 'a host has the name');
    }
    network.heal();
    const owners = (): SimNode[] => hosts.filter(({ lostTo }) => lostTo === null);
    network.runUntil(() => owners().length === 1, 10 * MINUTE, 'a single owner of the name');
    converge(network, [...others, ...owners()], 10 * MINUTE);
  });
});

test('two connected hosts with one key and no local evidence both keep it, warn and stop allocating', () => {
  forSeeds(7800, 3, (random) => {
    const { network, nodes } = mesh(random, 3, { password: PASSWORD, discovery: false });
    const [owner, left, right] = nodes as [SimNode, SimNode, SimNode];
    network.partition([owner, left], [right]);
    network.run(3 * MINUTE);
    const copy = network.addNode(
      { name: owner.name, password: PASSWORD, discovery: false },
      COPY_IP,
    );
    copy.connect([right]);
    network.run(MINUTE);
    network.heal();
    network.run(MINUTE);
    for (let second = 0; second < 300; second++) {
      network.run(1_000);
      for (const host of [owner, copy]) {
        assert.ok(host.lostTo === null && host.mesh.mayHaveNameConflict(network.nowMs));
        assert.match(host.status().warnings.map(formatProblem).join(), /peer name and host key/);
      }
    }
    copy.kill();
    network.run(3 * MINUTE);
    assert.deepEqual(owner.status().warnings, []);
  });
});
