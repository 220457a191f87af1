/**
 * Two hosts with one peer name, simulated: copies of a disk, restored backups, restarts, divided
 * networks. One of the two keeps the name, and whoever had it loses nothing.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { utf8 } from '../../core/bytes.js';
import type { PeerName } from '../../core/peer-name.js';
import { Members } from '../../mesh/members/members.js';
import { hostKeyOf, networkPassword } from '../support/members.js';
import { converge, isConverged, isFullMesh } from './world/expect.js';
import { forSeeds, SeededRandom } from './world/seeded-random.js';
import { SimNetwork } from './world/sim-network.js';
import type { SimNode, SimNodeOptions } from './world/sim-node.js';

const MINUTE = 60_000;
const COPY_IP = '10.0.9.1';
const PASSWORD = utf8('wfvAwt7sj');

/** Every other one has a password, so that copies have to prove that they are some. */
const newNetwork = (random: SeededRandom): SimNetwork =>
  new SimNetwork(random, { password: random.chance(0.5) ? PASSWORD : null });

/** A mesh in which everybody has run for a minute. */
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
  network.addNode({ name: node.name }, ip);

/** Of a host that was installed with the same name. */
function withOtherKey({ name }: Pick<SimNode, 'name'>, key = 99): Members {
  const options = { hostKey: hostKeyOf(key as PeerName), password: networkPassword(PASSWORD) };
  return new Members({ name, ...options }, { random: new SeededRandom(key), wallMs: () => 0 });
}

/** What a host would notice of another one that takes its place. */
const traces = (nodes: readonly SimNode[]): string =>
  nodes
    .map(({ mesh, sockets }) => `${mesh.topology.self.version} ${[...sockets.keys()].join()}`)
    .join(';');

test('a copy of a living host is refused before anybody sees it, and knows by whom', () => {
  forSeeds(7000, 12, (random) => {
    const { network, nodes } = mesh(random, 2 + random.below(5));
    const [holder, ...others] = nodes as [SimNode, ...SimNode[]];
    const before = traces(nodes);
    const copy = copyOf(network, holder);
    copy.connect(random.chance(0.5) ? others : [random.pick(others)]);
    network.runUntil(() => copy.lostTo !== null, 1_000, 'the copy to give up the name');
    assert.equal(copy.lostTo?.nickname, `host${holder.name}`);
    assert.match(copy.lostTo?.address ?? '', /^10\.0\.0\.1:/);
    network.run(MINUTE);
    assert.equal(traces(nodes), before, 'no link and no session has changed');
    assert.equal(holder.lostTo, null);
  });
});

test('a copy of the disk, key and password included, is told apart from a busy host', () => {
  forSeeds(7050, 6, (random) => {
    let lagMs = 0;
    const { network, nodes } = mesh(random, 4, { password: PASSWORD, lagMs: () => lagMs });
    const [holder, ...others] = nodes as [SimNode, ...SimNode[]];
    lagMs = random.below(1_500);
    const copy = network.addNode({ name: holder.name, password: PASSWORD }, COPY_IP);
    copy.connect(others);
    network.runUntil(() => copy.lostTo !== null, 20_000, 'the copy to give up the name');
    lagMs = 0;
    network.run(MINUTE);
    assert.equal(holder.lostTo, null);
    assert.ok(isFullMesh(nodes));
  });
});

test('a copy that calls the host itself, or a router that reaches it through others, loses', () => {
  forSeeds(7100, 20, (random) => {
    const { network, nodes } = mesh(random, 4, { discovery: false });
    const [holder] = nodes as [SimNode];
    const before = traces(nodes);
    const copy = copyOf(network, holder);
    copy.connect([random.pick([holder, nodes[3] as SimNode])]);
    network.runUntil(() => copy.lostTo !== null, 1_000, 'the copy to give up the name');
    network.run(MINUTE);
    assert.equal(traces(nodes), before);
  });
});

