/**
 * The dress rehearsal of a take-over: starts this program with the same settings in a network
 * namespace of its own, on a copy of the stored state, until it is ready. What would fail after the
 * running router has handed over fails here, and costs nobody the network: a missing capability or
 * device, an address that this host hasn't got, stored state that cannot be read, a full disk.
 */
import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { copyFileSync, mkdirSync, readFileSync, rmSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { REHEARSAL_FOLDER, StateFile } from '../../api/host-resources.js';
import { httpTransport } from '../../api/io/http-transport.js';
import { storedFiles } from '../../api/io/stored-files.js';
import { RouterClient } from '../../api/router-client.js';
import { fromUtf8 } from '../../core/bytes.js';
import { errorText } from '../../core/errors.js';
import { bitsOf, type Ip, isLinkLocal } from '../../core/ip.js';
import { ownAddresses, RouteNetlink } from '../../sys/netlink/rtnetlink.js';
import { withNewNetns } from '../../sys/netns.js';
import { PASSWORD_VARIABLE } from '../options/password.js';

/** A start takes a second or two, on busy machines many times that. */
const LIMIT_MS = 60_000;
const POLL_MS = 100;

/** There are neither peers nor workloads nor engines, and nothing of the host is changed. */
const STAGE = [
  ...['--take-over=false', '--resume=false', '--no-expose=true', '--host-root=', '--docker-api='],
  ...['--plugin=false', '--proxy=false', '--plugin-v2=false', '--expect-npc=false'],
];

export interface RehearsalOptions {
  /** `--db-prefix` */
  readonly dbPrefix: string;
  /** `--socket` */
  readonly socketPath: string;
  /** All settings as arguments. */
  readonly words: readonly string[];
  /** Secret; null: none. */
  readonly password: Uint8Array | null;
  /** Of this process. */
  readonly env: Readonly<Record<string, string | undefined>>;
}

/** @returns why a router with these settings does not work here, in a sentence; null: it does. */
export async function rehearse(options: RehearsalOptions): Promise<string | null> {
  const folder = `${options.dbPrefix}${REHEARSAL_FOLDER}`;
  const socketPath = `${options.socketPath}.rehearsal`;
  const clean = (): void => {
    for (const path of [folder, socketPath]) rmSync(path, { recursive: true, force: true });
  };
  const dbPrefix = `${folder}/`;
  let router: ChildProcess | null = null;
  const end = (): void => void router?.kill('SIGKILL');
  process.once('exit', end);
  try {
    clean();
    copyState(options.dbPrefix, folder);
    router = startAside(options, [`--db-prefix=${dbPrefix}`, `--socket=${socketPath}`]);
    await once(router, 'spawn');
    const fault = await untilReady(router, socketPath);
    if (fault === null) return null;
    const reason = hasEnded(router) ? storedFault(dbPrefix) : `not ready in time: ${fault}`;
    return `a router with these settings fails on this host: ${reason}`;
  } catch (error) {
    return `a router with these settings could not be tried on this host: ${errorText(error)}`;
  } finally {
    if (router?.pid !== undefined && !hasEnded(router)) {
      end();
      await once(router, 'exit');
    }
    process.off('exit', end);
    clean();
  }
}

/** It would attach the workloads again; the second says which process is this host's router. */
const NOT_COPIED = [StateFile.workloads, StateFile.fault, REHEARSAL_FOLDER];

function copyState(dbPrefix: string, folder: string): void {
  mkdirSync(folder, { recursive: true, mode: 0o700 });
  for (const path of storedFiles(dbPrefix)) {
    const name = path.slice(dbPrefix.length);
    if (!NOT_COPIED.some((other) => name.startsWith(other)))
      copyFileSync(path, `${folder}/${name}`);
  }
}

/** The namespace has the addresses of this host, for listeners. It ends with the process. */
function startAside(
  { words, password, env }: RehearsalOptions,
  places: readonly string[],
): ChildProcess {
  const { NOTIFY_SOCKET: _, WATCHDOG_USEC: __, ...others } = env;
  const open = password === null ? ['--password='] : [];
  const argv = [...process.execArgv, process.argv[1] ?? '', ...words, ...open];
  const addresses = ownAddresses();
  return withNewNetns(() => {
    giveAddresses(addresses);
    return spawn(process.execPath, [...argv, ...STAGE, ...places], {
      // The channel closes if this process is killed, and main.ts ends then.
      stdio: ['ignore', 'ignore', 'ignore', 'ipc'],
      env: { ...others, [PASSWORD_VARIABLE]: password === null ? '' : fromUtf8(password) },
    });
  });
}

function giveAddresses(addresses: readonly Ip[]): void {
  const netlink = new RouteNetlink();
  try {
    const { index } = netlink.link('lo');
    netlink.setUp(index);
    for (const address of new Set(addresses)) {
      if (isLinkLocal({ address }) || /^(127\.|::1$)/.test(address)) continue;
      netlink.addAddress(index, { address, prefixLength: bitsOf(address) });
    }
  } finally {
    netlink.close();
  }
}

/** @returns why it isn't ready; null: it is. */
async function untilReady(router: ChildProcess, socketPath: string): Promise<string | null> {
  const client = new RouterClient(httpTransport([{ kind: 'unix', path: socketPath }]));
  const endMs = performance.now() + LIMIT_MS;
  for (let fault: string | null = ''; ; await sleep(POLL_MS)) {
    fault = await client.notReady().catch(errorText);
    if (fault === null || hasEnded(router) || performance.now() >= endMs) return fault;
  }
}

const hasEnded = ({ exitCode, signalCode }: ChildProcess): boolean =>
  exitCode !== null || signalCode !== null;

function storedFault(dbPrefix: string): string {
  const { fault } = JSON.parse(readFileSync(`${dbPrefix}${StateFile.fault}`, 'utf8'));
  return fault;
}
