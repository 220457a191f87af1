/**
 * Importing this module restarts the running test file in its own namespaces, with its own
 * temporary directory. The runner preloads it for every file. `support/requirements.ts` imports it
 * too, so that a file that needs privileges is also isolated under plain `node --test`.
 */

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, openSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setCertificatesAside, withOuterNetwork } from '../support/outer-network.ts';
import { projectRoot } from '../support/vectors.ts';
import { isolation } from './isolation.ts';
import { ISOLATED_VARIABLE, PRELOAD_OPTION, sendToRunner } from './preload-protocol.ts';
import { traceReads } from './trace-reads.ts';

/** USER_HZ, which is 100 on every Linux platform that Node supports. */
const CLOCK_TICKS_PER_SECOND = 100;

/** Returns the CPU time of this process and of the descendants whose parents waited for them. */
function cpuSeconds(): number {
  const stat = readFileSync('/proc/self/stat', 'utf8');
  // Sum fields 14 to 17 of proc(5). The process name before them may contain spaces.
  const ticks = stat.slice(stat.lastIndexOf(')') + 2).split(' ');
  return ticks
    .slice(11, 15)
    .reduce((sum, field) => sum + Number(field) / CLOCK_TICKS_PER_SECOND, 0);
}

async function restartInNamespaces(): Promise<never> {
  const { env, execPath, execArgv, argv } = process;
  const hasRunner = env['NODE_OPTIONS']?.includes(PRELOAD_OPTION) === true;
  // The programs that a test starts must not inherit the preload.
  if (hasRunner) env['NODE_OPTIONS'] = env['NODE_OPTIONS']?.replace(PRELOAD_OPTION, '').trim();
  // An ordinary user's PATH lacks the directories of nft and sysctl.
  env['PATH'] += ':/usr/sbin:/sbin';
  setCertificatesAside();
  const preload = hasRunner ? [PRELOAD_OPTION] : [];
  const node = [execPath, ...execArgv, ...preload, ...argv.slice(1)];
  const [program = '', ...args] = [...isolation().prefix, ...node];
  const folder = mkdtempSync(join(tmpdir(), 'wt-'));
  const child = spawn(program, args, {
    // A new session gets its own share of the CPUs (sched(7), "The autogroup feature"). Otherwise
    // one file's routers, which run at nice -15, would starve the other files.
    detached: true,
    stdio: ['ignore', 'inherit', 'inherit', openSync('/proc/self/ns/net', 'r')],
    env: { ...withOuterNetwork(env, 3), TMPDIR: folder, [ISOLATED_VARIABLE]: '1' },
  });
  for (const signal of ['SIGINT', 'SIGQUIT', 'SIGTERM', 'SIGHUP'] as const) {
    process.on(signal, () => child.kill('SIGKILL'));
  }
  const [code] = (await once(child, 'exit')) as [number | null];
  rmSync(folder, { recursive: true, force: true, maxRetries: 5 });
  if (hasRunner) sendToRunner('cpu', cpuSeconds().toFixed(2));
  process.exit(code ?? 1);
}

// Benchmarks and the agents of tests share the support code, but set up their own namespaces.
if (/\.test\.(ts|mjs)$/.test(process.argv[1] ?? '')) {
  if (process.env[ISOLATED_VARIABLE] === undefined) await restartInNamespaces();
  if (process.execArgv.includes(PRELOAD_OPTION)) {
    traceReads(projectRoot, (pattern) => sendToRunner('read', pattern));
    // Node reports neither a `process.exit(0)` between tests, nor a crash after a failed test.
    process.once('beforeExit', () => sendToRunner('end'));
    // Forked processes must not inherit the preload either.
    process.execArgv = process.execArgv.filter((option) => option !== PRELOAD_OPTION);
  }
}
