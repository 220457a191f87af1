#!/usr/bin/env node
/**
 * Runs a long soak test with mixed traffic between two routers. It fails on memory growth, file
 * descriptor leaks, stalls or errors. Requires root.
 *
 *   node test/soak/run.ts [--minutes 60] [--every SECONDS] [--tcp] [--megabits N] [--plain]
 *                           [--real BINARY] [-- WEAVER_OPTION…]
 *
 * With --real, the second host runs Weave Net 2, and the test only checks that it keeps running.
 *
 *   w1 10.40.0.1 ── [h1] ── switch ── [h2] ── 10.40.0.2 w2
 */
import { readdirSync } from 'node:fs';
import { setTimeout as delay } from 'node:timers/promises';
import { parseProgramOptions } from '../../lib/core/io/developer-tools.ts';
import { attachWorkloadPerHost, PASSWORD, startMesh } from '../support/e2e.ts';
import { type Host, ownRouter } from '../support/lab/host.ts';
import { Lab } from '../support/lab/lab.ts';
import { legacyRouter } from '../support/lab/real-router.ts';
import { switchedHosts } from '../support/lab/topologies.ts';
import { Workload } from '../support/lab/workload.ts';
import { waitFor } from '../support/wait.ts';
import { MixedTrafficGenerator } from './load.ts';
import { evaluateSoakSamples, type SoakSample } from './verdict.ts';

/** The default MTU of Weave Net 2. */
const WORKLOAD_MTU = 1376;
const REPORT_LIMIT_MS = 60_000;
const FAULT_COUNTERS = ['loopErrors', 'receiveFailures', 'tapMalformed', 'tapWriteFailures'];
const FAULT_DROPS = ['forged', 'replayed', 'epoch-unknown', 'tap-refused'];

interface SoakReport {
  readonly Router: {
    readonly Connections: readonly { readonly State: string }[] | null;
  };
  readonly WeaveNet: {
    readonly dataPlane: {
      readonly io: Readonly<Record<string, number>>;
      readonly drops: Readonly<Record<string, number>>;
    };
  };
}

const { values, positionals } = parseProgramOptions({
  options: {
    minutes: { type: 'string', default: '60' },
    every: { type: 'string', default: '' },
    tcp: { type: 'boolean', default: false },
    megabits: { type: 'string', default: '' },
    plain: { type: 'boolean', default: false },
    real: { type: 'string', default: '' },
  },
  allowPositionals: true,
});
const seconds = Math.round(Number(values.minutes) * 60);
const everySeconds = Number(values.every || Math.max(2, Math.min(30, seconds / 30)));
const isRateWrong = values.megabits !== '' && !(Number(values.megabits) > 0);
if (!(seconds >= 10) || !(everySeconds >= 1) || isRateWrong) {
  console.error(
    'usage: soak [--minutes N] [--every SECONDS] [--tcp] [--megabits N] [--plain] [--real BINARY] ' +
      '[-- WEAVER_OPTION…]',
  );
  process.exit(2);
}

/** Fetches a router's report. Retries for up to a minute, because a busy machine can be slow. */
const fetchReport = (host: Host): Promise<SoakReport> =>
  waitFor(
    `report of ${host.label}`,
    REPORT_LIMIT_MS,
    async () => (await host.report()) as unknown as SoakReport,
  );

async function sample(host: Host, startedMs: number): Promise<SoakSample> {
  const { Router, WeaveNet } = await fetchReport(host);
  const { io } = WeaveNet.dataPlane;
  const count = (name: string): number => io[name] ?? 0;
  const faults: Record<string, number> = {};
  for (const name of FAULT_COUNTERS) faults[name] = count(name);
  for (const name of FAULT_DROPS) faults[name] = WeaveNet.dataPlane.drops[name] ?? 0;
  return {
    seconds: (performance.now() - startedMs) / 1000,
    residentMb: host.residentBytes() / 2 ** 20,
    descriptors: readdirSync(`/proc/${host.router?.pid}/fd`).length,
    rounds: count('rounds'),
    tapReads: count('tapReads'),
    tapWrites: count('tapWrites'),
    datagramsReceived: count('datagramsReceived'),
    faults,
    established: (Router.Connections ?? []).filter(({ State }) => State === 'established').length,
  };
}

