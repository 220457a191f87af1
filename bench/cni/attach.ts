#!/usr/bin/env node
/**
 * Compares the ADD and DEL latency of the Weave Net CNI plugin with the reference `bridge` and
 * `host-local` plugins, both sequentially and with many pods concurrently. The router enforces a
 * network policy on every pod. It then compares the time until pods are Ready on a kubeadm node
 * (ready.ts), and exits with status 1 if that time or the plugin's CPU time misses its goal.
 *
 *    node bench/cni/attach.ts [--rounds 3] [--pods 20] [--only reference,weave-net]
 *      [--no-cluster] [--json FILE]
 */
import { existsSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { parseProgramOptions } from '../../lib/core/io/developer-tools.ts';
import { WEAVE_NET } from '../../test/support/lab/cni.ts';
import type { Host } from '../../test/support/lab/host.ts';
import { Lab } from '../../test/support/lab/lab.ts';
import { PolicyRouters } from '../../test/support/policies/kernel/routers.ts';
import { describeMachine, formatMachineSummary } from '../machine.ts';
import { median, percentile } from '../report/statistics.ts';
import type {
  CniCallTiming,
  CniDriverInput,
  CniDriverOutput,
  CniPluginUnderTest,
} from './driver.ts';
import { measureTimeToReady } from './ready.ts';

const here = import.meta.dirname;
const REFERENCE = '/usr/lib/cni';
const DRIVER_TIMEOUT_MS = 600_000;
/** The highest acceptable ratio of the plugin's CPU time in an ADD to that of `node -e 0`. */
const CPU_GOAL = 1.4;
/** The highest acceptable ratio of the time until all pods are Ready to the reference's. */
const READY_GOAL = 1.5;

const { values: options } = parseProgramOptions({
  options: {
    rounds: { type: 'string', default: '3' },
    pods: { type: 'string', default: '20' },
    only: { type: 'string', default: 'reference,weave-net' },
    'no-cluster': { type: 'boolean', default: false },
    json: { type: 'string', default: '' },
  },
});

function listPlugins({ socketPath, folder }: Host): CniPluginUnderTest[] {
  const config = { cniVersion: '1.0.0', name: 'weave', type: 'weave-net' };
  const env = { WEAVE_SOCKET: socketPath, WEAVE_CNI_STATE: join(folder, 'cni') };
  const ipam = {
    type: 'host-local',
    subnet: '10.88.0.0/16',
    dataDir: join(folder, 'host-local'),
    routes: [{ dst: '0.0.0.0/0' }],
  };
  const reference = {
    cniVersion: '1.0.0',
    name: 'reference',
    type: 'bridge',
    bridge: 'cni0',
    isGateway: true,
    hairpinMode: true,
    ipam,
  };
  return [
    { label: 'reference', argv: [join(REFERENCE, 'bridge')], env: {}, config: reference },
    { label: 'weave-net', argv: [process.execPath, WEAVE_NET], env, config },
  ];
}

/** Prints latency percentiles for each plugin, with ratios to the first plugin in `labels`. */
function printTable(samples: readonly CniCallTiming[], labels: readonly string[]): void {
  const [reference] = labels as [string];
  const head = labels.map((label) => label.padStart(20)).join('');
  console.log(`${'ms (ratio to reference)'.padEnd(24)}${head}`);
  for (const mode of ['alone', 'parallel'] as const) {
    for (const command of ['ADD', 'DEL'] as const) {
      for (const percent of [50, 99]) {
        const of = (label: string): number => {
          const these = samples.filter(
            (result) =>
              result.contender === label && result.mode === mode && result.command === command,
          );
          return percentile(
            these.map(({ ms }) => ms),
            percent,
          ) as number;
        };
        const cells = labels.map((label) => {
          const ratio = label === reference ? '' : ` (${(of(label) / of(reference)).toFixed(2)})`;
          return `${of(label).toFixed(1)}${ratio.padEnd(7)}`.padStart(20);
        });
        console.log(`${`${command} ${mode} p${percent}`.padEnd(24)}${cells.join('')}`);
      }
    }
  }
}

/** Formats a ratio beside its goal, and makes the program fail if it is higher. */
function judge(ratio: number, goal: number): string {
  const isMet = ratio <= goal;
  if (!isMet) process.exitCode = 1;
  return `${ratio.toFixed(2)} times, goal ${goal}: ${isMet ? 'met' : 'MISSED'}`;
}

function printCpuTimes({ samples, nodeCpuMs }: CniDriverOutput, labels: readonly string[]): void {
  const nodeMs = median(nodeCpuMs) as number;
  console.log(
    `\nmedian CPU time of the plugin in an ADD\n${'node -e 0'.padEnd(24)}${nodeMs.toFixed(1)} ms`,
  );
  for (const label of labels) {
    const adds = samples.filter(
      ({ contender, command }) => contender === label && command === 'ADD',
    );
    const ms = median(adds.flatMap(({ cpuMs }) => cpuMs ?? [])) as number;
    const verdict = label === 'reference' ? '' : `  ${judge(ms / nodeMs, CPU_GOAL)}`;
    console.log(`${label.padEnd(24)}${ms.toFixed(1)} ms${verdict}`);
  }
}

async function compareCalls(lab: Lab): Promise<void> {
  const routers = new PolicyRouters(lab, 1);
  const host = routers.host(0);
  const pods = Array.from({ length: Number(options.pods) }, (_, n) => lab.addNetns(`p${n}`));
  for (const pod of pods) routers.put('pods', routers.podObject(pod, 0, ''));
  routers.isolate('all', { podSelector: {}, ingress: [{ from: [{ podSelector: {} }] }] });
  await routers.startRouter(0);
  await routers.settled();
  const chosen = options.only.split(',');
  const contenders = listPlugins(host).filter(({ label }) => chosen.includes(label));
  const labels = contenders.map(({ label }) => label);
  const input: CniDriverInput = { contenders, pods, rounds: Number(options.rounds) };
  const driver = [process.execPath, join(here, 'driver.ts')];
  const { code, stdout, stderr } = await lab.exec(host.netns, driver, {
    input: JSON.stringify(input),
    timeoutMs: DRIVER_TIMEOUT_MS,
  });
  if (code !== 0) throw new Error(stderr);
  const output = JSON.parse(stdout) as CniDriverOutput;
  printTable(output.samples, labels);
  printCpuTimes(output, labels);
  if (options.json !== '') writeFileSync(options.json, `${JSON.stringify(output.samples)}\n`);
}

async function compareTimeToReady(lab: Lab): Promise<void> {
  const times = await measureTimeToReady(lab, Number(options.pods), Number(options.rounds));
  const seconds = (ms: number): string => (ms / 1000).toFixed(1);
  const referenceMs = median(times.get('reference') ?? []) as number;
  console.log(`\nmedian time until ${options.pods} pods are Ready on a kubeadm node (each round)`);
  for (const [label, rounds] of times) {
    const ms = median(rounds) as number;
    const verdict = label === 'reference' ? '' : `  ${judge(ms / referenceMs, READY_GOAL)}`;
    console.log(`${label.padEnd(24)}${seconds(ms)} s (${rounds.map(seconds).join(' ')})${verdict}`);
  }
}

async function main(): Promise<void> {
  console.log(formatMachineSummary(describeMachine(), new Date().toISOString().slice(0, 10)));
  for (const compare of [compareCalls, ...(options['no-cluster'] ? [] : [compareTimeToReady])]) {
    using lab = new Lab();
    await compare(lab);
  }
}

if (process.getuid?.() !== 0 || !existsSync(join(REFERENCE, 'bridge'))) {
  console.error(`this benchmark requires root and the reference CNI plugins in ${REFERENCE}`);
  process.exit(2);
}
await main();
