#!/usr/bin/env node
/**
 * Measures startup time, handshake time, memory usage and TCP throughput for a mesh of two routers.
 * With --real, the same run also measures Weave Net 2.
 *
 *   node bench/mesh.ts [--seconds 10] [--rounds 3] [--real PATH] [--json FILE] [--check]
 */
import { writeFileSync } from 'node:fs';
import { availableParallelism, cpus } from 'node:os';
import { findProgram, parseProgramOptions } from '../lib/core/io/developer-tools.ts';
import { type Host, ownRouter, type RouterKind } from '../test/support/lab/host.ts';
import { Lab } from '../test/support/lab/lab.ts';
import { legacyRouter } from '../test/support/lab/real-router.ts';
import { switchedHosts } from '../test/support/lab/topologies.ts';
import { Workload } from '../test/support/lab/workload.ts';
import { FINE_INTERVAL_MS, holdFor, waitFor } from '../test/support/wait.ts';
import { median } from './report/statistics.ts';
import { formatTargets } from './report/table.ts';
import { atLeast, below, hasRegression, type PerformanceTarget } from './report/verdict.ts';

const WORKLOAD_MTU = 1376;
const IDLE_MS = 5_000;
const PASSWORD = 'a-password-of-the-benchmark';

interface Contender {
  readonly label: string;
  readonly kind: RouterKind;
}

/**
 * The results of one benchmark repetition for Weave Net 3 or Weave Net 2. `sealed` is true if
 * encryption was enabled.
 */
interface Round {
  readonly contender: string;
  readonly sealed: boolean;
  readonly startMs: number;
  readonly handshakeMs: number;
  readonly idleMegabytes: number;
  readonly megabits: number;
  /** The average number of CPU cores that the two routers used during the transfer. */
  readonly routerCpus: number;
  readonly retransmits: number;
}

const { values: options } = parseProgramOptions({
  options: {
    seconds: { type: 'string', default: '10' },
    rounds: { type: 'string', default: '3' },
    real: { type: 'string', default: '' },
    json: { type: 'string', default: '' },
    check: { type: 'boolean', default: false },
  },
});

function missingRequirements(): string[] {
  const missing = ['ip', 'nft', 'iperf3', 'ping', 'ethtool'].filter(
    (tool) => findProgram(tool) === null,
  );
  if (process.getuid?.() !== 0) missing.push('root');
  return missing;
}

/**
 * Returns the milliseconds from a connect request until `from` reports an established connection.
 */
async function timeHandshake(from: Host, to: Host): Promise<number> {
  const form = { 'Content-Type': 'application/x-www-form-urlencoded' };
  const startedMs = performance.now();
  await from.api('POST', '/connect', `peer=${to.address}`, form);
  const established = async (): Promise<boolean> =>
    (await from.connections()).some(({ State }) => State === 'established');
  await waitFor('established connection', 20_000, established, FINE_INTERVAL_MS);
  return performance.now() - startedMs;
}

interface Transfer {
  readonly megabits: number;
  readonly retransmits: number;
}

/** The output of `iperf3 -J`. The totals are missing if the test failed to run. */
interface IperfReport {
  readonly end: {
    readonly sum_received?: { readonly bits_per_second: number };
    readonly sum_sent?: { readonly retransmits: number };
  };
}

async function transfer(from: Workload, to: Workload, seconds: number): Promise<Transfer> {
  const { lab } = from.host;
  const server = lab.start(to.netns, ['iperf3', '-s'], { label: 'iperf3-server' });
  const timeoutMs = (seconds + 20) * 1000;
  const result = await waitFor('iperf3', 2 * timeoutMs, async () => {
    const argv = ['iperf3', '-J', '-c', to.address, '-t', `${seconds}`, '-O', '1'];
    const client = await from.exec(argv, { timeoutMs });
    const { sum_received, sum_sent } = (JSON.parse(client.stdout) as IperfReport).end;
    // The client fails immediately if the server is not listening yet, so retry.
    if (sum_received === undefined || sum_sent === undefined) return null;
    return { megabits: sum_received.bits_per_second / 1e6, retransmits: sum_sent.retransmits };
  });
  server.kill('SIGTERM');
  return result;
}

