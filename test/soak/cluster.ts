#!/usr/bin/env node
/**
 * Soak-tests a real two-node Kubernetes cluster. It triggers lifecycle events in random order and
 * measures how long each one interrupts traffic between the nodes. living-cluster.ts lists the
 * invariants. Requires root and the Kubernetes binaries (see test/README.md).
 *
 *    node dist/test/soak/cluster.js [--minutes 60] [--seed 1]
 *        [--only EVENT,…] [--limit MS] [--rest SECONDS]
 *
 * Router logs are printed for outages longer than one second. --limit does not apply to events that
 * power off a node. --rest sets the idle time between events.
 */
import { loadavg } from 'node:os';
import { setTimeout as delay } from 'node:timers/promises';
import { parseProgramOptions } from '../../lib/core/io/program-options.js';
import { Cluster } from '../support/cluster/cluster.js';
import type { ClusterNode } from '../support/cluster/node.js';
import { requirePrograms } from '../support/cluster/programs.js';
import { Lab } from '../support/lab/lab.js';
import { seededRandom } from '../support/topology.js';
import { CLUSTER_LIFECYCLE_EVENTS, ClusterSoakTest, POWER_OFF_EVENTS } from './living-cluster.js';

/** Router logs are printed for any outage longer than this. */
const EXPLAINED_MS = 1000;

const { values } = parseProgramOptions({
  options: {
    minutes: { type: 'string', default: '60' },
    seed: { type: 'string', default: '1' },
    only: { type: 'string', default: Object.keys(CLUSTER_LIFECYCLE_EVENTS).join() },
    limit: { type: 'string', default: '3000' },
    rest: { type: 'string', default: '5' },
  },
});
const [minutes = 0, seed = 0, limitMs = 0, restSeconds = 0] = [
  ...[values.minutes, values.seed, values.limit, values.rest],
].map(Number);
const chosen = values.only.split(',');
const unknown = chosen.find((name) => !Object.hasOwn(CLUSTER_LIFECYCLE_EVENTS, name));
const isValid = minutes > 0 && Number.isInteger(seed) && limitMs > 0 && restSeconds >= 0;
if (!isValid || unknown !== undefined) {
  console.error(
    'usage: soak cluster [--minutes N] [--seed N] [--only EVENT,…] [--limit MS] [--rest SECONDS]; ' +
      `events: ${Object.keys(CLUSTER_LIFECYCLE_EVENTS).join(' ')}`,
  );
  process.exit(2);
}
const programs = requirePrograms({
  skip: (reason) => {
    console.error(`This soak test cannot run: ${reason}`);
  },
});
if (programs === null) process.exit(2);

const lab = new Lab();
try {
  const soakTest = await ClusterSoakTest.start(await Cluster.start(lab, programs, { nodes: 2 }));
  const random = seededRandom(seed);
  const pick = <T>(items: readonly T[]): T => items[Math.floor(random.float() * items.length)] as T;
  const startedMs = performance.now();
  const longest = new Map<string, { count: number; ms: number }>();
  let faults = 0;
  for (let round = 0; performance.now() - startedMs < minutes * 60_000; round += 1) {
    // Run each event once, then pick events at random.
    const event = chosen[round] ?? pick(chosen);
    const node = pick(soakTest.cluster.nodes) as ClusterNode;
    const result = await soakTest.run(event, node, () => random.float());
    const isLate = result.pauseMs > limitMs && !POWER_OFF_EVENTS.has(event);
    faults += result.faults.length + (isLate ? 1 : 0);
    const { count, ms } = longest.get(event) ?? { count: 0, ms: 0 };
    longest.set(event, { count: count + 1, ms: Math.max(ms, result.pauseMs) });
    const at = ((performance.now() - startedMs) / 1000).toFixed(0).padStart(5);
    const load = (loadavg()[0] ?? 0).toFixed(0);
    const pause = `traffic interrupted for ${result.pauseMs} ms, load average ${load}`;
    console.log(`${at} s  ${event} on ${node.name}: ${pause}`);
    if (result.pauseMs > EXPLAINED_MS && !POWER_OFF_EVENTS.has(event)) {
      for (const line of result.log) console.log(`         ${line}`);
    }
    for (const fault of result.faults) console.log(`FAILED   ${fault}`);
    await delay(restSeconds * 1000);
  }
  for (const [event, { count, ms }] of longest) {
    console.log(`${event}: ${count} runs, longest outage ${ms} ms`);
  }
  console.log(faults === 0 ? 'VERDICT: passed' : `VERDICT: failed, ${faults} errors`);
  process.exitCode = faults === 0 ? 0 : 1;
} finally {
  lab.close();
}
