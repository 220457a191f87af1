#!/usr/bin/env node
/**
 * Implements `npm run bench -- members`, in which a real router with one neighbour learns 5,000
 * members and saves them to disk. It learns them once as single records, and once as a snapshot.
 * The benchmark exits with status 1 if the router needs more CPU time than the target allows.
 */
import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { StateFileName } from '../../api/host-resources.js';
import { PASSWORD } from '../../test/support/e2e.js';
import type { Host } from '../../test/support/lab/host.js';
import { Lab } from '../../test/support/lab/lab.js';
import { switchedHosts } from '../../test/support/lab/topologies.js';
import { holdFor, waitFor } from '../../test/support/wait.js';
import { alignColumns } from '../report/table.js';

const MEMBERS = 5_000;
const TARGET_CPU_SECONDS = 5;
const NEIGHBOUR = fileURLToPath(new URL('neighbour.js', import.meta.url));
const STALL_LOGGER = new URL('log-stalls.js', import.meta.url).href;
/** How long to wait for background work to finish, after startup and after the last member. */
const SETTLE_MS = 2_000;
const DEADLINE_MS = 120_000;
const POLL_INTERVAL_MS = 250;

/**
 * Counts the host keys in the router's state file. Asking the API would cost the router CPU time.
 */
function countSavedMembers({ folder }: Host): number {
  const path = join(folder, `db${StateFileName.members}`);
  if (!existsSync(path)) return 0;
  return readFileSync(path, 'utf8').match(/"[\da-f]{32}": ?\d/g)?.length ?? 0;
}

async function measure(form: 'records' | 'snapshot'): Promise<string[]> {
  const lab = new Lab();
  try {
    const [host, neighbour] = switchedHosts(lab, 2).hosts as [Host, Host];
    const stallLog = join(host.folder, 'stalls');
    const env = { NODE_OPTIONS: `--import ${STALL_LOGGER}`, BENCH_STALL_LOG: stallLog };
    await host.startRouter({ password: PASSWORD, env });
    await holdFor(SETTLE_MS);
    writeFileSync(stallLog, '0\n');
    const startCpuSeconds = host.cpuSeconds();
    const args = [host.address, neighbour.address, `${MEMBERS}`, form];
    lab.start(neighbour.netns, [process.execPath, NEIGHBOUR, ...args], {
      label: 'neighbour',
      env: { WEAVE_PASSWORD: PASSWORD },
    });
    const log = host.router?.logPath ?? '';
    const isConnected = (): boolean => readFileSync(log, 'utf8').includes('peer1');
    await waitFor('the neighbour to connect', DEADLINE_MS, isConnected);
    const startMs = performance.now();
    // The router also has the certificates of itself and of its neighbour.
    const hasAll = (): boolean => countSavedMembers(host) === MEMBERS + 2;
    await waitFor(`${MEMBERS} members`, DEADLINE_MS, hasAll, POLL_INTERVAL_MS);
    const seconds = (performance.now() - startMs) / 1000;
    await holdFor(SETTLE_MS);
    const cpuSeconds = host.cpuSeconds() - startCpuSeconds;
    if (cpuSeconds >= TARGET_CPU_SECONDS) process.exitCode = 1;
    const stallMs = Math.max(...readFileSync(stallLog, 'utf8').split('\n').map(Number));
    return [form, cpuSeconds.toFixed(2), stallMs.toFixed(0), seconds.toFixed(1)];
  } finally {
    lab.close();
  }
}

const heading = [`${MEMBERS} members as`, 'CPU time, s', 'longest stall, ms', 'until saved, s'];
console.log(alignColumns([heading, await measure('records'), await measure('snapshot')]));
console.log(`The target is less than ${TARGET_CPU_SECONDS} s of CPU time.`);
