/** Checks that traffic and sessions follow a home's new public address, but not a replay. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import { WeaveError } from '../../../lib/core/errors.ts';
import { parseIp } from '../../../lib/core/ip.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { DataPlaneNetwork } from '../world/data-planes.ts';
import { SeededRandom } from '../world/seeded-random.ts';
import { SimNetwork } from '../world/sim-network.ts';
import { addWorkloadHost, type WorkloadHost } from '../world/sim-workload.ts';

const TIMED_OUT = new WeaveError('ETIMEDOUT', 'timed out');
const NEW_IP = parseIp('203.0.113.7');

/** A cloud host, and two homes that accept no TCP connections. */
function startNetwork() {
  const latency = { minLatencyMs: 18, maxLatencyMs: 20, blockProbability: 0 };
  const network = new SimNetwork(new SeededRandom(125), {
    ...latency,
    password: encodeUtf8('secret'),
  });
  network.underlay.delayMs = 18;
  const add = (name: number) => addWorkloadHost(network, { name: name as PeerName });
  const [cloud, home, other] = [add(1), add(2), add(3)];
  for (const { node } of [home, other]) {
    network.closed.add(node.ip);
    node.connect([cloud.node]);
  }
  network.run(5_000);
  let pings = 0;
  /** Pings for five seconds, and returns the time during which pings were lost. */
  const measureLossMs = (from: WorkloadHost, to: WorkloadHost, intervalMs = 100): number => {
    const before = from.workload.answered.size;
    for (let ms = 0; ms < 5_000; ms += intervalMs) {
      from.workload.ping(to.workload.ip, ++pings);
      network.run(intervalMs);
    }
    return 5_000 - (from.workload.answered.size - before) * intervalMs;
  };
  /** Makes the home's TCP connection go silent, and returns its ends. They fail if probed. */
  const flushNat = () => {
    const stale = [...home.node.sockets.keys()].flatMap((connId) => [
      { node: home.node, connId },
      { node: cloud.node, connId: connId + 1 },
    ]);
    const journal: string[] = [];
    network.journal = journal;
    for (const { node, connId } of stale) {
      node.sockets.delete(connId);
      const fail = (): void =>
        node.input((nowMs) =>
          node.mesh.handleSocketClosed(connId, new WeaveError('unacknowledged', 'lost'), nowMs),
        );
      const poll = (): void => {
        if (journal.some((line) => line.endsWith(` probe ${connId}`)))
          network.events.after(1_500, fail);
        else network.events.after(50, poll);
      };
      poll();
    }
    return stale;
  };
  const moveHome = (): void => {
    network.underlay.publicIps.set(home.node.ip, NEW_IP);
    flushNat();
  };
  return { network, cloud, home, other, measureLossMs, flushNat, moveHome };
}

for (const [from, to, intervalMs, maxLossMs] of [
  ['home', 'cloud', 100, 600],
  ['cloud', 'home', 1_000, 2_000],
  ['home', 'other', 100, 300],
] as const) {
  test(`pings from ${from} to ${to} follow the home's address, and its session is replaced`, (t) => {
    const world = startNetwork();
    const { network, cloud, home, other } = world;
    const ping = () => world.measureLossMs(world[from], world[to], intervalMs);
    ping();
    world.moveHome();
    const lossMs = ping();
    t.diagnostic(`${lossMs} ms lost`);
    assert.ok(lossMs <= maxLossMs, `${lossMs} ms lost`);
    // An idle link to the cloud moves with its next keepalive.
    if (to === 'other') network.run(30_000);
    assert.equal(home.node.sockets.size, 1, network.describe());
    assert.equal(ping(), 0);
    assert.deepEqual(
      [cloud, home, other].flatMap(({ node }) => node.gone),
      [],
    );
  });
}

for (const [end, writer] of ['home', 'cloud'].entries()) {
  test(`a connection that times out at the ${writer} is replaced while UDP keeps working`, () => {
    const { network, cloud, home, measureLossMs, flushNat } = startNetwork();
    measureLossMs(home, cloud);
    const { node, connId } = flushNat()[end] ?? assert.fail();
    node.input((nowMs) => node.mesh.handleSocketClosed(connId, TIMED_OUT, nowMs));
    const lossMs = measureLossMs(home, cloud);
    assert.ok(lossMs <= 300, `${lossMs} ms lost`);
    assert.equal(home.node.sockets.size, 1, network.describe());
    network.run(15_000);
    assert.deepEqual([...cloud.node.gone, ...home.node.gone], []);
  });
}

test('a session whose connection times out ends quickly if UDP has failed too', () => {
  const { network, cloud, home, flushNat } = startNetwork();
  network.underlay.isDown = true;
  const { node, connId } = flushNat()[1] ?? assert.fail();
  node.input((nowMs) => node.mesh.handleSocketClosed(connId, TIMED_OUT, nowMs));
  network.run(3_000);
  assert.ok(cloud.node.gone.includes(home.node.name));
});

test('a stale session ends if no connection replaces it', () => {
  const { network, cloud, home, measureLossMs, moveHome } = startNetwork();
  network.closed.add(cloud.node.ip);
  moveHome();
  assert.ok(measureLossMs(home, cloud) < 2_000);
  network.run(7_000);
  assert.ok(home.node.gone.includes(cloud.node.name));
  assert.ok(cloud.node.gone.includes(home.node.name));
});

test('datagrams that are replayed from another address get no response', () => {
  const network = new DataPlaneNetwork();
  const [a, b, attacker] = [network.addNode(1), network.addNode(2), network.addNode(3)];
  const [, connId] = network.connect(a, b, new Uint8Array(32), 'aes-256-gcm');
  network.run(5_000);
  assert.ok(b.established.has(connId));
  for (const { bytes } of [...a.datagrams.sent]) network.inject(b, bytes, attacker.ip);
  network.run(60_000);
  assert.ok(b.datagrams.sent.every(({ way }) => way.remote.ip === a.ip));
});
