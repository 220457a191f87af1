/** Tests that what happens to a peer disturbs the readers of that peer, and no others. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { SeededRandom } from '../../sim/world/seeded-random.ts';
import { SimNetwork } from '../../sim/world/sim-network.ts';
import type { SimNode } from '../../sim/world/sim-node.ts';
import { trackReaders } from '../../support/fact-readers.ts';

const MINUTE = 60_000;

function setup() {
  const network = new SimNetwork(new SeededRandom(1));
  const [local, peer, other] = network.addNodes(3) as [SimNode, SimNode, SimNode];
  const { mesh } = local;
  const disturbedBy = trackReaders({
    reach: () => mesh.canReach(peer.name),
    entry: () => mesh.findPeer(peer.name),
    state: () => mesh.peerState(peer.name),
    endpoints: () => mesh.endpoints.of(peer.name),
    peers: () => mesh.listPeers(),
    self: () => mesh.topology.self.nickname,
  });
  const after = (change: () => unknown, durationMs = MINUTE): string[] =>
    disturbedBy(() => {
      change();
      network.run(durationMs);
    });
  const joined = after(() => peer.connect([local]));
  return { network, local, peer, other, after, joined };
}

test('a new peer disturbs its own readers, and those of the list', () => {
  const { local, other, after, joined } = setup();
  assert.deepEqual(joined, ['reach', 'entry', 'state', 'endpoints', 'peers']);
  assert.deepEqual(
    after(() => other.connect([local])),
    ['peers'],
  );
});

test('a peer that is now reached through a relay disturbs no reader', () => {
  const { network, local, peer, other, after } = setup();
  after(() => other.connect([local]));
  assert.deepEqual(
    after(() => network.blockUdp(local, peer)),
    [],
  );
});

test('a new nickname disturbs the readers of that entry', () => {
  const { local, peer, after } = setup();
  const rename = (node: SimNode) => () => node.input((nowMs) => node.mesh.rename('new', nowMs));
  assert.deepEqual(after(rename(peer)), ['entry', 'state', 'peers']);
  assert.deepEqual(after(rename(local)), ['peers', 'self']);
});

test('a peer that stops disturbs its readers, and again when it has been away for an hour', () => {
  const { local, peer, after } = setup();
  const stopped = after(() => peer.input((nowMs) => peer.mesh.stop(nowMs)));
  for (const reader of ['reach', 'entry', 'state']) assert.ok(stopped.includes(reader), reader);
  assert.equal(local.mesh.peerState(peer.name), 'stopped');
  assert.deepEqual(
    after(() => {}, 60 * MINUTE),
    ['state'],
  );
  assert.equal(local.mesh.peerState(peer.name), 'missing');
});
