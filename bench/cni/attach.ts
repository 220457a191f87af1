#!/usr/bin/env node
/**
 * Compares the ADD and DEL latency of the Weave Net CNI plugin with the reference `bridge` and
 * `host-local` plugins, both sequentially and with many pods concurrently.
 *
 *    node dist/bench/cni/attach.js [--rounds 3] [--pods 50] [--only reference,weave-net]
 *      [--json FILE]
 */
import { existsSync, statSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { parseProgramOptions } from '../../lib/core/io/developer-tools.js';
import { WEAVE_NET } from '../../test/support/lab/cni.js';
import type { Host } from '../../test/support/lab/host.js';
import { Lab } from '../../test/support/lab/lab.js';
import { switchedHosts } from '../../test/support/lab/topologies.js';
import { run } from '../../test/support/shell.js';
import { describeMachine, formatMachineSummary } from '../machine.js';
import { median, percentile } from '../report/statistics.js';
import type { CniCallTiming, CniDriverInput, CniPluginUnderTest } from './driver.js';

const here = dirname(fileURLToPath(import.meta.url));
const REFERENCE = '/usr/lib/cni';
const DRIVER_TIMEOUT_MS = 600_000;
const STARTS = 15;
const RANGE = '10.36.0.0/16';
const ARGS = ['--ipalloc-range', RANGE, '--ipalloc-default-subnet', RANGE];

const { values: options } = parseProgramOptions({
  options: {
    rounds: { type: 'string', default: '3' },
    pods: { type: 'string', default: '50' },
    only: { type: 'string', default: 'reference,weave-net' },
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

/** Returns the median run time of the plugin's VERSION command, in milliseconds. */
async function startTime({ argv }: CniPluginUnderTest): Promise<number> {
  const times: number[] = [];
  for (let count = 0; count < STARTS; count += 1) {
    const startedMs = performance.now();
    const input = '{"cniVersion":"1.0.0","name":"weave","type":"weave-net"}';
    const { code } = await run(argv, { input, env: { CNI_COMMAND: 'VERSION' } });
    if (code !== 0) throw new Error(`${argv.join(' ')} exited with status ${code}`);
    times.push(performance.now() - startedMs);
  }
  return median(times) as number;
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

async function main(): Promise<void> {
  console.log(formatMachineSummary(describeMachine(), new Date().toISOString().slice(0, 10)));
  const lab = new Lab();
  try {
    const [host] = switchedHosts(lab, 1).hosts as [Host];
    await host.startRouter({ args: ARGS });
    const chosen = options.only.split(',');
    const contenders = listPlugins(host).filter(({ label }) => chosen.includes(label));
    const labels = contenders.map(({ label }) => label);
    for (const contender of contenders) {
      const size = statSync(contender.argv[0] as string).size / 1e6;
      const start = (await startTime(contender)).toFixed(0);
      console.log(`${contender.label.padEnd(10)} starts in ${start} ms, ${size.toFixed(1)} MB`);
    }
    const pods = Array.from({ length: Number(options.pods) }, (_, n) => lab.addNetns(`p${n}`));
    const input: CniDriverInput = { contenders, pods, rounds: Number(options.rounds) };
    const driver = [process.execPath, join(here, 'driver.js')];
    const { code, stdout, stderr } = await lab.exec(host.netns, driver, {
      input: JSON.stringify(input),
      timeoutMs: DRIVER_TIMEOUT_MS,
    });
    if (code !== 0) throw new Error(stderr);
    const samples = JSON.parse(stdout) as CniCallTiming[];
    printTable(samples, labels);
    if (options.json !== '') writeFileSync(options.json, `${JSON.stringify(samples)}\n`);
  } finally {
    lab.close();
  }
}

if (process.getuid?.() !== 0 || !existsSync(join(REFERENCE, 'bridge'))) {
  console.error(`this benchmark requires root and the reference CNI plugins in ${REFERENCE}`);
  process.exit(2);
}
await main();