test('of two lone hosts with one name, the one that has run longer keeps it', () => {
  forSeeds(7200, 10, (random) => {
    const network = newNetwork(random);
    const older = network.addNode({ name: 1 as PeerName });
    network.run(random.below(10 * MINUTE));
    const younger = copyOf(network, older);
    network.run(3_000 + random.below(10_000));
    const [caller, called] = random.chance(0.5) ? [older, younger] : [younger, older];
    caller.connect([called]);
    const loser = network.nowMs > 20_000 ? younger : null;
    network.runUntil(() => older.lostTo !== null || younger.lostTo !== null, 5_000, 'a decision');
    network.run(MINUTE);
    assert.equal([older, younger].filter(({ lostTo }) => lostTo !== null).length, 1);
    if (loser !== null) assert.notEqual(loser.lostTo, null);
  });
});

test('one loses the name also if one of the two speaks only the protocol of an original', () => {
  forSeeds(7230, 10, (random) => {
    const network = newNetwork(random);
    const name = 1 as PeerName;
    const isOldFirst = random.chance(0.5);
    const first = network.addNode({ name, maxVersion: isOldFirst ? 2 : 3 });
    network.run(3 * MINUTE);
    const second = network.addNode({ name, maxVersion: isOldFirst ? 3 : 2 }, COPY_IP);
    network.run(MINUTE + random.below(5 * MINUTE));
    first.connect([second]);
    network.run(MINUTE);
    assert.equal([first, second].filter(({ lostTo }) => lostTo !== null).length, 1);
  });
});

test('of two copies of a running machine, memory included, one loses the name', () => {
  forSeeds(7250, 10, (random) => {
    const { network, nodes } = mesh(random, 3);
    const [original, ...others] = nodes as [SimNode, ...SimNode[]];
    const { uid } = original.mesh.topology.self;
    const copy = network.addNode({ name: original.name, uid }, COPY_IP);
    copy.input((nowMs) => copy.mesh.handleCopied(nowMs));
    copy.connect(others);
    network.runUntil(() => copy.lostTo !== null, 1_000, 'the copy to give up the name');
    network.run(MINUTE);
    assert.equal(original.lostTo, null);
    assert.ok(isFullMesh(nodes));
  });
});

test('after a restart a host has its name at once, whatever its neighbours still believe', () => {
  forSeeds(7300, 10, (random) => {
    const { network, nodes } = mesh(random, 2 + random.below(5));
    const [, ...others] = nodes as [SimNode, ...SimNode[]];
    let [host] = nodes as [SimNode];
    for (let round = 0; round < 4; round++) {
      host = network.restart(host);
      host.connect(others);
      const isBack = (): boolean => isFullMesh([host, ...others]);
      network.runUntil(isBack, 2_000, 'all its connections');
      network.run(random.below(3_000));
      assert.equal(host.lostTo, null);
    }
    converge(network, [host, ...others], MINUTE);
  });
});

test('a restored host takes the place of one that has lost its power', () => {
  forSeeds(7400, 10, (random) => {
    const { network, nodes } = mesh(random, 2 + random.below(4));
    const [dead, ...others] = nodes as [SimNode, ...SimNode[]];
    dead.losePower();
    const restored = copyOf(network, dead);
    restored.connect(others);
    network.runUntil(() => isFullMesh([restored, ...others]), 5_000, 'all its connections');
    network.run(MINUTE);
    assert.equal(restored.lostTo, null);
  });
});

test('if only originals are between them, one of the two loses the name within seconds', () => {
  forSeeds(7500, 20, (random) => {
    const network = newNetwork(random);
    const original = { maxVersion: 2, discovery: false } as const;
    const [a, b] = network.addNodes(2, original) as [SimNode, SimNode];
    const holder = network.addNode({ name: 9 as PeerName, discovery: false });
    a.connect([b]);
    holder.connect([a]);
    converge(network, [a, b, holder], MINUTE);
    network.run(MINUTE);
    const copy = network.addNode({ name: holder.name, discovery: false }, COPY_IP);
    copy.connect([b]);
    network.runUntil(() => copy.lostTo !== null, 15_000, 'the copy to give up the name');
    network.run(MINUTE);
    assert.equal(holder.lostTo, null);
    assert.ok(isConverged([a, b, holder]), network.describe());
  });
});

