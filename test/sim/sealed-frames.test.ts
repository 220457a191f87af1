/**
 * Checks that routers agree on end-to-end keys for relayed frames, so that the relay cannot read
 * them.
 *
 *   [h1] ── [h2] ── [h3]         no connection between h1 and h3
 *
 *
 * @suite short
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeUtf8 } from '../../core/bytes.js';
import type { PeerName } from '../../core/peer-name.js';
import { forSeeds, SeededRandom } from './world/seeded-random.js';
import { SimNetwork } from './world/sim-network.js';
import { addWorkloadHost, type WorkloadHost } from './world/sim-workload.js';

const NAMES = [1, 2, 3] as PeerName[];
/** Marker in the ping payload, used to detect plaintext at the relay. */
const MARK = 0x5ea1_ed00;

/**
 * Pings h3 from h1. Returns the number of ping frames that h2 could read and the number of pings
 * answered.
 */
function run({ seals }: { readonly seals: boolean }): { readonly read: number; answered: number } {
  const network = new SimNetwork(new SeededRandom(5), { blockProbability: 0, cutsWrites: false });
  // Protocol 2 is the Weave Net 2 protocol, which has no host keys.
  const maxVersion = seals ? 3 : 2;
  const hosts = NAMES.map((name) =>
    addWorkloadHost(network, { name, password: encodeUtf8('secret'), maxVersion }),
  );
  const [h1, h2, h3] = hosts as [WorkloadHost, WorkloadHost, WorkloadHost];
  network.cut(h1.node, h3.node);
  h2.node.connect([h1.node, h3.node]);
  network.run(20_000);
  let read = 0;
  const mark = Buffer.alloc(4);
  mark.writeUInt32BE(MARK);
  h2.path.onRead = (datagram) => {
    if (Buffer.from(datagram).includes(mark.subarray(0, 3))) read++;
  };
  for (let i = 0; i < 100; i++) {
    h1.workload.ping(h3.workload.ip, MARK + i);
    network.run(100);
  }
  return { read, answered: h1.workload.answered.size };
}

test('a relay can read pings between protocol 2 peers but not between authenticated v3 peers', () => {
  assert.deepEqual(run({ seals: true }), { read: 0, answered: 100 });
  assert.deepEqual(run({ seals: false }), { read: 200, answered: 100 });
});

test('traffic fails over to an end-to-end encrypted relay path within 1.6 s of a one-way link failure', () => {
  forSeeds(6, 5, (random) => {
    for (const isForward of [true, false]) {
      const network = new SimNetwork(random, { blockProbability: 0, maxLatencyMs: 5 });
      const hosts = NAMES.map((name) =>
        addWorkloadHost(network, { name, password: encodeUtf8('secret') }),
      );
      const [h1, h2, h3] = hosts as [WorkloadHost, WorkloadHost, WorkloadHost];
      h2.node.connect([h1.node, h3.node]);
      network.run(20_000);
      const { answered } = h1.workload;
      let [pauseMs, longestMs] = [0, 0];
      for (let ms = 0; ms < 6000; ms += 10) {
        const [from, to] = isForward ? [h1, h3] : [h3, h1];
        if (ms === 2000) {
          network.underlay.blocked.add(`${from.node.ip} ${to.node.ip}`);
          // Without acknowledgements, TCP stalls in both directions.
          network.cut(from.node, to.node);
        }
        const before = answered.size;
        h1.workload.ping(h3.workload.ip, ms);
        network.run(10);
        pauseMs = answered.size > before ? 0 : pauseMs + 10;
        longestMs = Math.max(longestMs, pauseMs);
      }
      assert.ok(longestMs > 500 && longestMs <= 1600, `no reply for ${longestMs} ms`);
    }
  });
});
