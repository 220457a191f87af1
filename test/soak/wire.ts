#!/usr/bin/env node
/**
 * Measures underlay traffic with tcpdump, including Ethernet headers, while the mesh is idle and
 * when a host joins. Requires root and about 100 MB of memory per host.
 *
 *   node test/soak/wire.ts [--hosts 12] [--minutes 60] [--in-kernel] [--sizes]
 */
import { readFileSync, statSync } from 'node:fs';
import { setTimeout as delay } from 'node:timers/promises';
import { parseProgramOptions } from '../../lib/core/io/developer-tools.ts';
import { PASSWORD } from '../support/e2e.ts';
import type { Host } from '../support/lab/host.ts';
import { Lab } from '../support/lab/lab.ts';
import { switchedHosts } from '../support/lab/topologies.ts';
import { startOneByOne, waitOneMesh } from '../support/many-hosts.ts';

const { values } = parseProgramOptions({
  options: {
    hosts: { type: 'string', default: '12' },
    minutes: { type: 'string', default: '60' },
    'in-kernel': { type: 'boolean', default: false },
    sizes: { type: 'boolean', default: false },
  },
});
const count = Number(values.hosts);
const minutes = Number(values.minutes);
if (!(count >= 2 && count <= 200) || !(minutes >= 1)) {
  console.error('usage: soak wire [--hosts 2…200] [--minutes N] [--in-kernel] [--sizes]');
  process.exit(2);
}

/**
 * How long to wait before measuring idle traffic. Connections that are only needed at startup close
 * after one minute.
 */
const SETTLE_MS = 120_000;
const JOIN_MS = 30_000;
/** The number of hosts whose traffic is captured. */
const WATCHED = 3;

interface Cost {
  /** Byte counts by direction and protocol, and also by frame length if `--sizes` is set. */
  readonly bytes: ReadonlyMap<string, number>;
  readonly cpuMs: number;
}

/**
 * Starts tcpdump on the hosts. Returns a function that measures the mean traffic and CPU time per
 * host while `work` runs.
 */
function watch(lab: Lab, hosts: readonly Host[]): (work: () => Promise<unknown>) => Promise<Cost> {
  const logs = hosts.map((host) => {
    const argv = ['tcpdump', '-i', 'eth0', '-p', '-l', '-t', '-nn', '-e', '-q', 'ip'];
    return lab.start(host.netns, argv, { label: `tcpdump-${host.label}` }).logPath;
  });
  const cpuMs = (): number => hosts.reduce((sum, host) => sum + 1000 * host.cpuSeconds(), 0);
  return async (work) => {
    const starts = logs.map((path) => statSync(path).size);
    const startMs = cpuMs();
    await work();
    const bytes = new Map<string, number>();
    for (const [index, path] of logs.entries()) {
      const text = readFileSync(path, 'latin1').slice(starts[index]);
      for (const [, length, from, protocol] of text.matchAll(
        /length (\d+): (\S+)\.\d+ > \S+ (\w+)/g,
      )) {
        const direction = from === hosts[index]?.address ? 'sent' : 'received';
        const kind = `${direction} ${protocol?.toUpperCase()}${values.sizes ? ` ${length}` : ''}`;
        bytes.set(kind, (bytes.get(kind) ?? 0) + Number(length) / hosts.length);
      }
    }
    return { bytes, cpuMs: (cpuMs() - startMs) / hosts.length };
  };
}

const totalOf = ({ bytes }: Cost): number => bytes.values().reduce((a, b) => a + b, 0);
const kilobytes = (bytes: number): string => `${(bytes / 1000).toFixed(1)} KB`;

function list(cost: Cost, divisor: number): void {
  for (const [kind, bytes] of [...cost.bytes].sort((a, b) => b[1] - a[1])) {
    console.log(`  ${kind}: ${kilobytes(bytes / divisor)}`);
  }
}

using lab = new Lab();
lab.kernelForwards = values['in-kernel'];
const { hosts } = switchedHosts(lab, count + 1);
const first = hosts.slice(0, count);
const options = () => ({ password: PASSWORD });
await startOneByOne(first, options);
await waitOneMesh(first);
const step = Math.ceil(count / WATCHED);
const costOf = watch(
  lab,
  first.filter((_, index) => index % step === step >> 1),
);
await delay(SETTLE_MS);
const idle = await costOf(() => delay(minutes * 60_000));
console.log(
  `idle traffic with ${count} hosts: ${kilobytes(totalOf(idle) / minutes)} per host per minute`,
);
list(idle, minutes);
const join = await costOf(() => Promise.all([startOneByOne(hosts, options), delay(JOIN_MS)]));
const share = JOIN_MS / 60_000 / minutes;
const cpuMs = (join.cpuMs - share * idle.cpuMs).toFixed(0);
const bytes = kilobytes(totalOf(join) - share * totalOf(idle));
console.log(
  `adding a host costs each existing host ${bytes} of traffic and ${cpuMs} ms of CPU time`,
);
list(join, 1);
