/**
 * Checks that a peer that stops, leaves or is removed is not reported as a failure on other hosts,
 * and that it can rejoin.
 *
 * @suite release
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ByteWriter, encodeUtf8 } from '../../../lib/core/bytes.ts';
import { parseIp } from '../../../lib/core/ip.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { GossipData } from '../../../mesh/gossip/gossip-channel.ts';
import { encodeSignedRecords, HOST_RECORD_TYPE } from '../../../mesh/records/signed-record.ts';
import type { ConnectionStatus } from '../../../mesh/status/mesh-status-types.ts';
import { isConverged, isFullMesh } from '../world/expect.ts';
import { forSeeds, type SeededRandom } from '../world/seeded-random.ts';
import { SimNetwork } from '../world/sim-network.ts';
import type { SimNode, SimNodeOptions } from '../world/sim-node.ts';

const SECOND = 1_000;
const MINUTE = 60 * SECOND;
const HOUR = 60 * MINUTE;

function mesh(
  random: SeededRandom,
  count: number,
  options: Partial<SimNodeOptions> = {},
): { network: SimNetwork; nodes: SimNode[] } {
  const network = new SimNetwork(random);
  const nodes = network.addNodes(count, options);
  for (const node of nodes.slice(1)) node.connect([nodes[0] as SimNode]);
  network.runUntil(() => isFullMesh(nodes) && isConverged(nodes), 2 * MINUTE, 'full mesh');
  // Allow time for the neighbours to be saved. They are then remembered for a day.
  network.run(MINUTE);
  return { network, nodes };
}

/** Returns the connections that the other hosts report for the given host. */
function seenOf(gone: SimNode, others: readonly SimNode[]): ConnectionStatus[] {
  return others.flatMap((node) =>
    node.status().connections.filter(({ address }) => address.startsWith(`${gone.ip}:`)),
  );
}

const statesOf = (connections: readonly ConnectionStatus[]): string[] =>
  [
    ...new Set(
      connections.map(({ state, lastError }) => (state === 'stopped' ? lastError?.code : 'fault')),
    ),
  ] as string[];

function stop(node: SimNode, isPermanent = false): void {
  if (isPermanent) node.mesh.leave();
  node.input((nowMs) => node.mesh.stop(nowMs));
}

test('a peer that shut down cleanly is not reported as failed for the first hour', () => {
  forSeeds(900, 4, (random) => {
    const { network, nodes } = mesh(random, 5);
    const [first, ...others] = nodes as [SimNode, ...SimNode[]];
    stop(first);
    network.run(30 * SECOND);
    first.kill();
    assert.deepEqual(statesOf(seenOf(first, others)), ['peer-stopped']);
    assert.ok(others.every(({ mesh }) => mesh.isExpectedAbsent(first.name)));
    const again = network.restart(first);
    network.runUntil(() => isFullMesh([again, ...others]), 20 * SECOND, 'reconnection');
    // After the restart, the earlier clean stop no longer applies, so a crash counts as a failure.
    network.run(MINUTE);
    again.kill();
    network.run(MINUTE);
    assert.deepEqual(statesOf(seenOf(first, others)), ['fault']);
  });
  forSeeds(910, 1, (random) => {
    const { network, nodes } = mesh(random, 3);
    const [first, ...others] = nodes as [SimNode, ...SimNode[]];
    stop(first);
    network.run(HOUR + MINUTE);
    assert.deepEqual(statesOf(seenOf(first, others)), ['fault']);
  });
});

test('a peer that stops because it has crashed is reported as failed', () => {
  forSeeds(915, 2, (random) => {
    const { network, nodes } = mesh(random, 3);
    const [first, ...others] = nodes as [SimNode, ...SimNode[]];
    first.mesh.handleCrash();
    stop(first);
    network.run(30 * SECOND);
    assert.deepEqual(statesOf(seenOf(first, others)), ['fault']);
  });
});