test('of two hosts that know the same original only, the older one stays', () => {
  forSeeds(7560, 10, (random) => {
    const network = newNetwork(random);
    const hub = network.addNode({ name: 1 as PeerName, maxVersion: 2, discovery: false });
    const holder = network.addNode({ name: 9 as PeerName, discovery: false });
    holder.connect([hub]);
    converge(network, [hub, holder], MINUTE);
    network.run(15 * MINUTE);
    const copy = network.addNode({ name: holder.name, discovery: false }, COPY_IP);
    copy.connect([hub]);
    network.run(10 * MINUTE);
    assert.equal(holder.lostTo, null);
    converge(network, [hub, holder], MINUTE);
    const isRefused = copy.status().connections.every(({ state }) => state !== 'established');
    assert.ok(copy.lostTo !== null || isRefused, 'the copy has no connection');
  });
});

test('of several copies that start at the same moment, one keeps the name', () => {
  forSeeds(7580, 10, (random) => {
    const { network, nodes } = mesh(random, 4);
    const name = 9 as PeerName;
    const copies = [1, 2, 3].map((i) => network.addNode({ name }, `10.0.9.${i}`));
    for (const copy of copies) copy.connect([random.pick(nodes), random.pick(copies)]);
    const holders = (): SimNode[] => copies.filter(({ lostTo }) => lostTo === null);
    network.runUntil(() => holders().length === 1, 30_000, 'a single holder');
    converge(network, [...nodes, ...holders()], MINUTE);
  });
});

test('halves of a network that each have such a host keep one of the two', () => {
  forSeeds(7600, 8, (random) => {
    const { network, nodes } = mesh(random, 6);
    const [holder, ...others] = nodes as [SimNode, ...SimNode[]];
    const [left, right] = [others.slice(0, 2), others.slice(2)];
    network.partition([holder, ...left], right);
    network.run(3 * MINUTE);
    const copy = copyOf(network, holder);
    network.partition([copy], [holder, ...left]);
    copy.connect(right);
    network.run(MINUTE + random.below(10 * MINUTE));
    assert.equal(copy.lostTo, null);
    network.heal();
    network.runUntil(() => copy.lostTo !== null, 2 * MINUTE, 'the copy to give up the name');
    network.run(MINUTE);
    assert.equal(holder.lostTo, null);
    converge(network, nodes, 5 * MINUTE);
  });
});

test('a new host with another key leaves the name of a living one within seconds', () => {
  forSeeds(7610, 6, (random) => {
    const { network, nodes } = mesh(random, 4, { password: PASSWORD });
    const [holder, ...others] = nodes as [SimNode, ...SimNode[]];
    const newcomer = network.addNode({ name: holder.name, members: withOtherKey(holder) }, COPY_IP);
    newcomer.connect(random.chance(0.5) ? others : [random.pick(nodes)]);
    network.runUntil(() => newcomer.lostTo !== null, 30_000, 'the newcomer to give up the name');
    network.run(MINUTE);
    assert.equal(holder.lostTo, null);
    assert.ok(isFullMesh(nodes));
  });
});

test('a host that was installed again has its name within seconds, before others miss it', () => {
  forSeeds(7615, 6, (random) => {
    // A chain: most hear of it by others.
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
    network.runUntil(() => others.every(knows), 15_000, 'the new run in all topologies');
    converge(network, [again, ...others], MINUTE);
    assert.equal(again.lostTo, null);
  });
});

