/**
 * Decides what `npm start` can do on this machine: launch a router, run one of the demos, or fail.
 */

import { spawnSync } from 'node:child_process';
import { closeSync, existsSync, openSync, readFileSync } from 'node:fs';
import { isClone } from '../cli/io/installation-origin.ts';
import { errorCode } from '../lib/core/errors.ts';
import { readTextOrNull } from '../lib/core/io/tolerant-read.ts';
import {
  findProgram,
  type InstallTarget,
  installAdvice,
  packageManager,
} from './find-required-tools.ts';
import { formatStartCommand } from './own-commands.ts';
import { unshareOptions } from './run-demo.ts';

/** What `planStart` needs to know about a host. */
export interface HostFacts extends InstallTarget {
  readonly hasNetAdmin: boolean;
  readonly hasSysAdmin: boolean;
  /** Whether a router has been set up here before. */
  readonly isConfigured: boolean;
  /** The error code from opening /dev/net/tun. */
  readonly tunError: string | null;
  hasProgram(name: string): boolean;
  namespaceError(inUserNamespace: boolean): string | null;
  readSysctl(key: string): string | null;
}

export interface StartPlan {
  readonly mode: 'router' | 'demo' | 'loopback-demo' | 'impossible';
  /** Paragraphs for the user. */
  readonly messages: readonly string[];
  /** Whether the `demo` needs a user namespace. */
  readonly inUserNamespace?: boolean;
}

/** Bit numbers in a capability set. Source: capabilities(7). */
const CAP_NET_ADMIN = 12n;
const CAP_SYS_ADMIN = 21n;

/**
 * The router itself needs only NET_ADMIN and the device. Creating and attaching a network namespace
 * also needs SYS_ADMIN and mount(2), which Docker's default AppArmor profile denies.
 */
const CONTAINER_ADVICE =
  '    Start a container with:  --cap-add NET_ADMIN --cap-add SYS_ADMIN --security-opt apparmor=unconfined --device /dev/net/tun';

/**
 * Sysctls that restrict user namespaces, each with a value that blocks them and a value that allows
 * them.
 */
const USER_NAMESPACE_SYSCTLS = [
  { key: 'kernel.apparmor_restrict_unprivileged_userns', blocking: '1', allowing: '0' },
  { key: 'kernel.unprivileged_userns_clone', blocking: '0', allowing: '1' },
  { key: 'user.max_user_namespaces', blocking: '0', allowing: '1000' },
];

/**
 * The sudo command to suggest. It preserves PATH, because sudo would otherwise not find a Node
 * binary that was installed by a version manager.
 */
const SUDO = 'sudo env "PATH=$PATH"';

const quote = (arg: string): string =>
  /^[\w@%+=:,./-]+$/.test(arg) ? arg : `'${arg.replaceAll("'", "'\\''")}'`;

/**
 * Returns the command that reruns `npm start` as root. Any password in the arguments is replaced by
 * a placeholder.
 */
function asRoot(args: readonly string[]): string {
  const shown = args.map((arg, i) =>
    /^--?password$/.test(args[i - 1] ?? '')
      ? 'PASSWORD'
      : quote(arg.replace(/^(--?password=).+/s, '$1PASSWORD')),
  );
  return `${SUDO} ${formatStartCommand(shown)}`;
}

const readSysctl = (key: string): string | null =>
  readTextOrNull(`/proc/sys/${key.replaceAll('.', '/')}`)?.trim() ?? null;

/** Returns the error code from opening /dev/net/tun, or null if it can be opened. */
function tunError(): string | null {
  try {
    closeSync(openSync('/dev/net/tun', 'r+'));
    return null;
  } catch (error) {
    return errorCode(error);
  }
}

/**
 * Tests whether the demo's namespaces and mounts can be created. Returns an error message, or null
 * on success.
 */
function namespaceError(inUserNamespace: boolean): string | null {
  const mounts = 'mount -t tmpfs tmpfs /run && mount -t sysfs sysfs /sys';
  const argv = [...unshareOptions(inUserNamespace), 'sh', '-c', mounts];
  const { status, stderr, error } = spawnSync(findProgram('unshare') ?? 'unshare', argv, {
    encoding: 'utf8',
  });
  return status === 0 ? null : (error?.message ?? stderr.trim().split('\n')[0] ?? '');
}

/** Collects the facts without changing the host. */
export function inspectHost(): HostFacts {
  const [, capabilities] =
    /^CapEff:\s*(\w+)/m.exec(readFileSync('/proc/self/status', 'utf8')) ?? [];
  const hasCapability = (bit: bigint): boolean =>
    ((BigInt(`0x${capabilities}`) >> bit) & 1n) === 1n;
  return {
    isRoot: process.getuid?.() === 0,
    hasNetAdmin: hasCapability(CAP_NET_ADMIN),
    hasSysAdmin: hasCapability(CAP_SYS_ADMIN),
    isConfigured: existsSync('/etc/weave'),
    tunError: tunError(),
    packageManager: packageManager(),
    hasProgram: (name) => findProgram(name) !== null,
    namespaceError,
    readSysctl,
  };
}

