/**
 * Tests the new settings before this process replaces a running router. The test, called a dry run,
 * starts a temporary router in a private network namespace with a copy of the stored state. It
 * passes if that router becomes ready.
 *
 * This catches failures while the old router is still forwarding: a missing capability or device, a
 * listen address that the host doesn't have, unreadable state, or a full disk.
 */
import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { copyFileSync, mkdirSync, readFileSync, rmSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import {
  DRY_RUN_DIRECTORY,
  FLOW_FILE_SUFFIX,
  StateFileName,
} from '../../lib/api/host-resource-names.ts';
import { createHttpTransport } from '../../lib/api/io/http-transport.ts';
import { listStateFiles } from '../../lib/api/io/state-files.ts';
import { RouterClient } from '../../lib/api/router-client.ts';
import { decodeUtf8 } from '../../lib/core/bytes.ts';
import { errorCode, errorText } from '../../lib/core/errors.ts';
import { type Ip, isLinkLocal, toHostCidr } from '../../lib/core/ip.ts';
import { listLocalAddresses, withRouteNetlink } from '../../lib/sys/netlink/rtnetlink.ts';
import { withNewNetns } from '../../lib/sys/netns.ts';
import { PASSWORD_ENV_VAR_NAME } from '../options/load-password.ts';

/**
 * The timeout for the dry run. Startup takes a second or two, but much longer on a busy machine.
 */
const TIMEOUT_MS = 60_000;
const POLL_MS = 100;

/**
 * Command-line options that isolate the temporary router of a dry run. They stop it from contacting
 * peers or container engines, and from changing the host.
 */
const ISOLATION_OPTIONS = [
  ...['--take-over=false', '--resume=false', '--no-expose=true', '--host-root=', '--docker-api='],
  ...['--plugin=false', '--expect-npc=false', '--pod-sources='],
];

export interface DryRunOptions {
  /** The value of `--db-prefix`. */
  readonly dbPrefix: string;
  /** The value of `--socket`. */
  readonly socketPath: string;
  /** All settings, as command-line arguments. */
  readonly args: readonly string[];
  /** The configured password, or null if there is none. A worker's keys are in the copied state. */
  readonly password: Uint8Array | null;
  /** The environment of the current process. */
  readonly env: Readonly<NodeJS.ProcessEnv>;
}

/**
 * Starts a temporary router with the given settings, waits for it to become ready, and kills it.
 * Returns null on success, or a message that explains the failure.
 */
export async function dryRunRouter(options: DryRunOptions): Promise<string | null> {
  const directory = `${options.dbPrefix}${DRY_RUN_DIRECTORY}`;
  const socketPath = `${options.socketPath}.dry-run`;
  const clean = (): void => {
    for (const path of [directory, socketPath, socketPath + FLOW_FILE_SUFFIX])
      rmSync(path, { recursive: true, force: true });
  };
  const dbPrefix = `${directory}/`;
  let router: ChildProcess | null = null;
  const end = (): void => void router?.kill('SIGKILL');
  process.once('exit', end);
  try {
    clean();
    copyState(options.dbPrefix, directory);
    router = spawnIsolated(options, [`--db-prefix=${dbPrefix}`, `--socket=${socketPath}`]);
    await once(router, 'spawn');
    const fault = await untilReady(router, socketPath);
    if (fault === null) return null;
    const reason = hasEnded(router)
      ? readExitReason(dbPrefix)
      : `the test router did not become ready in time: ${fault}`;
    return `a dry run with the new settings failed: ${reason}`;
  } catch (error) {
    return `cannot perform a dry run with the new settings: ${errorText(error)}`;
  } finally {
    if (router?.pid !== undefined && !hasEnded(router)) {
      end();
      await once(router, 'exit');
    }
    process.off('exit', end);
    clean();
  }
}

/**
 * The state files that are not copied for a dry run. If the temporary router had the list of
 * workloads, it would take over their real network interfaces. The file with the last exit reason
 * is left out because it describes the real router.
 */
const NOT_COPIED = [
  StateFileName.workloads,
  StateFileName.workloadJournal,
  StateFileName.exitReason,
  DRY_RUN_DIRECTORY,
];

function copyState(dbPrefix: string, directory: string): void {
  mkdirSync(directory, { recursive: true, mode: 0o700 });
  for (const path of listStateFiles(dbPrefix)) {
    const name = path.slice(dbPrefix.length);
    if (NOT_COPIED.some((other) => name.startsWith(other))) continue;
    try {
      copyFileSync(path, `${directory}/${name}`);
    } catch (error) {
      // The running router may have renamed a temporary file since the directory was listed.
      if (errorCode(error) !== 'ENOENT') throw error;
    }
  }
}

/**
 * Starts the temporary router for a dry run in a new network namespace. The host's IP addresses are
 * added to that namespace's loopback interface, so that the router can bind to its configured
 * listen addresses.
 */
function spawnIsolated(
  { args, password, env }: DryRunOptions,
  pathOptions: readonly string[],
): ChildProcess {
  const { NOTIFY_SOCKET: _, WATCHDOG_USEC: __, ...others } = env;
  const open = password === null ? ['--password='] : [];
  const argv = [...process.execArgv, process.argv[1] ?? '', ...args, ...open];
  const addresses = listLocalAddresses();
  return withNewNetns(() => {
    addLoopbackAddresses(addresses);
    return spawn(process.execPath, [...argv, ...ISOLATION_OPTIONS, ...pathOptions], {
      // The IPC channel exists only so that the child notices if this process is killed. The child
      // then exits (see signals.ts).
      stdio: ['ignore', 'ignore', 'ignore', 'ipc'],
      env: { ...others, [PASSWORD_ENV_VAR_NAME]: password === null ? '' : decodeUtf8(password) },
    });
  });
}

function addLoopbackAddresses(addresses: readonly Ip[]): void {
  withRouteNetlink((netlink) => {
    const { index } = netlink.link('lo');
    netlink.setUp(index);
    for (const address of new Set(addresses)) {
      if (isLinkLocal({ address }) || /^(127\.|::1$)/.test(address)) continue;
      netlink.addAddress(index, toHostCidr(address));
    }
  });
}

/**
 * Waits for the dry-run router to become ready. Returns null on success, or the last readiness
 * error if the router exits or the wait times out.
 */
async function untilReady(router: ChildProcess, socketPath: string): Promise<string | null> {
  const client = new RouterClient(createHttpTransport([{ kind: 'unix', path: socketPath }]));
  const endMs = performance.now() + TIMEOUT_MS;
  for (let fault: string | null = ''; ; await sleep(POLL_MS)) {
    fault = await client.notReadyReason().catch(errorText);
    if (fault === null || hasEnded(router) || performance.now() >= endMs) return fault;
  }
}

const hasEnded = ({ exitCode, signalCode }: ChildProcess): boolean =>
  exitCode !== null || signalCode !== null;

function readExitReason(dbPrefix: string): string {
  const { reason } = JSON.parse(readFileSync(`${dbPrefix}${StateFileName.exitReason}`, 'utf8'));
  return reason;
}