test('of several new hosts with one name and different keys, one keeps it at most', () => {
  forSeeds(7617, 10, (random) => {
    const { network, nodes } = mesh(random, 4, { password: PASSWORD });
    const name = 9 as PeerName;
    const clones = [1, 2, 3].map((i) =>
      network.addNode({ name, members: withOtherKey({ name }, 90 + i) }, `10.0.9.${i}`),
    );
    for (const clone of clones) clone.connect([random.pick(nodes)]);
    const holders = (): SimNode[] => clones.filter(({ lostTo }) => lostTo === null);
    network.runUntil(() => holders().length <= 1, 30_000, 'a single holder');
    // In one of fifty cases each yields to another one. All have other names then: as good.
    network.run(MINUTE);
    converge(network, [...nodes, ...holders()], MINUTE);
  });
});

test('of two hosts with one name and different keys, one keeps it, however old they are', () => {
  forSeeds(7620, 3, (random) => {
    const { network, nodes } = mesh(random, 5, { password: PASSWORD });
    const [holder, ...others] = nodes as [SimNode, ...SimNode[]];
    const [left, right] = [others.slice(0, 2), others.slice(2)];
    network.partition([holder, ...left], right);
    const other = network.addNode({ name: holder.name, members: withOtherKey(holder) }, COPY_IP);
    network.partition([other], [holder, ...left]);
    other.connect(right);
    network.run(30 * MINUTE);
    network.heal();
    const holders = (): SimNode[] => [holder, other].filter(({ lostTo }) => lostTo === null);
    network.runUntil(() => holders().length < 2, 3 * MINUTE, 'one to give up the name');
    converge(network, [...others, ...holders()], 5 * MINUTE);
    assert.equal(holders().length, 1);
  });
});

test('a host that was cut off gets its name back from a copy, unless there is a password', () => {
  forSeeds(7650, 8, (random) => {
    const { network, nodes } = mesh(random, 4);
    const [holder, ...others] = nodes as [SimNode, ...SimNode[]];
    network.partition([holder], others);
    network.run(3 * MINUTE);
    const copy = copyOf(network, holder);
    network.partition([copy], [holder]);
    copy.connect(others);
    network.run(MINUTE);
    assert.equal(copy.lostTo, null);
    network.heal();
    // The copy may be a thief's as well as the one that was cut off: who is inside stays.
    const hasKeys = holder.status().encryption;
    const [stays, leaves] = hasKeys ? [copy, holder] : [holder, copy];
    network.runUntil(() => leaves.lostTo !== null, MINUTE, 'one to give up the name');
    assert.equal(stays.lostTo, null);
    converge(network, [...others, stays], 5 * MINUTE);
  });
});

test('whatever is copied, restarted and divided, one host keeps the name', () => {
  forSeeds(7700, 30, (random) => {
    const network = newNetwork(random);
    const others = network.addNodes(5);
    for (const node of others) node.connect(others);
    const name = 9 as PeerName;
    let hosts = [network.addNode({ name }, '10.0.9.0')];
    hosts[0]?.connect(others);
    for (let i = 1; i <= 12; i++) {
      network.run(random.below(15_000));
      const one = random.pick(hosts);
      const kind = random.below(5);
      if (kind === 0) network.partition([one], others.slice(random.below(others.length)));
      else if (kind === 1) network.heal();
      else if (kind === 2) {
        const again = network.restart(one);
        again.connect(others);
        hosts = hosts.map((host) => (host === one ? again : host));
      } else {
        const copy = network.addNode({ name }, `10.0.9.${i}`);
        copy.connect([random.pick(others), random.pick(hosts)]);
        hosts.push(copy);
      }
      hosts = hosts.filter(({ lostTo }) => lostTo === null);
      assert.ok(hosts.length > 0, 'somebody has the name');
    }
    network.heal();
    const holders = (): SimNode[] => hosts.filter(({ lostTo }) => lostTo === null);
    network.runUntil(() => holders().length === 1, 10 * MINUTE, 'a single holder');
    converge(network, [...others, ...holders()], 10 * MINUTE);
  });
});
