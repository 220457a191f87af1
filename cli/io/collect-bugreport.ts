/** Collects command output and files from this host for `weave bugreport`. */
import { spawnSync } from 'node:child_process';
import { readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { hostname } from 'node:os';
import { resolve } from 'node:path';
import { DEFAULT_CONFIG_PATH, DEFAULT_LOG_PATH } from '../../lib/api/host-resource-names.ts';
import { errorText } from '../../lib/core/errors.ts';
import { CliCommandError } from '../command-interface.ts';
import {
  redactCommandOutput,
  redactConfigFile,
  redactLog,
  redactResolvConf,
} from '../redact-bugreport.ts';

const COMMAND_TIMEOUT_MS = 10_000;
/**
 * Maximum number of characters in one section of the bug report. If a section is longer, only its
 * last lines are kept.
 */
const MAX_CHARS = 512 * 1024;

type Redactor = (text: string, interfaces: readonly string[]) => string;
/**
 * Returns the text unchanged. Use it only for output that cannot contain user-supplied secrets,
 * such as kernel statistics.
 */
const unredacted: Redactor = (text) => text;
const UNIT = 'weave.service';
const UNIT_STATE = 'ActiveState,SubState,Result,ExecMainStatus,NRestarts,ActiveEnterTimestamp';

/**
 * The commands whose output goes into the bug report, each with the function that redacts its
 * output. Commands that could print secrets are deliberately left out: process listings and `ip
 * xfrm state`, for example.
 */
const COMMANDS: readonly (readonly [argv: string, redact: Redactor])[] = [
  ['uname -a', unredacted],
  ['ip -d -s link', redactCommandOutput],
  ['ip address', redactCommandOutput],
  ['ip route show table all', unredacted],
  ['ip rule', unredacted],
  ['ip neighbour', unredacted],
  ['ip xfrm policy', unredacted],
  ['bridge fdb', unredacted],
  ['nft -t list ruleset', redactCommandOutput],
  ['ss -lntu', unredacted],
  ['nstat -az', unredacted],
  [`systemctl show --property=${UNIT_STATE} ${UNIT}`, unredacted],
  [`journalctl --no-pager --output=cat -n 2000 -u ${UNIT}`, redactLog],
];
const FILES: readonly (readonly [path: string, redact: Redactor])[] = [
  [DEFAULT_CONFIG_PATH, redactConfigFile],
  ['/etc/os-release', unredacted],
  ['/etc/resolv.conf', redactResolvConf],
  ['/proc/meminfo', unredacted],
  ['/proc/loadavg', unredacted],
  ['/proc/sys/net/ipv4/ip_forward', unredacted],
  ['/proc/modules', unredacted],
  [DEFAULT_LOG_PATH, redactLog],
];

const read = (path: string): string => readFileSync(path, 'utf8');

/** Runs a command and returns its stdout. Throws if the command cannot be run, or just fails. */
function output(command: string): string {
  const [program = '', ...args] = command.split(' ');
  const options = {
    encoding: 'utf8',
    timeout: COMMAND_TIMEOUT_MS,
    maxBuffer: 64 * 1024 ** 2,
  } as const;
  const { stdout, status, error } = spawnSync(program, args, options);
  if (error !== undefined) throw error;
  if (status !== 0 && stdout === '')
    throw Object.assign(new Error(`${program} failed`), { code: `exit code ${status}` });
  return stdout;
}

/**
 * Runs the diagnostic commands and reads the files for the bug report. Returns one redacted section
 * for each.
 * @param host Functions that read a file and run a command. Tests pass fakes.
 */
export function collectHostDiagnostics(
  host = { read, output },
): [title: string, content: string][] {
  const interfaces = readdirSync('/sys/class/net');
  const section = (
    title: string,
    take: (from: string) => string,
    redact: Redactor,
  ): [string, string] => {
    try {
      return [title, redact(truncateToLastLines(take(title), MAX_CHARS), interfaces)];
    } catch (error) {
      return [title, `(none: ${(error as NodeJS.ErrnoException).code})`];
    }
  };
  return [
    ...COMMANDS.map(([command, redact]) => section(command, host.output, redact)),
    ...FILES.map(([path, redact]) => section(path, host.read, redact)),
  ];
}

/**
 * Returns at most the last `maxChars` characters of a text, starting at a line boundary. Partial
 * lines are dropped because they cannot be redacted reliably.
 */
export function truncateToLastLines(text: string, maxChars: number): string {
  if (text.length <= maxChars) return text;
  const lineEnd = text.indexOf('\n', text.length - maxChars - 1);
  return lineEnd < 0 ? '' : text.slice(lineEnd + 1);
}

/**
 * Writes the report with mode 0600 and returns its path.
 * @param file The output path, or null to generate a name in the working directory.
 * @throws {CliCommandError} If the file exists or cannot be written.
 */
export function saveBugReportFile(text: string, file: string | null): string {
  const time = new Date().toISOString().replace(/[-:]|\..*/g, '');
  const path = resolve(file ?? `weave-bugreport-${hostname()}-${time}.txt`);
  try {
    writeFileSync(path, text, { mode: 0o600, flag: 'wx' });
  } catch (error) {
    const reason = errorText(error);
    throw new CliCommandError(`failed to write the bug report: ${reason}`);
  }
  return path;
}
