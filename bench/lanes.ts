#!/usr/bin/env node
/**
 * Implements `npm run bench -- lanes`, which measures the throughput gain and CPU cost of
 * additional data plane threads (called lanes). The measurement is repeated several times for each
 * number of threads, on new hosts each time. The final table shows the medians. With `--check`, it
 * exits with status 1 if a result is worse than its regression floor.
 */
import { readdirSync, readFileSync } from 'node:fs';
import { parseArgs } from 'node:util';
import { PASSWORD, startMesh } from '../test/support/e2e.ts';
import { Host } from '../test/support/lab/host.ts';
import { Lab } from '../test/support/lab/lab.ts';
import {
  countLanes,
  moveWorkload,
  plugWorkload,
  setFirewall,
  startStreams,
  waitLanes,
} from '../test/support/lab/lanes.ts';
import { switchedHosts } from '../test/support/lab/topologies.ts';
import { describeMachine, formatMachineSummary } from './machine.ts';
import { measureTcp, startTcpServer } from './measure/tcp.ts';
import { UDP_AGENT_PATH } from './measure/udp.ts';
import { median } from './report/statistics.ts';
import { formatTargets } from './report/table.ts';
import { atLeast, atMost, hasRegression } from './report/verdict.ts';
import { BenchNetwork } from './setting.ts';

const WARM_UP_SECONDS = 5;
const SECONDS = 5;
/** The UDP payload size at which a packet exactly fills the workload MTU of 1376 bytes. */
const UDP_BYTES = 1348;
const UDP_GROUP = 44;
const UDP_PORTS = '7001,7002,7003,7004,7005,7006,7007,7008';

const ROWS = {
  gbits: 'TCP throughput, Gbit/s',
  cost: 'data plane CPU time, s/GB',
  resent: 'retransmitted TCP segments, %',
  share: 'load on the least busy thread, relative to the mean',
  alone: 'UDP send rate, Gbit/s',
  closed: 'TCP stall in seconds after the additional UDP ports are blocked',
  move: 'TCP stall in seconds after a workload moves',
};
type Measurements = Partial<Record<keyof typeof ROWS, number>>;

const { values } = parseArgs({
  options: {
    lanes: { type: 'string', default: '0,1' },
    streams: { type: 'string', default: '16' },
    rounds: { type: 'string', default: '3' },
    check: { type: 'boolean', default: false },
  },
});
const counts = values.lanes.split(',').map(Number);

const routerWith = (lanes: number) => ({ password: PASSWORD, args: [`--lanes=${lanes}`] });

/**
 * Returns the total CPU time of the data plane threads, in seconds. The threads are identified by
 * their nice value of -10.
 */
function dataPlaneSeconds(hosts: readonly Host[]): number {
  let nanoseconds = 0;
  for (const { router } of hosts) {
    const taskDir = `/proc/${router?.pid}/task`;
    for (const task of readdirSync(taskDir)) {
      const stat = readFileSync(`${taskDir}/${task}/stat`, 'utf8');
      // The nice value is field 19 of the stat file; see proc(5).
      if (stat.slice(stat.lastIndexOf(')') + 2).split(' ')[16] !== '-10') continue;
      nanoseconds += Number.parseInt(readFileSync(`${taskDir}/${task}/schedstat`, 'utf8'), 10);
    }
  }
  return nanoseconds / 1e9;
}

async function measureSpeed(lanes: number): Promise<Measurements> {
  using network = new BenchNetwork({ jumbo: false }, '');
  const { lab } = network;
  const hosts = network.hosts.map(
    ({ index, netns, address }) => new Host(lab, index, netns, [address]),
  ) as [Host, Host];
  await startMesh(hosts, routerWith(lanes));
  await waitLanes(hosts, lanes);
  const system = { from: plugWorkload(hosts[0], 1), to: plugWorkload(hosts[1], 2), pids: [] };
  await startTcpServer(lab, system);
  await measureTcp(lab, system, Number(values.streams), WARM_UP_SECONDS);
  const counted = countLanes(hosts[1]);
  const before = dataPlaneSeconds(hosts);
  const tcp = await measureTcp(lab, system, Number(values.streams), SECONDS + 1);
  const cost = (dataPlaneSeconds(hosts) - before) / tcp.gigabytes;
  const bytes = (await counted()).slice(0, lanes + 1);
  const share = (Math.min(...bytes) * bytes.length) / bytes.reduce((sum, each) => sum + each);
  // Measure only the sender's throughput. A firewall rule on the receiving host counts and drops
  // the traffic, so that the receiving router does not compete with the sender for CPU time.
  const flood = async (seconds: number): Promise<number> => {
    const dropped = setFirewall(hosts[1], 'meta length > 20000 counter drop');
    const load = [UDP_PORTS, UDP_BYTES, seconds, 0, UDP_GROUP].map(String);
    await system.from.exec([process.execPath, UDP_AGENT_PATH, 'send', system.to.address, ...load]);
    return (((await dropped())[0] ?? 0) * 8) / seconds / 1e9;
  };
  await flood(2);
  const alone = await flood(SECONDS);
  return { gbits: tcp.megabits / 1000, cost, resent: tcp.resentPercent, share, alone };
}

