/**
 * Measures whether a change costs more in a large network than in a small one, and what an idle
 * router costs beside Nebula. It exits with status 1 if a ratio misses its goal.
 *
 *   npm run bench -- growth [idle|rules|names|workloads]...
 */
import { mkdtempDisposableSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { parseProgramOptions } from '../../lib/core/io/developer-tools.ts';
import { WEAVE } from '../../test/support/bundles.ts';
import type { Host } from '../../test/support/lab/host.ts';
import { waitFor } from '../../test/support/wait.ts';
import { describeMachine, formatMachineSummary } from '../machine.ts';
import { waitReachable } from '../measure/latency.ts';
import { measureCpuPercent } from '../measure/processor.ts';
import { median } from '../report/statistics.ts';
import { alignColumns, formatValue } from '../report/table.ts';
import { BenchNetwork } from '../setting.ts';
import { nebula } from '../systems/nebula.ts';
import { measureCpuMs, measureMs, Pair, pidOf, post, readWrittenBytes } from './pair.ts';

/** A cost, the cost that it is compared with, and the highest acceptable ratio of the two. */
type Row = readonly [what: string, baseline: number, value: number, goal: number];

const FLAT = 2;
const REPEATS = 5;
/** This includes one periodic check of the host, which runs every minute. */
const IDLE_MS = 60_000;
/** V8 collects the garbage of a start or a change once, sometimes after more than 100 s. */
const SETTLE_MS = 150_000;

const mean = (values: readonly number[]): number =>
  values.reduce((sum, value) => sum + value, 0) / values.length;

async function repeat(measure: (round: number) => Promise<number>): Promise<number[]> {
  const values: number[] = [];
  for (let round = 0; round < REPEATS; round++) values.push(await measure(round));
  return values;
}

/** All four networks are measured at the same time, so that they see the same load. */
async function measureIdle(): Promise<Row[]> {
  using keep = mkdtempDisposableSync(join(tmpdir(), 'weave-growth-'));
  using network = new BenchNetwork({ jumbo: false }, keep.path);
  const withRules = <T>(count: number, work: (pair: Pair) => Promise<T>) =>
    Pair.use(async (pair) => {
      if (count > 0) await pair.addRuleNames().then(() => pair.setRules(count));
      return await work(pair);
    });
  const peer = await nebula.start(network);
  await waitReachable(network.lab, peer);
  const [theirs, none, few, many] = (await withRules(0, (a) =>
    withRules(20, (b) =>
      withRules(990, async (c) => {
        await delay(SETTLE_MS);
        const ours = [a, b, c].map(({ admin, worker }) => [admin, worker].map(pidOf));
        const idle = (pids: readonly number[]) => measureCpuPercent(pids, () => delay(IDLE_MS));
        return await Promise.all([peer.pids, ...ours].map(idle));
      }),
    ),
  )) as [number, number, number, number];
  return [
    ['idle, % of a core: 20 and 990 rules', few, many, FLAT],
    ['idle, % of a core: Nebula and no rules', theirs, none, 1],
    ['idle, % of a core: Nebula and 990 rules', theirs, many, 1],
  ];
}

const measureRules = (): Promise<Row[]> =>
  Pair.use(async (pair) => {
    const { admin, worker, lab } = pair;
    const run = (...args: string[]): Promise<number> =>
      measureMs(async () => {
        const env = { WEAVE_SOCKET: admin.socketPath };
        const result = await lab.exec(admin.netns, [process.execPath, WEAVE, ...args], { env });
        if (result.code !== 0) throw new Error(`weave ${args.join(' ')}: ${result.stderr}`);
      });
    await pair.addRuleNames();
    const [costs, commands] = [[] as number[], [] as Row[]];
    for (const count of [20, 980]) {
      await pair.setRules(count);
      const [status, allow, grant] = [[], [], []] as [number[], number[], number[]];
      const each = await repeat(async (round) => {
        const target = `t${count}-${round}`;
        await pair.attach(worker, pair.addNetns(), [target]);
        status.push(await run('status'));
        grant.push(await run('grant', worker.nickname, `${target}-spare`));
        await delay(1000);
        return await measureCpuMs(worker, async () =>
          allow.push(await run('allow', '--yes', 'nobody', target)),
        );
      });
      costs.push(median(each) as number);
      for (const [name, times] of Object.entries({ allow, grant })) {
        const what = `weave status and weave ${name}, ms, beside ${count} rules`;
        commands.push([what, median(status) as number, median(times) as number, FLAT]);
      }
    }
    const [small, large] = costs as [number, number];
    return [
      ['one more rule, ms of CPU on another host: 20 and 980', small, large, FLAT],
      ...commands,
    ];
  });

const measureNames = (): Promise<Row[]> =>
  Pair.use(async (pair) => {
    const { admin, worker } = pair;
    const resolves = (name: string) =>
      waitFor(name, 60_000, async () => (await worker.weave('dns-lookup', name)).stdout !== '');
    const [cpu, disk] = [[], []] as [number[], number[]];
    let workloads = 0;
    // Each workload has 50 names, with an A and an AAAA record for each of its addresses.
    for (const sizes of [[1], [30, 30, 30, 8]]) {
      for (const size of sizes) {
        const at = ++workloads;
        const names = Array.from({ length: 50 }, (_, each) => `w${at}n${each}`);
        const addresses = Array.from({ length: size }, (_, each) => `10.99.${at}.${each + 1}/16`);
        await pair.attach(admin, pair.addNetns(), names, addresses);
      }
      await resolves(`w${workloads}n49`);
      await delay(5000);
      const written: number[] = [];
      const each = await repeat(async (round) => {
        const [name, before] = [`x${workloads}-${round}.weave.local`, readWrittenBytes(admin)];
        const cost = await measureCpuMs(worker, () =>
          admin.weaveOk('dns-add', '192.0.2.9', '-h', name),
        );
        written.push((readWrittenBytes(admin) - before) / 1000);
        await resolves(name);
        return cost;
      });
      cpu.push(median(each) as number);
      disk.push(mean(written));
    }
    return [
      [
        'one more name, ms of CPU on another host: 100 and 9,900',
        ...(cpu as [number, number]),
        FLAT,
      ],
      ['the same, kB written on its own host', ...(disk as [number, number]), FLAT],
    ];
  });

const measureWorkloads = (): Promise<Row[]> =>
  Pair.use(async (pair) => {
    const host: Host = pair.admin;
    const [attach, detach] = [[], []] as [number[], number[]];
    const target = pair.addNetns();
    let count = 0;
    for (const size of [200, 700]) {
      while (count < size) {
        const batch = Array.from({ length: 20 }, () => [pair.addNetns(), `w${count++}`] as const);
        await Promise.all(batch.map(([netns, name]) => pair.attach(host, netns, [name])));
      }
      await delay(5000);
      const [ins, outs] = [[], []] as [number[], number[]];
      for (let round = 0; round < 4 * REPEATS; round++) {
        ins.push(await measureMs(() => pair.attach(host, target, ['x'])));
        await delay(200);
        outs.push(await measureMs(() => post(host, '/detach', { target, addresses: [] })));
        await delay(200);
      }
      attach.push(median(ins) as number);
      detach.push(median(outs) as number);
    }
    return [
      ['attach, ms: 200 and 700 workloads', ...(attach as [number, number]), FLAT],
      ['detach, ms: 200 and 700 workloads', ...(detach as [number, number]), FLAT],
    ];
  });

const PARTS: Readonly<Record<string, () => Promise<Row[]>>> = {
  idle: measureIdle,
  rules: measureRules,
  names: measureNames,
  workloads: measureWorkloads,
};

const { positionals } = parseProgramOptions({ allowPositionals: true });
const rows: Row[] = [];
for (const name of positionals.length > 0 ? positionals : Object.keys(PARTS)) {
  const measure = PARTS[name];
  if (measure === undefined) {
    console.error(`no part is called "${name}"; they are ${Object.keys(PARTS).join(', ')}`);
    process.exit(2);
  }
  rows.push(...(await measure()));
}
const isReached = ([, baseline, value, goal]: Row): boolean => value <= goal * baseline;
const lines = rows.map((row) => {
  const [what, baseline, value, goal] = row;
  const figures = [baseline, value, value / baseline].map((each) => formatValue(each, 2));
  return [what, ...figures, `${goal}`, isReached(row) ? 'reached' : 'GOAL MISSED'];
});
console.log(formatMachineSummary(describeMachine(), new Date().toISOString().slice(0, 10)));
console.log(alignColumns([['', 'first', 'second', 'ratio', 'goal', ''], ...lines]));
process.exitCode = rows.every(isReached) ? 0 : 1;
