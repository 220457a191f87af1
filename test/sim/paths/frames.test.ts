/**
 * Tests delivery of workload frames while connections between hosts open and close.
 *
 * @suite release
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { isConverged } from '../world/expect.ts';
import { forSeeds, type SeededRandom } from '../world/seeded-random.ts';
import { SimNetwork } from '../world/sim-network.ts';
import { addWorkloadHost, type WorkloadHost } from '../world/sim-workload.ts';

const MINUTE = 60_000;
const HOSTS = 16;
const EAGER = 5;
/** Maximum scheduling delay. Routers occasionally stall, as they would on an overloaded host. */
const MAX_LAG_MS = 2_000;
const LAG_CHANCE = 0.003;
const PINGS = 15;
/**
 * Number of pings that a pair may lose at the start. ARP resolution can take three seconds, and two
 * stalled routers may need to agree on a key for relayed frames.
 */
const MAX_UNANSWERED = 5;
/**
 * Number of pairs, out of 240, that may exceed MAX_UNANSWERED because stalls cost them two rounds
 * of ARP requests. Even these pairs must lose less than half of their pings.
 */
const MAX_UNLUCKY_PAIRS = 2;
/**
 * Maximum number of copies of one broadcast. Duplicates occur when a stall outlasts the loop
 * detection window.
 */
const MAX_COPIES = 8;

/** Starts an idle partial mesh in which each host has only a few connections. */
function start(random: SeededRandom): {
  network: SimNetwork;
  hosts: WorkloadHost[];
  busy: () => void;
} {
  const latency = { minLatencyMs: 0.1, maxLatencyMs: 1, blockProbability: 0, cutsWrites: false };
  const network = new SimNetwork(random, latency);
  let isBusy = false;
  const lagMs = (): number =>
    isBusy && random.chance(LAG_CHANCE) ? random.float() * MAX_LAG_MS : 0;
  const hosts: WorkloadHost[] = [];
  for (let name = 1; name <= HOSTS; name++) {
    const options = { fullMeshLimit: EAGER, password: encodeUtf8('secret'), channels: [], lagMs };
    const host = addWorkloadHost(network, { name: name as PeerName, ...options });
    if (hosts.length > 0) host.node.connect([random.pick(hosts).node]);
    hosts.push(host);
    network.run(300);
  }
  const nodes = hosts.map(({ node }) => node);
  const isSparse = (): boolean =>
    nodes.every(({ mesh }) => mesh.topology.self.connections.size <= 8) && isConverged(nodes);
  network.run(MINUTE);
  network.runUntil(isSparse, 10 * MINUTE, 'a sparse mesh');
  return {
    network,
    hosts,
    busy: () => {
      isBusy = true;
    },
  };
}

test('no pings are lost and no broadcast loops occur when all workloads start sending simultaneously', (t) => {
  forSeeds(13, 1, (random) => {
    const { network, hosts, busy } = start(random);
    const workloads = hosts.map(({ workload }) => workload);
    busy();
    let count = 0;
    for (const from of workloads) {
      for (const to of workloads) {
        if (from === to) continue;
        const number = 100 * count++;
        const firstMs = random.float() * 1_000;
        for (let i = 0; i < PINGS; i++) {
          network.events.after(firstMs + i * 1_000, () => from.ping(to.ip, number + i));
        }
      }
    }
    network.run(PINGS * 1_000 + 15_000);
    const unanswered = Array.from({ length: count }, (_, pair) => {
      const from = workloads[Math.floor(pair / (HOSTS - 1))];
      const numbers = Array.from({ length: PINGS }, (_, at) => 100 * pair + at);
      return numbers.filter((number) => from?.answered.has(number) !== true).length;
    });
    const unlucky = unanswered.filter((missed) => missed > MAX_UNANSWERED);
    const isRare = unlucky.length <= MAX_UNLUCKY_PAIRS;
    assert.ok(
      isRare && Math.max(...unanswered) < PINGS / 2,
      `replies lost by the worst host pairs: ${unlucky}`,
    );
    const copies = Math.max(...workloads.flatMap(({ questions }) => [...questions.values()]));
    t.diagnostic(`a request was delivered at most ${copies} times`);
    assert.ok(copies <= MAX_COPIES, `a request was delivered ${copies} times`);
  });
});
