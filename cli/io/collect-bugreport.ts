/** What `weave bugreport` takes from this host. */
import { spawnSync } from 'node:child_process';
import { readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { hostname } from 'node:os';
import { resolve } from 'node:path';
import { DEFAULT_CONFIG_PATH, DEFAULT_LOG_PATH } from '../../api/defaults.js';
import { CommandFailure, EXIT } from '../exit.js';
import {
  harmlessListing,
  harmlessLog,
  harmlessResolvers,
  harmlessSettings,
} from '../redact-bugreport.js';

const COMMAND_TIMEOUT_MS = 10_000;
/** Of one command or file; the end of a log is what matters. */
const MAX_CHARS = 512 * 1024;

type Show = (text: string, interfaces: readonly string[]) => string;
/** The kernel or the distribution alone has written it. */
const all: Show = (text) => text;
const UNIT = 'weave.service';
const UNIT_STATE = 'ActiveState,SubState,Result,ExecMainStatus,NRestarts,ActiveEnterTimestamp';

/**
 * All that the report has of this host, each with what may be shown of it. Programs' arguments and
 * environments are in none of them, nor the keys that `ip xfrm state` prints.
 */
const COMMANDS: readonly (readonly [argv: string, show: Show])[] = [
  ['uname -a', all],
  ['ip -d -s link', harmlessListing],
  ['ip address', harmlessListing],
  ['ip route show table all', all],
  ['ip rule', all],
  ['ip neighbour', all],
  ['ip xfrm policy', all],
  ['bridge fdb', all],
  ['nft -t list ruleset', harmlessListing],
  ['ss -lntu', all],
  ['nstat -az', all],
  [`systemctl show --property=${UNIT_STATE} ${UNIT}`, all],
  [`journalctl --no-pager --output=cat -n 2000 -u ${UNIT}`, harmlessLog],
];
const FILES: readonly (readonly [path: string, show: Show])[] = [
  [DEFAULT_CONFIG_PATH, harmlessSettings],
  ['/etc/os-release', all],
  ['/etc/resolv.conf', harmlessResolvers],
  ['/proc/meminfo', all],
  ['/proc/loadavg', all],
  ['/proc/sys/net/ipv4/ip_forward', all],
  ['/proc/modules', all],
  [DEFAULT_LOG_PATH, harmlessLog],
];

/** @throws {Error} of the file system */
const read = (path: string): string => readFileSync(path, 'utf8');

/** @throws {Error} if there is no such program. */
function output(command: string): string {
  const [program = '', ...args] = command.split(' ');
  const options = {
    encoding: 'utf8',
    timeout: COMMAND_TIMEOUT_MS,
    maxBuffer: 64 * 1024 ** 2,
  } as const;
  const { stdout, error } = spawnSync(program, args, options);
  if (error !== undefined) throw error;
  return stdout;
}

/** @param host where it comes from, for tests. */
export function collect(host = { read, output }): [title: string, content: string][] {
  const interfaces = readdirSync('/sys/class/net');
  const section = (title: string, take: (from: string) => string, show: Show): [string, string] => {
    try {
      return [title, show(lastLines(take(title), MAX_CHARS), interfaces)];
    } catch (error) {
      return [title, `(none: ${(error as NodeJS.ErrnoException).code})`];
    }
  };
  return [
    ...COMMANDS.map(([command, show]) => section(command, host.output, show)),
    ...FILES.map(([path, show]) => section(path, host.read, show)),
  ];
}

/** Whole lines only: of a part nobody knows what it is. */
export function lastLines(text: string, maxChars: number): string {
  if (text.length <= maxChars) return text;
  return text.slice(text.indexOf('\n', text.length - maxChars - 1) + 1);
}

/**
 * @param file null: a new one in the working directory.
 * @returns its path. Only this user can read it.
 * @throws {CommandFailure} if it exists or cannot be written.
 */
export function saveReport(text: string, file: string | null): string {
  const time = new Date().toISOString().replace(/[-:]|\..*/g, '');
  const path = resolve(file ?? `weave-bugreport-${hostname()}-${time}.txt`);
  try {
    writeFileSync(path, text, { mode: 0o600, flag: 'wx' });
  } catch (error) {
    const reason = error instanceof Error ? error.message : String(error);
    throw new CommandFailure(EXIT.failed, `cannot write the report: ${reason}`);
  }
  return path;
}