function tunProblem({ tunError, isRoot }: HostFacts, args: readonly string[]): string | null {
  if (tunError === null) return null;
  const sudo = isRoot ? '' : 'sudo ';
  if (tunError === 'EACCES' && !isRoot) {
    return (
      'This user does not have permission to open /dev/net/tun, although most distributions grant it. Run one of these commands:\n' +
      `    sudo chmod 666 /dev/net/tun\n    ${asRoot(args)}`
    );
  }
  const state = tunError === 'ENOENT' ? 'is missing' : `cannot be opened (${tunError})`;
  return (
    `/dev/net/tun ${state}, and the router needs it for its TAP device.\n` +
    `    On a host, run:          ${sudo}modprobe tun\n` +
    CONTAINER_ADVICE
  );
}

/**
 * Decides how the demo can create its namespaces. Returns `{ inUserNamespace }`, which says whether
 * a user namespace is needed. If the namespaces cannot be created at all, returns `{ problem }`
 * with a message for the user.
 */
function planNamespaces(host: HostFacts): { inUserNamespace?: boolean; problem?: string } {
  const missing = (['unshare', 'mount'] as const).filter((name) => !host.hasProgram(name));
  if (missing.length > 0) return { problem: installAdvice(missing, host) };
  if (host.isRoot && host.hasNetAdmin && host.namespaceError(false) === null) {
    return { inUserNamespace: false };
  }
  const error = host.namespaceError(true);
  if (error === null) return { inUserNamespace: true };
  const lines = [`The full demo cannot create its namespaces (${error}).`];
  const sysctl = USER_NAMESPACE_SYSCTLS.find(
    ({ key, blocking }) => host.readSysctl(key) === blocking,
  );
  if (!host.isRoot) lines.push(`    Run the demo as root:    ${asRoot(['--demo'])}`);
  if (sysctl !== undefined) {
    const command = `${host.isRoot ? '' : 'sudo '}sysctl -w ${sysctl.key}=${sysctl.allowing}`;
    lines.push(`    Allow user namespaces:   ${command}    # for all users, until the next boot`);
  }
  lines.push('    In a container, the full demo needs --privileged.');
  return { problem: lines.join('\n') };
}

/**
 * Checks whether this process has the privileges to launch a router. Returns null if it does, or
 * otherwise a message that explains how to get them.
 */
function privilegeProblem(
  { isRoot, hasNetAdmin }: HostFacts,
  args: readonly string[],
): string | null {
  if (!isRoot) {
    // For `join`, suggest a command that reads the join token from a pipe.
    const pipe = args[0] === 'join' ? 'echo TOKEN | ' : '';
    return (
      'A router on this host needs root, because it creates a bridge and a TAP device. To launch one:\n' +
      `    ${pipe}${asRoot(args)}`
    );
  }
  if (hasNetAdmin) return null;
  return (
    'This process is root but lacks CAP_NET_ADMIN, which the router needs to create its bridge.\n' +
    CONTAINER_ADVICE
  );
}

/**
 * Reports whether the user expects a real router, so that a demo and its exit code 0 would hide a
 * failure: there are arguments for the router, or root is starting a host that was set up before.
 */
export const expectsRouter = (host: HostFacts, args: readonly string[]): boolean =>
  !args.includes('--demo') && (args.length > 0 || (host.isRoot && host.isConfigured));

/**
 * Decides whether `npm start` launches a router or runs a demo.
 * @param args The arguments of `npm start`.
 */
export function planStart(host: HostFacts, args: readonly string[]): StartPlan {
  const asksDemo = args.includes('--demo');
  const demoArgs: string[] = args.filter((arg) => arg === '--demo' || arg === '--keep');
  const routerArgs = args.filter((arg) => !demoArgs.includes(arg));
  const impossible = (...problems: (string | null)[]): StartPlan => ({
    mode: 'impossible',
    messages: [...problems.filter((it) => it !== null), 'Nothing was started or changed.'],
  });
  if (demoArgs.length > 0 && (!asksDemo || routerArgs.length > 0)) {
    return impossible(`Demo usage: ${formatStartCommand(['--demo', '[--keep]'])}`);
  }
  const privilege = asksDemo ? null : privilegeProblem(host, args);
  const tun = tunProblem(host, args);
  if (!asksDemo && privilege === null && tun === null) {
    const limit = `This process lacks CAP_SYS_ADMIN. The router will run, but 'ip netns add' and '${isClone() ? './' : ''}weave attach' will fail.\n${CONTAINER_ADVICE}`;
    return { mode: 'router', messages: host.hasSysAdmin ? [] : [limit] };
  }
  if (expectsRouter(host, args)) return impossible(privilege, host.isRoot ? tun : null);
  const { problem, inUserNamespace = false } = planNamespaces(host);
  if (tun !== null || problem !== undefined) {
    // One line of container options fixes both the capabilities and the device.
    const device = privilege?.endsWith(CONTAINER_ADVICE)
      ? tun?.replace(`\n${CONTAINER_ADVICE}`, '')
      : tun;
    return {
      mode: 'loopback-demo',
      messages: [privilege, device, problem].filter((it) => typeof it === 'string'),
    };
  }
  const instead = `Running the two-host demo instead, in a user namespace. It changes nothing outside ${isClone() ? 'this directory' : '~/.cache/weave-net'}.`;
  return {
    mode: 'demo',
    inUserNamespace,
    messages: privilege === null ? [] : [privilege, instead],
  };
}
