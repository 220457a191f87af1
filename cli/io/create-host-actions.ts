/** Implements `HostActions` for the real host. */

import { spawn, spawnSync } from 'node:child_process';
import { lookup } from 'node:dns/promises';
import { once } from 'node:events';
import { existsSync, readFileSync, realpathSync, statSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { text } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';
import { DEFAULT_CONFIG_PATH, DEFAULT_DB_PREFIX } from '../../lib/api/host-resource-names.ts';
import { createHttpTransport } from '../../lib/api/io/http-transport.ts';
import { PACKAGE_HOME, SOURCE_INSTALLATION_DIR } from '../../lib/api/io/service-unit.ts';
import { removeStateFiles } from '../../lib/api/io/state-files.ts';
import type { RequestedSettings } from '../../lib/api/settings-endpoint.ts';
import { ApiErrorStatus } from '../../lib/api/transport.ts';
import { DEFAULT_CONTAINER_ENGINE_SOCKETS } from '../../lib/core/containers.ts';
import { findContainerHostsFile } from '../../lib/core/etc-hosts/io/container-hosts-file.ts';
import { readPackageVersion, resolvePackageFile } from '../../lib/core/io/package-file.ts';
import { findUnmetRouterRequirement } from '../../lib/core/io/router-requirements.ts';
import { makePathOptionsAbsolute } from '../absolute-path-options.ts';
import { CliCommandError, EXIT_CODES } from '../command-interface.ts';
import type { HostActions, LaunchRequest } from '../host-actions.ts';
import { cleanUpHost, findLeftoverResources } from './clean-up-host.ts';
import { collectHostDiagnostics, saveBugReportFile } from './collect-bugreport.ts';
import { buildDaemonEnvironment } from './daemon-environment.ts';
import { hostInspector, probePeer } from './doctor-probes.ts';
import { comesFromClone } from './installation-origin.ts';
import {
  isLoggingTo,
  removeLaunchSettings,
  retirePasswordFiles,
  saveLaunchSettings,
  saveSettingsAndStartRouter,
  usesHostConfigFile,
  waitForStartingService,
} from './launch-daemon.ts';
import { withLaunchLock } from './launch-lock.ts';
import { confirm, readJoinToken, readText } from './prompts.ts';
import { askToJoin } from './request-join.ts';
import { hasStateOfOnlyAdmin } from './stopped-admin.ts';
import { detectUnderlayAddresses } from './underlay-address.ts';

const DNS_TIMEOUT_MS = 2000;
const DNS_TRIES = 2;
/** Resolver errors that mean that the name does not exist or has no address. */
const DNS_NO_RESULT: ReadonlySet<string> = new Set(['ENOTFOUND', 'ENODATA']);

/** Path of the router's entry point, dist/router/main.js. */
const WEAVER = resolvePackageFile(import.meta.url, 'dist/router/main.js');

/**
 * Returns whether a directory of the PATH contains an installed `weave` command. A clone does not
 * count, even if the user has added it to the PATH or linked to its command, and neither does the
 * copy that `npm start` has installed.
 */
const hasInstalledCli = (dir: string): boolean =>
  !dir.includes('node_modules') &&
  existsSync(join(dir, 'weave')) &&
  !existsSync(join(realpathSync(join(dir, 'weave')), '../scripts/bootstrap.mjs')) &&
  !(
    existsSync(SOURCE_INSTALLATION_DIR) && realpathSync(join(dir, 'weave')).startsWith(PACKAGE_HOME)
  );

export function createHostActions(): HostActions {
  return {
    isRoot: process.getuid?.() === 0,
    isTerminal: process.stderr.isTTY === true,
    get isPackaged() {
      return !comesFromClone() || (process.env['PATH'] ?? '').split(':').some(hasInstalledCli);
    },
    version: readPackageVersion(import.meta.url),
    installCniPlugin: async (dir, options) => {
      // Load this on demand, because it needs zod, which would slow down every command.
      const { CNI_INSTALL_DIRECTORIES, installCniPlugin } = await import('./install-cni-plugin.ts');
      const given = dir === null ? {} : { binDir: dir };
      return installCniPlugin({ ...CNI_INSTALL_DIRECTORIES, ...given }, options);
    },
    findLeftovers: findLeftoverResources,
    hasStateOfOnlyAdmin: () => hasStateOfOnlyAdmin((options) => printIdentity(options, {})),
    unmetRequirement: findUnmetRouterRequirement,
    readRouterHelp: () => runWeaver(['--help'], {}).stdout,
    describeLaunch: (request) => describeLaunch(withAbsolutePaths(request)),
    saveLaunchSettings: (request, plan) => saveLaunchSettings(withAbsolutePaths(request), plan),
    isLoggingTo,
    withLaunchLock: (work) =>
      withLaunchLock(() => {
        waitForStartingService();
        return work();
      }),
    launch: (request, plan) => saveSettingsAndStartRouter(withAbsolutePaths(request), plan, WEAVER),
    removeLaunchSettings,
    retirePasswordFiles,
    isProcessAlive,
    isRouterProcess,
    killProcess: (pid) => {
      process.kill(pid, 'SIGKILL');
    },
    removeLeftovers: cleanUpHost,
    removeStateFiles,
    queryDnsServer,
    resolveIpv4: (name) =>
      lookup(name, { family: 4 }).then(
        ({ address }) => address,
        () => null,
      ),
    resolveAllAddresses: (name) =>
      lookup(name, { all: true }).then(
        (all) => all.sort((a, b) => a.family - b.family).map(({ address }) => address),
        () => [],
      ),
    interfaceAddress,
    underlayAddresses: detectUnderlayAddresses,
    readJoinToken,
    readText,
    askToJoin,
    confirm,
    inspector: { ...hostInspector, configErrors },
    probePeer,
    findContainerHostsFile: (container, dockerHost = '') => {
      // Use DOCKER_HOST only if it names a Unix socket. A TCP address may belong to a remote Docker
      // engine, whose containers are not on this host.
      const [, given] = /^unix:\/\/(.+)$/.exec(dockerHost) ?? [];
      const sockets = [
        ...(given === undefined ? [] : [given]),
        ...DEFAULT_CONTAINER_ENGINE_SOCKETS,
      ];
      return findContainerHostsFile(container, new Set(sockets), (socket, path) =>
        // A stopped container engine may leave its socket file behind, so treat a connection error
        // as "no such container".
        createHttpTransport([{ kind: 'unix', path: socket }])
          .send({ method: 'GET', path })
          .catch(() => ({ status: ApiErrorStatus.absent, body: '' })),
      );
    },
    collectDiagnostics: collectHostDiagnostics,
    saveBugReport: saveBugReportFile,
    terminalRows: () => (process.stdout.isTTY ? process.stdout.rows : null),
    sleep: (ms) => sleep(ms),
    runAfter: (ms, work) => {
      const timer = setTimeout(work, ms);
      return () => clearTimeout(timer);
    },
    nowMs: () => performance.now(),
  };
}

const withAbsolutePaths = (request: LaunchRequest): LaunchRequest => ({
  ...request,
  options: makePathOptionsAbsolute(request.options, process.cwd()),
});

/**
 * Runs the router executable (`weaver`) synchronously and captures its output. It gets the working
 * directory of a real router, so that relative paths in the settings name the same files.
 */
const runWeaver = (args: readonly string[], env: NodeJS.ProcessEnv) =>
  spawnSync(process.execPath, [WEAVER, ...args], { encoding: 'utf8', env, cwd: '/' });

async function configErrors(): Promise<string | null> {
  if (!existsSync(DEFAULT_CONFIG_PATH)) return null;
  // The check also reads the password file.
  if (process.getuid?.() !== 0) throw new Error('reading the configuration requires root');
  // The variables of this shell do not apply at boot, and could hide or cause errors.
  const child = spawn(process.execPath, [WEAVER, '--check-config'], {
    env: {},
    cwd: '/',
    stdio: ['ignore', 'ignore', 'pipe'],
  });
  const [stderr, [status]] = await Promise.all([text(child.stderr), once(child, 'close')]);
  if (status === 0) return null;
  if (status !== EXIT_CODES.badInput) throw new Error("'weaver --check-config' failed to run");
  return stderr
    .trim()
    .split(/\s*\n\s*/)
    .join('; ');
}

function printIdentity(options: readonly string[], env: NodeJS.ProcessEnv): RequestedSettings {
  // With --check-config, the router reports all errors, and does not record them as a failed start.
  const args = ['--check-config', '--print-identity', ...options];
  const { status, stdout, stderr, error } = runWeaver(args, env);
  if (status !== 0) throw new CliCommandError(error?.message ?? stderr.trimEnd(), status ?? 1);
  return JSON.parse(stdout) as RequestedSettings;
}

function describeLaunch(request: LaunchRequest): RequestedSettings {
  const requested = printIdentity(request.options, buildDaemonEnvironment(request));
  return usesHostConfigFile(requested) ? { ...requested, overrideWarnings: [] } : requested;
}

/**
 * Returns an interface's IPv4 address, or null if it has none. This runs `ip`, because Node.js does
 * not list interfaces without carrier, such as an idle `docker0`.
 */
function interfaceAddress(name: string): string | null {
  const args = ['-4', '-o', 'address', 'show', 'dev', name];
  const { stdout } = spawnSync('ip', args, { encoding: 'utf8' });
  return / inet ([\d.]+)\//.exec(stdout ?? '')?.[1] ?? null;
}

/** Reports whether a process is running. Zombies count as exited. */
function isProcessAlive(pid: number): boolean {
  try {
    const stat = readFileSync(`/proc/${pid}/stat`, 'latin1');
    return !/^\d+ \(.*\) [ZX]/s.test(stat);
  } catch {
    return false;
  }
}

/**
 * Reports whether a process is a router owned by the current user, or by the owner of the state
 * directory, as an unprivileged relay is. Routers are recognised by the process title that
 * router/options/conceal-secrets.ts sets.
 */
function isRouterProcess(pid: number): boolean {
  try {
    const title = readFileSync(`/proc/${pid}/cmdline`, 'latin1').split('\0')[0];
    const serviceUid = statSync(dirname(DEFAULT_DB_PREFIX), { throwIfNoEntry: false })?.uid;
    const owners = [process.getuid?.(), serviceUid];
    return title === 'weaver' && owners.includes(statSync(`/proc/${pid}`).uid);
  } catch {
    return false;
  }
}

/** Resolves a name at the given DNS server, for `weave dns-lookup`. */
async function queryDnsServer(name: string, server: string): Promise<readonly string[]> {
  // A static import of the class would load Node's DNS module for every command.
  const { Resolver } = process.getBuiltinModule('node:dns/promises');
  const resolver = new Resolver({ timeout: DNS_TIMEOUT_MS, tries: DNS_TRIES });
  resolver.setServers([server]);
  const ask = async (kind: 'resolve4' | 'resolve6'): Promise<readonly string[]> => {
    try {
      return await resolver[kind](name);
    } catch (error) {
      const { code = '', message } = error as Error & { code?: string };
      if (DNS_NO_RESULT.has(code)) return [];
      const isSilent = code === 'ETIMEOUT' || code === 'ECONNREFUSED';
      throw new CliCommandError(
        `the query to the DNS server at ${server} failed: ${message}`,
        isSilent ? EXIT_CODES.refused : EXIT_CODES.failed,
      );
    }
  };
  const v4 = await ask('resolve4');
  // Return the IPv6 addresses only if there are no IPv4 addresses, because scripts expect one
  // address per workload.
  return v4.length > 0 ? v4 : await ask('resolve6');
}