test('peers forget a host that permanently leaves the network, even if it had only just restarted', () => {
  forSeeds(905, 20, (random) => {
    const { network, nodes } = mesh(random, 3);
    const [first, ...others] = nodes.toReversed() as [SimNode, ...SimNode[]];
    stop(first);
    network.run(5 * SECOND);
    first.kill();
    const again = network.restart(first);
    network.runUntil(() => isFullMesh([again, ...others]), 20 * SECOND, 'reconnection');
    network.run(random.below(3 * SECOND));
    stop(again, true);
    network.run(5 * SECOND);
    again.kill();
    network.run(5 * SECOND);
    assert.deepEqual(seenOf(first, others), []);
  });
});

test('a stopped peer that restarts with a different password is reported as failed', () => {
  forSeeds(915, 2, (random) => {
    const { network, nodes } = mesh(random, 3);
    const [first, ...others] = nodes as [SimNode, ...SimNode[]];
    stop(first);
    network.run(5 * SECOND);
    network.restart(first, { password: encodeUtf8('a password that the others lack') });
    network.run(2 * MINUTE);
    assert.deepEqual(statesOf(seenOf(first, others)), ['fault']);
  });
});

test('a peer that left the network is redialled only if it was configured explicitly', () => {
  forSeeds(920, 4, (random) => {
    const { network, nodes } = mesh(random, 5);
    const [first, second, ...rest] = nodes as [SimNode, SimNode, ...SimNode[]];
    stop(second, true);
    network.run(30 * SECOND);
    assert.deepEqual(seenOf(second, [first, ...rest]), []);
    // The first host is a configured target of all the other hosts.
    stop(first, true);
    network.run(30 * SECOND);
    assert.deepEqual(statesOf(seenOf(first, rest)), ['peer-left']);
    assert.ok(rest.every(({ mesh }) => mesh.hasLeftPermanently(first.name)));
  });
});

test('a configured peer that left is no fault after a restart, but the next host at its address can be', () => {
  forSeeds(925, 4, (random) => {
    const { network, nodes } = mesh(random, 3);
    const [first, second, third] = nodes as [SimNode, SimNode, SimNode];
    stop(first, true);
    network.run(MINUTE);
    let node = third;
    for (let restarts = 0; restarts < 2; restarts++) {
      const { savedNeighbours } = node;
      node = network.restart(node);
      node.mesh.rememberNeighbours(savedNeighbours);
      node.connect([first]);
      network.run(2 * MINUTE);
      assert.deepEqual(statesOf(seenOf(first, [node])), ['peer-left']);
    }
    const successor = network.restart(first, { name: 9 as PeerName });
    successor.connect([second, node]);
    network.runUntil(() => isFullMesh([successor, second, node]), MINUTE, 'the successor joins');
    network.run(MINUTE);
    successor.kill();
    network.run(2 * MINUTE);
    assert.deepEqual(statesOf(seenOf(first, [second, node])), ['fault']);
  });
});

test('a host that restarts alone remembers that its configured peer left, even if it resolves late', () => {
  forSeeds(927, 2, (random) => {
    const { network, nodes } = mesh(random, 2);
    const [first, second] = nodes as [SimNode, SimNode];
    stop(first, true);
    network.run(MINUTE);
    const again = network.restart(second);
    again.mesh.rememberNeighbours(second.savedNeighbours);
    network.run(MINUTE);
    again.connect([first]);
    network.run(MINUTE);
    assert.deepEqual(statesOf(seenOf(first, [again])), ['peer-left']);
    // The host returns, and its next crash is a fault.
    const returned = network.restart(first);
    network.runUntil(() => isFullMesh([returned, again]), MINUTE, 'reconnection');
    returned.kill();
    network.run(2 * MINUTE);
    assert.deepEqual(statesOf(seenOf(first, [again])), ['fault']);
    assert.ok(again.savedNeighbours.every(({ hasLeft }) => !hasLeft));
  });
});