async function measure(contender: Contender, sealed: boolean, seconds: number): Promise<Round> {
  using lab = new Lab();
  const kinds = [contender.kind, contender.kind];
  const hosts = switchedHosts(lab, 2, { kinds }).hosts as [Host, Host];
  const [h1, h2] = hosts;
  const start = sealed ? { password: PASSWORD } : {};
  const startMs = Math.min(await h1.startRouter(start), await h2.startRouter(start));
  const handshakeMs = await timeHandshake(h2, h1);
  await holdFor(IDLE_MS);
  const idleMegabytes = h1.residentBytes() / 1024 / 1024;
  const [w1, w2] = hosts.map((host, index) =>
    Workload.plug(host, `w${index + 1}`, `10.40.0.${index + 1}/16`, WORKLOAD_MTU),
  ) as [Workload, Workload];
  await waitFor('ping reply', 10_000, () => w1.reaches(w2.address));
  const cpuBefore = h1.cpuSeconds() + h2.cpuSeconds();
  const { megabits, retransmits } = await transfer(w1, w2, seconds);
  const routerCpus = (h1.cpuSeconds() + h2.cpuSeconds() - cpuBefore) / (seconds + 1);
  const contenderLabel = contender.label;
  return {
    contender: contenderLabel,
    sealed,
    startMs,
    handshakeMs,
    idleMegabytes,
    megabits,
    routerCpus,
    retransmits,
  };
}

type Measure = 'startMs' | 'handshakeMs' | 'idleMegabytes' | 'megabits' | 'routerCpus';
const ROWS: readonly { key: Measure; label: string; digits: number; sealed: boolean }[] = [
  { key: 'startMs', label: 'startup until the API is ready, ms', digits: 0, sealed: true },
  { key: 'handshakeMs', label: 'connection setup time, ms', digits: 0, sealed: true },
  { key: 'idleMegabytes', label: 'RSS with one peer, MB', digits: 1, sealed: true },
  { key: 'megabits', label: 'encrypted TCP, Mbit/s', digits: 0, sealed: true },
  { key: 'routerCpus', label: '  CPU cores used by both routers', digits: 2, sealed: true },
  { key: 'megabits', label: 'unencrypted TCP, Mbit/s', digits: 0, sealed: false },
  { key: 'routerCpus', label: '  CPU cores used by both routers', digits: 2, sealed: false },
];

function printTable(rounds: readonly Round[], labels: readonly string[]): void {
  console.log(
    `\n${'median of all rounds'.padEnd(36)}${labels.map((l) => l.padStart(12)).join('')}`,
  );
  for (const { key, label, digits, sealed } of ROWS) {
    const cells = labels.map((contender) => {
      const values = rounds.filter((r) => r.contender === contender && r.sealed === sealed);
      return median(values.map((round) => round[key]))?.toFixed(digits) ?? '-';
    });
    console.log(`${label.padEnd(36)}${cells.map((cell) => cell.padStart(12)).join('')}`);
  }
}

function evaluateTargets(rounds: readonly Round[]): PerformanceTarget[] {
  const medianFor = (key: Measure, contender = 'Weave Net 3'): number | null =>
    median(rounds.filter((r) => r.contender === contender && r.sealed).map((r) => r[key]));
  const legacyMegabits = medianFor('megabits', 'Weave Net 2');
  const speedup = legacyMegabits === null ? null : (medianFor('megabits') ?? 0) / legacyMegabits;
  return [
    below('startup until the API is ready, ms', { goal: 1000, floor: 1000 }, medianFor('startMs')),
    below('connection setup time, ms', { goal: 500, floor: 500 }, medianFor('handshakeMs')),
    below('RSS with one peer, MB', { goal: 120, floor: 120 }, medianFor('idleMegabytes')),
    atLeast('encrypted TCP / Weave Net 2', { goal: 1, floor: 1 }, speedup),
  ];
}

const missing = missingRequirements();
if (missing.length > 0) {
  console.error(`this benchmark requires: ${missing.join(', ')}`);
  process.exit(2);
}
const contenders: Contender[] = [{ label: 'Weave Net 3', kind: ownRouter }];
if (options.real !== '')
  contenders.push({ label: 'Weave Net 2', kind: legacyRouter(options.real) });
const rounds: Round[] = [];
for (let index = 1; index <= Number(options.rounds); index += 1) {
  for (const sealed of [true, false]) {
    // Measure Weave Net 3 and Weave Net 2 alternately, so that background load affects them
    // equally.
    for (const contender of contenders) {
      const round = await measure(contender, sealed, Number(options.seconds));
      rounds.push(round);
      const { megabits, startMs, handshakeMs } = round;
      console.log(
        `round ${index} ${contender.label.padEnd(11)} ${sealed ? 'password' : 'clear   '} ` +
          `${megabits.toFixed(0)} Mbit/s, start ${startMs.toFixed(0)} ms, ` +
          `handshake ${handshakeMs.toFixed(0)} ms, ${round.retransmits} retransmits`,
      );
    }
  }
}
printTable(
  rounds,
  contenders.map(({ label }) => label),
);
const machine = {
  cpu: cpus()[0]?.model ?? '',
  processors: availableParallelism(),
  node: process.version,
};
if (options.json !== '') writeFileSync(options.json, `${JSON.stringify({ machine, rounds })}\n`);
console.log(JSON.stringify({ machine, rounds }));
const targets = evaluateTargets(rounds);
console.log(formatTargets(targets));
process.exitCode = options.check && hasRegression(targets) ? 1 : 0;
