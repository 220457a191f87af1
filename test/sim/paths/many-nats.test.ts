/**
 * Simulates many hosts, each behind its own NAT, and one public relay. Once every pair has
 * exchanged frames, the relay must carry no more traffic. `npm run soak -- homes` runs the same
 * scenario with real routers.
 *
 *   [h1: relay] ──┬── NAT ═ [h2]
 *                 ├── NAT ═ [h3]
 *                 └── …
 *
 * @suite release
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { searchSize } from '../../support/thoroughness.ts';
import { forSeeds } from '../world/seeded-random.ts';
import { SimNetwork } from '../world/sim-network.ts';
import { addWorkloadHost } from '../world/sim-workload.ts';

const SECOND = 1_000;

test('two NATed hosts stop relaying their unicast traffic within 10 s of first communicating', () => {
  forSeeds(1480, 1, (random) => {
    const network = new SimNetwork(random, { blockProbability: 0, cutsWrites: false });
    const { underlay } = network;
    underlay.delayMs = 10;
    const [relay, ...hosts] = Array.from({ length: 1 + searchSize(22, 50) }, (_, i) =>
      addWorkloadHost(network, { name: (i + 1) as PeerName, password: encodeUtf8('secret') }),
    );
    assert.ok(relay);
    for (const { node } of hosts) {
      network.closed.add(node.ip);
      underlay.translate(node.ip, true);
      node.connect([relay.node]);
    }
    network.run(20 * SECOND);
    let pings = 0;
    const pingAll = (): void => {
      for (const [i, { workload }] of hosts.entries()) {
        for (const other of hosts.slice(i + 1)) workload.ping(other.workload.ip, ++pings);
      }
    };
    const answered = (): number =>
      hosts.reduce((sum, { workload }) => sum + workload.answered.size, 0);
    pingAll();
    network.run(10 * SECOND);
    assert.equal(answered(), pings);
    const relayed = relay.path.plane.framesMoved;
    pingAll();
    network.run(SECOND);
    assert.equal(answered(), pings);
    assert.equal(relay.path.plane.framesMoved, relayed);
  });
});
