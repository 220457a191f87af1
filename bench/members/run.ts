#!/usr/bin/env node
/**
 * Implements `npm run bench -- members`, which measures one real router in networks of simulated
 * hosts. It exits with status 1 if a result is worse than its regression floor, or if the router's
 * view of the network fails to converge.
 *
 *   run.js [--members 100,1000,5000] [--skip-idle] [--profile DIRECTORY] [--timeout SECONDS]
 */
import { resolve } from 'node:path';
import { parseProgramOptions } from '../../lib/core/io/developer-tools.ts';
import { alignColumns, formatTargets } from '../report/table.ts';
import { hasRegression } from '../report/verdict.ts';
import { type EventCost, measureRouter } from './measure-router.ts';
import { evaluateMemberTargets } from './targets.ts';

const COLUMNS: Readonly<Record<string, (cost: EventCost) => string>> = {
  event: ({ event }) => event,
  'measured, s': ({ startMs, endMs }) => ((endMs - startMs) / 1000).toFixed(1),
  'CPU, s': ({ cpuSeconds }) => cpuSeconds.toFixed(2),
  'main thread, s': ({ mainCpuSeconds }) => mainCpuSeconds.toFixed(2),
  'in, KB': ({ receivedBytes }) => (receivedBytes / 1000).toFixed(0),
  'out, KB': ({ sentBytes }) => (sentBytes / 1000).toFixed(0),
  'resident, MB': ({ residentBytes }) => (residentBytes / 2 ** 20).toFixed(0),
  'private, MB': ({ privateBytes }) => (privateBytes / 2 ** 20).toFixed(0),
  'stall, ms': ({ stallMs }) => stallMs.toFixed(0),
  'stall, CPU ms': ({ cpuStall }) => cpuStall.cpuMs.toFixed(0),
};

const { values: options } = parseProgramOptions({
  options: {
    members: { type: 'string', default: '100,1000,5000' },
    'skip-idle': { type: 'boolean', default: false },
    profile: { type: 'string', default: '' },
    timeout: { type: 'string', default: '60' },
  },
});
const sizes = options.members.split(',').map(Number);
const timeoutMs = Number(options.timeout) * 1000;
if (
  !sizes.every((size) => Number.isInteger(size) && size >= 100 && size <= 9_000) ||
  !(timeoutMs > 0)
) {
  console.error('--members must list integers from 100 to 9000, and --timeout must be positive');
  process.exit(2);
}

for (const size of sizes) {
  const { costs, firstAddressMs } = await measureRouter({
    size,
    timeoutMs,
    skipsIdle: options['skip-idle'],
    profileDirectory: options.profile === '' ? null : resolve(options.profile),
  });
  console.log(`\n${size} members: first address after ${(firstAddressMs / 1000).toFixed(1)} s`);
  const rows = costs.map((cost) => Object.values(COLUMNS).map((format) => format(cost)));
  console.log(alignColumns([Object.keys(COLUMNS), ...rows]));
  const targets = evaluateMemberTargets(size, firstAddressMs, costs);
  console.log(`\n${formatTargets(targets)}`);
  const failures = costs.flatMap(({ event, differences }) =>
    differences.map((text) => `WRONG: after the ${event}, the router has ${text}`),
  );
  console.log(failures.join('\n') || 'The router learned the full topology.');
  if (failures.length > 0 || hasRegression(targets)) process.exitCode = 1;
}
