#!/usr/bin/env node
/**
 * Implements `npm run bench -- members`, which measures one real router in networks of simulated
 * hosts. It exits with status 1 if the router misses a performance target, or if its view of the
 * network fails to converge.
 *
 *   run.js [--members 100,1000,5000] [--skip-idle] [--profile DIRECTORY] [--timeout SECONDS]
 */
import { resolve } from 'node:path';
import { parseProgramOptions } from '../../core/io/program-options.js';
import { alignColumns } from '../report/table.js';
import { type EventCost, measureRouter, type ScaleEvent } from './measure-router.js';

/** An upper limit that grows linearly with the size of the network, but is never below `floor`. */
interface Target {
  readonly floor: number;
  readonly perThousandMembers: number;
}

const TARGET_FIRST_ADDRESS_SECONDS: Target = { floor: 5, perThousandMembers: 5 };
const TARGET_STALL_MS: Target = { floor: 100, perThousandMembers: 50 };
const TARGET_CPU_SECONDS: Partial<Record<ScaleEvent, Target>> = {
  'cold start': { floor: 5, perThousandMembers: 3 },
  join: { floor: 0.75, perThousandMembers: 0.2 },
  removal: { floor: 0.75, perThousandMembers: 0.75 },
};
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
  const failures: string[] = [];
  const check = (what: string, value: number, target: Target | undefined, unit: string): void => {
    if (target === undefined) return;
    const limit = Math.max(target.floor, (target.perThousandMembers * size) / 1000);
    if (value > limit) failures.push(`MISSED: ${what} exceeds ${limit} ${unit}`);
  };
  check('the time to the first address', firstAddressMs / 1000, TARGET_FIRST_ADDRESS_SECONDS, 's');
  for (const { event, cpuSeconds, cpuStall, differences } of costs) {
    check(`the CPU time used during the ${event}`, cpuSeconds, TARGET_CPU_SECONDS[event], 's');
    check(
      `the longest event loop stall during the ${event}`,
      cpuStall.cpuMs,
      TARGET_STALL_MS,
      'ms of CPU time',
    );
    failures.push(
      ...differences.map((text) => `WRONG: after the ${event}, the router has ${text}`),
    );
  }
  console.log(
    failures.join('\n') || 'The router learned the full topology and met all performance targets.',
  );
  if (failures.length > 0) process.exitCode = 1;
}