test('the old address of a configured peer that moved is still attributed to it after a restart', () => {
  forSeeds(926, 2, (random) => {
    const { network, nodes } = mesh(random, 2);
    const [first, second] = nodes as [SimNode, SimNode];
    first.kill();
    const moved = network.addNode({ name: first.name }, parseIp('10.0.9.9'));
    moved.connect([second]);
    network.run(2 * MINUTE);
    let node = second;
    for (let restarts = 0; restarts < 2; restarts++) {
      const { savedNeighbours } = node;
      node = network.restart(node);
      node.mesh.rememberNeighbours(savedNeighbours);
      node.connect([first]);
      network.run(2 * MINUTE);
      assert.ok(isFullMesh([moved, node]));
      // A failure is no fault if it belongs to a peer that is connected.
      assert.deepEqual(
        seenOf(first, [node]).map(({ peer }) => peer?.name),
        [first.name],
      );
    }
    moved.kill();
    network.run(2 * MINUTE);
    assert.deepEqual(statesOf(seenOf(first, [node])), ['fault']);
  });
});

test('old and new hosts know that a host left after all routers restart, until it returns', () => {
  forSeeds(924, 2, (random) => {
    const { network, nodes } = mesh(random, 3);
    const [first, second, leaver] = nodes as [SimNode, SimNode, SimNode];
    stop(leaver, true);
    network.run(MINUTE);
    leaver.kill();
    const saved = first.mesh.listRecordsToSave();
    const again = [first, second].map((node) => network.restart(node));
    again[0]?.mesh.restoreRecords(saved);
    again.push(network.addNode({ name: 9 as PeerName }));
    for (const node of again.slice(1)) node.connect([first]);
    network.run(HOUR + MINUTE);
    for (const node of again) {
      assert.ok(node.mesh.hasLeftPermanently(leaver.name));
      assert.deepEqual(node.mesh.listRecordsToSave(), saved);
    }
    const returned = network.restart(leaver);
    returned.connect([first]);
    network.runUntil(() => isFullMesh([returned, ...again]), MINUTE, 'reconnection');
    network.run(MINUTE);
    returned.kill();
    network.run(2 * MINUTE);
    for (const node of again) assert.equal(node.mesh.peerState(leaver.name), 'missing');
  });
});

test('connecting again to the address of a peer that left is a fault while nothing answers', () => {
  forSeeds(928, 2, (random) => {
    const { network, nodes } = mesh(random, 3);
    const [first, second, third] = nodes as [SimNode, SimNode, SimNode];
    stop(first, true);
    network.run(MINUTE);
    second.connect([first]);
    network.run(MINUTE);
    assert.deepEqual(statesOf(seenOf(first, [second])), ['fault']);
    assert.ok(second.savedNeighbours.every(({ hasLeft }) => !hasLeft));
    assert.deepEqual(statesOf(seenOf(first, [third])), ['peer-left']);
  });
});

