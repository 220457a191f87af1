#!/usr/bin/env node
/**
 * Implements `npm run bench -- take-over`, which replaces a router with `--take-over` and measures
 * the pause in encrypted traffic between two hosts. The pause is the longest gap between the
 * replies to a continuous ping. Its length depends on the load of the machine, so the benchmark
 * also reports the CPU time that each router used during the gap.
 */
import { readdirSync, readFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { parseArgs } from 'node:util';
import { setThreadNice } from '../lib/sys/cpu-scheduling.ts';
import { PASSWORD, startMesh } from '../test/support/e2e.ts';
import type { Host } from '../test/support/lab/host.ts';
import { type BackgroundProcess, Lab } from '../test/support/lab/lab.ts';
import { switchedHosts } from '../test/support/lab/topologies.ts';
import { Workload } from '../test/support/lab/workload.ts';
import { PingStream } from '../test/support/traffic/ping-stream.ts';
import { waitFor } from '../test/support/wait.ts';
import { describeMachine, formatMachineSummary } from './machine.ts';
import { median } from './report/statistics.ts';

const SAMPLE_INTERVAL_MS = 4;
const PING_INTERVAL_SECONDS = '0.004';
const TIMEOUT_MS = 60_000;
/** How long to keep measuring after the old router has exited. */
const SETTLE_MS = 3000;
/** The length of a clock tick in /proc/PID/stat. */
const TICK_MS = 10;

const { values } = parseArgs({
  options: {
    rounds: { type: 'string', default: '5' },
    workloads: { type: 'string', default: '1' },
  },
});

/** Records the CPU time of a process over time, including its threads and finished children. */
class CpuRecorder {
  readonly #pid: number | undefined;
  /** The last CPU time seen for each thread, so that threads still count after they exit. */
  readonly #threadMs = new Map<string, number>();
  #childrenMs = 0;
  readonly #samples: { readonly atMs: number; readonly cpuMs: number }[] = [];

  constructor(router: BackgroundProcess) {
    this.#pid = router.pid;
  }

  sample(): void {
    const directory = `/proc/${this.#pid}`;
    try {
      for (const thread of readdirSync(`${directory}/task`)) {
        const schedstat = readFileSync(`${directory}/task/${thread}/schedstat`, 'utf8');
        this.#threadMs.set(thread, Number.parseInt(schedstat, 10) / 1e6);
      }
      // cutime and cstime are fields 16 and 17 of the stat file; see proc(5).
      const stat = readFileSync(`${directory}/stat`, 'utf8');
      const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ');
      this.#childrenMs = (Number(fields[13]) + Number(fields[14])) * TICK_MS;
    } catch {
      // The process or one of its threads has exited.
    }
    const cpuMs = this.#threadMs.values().reduce((sum, ms) => sum + ms, this.#childrenMs);
    this.#samples.push({ atMs: Date.now(), cpuMs });
  }

  /**
   * Returns the CPU time used between two Unix times. It is measured from the last sample before
   * the interval to the first sample after it.
   */
  usedMs(fromMs: number, toMs: number): number {
    const first = this.#samples.findLast(({ atMs }) => atMs <= fromMs);
    const last = this.#samples.find(({ atMs }) => atMs >= toMs);
    return (last?.cpuMs ?? Number.NaN) - (first?.cpuMs ?? Number.NaN);
  }
}

const COLUMNS = ['pause', 'old router CPU', 'new router CPU', 'peer CPU'];
const printRow = (title: string, cells: readonly string[]): void =>
  console.log(title.padEnd(10) + cells.map((cell) => cell.padStart(16)).join(''));
const formatMs = (ms: number | null): string => `${ms?.toFixed(0)} ms`;

const args = ['--ipalloc-range=10.40.0.0/16'];

/** Replaces the router of `host`. Returns one value in milliseconds for each of the COLUMNS. */
async function measureTakeOver(host: Host, peer: Host, ping: PingStream): Promise<number[]> {
  const [old, remote] = [host.router, peer.router] as [BackgroundProcess, BackgroundProcess];
  const options = { password: PASSWORD, peers: [peer.address], args: [...args, '--take-over'] };
  const successor = host.spawnRouter(options);
  const recorders = [old, successor, remote].map((router) => new CpuRecorder(router));
  const sample = (): void => {
    for (const recorder of recorders) recorder.sample();
  };
  sample();
  const startMs = Date.now();
  using _timer = setInterval(sample, SAMPLE_INTERVAL_MS);
  await Promise.race([old.ended, successor.ended]);
  if (!successor.running()) throw new Error(readFileSync(successor.logPath, 'utf8'));
  const endedMs = Date.now();
  await sleep(SETTLE_MS);
  await waitFor('ping replies', TIMEOUT_MS, () => ping.countSince(endedMs) > 100);
  const { ms, startedAtMs } = ping.longestPause(startMs);
  return [ms, ...recorders.map((recorder) => recorder.usedMs(startedAtMs, startedAtMs + ms))];
}

console.log(formatMachineSummary(describeMachine(), new Date().toISOString().slice(0, 10)));
using lab = new Lab();
const [peer, host] = switchedHosts(lab, 2).hosts as [Host, Host];
await startMesh([peer, host], { password: PASSWORD, args });
const source = await Workload.join(peer, 'source');
const target = await Workload.join(host, 'target');
for (let count = 1; count < Number(values.workloads); count++) {
  await Workload.join(host, `idle${count}`);
}
await waitFor('the first reply', TIMEOUT_MS, () => source.reaches(target.address));
// Raise the scheduling priority, so that pings and CPU samples stay on time on a busy machine.
setThreadNice(-20);
const command = ['ping', '-D', '-n', '-i', PING_INTERVAL_SECONDS, target.address];
const ping = new PingStream(lab.start(source.netns, command, { label: 'ping' }));
printRow('', COLUMNS);
const rounds: number[][] = [];
for (let round = 1; round <= Number(values.rounds); round++) {
  const row = await measureTakeOver(host, peer, ping);
  rounds.push(row);
  printRow(`round ${round}`, row.map(formatMs));
}
const medians = COLUMNS.map((_, column) => median(rounds.flatMap((row) => row[column] ?? [])));
printRow('median', medians.map(formatMs));
