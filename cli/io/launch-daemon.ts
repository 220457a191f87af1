/**
 * Starts the router in the background: as the systemd unit `weave.service` if it is installed, and
 * otherwise as a detached process. In both cases the router reads its settings from the config
 * file.
 * Source: spec/weave-net-2/cli.md 4 "launch".
 */

import { spawn, spawnSync } from 'node:child_process';
import {
  closeSync,
  existsSync,
  fchmodSync,
  fstatSync,
  mkdirSync,
  openSync,
  readFileSync,
  readSync,
  realpathSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { dirname, resolve } from 'node:path';
import {
  DEFAULT_CONFIG_PATH,
  DEFAULT_LOG_PATH,
  DEFAULT_PASSWORD_PATH,
} from '../../lib/api/host-resource-names.ts';
import { parseConfigDocument, readConfigValue } from '../../lib/api/io/config-file.ts';
import {
  inInitialNamespace,
  readServiceUnit,
  SERVICE_UNIT as UNIT,
} from '../../lib/api/io/service-unit.ts';
import type { LaunchPlan } from '../../lib/api/settings-endpoint.ts';
import { errorText } from '../../lib/core/errors.ts';
import { editFile } from '../../lib/core/io/edit-file.ts';
import { CliCommandError, EXIT_CODES } from '../command-interface.ts';
import type {
  HostActions,
  LaunchedRouter,
  LaunchRequest,
  RetiredPasswordFile,
} from '../host-actions.ts';
import { buildDaemonEnvironment } from './daemon-environment.ts';
import { checkPathsAccessibleToService, stripLaunchSettings } from './launch-settings.ts';
import { assertPasswordIsSingleLine, retirePasswordFile, savePassword } from './password-file.ts';

/** Number of bytes from the end of the log to show if startup fails. */
const LOG_TAIL_BYTES = 4096;

/** Runs a systemctl command on the router's unit. */
const systemctl = (...args: string[]) =>
  spawnSync('systemctl', [...args, UNIT], { encoding: 'utf8' });

/**
 * Reports whether the systemd unit is installed.
 * @throws {CliCommandError} If it is masked, or if it starts a different program.
 */
function serviceIsInstalled(): boolean {
  const { state, path } = readServiceUnit() ?? { state: 'missing', path: '' };
  if (state === 'masked') {
    const text = `${UNIT} is masked; run 'systemctl unmask weave', and try again`;
    throw new CliCommandError(text);
  }
  if (state !== 'foreign') return state !== 'missing';
  throw new CliCommandError(
    `${path} was installed by another version of Weave Net, such as Weave Net 2. ` +
      "Remove it, run 'systemctl daemon-reload', and try again",
  );
}

/**
 * Reports whether the options of `weave launch` will be saved to the host's config file. They are
 * not saved if the router runs in a separate network namespace, or reads another file.
 */
export const usesHostConfigFile = ({ configFile }: LaunchPlan): boolean =>
  inInitialNamespace() && configFile.path === DEFAULT_CONFIG_PATH;

export function launchDaemon(request: LaunchRequest, program: string): LaunchedRouter {
  let log: number;
  try {
    log = openSync(request.logFile, 'a+', 0o600);
    // Tighten the permissions in case the file already existed, but leave /dev/null usable.
    if (fstatSync(log).isFile()) fchmodSync(log, 0o600);
  } catch (error) {
    throw new CliCommandError(
      `--log-file: cannot open the log file for writing: ${errorText(error)}`,
      EXIT_CODES.badInput,
    );
  }
  const logStart = fstatSync(log).size;
  const child = spawn(process.execPath, [program, ...request.options], {
    detached: true,
    stdio: ['ignore', log, log],
    env: buildDaemonEnvironment(request),
    cwd: '/',
  });
  let ended = false;
  let cause = '';
  child.once('exit', (_code, signal) => {
    ended = true;
    if (signal !== null) cause = `It was killed by ${signal}.\n`;
  });
  child.once('error', () => {
    ended = true;
  });
  child.unref();
  return {
    pid: child.pid ?? -1,
    logTailIfExited: () => {
      if (!ended) return null;
      const text = readLogTail(log, logStart);
      closeSync(log);
      return { log: text + cause };
    },
  };
}

/** Returns the tail of the log, ignoring anything before offset `start`. */
function readLogTail(fd: number, start: number): string {
  const { size } = fstatSync(fd);
  const from = Math.max(start, size - LOG_TAIL_BYTES);
  const buffer = Buffer.alloc(size - from);
  const count = readSync(fd, buffer, 0, buffer.length, from);
  return buffer.toString('utf8', 0, count);
}

/**
 * Saves the settings and starts the router.
 * @param request The launch options. Paths must be absolute.
 * @param program The path of `weaver`.
 * @throws {CliCommandError} If the router cannot be started.
 */
export function saveSettingsAndStartRouter(
  request: LaunchRequest,
  plan: LaunchPlan,
  program: string,
): LaunchedRouter {
  const isService = serviceIsInstalled();
  if (!usesHostConfigFile(plan)) {
    if (!isService) return launchDaemon(request, program);
    const text = `the systemd service always reads ${DEFAULT_CONFIG_PATH}; put the settings in that file`;
    throw new CliCommandError(`--config: ${text}`, EXIT_CODES.badInput);
  }
  if (isService && request.logFile !== DEFAULT_LOG_PATH) {
    throw new CliCommandError(
      "--log-file: the systemd service logs to the journal; omit the option, and use 'journalctl -u weave'",
      EXIT_CODES.badInput,
    );
  }
  if (isService) checkPathsAccessibleToService(request.options);
  if (request.password !== null) assertPasswordIsSingleLine(request.password);
  // Snapshot the config file and the password file, so that they can be restored if the launch
  // fails.
  const restore = snapshotFiles([DEFAULT_CONFIG_PATH, DEFAULT_PASSWORD_PATH]);
  const notes: string[] = [];
  try {
    save(request, plan);
  } catch (error) {
    restore();
    if (!(error instanceof CliCommandError)) throw error;
    // The settings cannot be saved, for example because /etc is read-only. Start the router anyway.
    const given = [...request.options, ...(request.password === null ? [] : ['the password'])];
    const text = `Warning: these settings could not be saved for the next start: ${given.join(' ')} (${error.message})`;
    return { ...launchDaemon(request, program), notes: [text] };
  }
  const others = plan.inheritedSettings;
  if (others.length > 0)
    notes.push(`These settings from ${DEFAULT_CONFIG_PATH} also apply: ${others.join(', ')}`);
  if (isService) {
    const started = startService(request, restore);
    return { ...started, notes: [...notes, ...(started.notes ?? [])] };
  }
  const forThisStart = request.options.filter((arg) => /^--(take-over|resume)(=|$)/.test(arg));
  let launched: LaunchedRouter;
  try {
    launched = launchDaemon({ ...request, password: null, options: forThisStart }, program);
  } catch (error) {
    restore();
    throw error;
  }
  return {
    pid: launched.pid,
    notes,
    logTailIfExited: () => {
      const end = launched.logTailIfExited();
      if (end !== null) restore();
      return end;
    },
  };
}

/** Implements `HostActions.saveLaunchSettings`. Paths in the request must be absolute. */
export function saveLaunchSettings(
  request: LaunchRequest,
  plan: LaunchPlan,
): ReturnType<HostActions['saveLaunchSettings']> {
  if (!usesHostConfigFile(plan)) return { changed: false, notes: [] };
  const isService = serviceIsInstalled();
  if (isService) checkPathsAccessibleToService(request.options);
  const startsAtBoot = (): boolean => isService && systemctl('is-enabled', '--quiet').status === 0;
  const readState = (): string =>
    JSON.stringify([readSettings(), readIfExists(DEFAULT_PASSWORD_PATH), startsAtBoot()]);
  const before = readState();
  const notes: string[] = [];
  try {
    save(request, plan);
  } catch (error) {
    if (!(error instanceof CliCommandError)) throw error;
    notes.push(`Warning: the settings could not be saved for the next start: ${error.message}`);
  }
  if (isService && startsAtBoot() !== request.startsAtBoot) notes.push(...setStartAtBoot(request));
  return { changed: readState() !== before, notes };
}

/**
 * Waits for a service that is starting, as at boot. It has already read its settings but does not
 * answer yet, so it would otherwise count as stopped, and miss any new ones.
 */
export function waitForStartingService(): void {
  const { state = 'missing' } = readServiceUnit() ?? {};
  if (['missing', 'masked', 'foreign'].includes(state)) return;
  const { stdout } = systemctl('show', '--property=SubState', '--value');
  if (/^start/.test(stdout ?? '')) systemctl('start');
}

export function isLoggingTo(pid: number, file: string): boolean {
  const [actual, wanted] = [`/proc/${pid}/fd/2`, file].map((path) =>
    statSync(path, { throwIfNoEntry: false }),
  );
  return wanted !== undefined && actual?.dev === wanted.dev && actual.ino === wanted.ino;
}

/** Snapshots the files, and returns a function that restores them. */
export function snapshotFiles(paths: readonly string[]): () => void {
  const read = (path: string): Buffer | null => (existsSync(path) ? readFileSync(path) : null);
  const before = paths.map(read);
  return () => {
    for (const [i, path] of paths.entries()) {
      const content = before[i] ?? null;
      if (content === null) rmSync(path, { force: true });
      // If the file was deleted and has to be recreated, give it mode 0600, because it may contain
      // the password.
      else if (read(path)?.equals(content) !== true) writeFileSync(path, content, { mode: 0o600 });
    }
  };
}

const readIfExists = (path: string): string | null =>
  existsSync(path) ? readFileSync(path, 'utf8') : null;

const readSettings = (): string | null => readIfExists(DEFAULT_CONFIG_PATH);

/**
 * Saves the options and environment settings to the config file, and the password to its own file.
 * @throws {CliCommandError} If they cannot be saved.
 */
function save({ password }: LaunchRequest, { configFile: { path, text } }: LaunchPlan): void {
  if (password !== null && readIfExists(DEFAULT_PASSWORD_PATH)?.replace(/\n$/, '') !== password)
    savePassword(password, DEFAULT_PASSWORD_PATH);
  try {
    // Skip the write if nothing changed, because the file may be read-only.
    if (readIfExists(path) === text) return;
    mkdirSync(dirname(path), { recursive: true });
    // If the path is a symlink, edit its target instead of replacing the link.
    editFile(existsSync(path) ? realpathSync(path) : path, () => text, { createIfMissing: true });
  } catch (error) {
    throw new CliCommandError(`cannot write ${path}: ${errorText(error)}`);
  }
}

function startService(request: LaunchRequest, restore: () => void): LaunchedRouter {
  // If the service is already running (`weave launch --take-over`), `systemctl start` would do
  // nothing. Use `systemctl reload` in that case.
  const isRunning = systemctl('is-active', '--quiet').status === 0;
  const start = isRunning ? 'reload' : 'start';
  const result = systemctl(start);
  if (result.status !== 0) {
    // Stop the unit, or systemd would keep trying to restart it.
    if (!isRunning) systemctl('stop');
    restore();
    const args = ['--unit', UNIT, '--identifier=weave', '--lines=5', '--output=cat', '--no-pager'];
    const log = spawnSync('journalctl', args, { encoding: 'utf8' }).stdout ?? '';
    const text = `${(result.stderr ?? '').trim()}\n${log}`.trimEnd();
    throw new CliCommandError(`systemctl ${start} ${UNIT} failed: ${text}`);
  }
  // The unit has Type=notify, so `systemctl start` has waited until the router was ready.
  const notes = setStartAtBoot(request);
  const restoreSettings = (): void => {
    restore();
    systemctl('reload');
  };
  return { pid: null, logTailIfExited: () => null, notes, restoreSettings };
}

/** Enables or disables the unit. Returns a warning if it could not be enabled. */
function setStartAtBoot({ startsAtBoot }: LaunchRequest): string[] {
  const verb = startsAtBoot ? 'enable' : 'disable';
  const { status, stderr } = systemctl(verb);
  const hasFailed = status !== 0 && startsAtBoot;
  return hasFailed ? [`Warning: the router will not start at boot: ${stderr.trim()}`] : [];
}

/**
 * Removes the settings that `weave launch` saved in the config file, and keeps any that were added
 * by hand. Returns whether there were any.
 */
export function removeLaunchSettings(): boolean {
  if (!inInitialNamespace()) return false;
  const before = readSettings();
  const after = before === null ? null : stripLaunchSettings(before);
  if (after === null) rmSync(DEFAULT_CONFIG_PATH, { force: true });
  else if (after !== before) writeFileSync(DEFAULT_CONFIG_PATH, after);
  return after !== before;
}

/** Implements `HostActions.retirePasswordFiles`. */
export function retirePasswordFiles(): RetiredPasswordFile[] {
  if (!inInitialNamespace()) return [];
  const configured = readConfigValue(parseConfigDocument(readSettings() ?? ''), 'password-file');
  // The router's working directory is the root.
  const path = resolve('/', configured || DEFAULT_PASSWORD_PATH);
  // Any other file belongs to the user, and the router generates no first password in it.
  const kept = path !== DEFAULT_PASSWORD_PATH && hasContent(path) ? [{ path, movedTo: null }] : [];
  return hasContent(DEFAULT_PASSWORD_PATH)
    ? [retirePasswordFile(DEFAULT_PASSWORD_PATH), ...kept]
    : kept;
}

const hasContent = (path: string): boolean => !!statSync(path, { throwIfNoEntry: false })?.size;