function show(host: Host, now: SoakSample, last: SoakSample | undefined): void {
  const span = now.seconds - (last?.seconds ?? 0);
  const rate = (counter: 'tapReads' | 'datagramsReceived'): string =>
    ((now[counter] - (last?.[counter] ?? 0)) / span).toFixed(0);
  console.log(
    `${now.seconds.toFixed(0).padStart(5)} s  ${host.label}  ${now.residentMb.toFixed(1)} MB  ` +
      `${now.descriptors} fds  ${rate('tapReads')} reads/s  ` +
      `${rate('datagramsReceived')} datagrams/s`,
  );
}

/** Creates two connected hosts with one workload each. */
async function setUp(lab: Lab): Promise<{ hosts: Host[]; workloads: [Workload, Workload] }> {
  const password = values.plain ? {} : { password: PASSWORD };
  if (values.real === '') {
    const { hosts } = switchedHosts(lab, 2);
    await startMesh(hosts, { ...password, args: positionals });
    return { hosts, workloads: (await attachWorkloadPerHost(hosts)) as [Workload, Workload] };
  }
  const { hosts } = switchedHosts(lab, 2, { kinds: [ownRouter, legacyRouter(values.real)] });
  const [h1, h2] = hosts as [Host, Host];
  await h1.startRouter({ ...password, args: positionals });
  await h2.startRouter({ ...password, peers: [h1.address] });
  await h1.waitEstablished(h2);
  const plug = (host: Host, index: number): Workload =>
    Workload.plug(host, `w${index}`, `10.40.0.${index}/16`, WORKLOAD_MTU);
  return { hosts, workloads: [plug(h1, 1), plug(h2, 2)] };
}

async function soak(lab: Lab): Promise<boolean> {
  const { hosts, workloads } = await setUp(lab);
  const [w1, w2] = workloads;
  const v3Hosts = hosts.filter((host) => host.kind === ownRouter);
  await waitFor('ping reply', 10_000, () => w1.reaches(w2.address));
  const load = new MixedTrafficGenerator(w1, w2, {
    tcpOnly: values.tcp,
    megabits: values.megabits === '' ? null : Number(values.megabits),
  });
  const startedMs = performance.now();
  // Run the traffic for one extra sampling interval, so that it is still flowing when the last
  // sample is taken.
  load.start(seconds + Math.ceil(everySeconds));
  await delay(3000);
  const samples = new Map<Host, SoakSample[]>(v3Hosts.map((host) => [host, []]));
  for (let atMs = 0; atMs <= seconds * 1000; atMs += everySeconds * 1000) {
    await delay(Math.max(0, startedMs + 3000 + atMs - performance.now()));
    if (performance.now() - startedMs > seconds * 1000) break;
    for (const [host, list] of samples) {
      const now = await sample(host, startedMs);
      show(host, now, list.at(-1));
      list.push(now);
    }
  }
  await load.end();
  let ok = load.faults.length === 0 && hosts.every((host) => host.router?.running());
  for (const total of load.totals) console.log(`stream  ${total}`);
  for (const fault of load.faults) console.log(`FAILED  load: ${fault}`);
  for (const [host, list] of samples) {
    console.log(`${host.label}:`);
    for (const finding of evaluateSoakSamples(list)) {
      ok &&= finding.ok;
      console.log(`${finding.ok ? 'ok    ' : 'FAILED'}  ${finding.what}: ${finding.detail}`);
    }
  }
  return ok;
}

using lab = new Lab();
const ok = await soak(lab);
console.log(ok ? 'VERDICT: passed' : 'VERDICT: failed');
process.exitCode = ok ? 0 : 1;
