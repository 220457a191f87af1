#!/usr/bin/env node
/**
 * Implements `npm run bench -- scale`, which measures how per-host cost grows with the network
 * size. It runs the real state machines in simulated networks; scale/grow.ts defines the metrics.
 *
 *   node bench/scale/run.ts [--hosts 10,30,100,300] [--skip-ipam] [--seed 1] [--out FOLDER]
 *   node bench/scale/run.ts --routes 10000
 */
import { spawnSync } from 'node:child_process';
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { parseProgramOptions } from '../../lib/core/io/developer-tools.ts';
import { MAX_PEERS } from '../../lib/core/limits.ts';
import { describeMachine, formatMachineSummary } from '../machine.ts';
import { drawScaleChart } from './chart.ts';
import { formatScaleTable } from './figures.ts';
import { runScaleSimulation, type ScaleSimulationResult } from './grow.ts';
import { measureRouteRecomputationMs } from './routes.ts';

const { values: options } = parseProgramOptions({
  options: {
    hosts: { type: 'string', default: '10,30,100,300' },
    seed: { type: 'string', default: '1' },
    out: { type: 'string', default: '' },
    'skip-ipam': { type: 'boolean', default: false },
    routes: { type: 'string', default: '' },
  },
});
if (options.routes !== '') {
  const hosts = Number(options.routes);
  if (!Number.isInteger(hosts) || hosts < 4 || hosts > MAX_PEERS) {
    console.error(`--routes must be an integer from 4 to ${MAX_PEERS}`);
    process.exit(2);
  }
  const tookMs = measureRouteRecomputationMs(hosts).toFixed(1);
  console.log(`recomputing routes for ${hosts} hosts after a link change took ${tookMs} ms`);
  process.exit(0);
}
const sizes = options.hosts.split(',').map(Number);
if (!sizes.every((size) => Number.isInteger(size) && size >= 4 && size <= 10_000)) {
  console.error('--hosts must be a comma-separated list of integers from 4 to 10000');
  process.exit(2);
}

// All simulated hosts share this process, so it needs a large heap. V8 only reads these flags at
// startup.
const HEAP_OPTIONS = [
  '--expose-gc',
  '--max-old-space-size=17000',
  '--max-semi-space-size=128',
  // By default, V8 runs a full garbage collection whenever 64 MB of message buffers have been
  // allocated, which slows the simulation down.
  '--external-memory-accounted-in-global-limit',
];
if (globalThis.gc === undefined) {
  const argv = [...HEAP_OPTIONS, ...process.argv.slice(1)];
  process.exit(spawnSync(process.execPath, argv, { stdio: 'inherit' }).status ?? 1);
}
const collectGarbage = globalThis.gc;
const deps = {
  heapUsed: () => {
    collectGarbage();
    return process.memoryUsage().heapUsed;
  },
  cpuMs: () => {
    const { user, system } = process.cpuUsage();
    return (user + system) / 1000;
  },
  onProgress: (done: string) => {
    console.error(`  ${done} (${(deps.cpuMs() / 1000).toFixed(0)} s of CPU time so far)`);
  },
};

const caption = formatMachineSummary(describeMachine(), new Date().toISOString().slice(0, 10));
console.log(caption);
const rows: ScaleSimulationResult[] = [];
for (const size of sizes) {
  console.error(`${size} hosts …`);
  const seed = Number(options.seed);
  rows.push(runScaleSimulation({ hosts: size, seed, allocates: !options['skip-ipam'] }, deps));
}
const table = formatScaleTable(rows);
console.log(`\n${table}`);
if (options.out !== '') {
  mkdirSync(options.out, { recursive: true });
  writeFileSync(join(options.out, 'scale.txt'), `${caption}\n\n${table}\n`);
  writeFileSync(join(options.out, 'scale.svg'), drawScaleChart(rows, caption));
}
