#!/usr/bin/env node
/**
 * Runs many real routers on one machine. It checks that the mesh converges, that idle hosts use
 * little CPU time, and that every workload can reach every other. Requires root and about 100 MB of
 * memory per host.
 *
 *    node test/soak/hosts.ts [--hosts 40] [--eager 10] [--seconds 60]
 *
 *    w1 ── [h1] ──┐
 *    wn ── [hn] ──┴── switch
 */
import { setTimeout as delay } from 'node:timers/promises';
import { parseProgramOptions } from '../../lib/core/io/developer-tools.ts';
import { PASSWORD } from '../support/e2e.ts';
import type { Host } from '../support/lab/host.ts';
import { Lab } from '../support/lab/lab.ts';
import { switchedHosts } from '../support/lab/topologies.ts';
import { Workload } from '../support/lab/workload.ts';
import { establishedCount, startOneByOne, waitOneMesh } from '../support/many-hosts.ts';

const { values } = parseProgramOptions({
  options: {
    hosts: { type: 'string', default: '40' },
    eager: { type: 'string', default: '10' },
    seconds: { type: 'string', default: '60' },
  },
});
const [count, eager, seconds] = [values.hosts, values.eager, values.seconds].map(Number) as [
  number,
  number,
  number,
];
if (!(count >= 2 && count <= 200) || !(eager >= 0) || !(seconds >= 10)) {
  console.error('usage: soak hosts [--hosts 2…200] [--eager N] [--seconds N]');
  process.exit(2);
}

/**
 * How long to wait before measuring idle CPU time. Connections that are only needed at startup
 * close after one minute.
 */
const SETTLE_MS = 90_000;
/**
 * The test fails if an idle host in the large mesh uses more than this many times the CPU time of
 * an idle host in a two-host mesh.
 */
const MAX_RATIO = 1.5;
const WORKLOAD_MTU = 1376;
const PING_CONCURRENCY = 8;
/** The ping timeout. It is generous because packets are lost while all hosts dial each other. */
const PING_TIMEOUT_SECONDS = 20;
const PINGS_TIMEOUT_MS = 10 * 60_000;

/** Returns the idle CPU usage per host, in milliseconds per second. */
async function idleTime(hosts: readonly Host[]): Promise<number> {
  await delay(SETTLE_MS);
  const total = (): number => hosts.reduce((sum, host) => sum + host.cpuSeconds(), 0);
  const before = total();
  await delay(seconds * 1000);
  return (1000 * (total() - before)) / seconds / hosts.length;
}

async function connectionRange(hosts: readonly Host[]): Promise<string> {
  const counts: number[] = [];
  for (const host of hosts) counts.push(await establishedCount(host));
  return `${Math.min(...counts)} to ${Math.max(...counts)}`;
}

/** A pair of workloads that lost at least one ping. */
interface LossyPair {
  readonly pair: string;
  /** The number of echo requests sent, at one per second. */
  readonly requests: number;
  readonly isAnswered: boolean;
}

/**
 * Returns a shell script that pings until it gets a reply, then prints `ADDRESS SENT RECEIVED`. The
 * script loops because ping exits after three seconds if ARP resolution fails.
 */
const pingUntilReply = (address: string): string => `
  sent=0 received=0
  while [ $received = 0 ] && [ $sent -lt ${PING_TIMEOUT_SECONDS} ]; do
    set -- $(ping -q -c 1 -w $((${PING_TIMEOUT_SECONDS} - sent)) ${address} | grep received)
    sent=$((sent + \${1:-1})) received=\${4:-0}
  done
  echo "${address} $sent $received"`;

/** Pings every workload from every other workload, and returns the pairs that lost packets. */
async function pingAll(workloads: readonly Workload[]): Promise<LossyPair[]> {
  const slow: LossyPair[] = [];
  const pingFrom = async (from: Workload): Promise<void> => {
    const others = workloads.filter((other) => other !== from).map(({ address }) => address);
    const script = others.map(pingUntilReply).join('');
    const { stdout } = await from.exec(['sh', '-c', script], { timeoutMs: PINGS_TIMEOUT_MS });
    for (const [, to, sent, received] of stdout.matchAll(/^(\S+) (\d+) (\d+)$/gm)) {
      if (received === '1' && sent === '1') continue;
      const pair = `${from.address} -> ${to}`;
      slow.push({ pair, requests: Number(sent), isAnswered: received !== '0' });
    }
  };
  for (let at = 0; at < workloads.length; at += PING_CONCURRENCY) {
    await Promise.all(workloads.slice(at, at + PING_CONCURRENCY).map(pingFrom));
  }
  return slow;
}

using lab = new Lab();
const { hosts } = switchedHosts(lab, count);
const options = { password: PASSWORD, args: ['--eager', `${eager}`] };
const startedMs = performance.now();
await startOneByOne(hosts.slice(0, 2), () => options);
const pair = await idleTime(hosts.slice(0, 2));
console.log(`idle CPU time with 2 hosts: ${pair.toFixed(1)} ms/s per host`);
await startOneByOne(hosts, () => options);
await waitOneMesh(hosts);
const tookSeconds = (performance.now() - startedMs) / 1000;
const links = await connectionRange(hosts);
const memory = hosts.reduce((sum, host) => sum + host.residentBytes(), 0) / count / 1e6;
console.log(
  `a mesh of ${count} hosts converged after ${tookSeconds.toFixed(0)} s; each host has ${links} connections and uses ${memory.toFixed(0)} MB`,
);
const idle = await idleTime(hosts);
const ratio = idle / pair;
console.log(
  `idle CPU time: ${idle.toFixed(1)} ms/s per host, ${ratio.toFixed(2)} times that of a 2-host mesh`,
);
const workloads = hosts.map((host, i) =>
  Workload.plug(host, `w${i + 1}`, `10.40.0.${i + 1}/16`, WORKLOAD_MTU),
);
const slow = await pingAll(workloads);
const silent = slow.filter(({ isAnswered }) => !isAnswered);
for (const { pair } of silent.slice(0, 20)) console.log(`no ping reply: ${pair}`);
for (const { pair, requests } of slow.filter(({ isAnswered }) => isAnswered).slice(0, 20)) {
  console.log(`${pair}: first ping reply after ${requests} requests`);
}
const pairs = count * (count - 1);
console.log(`${pairs - silent.length} of ${pairs} workload pairs are reachable`);
console.log(`connections per host after all-to-all traffic: ${await connectionRange(hosts)}`);
const passed = silent.length === 0 && ratio <= MAX_RATIO;
console.log(`VERDICT: ${passed ? 'passed' : 'failed'}`);
process.exitCode = passed ? 0 : 1;