/**
 * Measures how long TCP streams stall in two situations: when a workload moves to another host, and
 * when a firewall blocks the UDP ports of the additional data plane threads. The benchmark takes
 * about 0.2 s to notice that the streams have resumed, and that time is included in each result.
 */
async function measureFaults(lanes: number): Promise<Measurements> {
  using lab = new Lab();
  const [h1, h2, h3] = switchedHosts(lab, 3).hosts as [Host, Host, Host];
  await startMesh([h1, h2, h3], routerWith(lanes));
  for (const other of [h2, h3]) await waitLanes([h1, other], lanes);
  const moving = plugWorkload(h2, 2);
  const streams = await startStreams(plugWorkload(h1, 1), moving);
  await moveWorkload(moving, h3);
  const move = (await streams.moved()) / 1000;
  setFirewall(h3, 'udp dport >= 6804 drop');
  return { move, closed: (await streams.moved()) / 1000 };
}

console.log(formatMachineSummary(describeMachine(), new Date().toISOString().slice(0, 10)));
const samples = counts.map((): Measurements[] => []);
for (let round = 1; round <= Number(values.rounds); round++) {
  for (const [index, lanes] of counts.entries()) {
    const measurements = { ...(await measureSpeed(lanes)), ...(await measureFaults(lanes)) };
    samples[index]?.push(measurements);
    const texts = Object.entries(measurements).map(
      ([name, value]) => `${name} ${value.toFixed(2)}`,
    );
    console.log(`round ${round}, --lanes=${lanes}: ${texts.join(', ')}`);
  }
}
const medianOf = (index: number, name: keyof Measurements): number | null =>
  median((samples[index] ?? []).flatMap((sample) => sample[name] ?? []));
const printRow = (title: string, cells: readonly string[]): void =>
  console.log(title.padEnd(60) + cells.map((cell) => cell.padStart(16)).join(''));
console.log();
printRow(
  'median (ratio to the first column)',
  counts.map((lanes) => `--lanes=${lanes}`),
);
for (const [name, title] of Object.entries(ROWS) as [keyof Measurements, string][]) {
  const medians = counts.map((_, index) => medianOf(index, name) ?? 0);
  const [first = 0] = medians;
  const ratio = (value: number): string => (first > 0 ? ` (${(value / first).toFixed(2)})` : '');
  printRow(
    title,
    medians.map((value, index) => value.toFixed(2) + (index === 0 ? '' : ratio(value))),
  );
}
const targets = counts.flatMap((lanes, index) => {
  if (lanes === 0) return [];
  const toNoLanes = (name: keyof Measurements): number | null => {
    const baseline = medianOf(counts.indexOf(0), name);
    return baseline === null ? null : (medianOf(index, name) ?? 0) / baseline;
  };
  const label = (what: string): string => `--lanes=${lanes}, ${what}`;
  return [
    atMost(label('CPU time / no lanes'), { goal: 1.15, floor: 1.15 }, toNoLanes('cost')),
    atLeast(label('UDP send rate / no lanes'), { goal: 1.2, floor: 1.1 }, toNoLanes('alone')),
    atLeast(
      label('least busy thread / mean'),
      { goal: 0.25, floor: 0.25 },
      medianOf(index, 'share'),
    ),
    atMost(label('stall with blocked ports, s'), { goal: 3, floor: 3 }, medianOf(index, 'closed')),
    atMost(label('stall after a move / no lanes'), { goal: 1, floor: 2 }, toNoLanes('move')),
  ];
});
console.log(`\n${formatTargets(targets)}`);
process.exitCode = values.check && hasRegression(targets) ? 1 : 0;