test('removing or forgetting a dead peer on one host stops all hosts from dialling it', () => {
  forSeeds(930, 4, (random) => {
    const { network, nodes } = mesh(random, 6);
    const [dead, away, forgotten, ...rest] = nodes as [SimNode, SimNode, SimNode, ...SimNode[]];
    for (const node of [dead, away, forgotten]) network.partition([node], nodes);
    network.run(2 * MINUTE);
    assert.deepEqual(statesOf(seenOf(dead, rest)), ['fault']);
    const user = random.pick(rest);
    user.input((nowMs) => assert.ok(user.mesh.removePeer(dead.name, nowMs)));
    user.input((nowMs) => user.mesh.forget([forgotten.ip], nowMs));
    // Wait for connection attempts in progress to time out.
    network.run(40 * SECOND);
    assert.deepEqual(seenOf(dead, rest), []);
    assert.deepEqual(seenOf(forgotten, rest), []);
    const gone = [dead, away, forgotten].map(({ name }) => user.mesh.hasLeftPermanently(name));
    assert.deepEqual(gone, [true, false, false], 'a peer that was only forgotten may return');
    for (const { targets } of rest) assert.deepEqual(targets, [], 'the saved target list is empty');
    assert.equal(seenOf(away, rest).length, rest.length);
    // A host that was partitioned during the removal learns of it when it reconnects.
    network.heal();
    dead.kill();
    forgotten.kill();
    network.runUntil(() => isFullMesh([away, ...rest]), 2 * MINUTE, 'reconnection');
    network.run(MINUTE);
    assert.deepEqual(seenOf(dead, [away, ...rest]), []);
    // A later `weave connect` overrides the removal.
    const restarted = network.restart(dead);
    user.connect([dead]);
    const all = [away, ...rest, restarted];
    network.runUntil(() => isFullMesh(all), 2 * MINUTE, 'a removed host joins again');
  });
});

/**
 * Has a random node forge records saying that every host has left. Returns the attacker and the
 * other nodes.
 */
function forgeDepartures(random: SeededRandom, nodes: readonly SimNode[]): [SimNode, SimNode[]] {
  const attacker = random.pick(nodes);
  const hasLeft = 2;
  const records = nodes.map(({ name: author, mesh }) => {
    const content = new ByteWriter().u64be(mesh.topology.self.uid).u8(hasLeft).finish();
    return {
      origin: author,
      recordType: HOST_RECORD_TYPE.host,
      number: 0,
      version: 1_000,
      signature: null,
      content,
    };
  });
  const forgery: GossipData = { encode: () => encodeSignedRecords(records), merge: () => forgery };
  attacker.input(() => attacker.mesh.registerChannel({ name: 'records' }).broadcast(forgery));
  return [attacker, nodes.filter((node) => node !== attacker)];
}

test('an attacker cannot forge a record that marks another host as having left the network', () => {
  forSeeds(940, 4, (random) => {
    for (const hasKeys of [true, false]) {
      const { network, nodes } = mesh(random, 5, hasKeys ? {} : { maxVersion: 2 });
      const [attacker, victims] = forgeDepartures(random, nodes);
      network.run(10 * SECOND);
      const [first, second] = victims as [SimNode, SimNode];
      // Without keys, the forged record is accepted until the victim sees it and overrides it.
      assert.equal(first.mesh.peerState(second.name), 'here');
      attacker.kill();
      for (const node of victims) network.partition([node], victims);
      network.run(3 * MINUTE);
      assert.equal(first.mesh.peerState(second.name), 'missing');
      assert.ok(
        !first.mesh.hasLeftPermanently(second.name),
        'a missing peer must not count as having left permanently',
      );
      network.heal();
      network.runUntil(() => isFullMesh(victims), 2 * MINUTE, 'reconnection');
    }
  });
});

test('a host that crashes soon after it connects still drops a peer that is removed meanwhile', () => {
  forSeeds(929, 4, (random) => {
    const network = new SimNetwork(random);
    const nodes = network.addNodes(3);
    const [admin, crashing, dead] = nodes as [SimNode, SimNode, SimNode];
    crashing.connect([admin, dead]);
    network.runUntil(() => isFullMesh(nodes), 10 * SECOND, 'full mesh');
    network.run(2 * SECOND);
    const { savedNeighbours } = crashing;
    for (const node of [crashing, dead]) node.kill();
    network.run(2 * MINUTE);
    admin.input((nowMs) => admin.mesh.removePeer(dead.name, nowMs));
    const again = network.restart(crashing);
    again.mesh.rememberNeighbours(savedNeighbours);
    again.connect([admin, dead]);
    network.run(MINUTE);
    assert.deepEqual(seenOf(dead, [again]), []);
    assert.equal(again.targets.length, 1);
  });
});
