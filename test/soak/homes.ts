#!/usr/bin/env node
/**
 * Runs many real routers behind a few NATs, plus one public router. It measures idle traffic, and
 * fails if the public router still relays frames after NAT traversal. Requires root and about 150
 * MB of memory per host.
 *
 *    node test/soak/homes.ts [--homes 10] [--hosts 5] [--peers 5] [--seconds 60]
 *
 *    [public] ── backbone ──┬── NAT ══ h3 … h7        each private host has one workload
 *                           └── NAT ══ h8 … h12
 */
import { setTimeout as delay } from 'node:timers/promises';
import { parseProgramOptions } from '../../lib/core/io/developer-tools.ts';
import { PASSWORD } from '../support/e2e.ts';
import { hostsBehindNat } from '../support/lab/homes.ts';
import type { Host } from '../support/lab/host.ts';
import { Lab } from '../support/lab/lab.ts';
import { Workload } from '../support/lab/workload.ts';
import { waitOneMesh } from '../support/many-hosts.ts';

const { values } = parseProgramOptions({
  options: {
    homes: { type: 'string', default: '10' },
    hosts: { type: 'string', default: '5' },
    /**
     * The number of other hosts that each host pings. All-to-all traffic would overload the CPUs.
     */
    peers: { type: 'string', default: '5' },
    seconds: { type: 'string', default: '60' },
  },
});
const [homeCount, hostsEach, peerCount, seconds] = [
  ...[values.homes, values.hosts, values.peers, values.seconds],
].map(Number) as [number, number, number, number];
const isValid = homeCount >= 2 && hostsEach >= 1 && homeCount * hostsEach <= 100;
if (!isValid || !(peerCount >= 1) || !(seconds >= 10)) {
  console.error(
    'usage: soak homes [--homes N] [--hosts N] [--peers N] [--seconds N] (at most 100 hosts in total)',
  );
  process.exit(2);
}

/** The time allowed for startup traffic to die down. */
const SETTLE_MS = 90_000;
/**
 * The time allowed for two hosts behind NATs to establish a direct connection after they first
 * exchange traffic.
 */
const DIRECT_MS = 10_000;
const WORKLOAD_MTU = 1376;
const PINGS_TIMEOUT_MS = 10 * 60_000;

const selectPeers = <T>(all: readonly T[], index: number): readonly T[] =>
  all.slice(index + 1, index + 1 + peerCount);
const sum = (numbers: readonly number[]): number => numbers.reduce((a, b) => a + b, 0);

/** Returns the total bytes sent and received on the host's underlay interface. */
async function underlayBytes(host: Host): Promise<number> {
  const files = ['rx_bytes', 'tx_bytes'].map((name) => `/sys/class/net/eth0/statistics/${name}`);
  const { stdout } = await host.lab.exec(host.netns, ['cat', ...files]);
  return sum(stdout.trim().split('\n').map(Number));
}

/** Returns the mean underlay traffic per host, in bytes per second. */
async function measureTrafficRate(hosts: readonly Host[], forSeconds: number): Promise<number> {
  const total = async (): Promise<number> => sum(await Promise.all(hosts.map(underlayBytes)));
  const before = await total();
  await delay(forSeconds * 1000);
  return ((await total()) - before) / forSeconds / hosts.length;
}

/**
 * Makes each workload ping the `peerCount` workloads that follow it in the list. Returns the number
 * of lost pings.
 */
async function pingPairs(workloads: readonly Workload[]): Promise<number> {
  const pingFrom = async (from: Workload, others: readonly Workload[]): Promise<number> => {
    const pings = others.map(({ address }) => `ping -n -q -c 1 -W 2 ${address} || echo lost`);
    const { stdout } = await from.exec(['sh', '-c', pings.join('\n')], {
      timeoutMs: PINGS_TIMEOUT_MS,
    });
    return stdout.split('\n').filter((line) => line === 'lost').length;
  };
  return sum(
    await Promise.all(workloads.map((from, i) => pingFrom(from, selectPeers(workloads, i)))),
  );
}

/**
 * Returns the number of frames that the router with the public address has relayed. That host has
 * no workloads, so every frame that it receives is a relayed frame.
 */
async function relayedFrames(host: Host): Promise<number> {
  const { WeaveNet } = await host.report();
  return sum((WeaveNet?.dataPlane?.traffic ?? []).map(({ framesReceived }) => framesReceived));
}

using lab = new Lab();
const { open, homes } = hostsBehindNat(lab, Array(homeCount).fill('strict'), hostsEach);
const [relay] = open;
const hosts = homes.flatMap((home) => home.hosts);
const pairs = sum(hosts.map((_, i) => selectPeers(hosts, i).length));
await relay.startRouter({ password: PASSWORD });
for (const host of hosts) {
  await host.startRouter({ password: PASSWORD, peers: [relay.address] });
}
await waitOneMesh([relay, ...hosts]);
console.log(
  `mesh converged with one public host and ${hosts.length} hosts behind ${homeCount} NATs`,
);
const workloads = hosts.map((host, i) =>
  Workload.plug(host, `w${i + 1}`, `10.40.0.${i + 1}/16`, WORKLOAD_MTU),
);
await delay(SETTLE_MS);
console.log(
  `idle traffic: ${(await measureTrafficRate(hosts, seconds)).toFixed(0)} bytes/s per host`,
);

let before = await relayedFrames(relay);
const firstLost = await pingPairs(workloads);
const first = (await relayedFrames(relay)) - before;
console.log(
  `first ping between ${pairs} workload pairs: ${firstLost} pings lost, ${first} frames relayed`,
);
await delay(DIRECT_MS);
before = await relayedFrames(relay);
const lost = await pingPairs(workloads);
const relayed = (await relayedFrames(relay)) - before;
console.log(`second ping after 10 s: ${lost} pings lost, ${relayed} frames relayed`);
console.log(
  `idle traffic with direct connections: ${(await measureTrafficRate(hosts, seconds)).toFixed(0)} bytes/s per host`,
);
const passed = lost === 0 && relayed === 0;
console.log(`VERDICT: ${passed ? 'passed' : 'failed'}`);
process.exitCode = passed ? 0 : 1;
