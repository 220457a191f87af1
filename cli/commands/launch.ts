/**
 * `weave launch` starts the router in the background and returns once the router responds. It
 * accepts the same options as `weaver`, the router executable. The password is never passed to
 * `weaver` on the command line. If a router is running, the command applies only what differs.
 * Source: spec/weave-net-2/cli.md 4 "launch".
 */

import { DEFAULT_LOG_PATH } from '../../lib/api/host-resource-names.ts';
import {
  type LaunchPlan,
  type RequestedSettings,
  type RunningSettings,
  SETTINGS_ENDPOINT,
} from '../../lib/api/settings-endpoint.ts';
import {
  ApiErrorStatus,
  ApiResponseError,
  RouterUnreachableError,
} from '../../lib/api/transport.ts';
import { unwrapGeneratedPassword } from '../../lib/core/crypto/network-password.ts';
import { normalizeTargetAddress } from '../../lib/core/peer-target-address.ts';
import { waitForFirstPeerConnection } from '../after-launch.ts';
import { list, optional } from '../argument-types.ts';
import {
  assertRoot,
  CliCommandError,
  type CommandContext,
  defineChangeCommand,
  EXIT_CODES,
  ignoreRouterError,
} from '../command-interface.ts';
import { listSettingsToApply } from '../compare-launch-settings.ts';
import { waitAndDescribeOverlayAddress } from '../describe-overlay-address.ts';
import { isAwaitingFirstPeer } from '../doctor/firewall-checks.ts';
import type { LaunchedRouter, LaunchRequest } from '../host-actions.ts';
import {
  explainAddingHosts,
  formatJoinAddresses,
  formatJoinCommand,
  inviteFirstHost,
} from '../request-join-invitation.ts';
import {
  findOptionValue,
  isSwitchOn,
  removeOptionFromArgs,
  withTwoDashes,
} from '../router-arguments.ts';
import { warnIfUnjoinable } from '../warn-if-unjoinable.ts';

const START_TIMEOUT_MS = 30_000;
/** A take-over waits up to 75 s for its test connections. See router/upgrade/take-over.ts. */
const TAKE_OVER_TIMEOUT_MS = 120_000;
/** How long a reload may take to apply new settings or to start a new process for them. */
const RELOAD_TIMEOUT_MS = 10_000;
const POLL_MS = 50;
/** How long `weave launch` waits for the first peer connection when it is run on a terminal. */
const CONNECT_TIMEOUT_MS = 5_000;

export interface RunningRouter {
  readonly name: string;
  readonly nickname: string;
  readonly pid: number;
}

/** Returns the identity of the running router, or null if none responds. */
async function findRouter(context: CommandContext): Promise<RunningRouter | null> {
  const format = '{{.WeaveNet.pid}} {{.Router.Name}} {{.Router.NickName}}';
  const body = await context.router.renderReport(format).catch(ignoreRouterError);
  if (body === null) return null;
  const [pid = '', name = '', ...nickname] = body.split(' ');
  return { pid: Number(pid), name, nickname: nickname.join(' ') };
}

/**
 * Returns the running router so that the caller can stop it, or null if none is running.
 * @throws {RouterUnreachableError} If a router is running, but is frozen or inaccessible.
 * @throws {CliCommandError} If it is a Weave Net 2 router, which has to be stopped through Docker.
 */
export async function findRunningRouter(context: CommandContext): Promise<RunningRouter | null> {
  const router = await findRouter(context);
  if (router !== null) return router;
  // `findRouter` also returns null if a Weave Net 2 router is running, because Weave Net 2 does not
  // report its PID. Ask for the router's version to detect that case.
  const version = await context.router.renderReport('{{.Version}}').catch((error: unknown) => {
    if (error instanceof RouterUnreachableError && error.isRouterPresent) throw error;
    return null;
  });
  if (version === null || Number.parseInt(version, 10) >= 3) return null;
  throw new CliCommandError(
    `Weave Net ${version} is running on this host; stop it with 'docker stop weave'`,
  );
}

/**
 * Returns the settings of the running router.
 * @throws {CliCommandError} If it is a Weave Net 2 router, which does not report them.
 */
export async function fetchRunningSettings({ router }: CommandContext): Promise<RunningSettings> {
  try {
    return await router.call(SETTINGS_ENDPOINT, {});
  } catch (error) {
    if (!(error instanceof ApiResponseError) || error.status !== ApiErrorStatus.absent) throw error;
    const version = await router.renderReport('{{.Version}}');
    const text = `Weave Net is already running, in version ${version}; stop it with 'docker stop weave'`;
    throw new CliCommandError(text, EXIT_CODES.alreadyRunning);
  }
}

/**
 * Throws a `CliCommandError` if this host cannot run a router. Call this before writing any files.
 */
export function checkHostRequirements({ host }: Pick<CommandContext, 'host'>): void {
  const unmet = host.unmetRequirement();
  if (unmet !== null) throw new CliCommandError(unmet);
}

export const launch = defineChangeCommand({
  command: 'launch [OPTION] [PEER..]',
  describe: 'start the router and wait until it responds',
  resultFields: ['name', 'nickname', 'pid', 'restarted', 'joinCommand'],
  usage: 'launch [OPTION..] [PEER..]',
  passesArgsOn: true,
  builder: (yargs) =>
    yargs
      .positional('OPTION', optional("any router option; see 'weaver --help'"))
      .positional('PEER', list('HOST[:PORT] of a router to connect to'))
      .option('password-file', {
        type: 'string',
        describe: 'FILE: read the network password from this file',
      })
      .option('log-file', {
        type: 'string',
        describe: `FILE: router log file on a host without systemd (default: ${DEFAULT_LOG_PATH})`,
      })
      .option('take-over', {
        type: 'boolean',
        describe: 'replace the running router; traffic pauses for about a second',
      })
      .option('no-restart', { type: 'boolean', describe: 'do not start the router at boot' }),
  async handler({ context, rawArgs }) {
    const outcome = await context.host.withLaunchLock(() => launchRouter(rawArgs, context));
    if (outcome === null) {
      const fields = { name: null, nickname: null, pid: null, restarted: false, joinCommand: null };
      return { changed: false, text: '', fields };
    }
    const { router, action } = outcome;
    const notes = action === 'none' ? ['Weave Net is already running; nothing was changed.'] : [];
    const printNote = (text: string): void => void notes.push(text);
    const joinCommand = await describeNextSteps(outcome, { ...context, printNote });
    return {
      changed: action !== 'none',
      text: `${router.name}(${router.nickname}) pid ${router.pid}\n`,
      fields: { ...router, restarted: action === 'restarted', joinCommand },
      notes,
    };
  },
});

/**
 * Says how to add a host. A token is issued only when a person founds a network, because a
 * script's output ends up in logs. Returns the join command without a token, or null on a worker.
 */
async function describeNextSteps(
  { action, isFounder }: LaunchOutcome,
  context: CommandContext,
): Promise<string | null> {
  const report = await context.router.report().catch((error: unknown) => {
    // The router of a cloned VM restarts itself to take a new peer name.
    if (error instanceof RouterUnreachableError) return null;
    throw error;
  });
  if (report === null) return null;
  const { port, targets } = report;
  if (isAwaitingFirstPeer(report)) await warnIfUnjoinable(port, context);
  const isWorker = report.members?.role === 'worker';
  const joinCommand = isWorker
    ? null
    : formatJoinCommand(formatJoinAddresses(report, context), context);
  if (context.isJsonOutput) return joinCommand;
  if (!context.host.isTerminal || action !== 'started') {
    if (joinCommand !== null) {
      context.printNote(
        `To add a host, get a secret token from 'weave join-token', and pass it on standard input to this command on the new host: ${joinCommand}`,
      );
    }
    return joinCommand;
  }
  const hasPeers = targets !== null && targets.length > 0;
  const fault = hasPeers ? await waitForFirstPeerConnection(context, CONNECT_TIMEOUT_MS) : null;
  if (fault !== null)
    context.printNote(`The router is running, but has not connected to any peer yet.\n${fault}`);
  else context.printNote(isFounder ? await inviteFirstHost(context) : explainAddingHosts(report));
  if (!hasPeers && !report.encryption) {
    context.printNote(
      'Warning: this network has no password, so its traffic is not encrypted and any host that can reach this one can join. To set a password, see spec/behaviour/hosts.md.',
    );
  }
  const thisHost = await waitAndDescribeOverlayAddress(context);
  if (thisHost !== null) context.printNote(thisHost);
  return joinCommand;
}

interface LaunchOutcome {
  readonly router: RunningRouter;
  /** What was done. `updated` means that the router kept running, but something else changed. */
  readonly action: 'started' | 'restarted' | 'updated' | 'none';
  /** Whether the launch has created a new network. */
  readonly isFounder?: boolean;
}

/**
 * Validates the options, and makes sure that a router is running with them. Returns null after
 * `--check-config`. The caller must hold the launch lock.
 */
export async function launchRouter(
  args: readonly string[],
  context: CommandContext,
): Promise<LaunchOutcome | null> {
  const { host } = context;
  const request = parseLaunchRequest(args, context);
  // Check that the user is root before checking whether a router is already running, because the
  // second check is only reliable when it runs as root.
  assertRoot(host);
  const isCheckOnly = isSwitchOn('check-config', request.options);
  if (!isCheckOnly) checkHostRequirements(context);
  const requested = host.describeLaunch(request);
  for (const text of [...requested.overrideWarnings, ...requested.warnings])
    context.printNote(`warning: ${text}`);
  if (isCheckOnly) return null;
  const peers = requested.givenPeers.map(normalizeTargetAddress);
  const isRunning = await context.router.isRunning();
  const isTakeOver = isSwitchOn('take-over', request.options);
  if (isRunning && !isTakeOver) return await updateRouter(request, requested, peers, context);
  const timeoutMs = isRunning ? TAKE_OVER_TIMEOUT_MS : START_TIMEOUT_MS;
  const launched = startRouter(request, requested, context);
  try {
    const router = await finishLaunch(launched, request, peers, timeoutMs, context);
    const isFounder = !isRunning && !requested.hasRunBefore && requested.peers.length === 0;
    return { router, action: isRunning ? 'restarted' : 'started', isFounder };
  } catch (error) {
    // A router that restarts itself with a new key or name briefly has no API. If that hid it from
    // the check above, the second router has exited because the state is locked.
    const hasExited = error instanceof CliCommandError && error.exitCode === EXIT_CODES.failed;
    if (isTakeOver || !hasExited || !(await context.router.isRunning())) throw error;
    return await updateRouter(request, requested, peers, context);
  }
}

/**
 * Reports whether the running router is not the installed one, and can be replaced without losing
 * any of its settings. See router/upgrade/installation-problems.ts.
 */
async function isStaleRouter({ router }: CommandContext): Promise<boolean> {
  const problems = (await router.report()).problems ?? [];
  return problems.some(
    ({ code, fix }) =>
      ['version-differs', 'upgrade-failed', 'outside-service'].includes(code) &&
      fix?.command != null,
  );
}

/** Applies a launch request to the running router, and replaces the router only if it must. */
async function updateRouter(
  given: LaunchRequest,
  requested: RequestedSettings,
  peers: readonly string[],
  context: CommandContext,
): Promise<LaunchOutcome> {
  const { host, printNote } = context;
  const running = await fetchRunningSettings(context);
  const settings = [...listSettingsToApply(requested, running)];
  const { caKeys } = running.standing;
  const isOutdated = given.password !== null && requested.passwordCaKey !== caKeys[0];
  if (isOutdated) printNote('Warning: ignoring the given password, because it has been rotated.');
  const request = isOutdated ? { ...given, password: null } : given;
  const plan = isOutdated ? host.describeLaunch(request) : requested;
  const before = await findRouter(context);
  if (before === null) throw new CliCommandError('the router stopped; try again');
  const { logFile } = request;
  if (logFile !== DEFAULT_LOG_PATH && !host.isLoggingTo(before.pid, logFile))
    settings.push('log-file');
  const isStale = await isStaleRouter(context);
  if (settings.length === 0 && !isStale) {
    const saved = host.saveLaunchSettings(request, plan);
    for (const text of saved.notes) printNote(text);
    if (saved.changed) printNote('Saved the settings for the next start.');
    // Keep the peers from `weave connect` unless the request is new.
    const hasNewPeers = await connectGivenPeers(peers, context, { keepsOthers: !saved.changed });
    if (hasNewPeers) printNote(`Connecting to ${peers.join(', ')}.`);
    return { router: before, action: saved.changed || hasNewPeers ? 'updated' : 'none' };
  }
  printNote(
    isStale
      ? 'Replacing the running router with the installed one. Traffic pauses for about a second.'
      : `Applying the new ${settings.map((name) => `--${name}`).join(', ')} to the running router. If it has to restart, traffic pauses for about a second.`,
  );
  if (settings.includes('nickname') && caKeys.length > 0)
    printNote(
      `This host keeps the name ${before.nickname} until you run 'weave rename' on an admin.`,
    );
  const options = ['--take-over', ...request.options.filter((arg) => !/^--take-over=/.test(arg))];
  const launched = startRouter({ ...request, options }, plan, context);
  if (launched.pid === null) {
    const isApplied = async (now: RunningSettings) =>
      listSettingsToApply(requested, now).length === 0 &&
      !(isStale && (now.hasSuccessor || (await isStaleRouter(context).catch(() => true))));
    await waitForReload(launched, isApplied, context);
  }
  const router = await finishLaunch(launched, request, peers, TAKE_OVER_TIMEOUT_MS, context);
  return { router, action: router.pid === before.pid ? 'updated' : 'restarted' };
}

/**
 * Replaces the router's connection targets with the peers given on the command line, and returns
 * whether that changed them. After a start, this is needed when the same peers were given at the
 * last launch, because the router then restores its saved targets, which `weave connect` and `weave
 * forget` may have changed.
 * @param keepsOthers Whether to do nothing if all peers are targets, even if there are others.
 */
async function connectGivenPeers(
  peers: readonly string[],
  context: CommandContext,
  { keepsOthers = false } = {},
): Promise<boolean> {
  if (peers.length === 0) return false;
  const { targets } = await context.router.report();
  const hasOthers = targets.some((target) => !peers.includes(target));
  if (peers.every((peer) => targets.includes(peer)) && (keepsOthers || !hasOthers)) return false;
  try {
    // Add the peers before replacing the list. Adding fails if a hostname does not resolve yet,
    // whereas replacing would silently drop that peer.
    await context.router.connect(peers, { replace: false });
    await context.router.connect(peers, { replace: true });
  } catch (error) {
    // The router is running, so a hostname that does not resolve is not fatal.
    if (!(error instanceof ApiResponseError)) throw error;
    context.printNote(`Warning: the previous list of peers was not replaced: ${error.message}`);
  }
  return true;
}

function startRouter(
  request: LaunchRequest,
  plan: LaunchPlan,
  { host, printNote }: CommandContext,
): LaunchedRouter {
  const launched = host.launch(request, plan);
  for (const text of launched.notes ?? []) printNote(text);
  return launched;
}

/** Waits for the systemd service to apply new settings, which `systemctl reload` does not do. */
async function waitForReload(
  launched: LaunchedRouter,
  isApplied: (settings: RunningSettings) => Promise<boolean>,
  context: CommandContext,
): Promise<void> {
  const { host } = context;
  const startMs = host.nowMs();
  let busyAtMs = startMs;
  while (host.nowMs() < Math.min(busyAtMs + RELOAD_TIMEOUT_MS, startMs + TAKE_OVER_TIMEOUT_MS)) {
    const settings = await fetchRunningSettings(context).catch(ignoreRouterError);
    if (settings !== null && (await isApplied(settings))) return;
    if (settings?.hasSuccessor !== false) busyAtMs = host.nowMs();
    await host.sleep(POLL_MS);
  }
  launched.restoreSettings?.();
  throw new CliCommandError(
    "the router failed to apply the new settings or version, and keeps the previous ones; see 'journalctl -u weave'",
  );
}

/** Waits until the launched router responds, and has the given peers as its targets. */
async function finishLaunch(
  launched: LaunchedRouter,
  request: LaunchRequest,
  peers: readonly string[],
  timeoutMs: number,
  context: CommandContext,
): Promise<RunningRouter> {
  const { host } = context;
  const deadlineMs = host.nowMs() + timeoutMs;
  const logPlace = launched.pid === null ? "'journalctl -u weave'" : request.logFile;
  for (;;) {
    const exited = launched.logTailIfExited();
    if (exited !== null) {
      const log = exited.log === '' ? '' : `\n${exited.log.trimEnd()}`;
      throw new CliCommandError(`the router exited during startup; see ${request.logFile}${log}`);
    }
    const router = await findRouter(context);
    // Another router may be answering on the same socket, so check that the reply came from the
    // process that was just started.
    if (router !== null && (launched.pid === null || launched.pid === router.pid)) {
      try {
        await connectGivenPeers(peers, context);
        return router;
      } catch (error) {
        // The router of a cloned VM restarts itself to take a new peer name.
        if (!(error instanceof RouterUnreachableError)) throw error;
      }
    }
    if (host.nowMs() > deadlineMs) {
      throw new CliCommandError(
        `the router did not respond within ${timeoutMs / 1000} s; see ${logPlace}`,
        EXIT_CODES.timeout,
      );
    }
    await host.sleep(POLL_MS);
  }
}

/**
 * Parses the arguments of `weave launch`. The options that the CLI handles itself, such as
 * `--log-file`, are extracted. All other arguments are kept for the router process.
 */
export function parseLaunchRequest(
  args: readonly string[],
  context: Pick<CommandContext, 'env' | 'socketOption'>,
): LaunchRequest {
  const options: string[] = [];
  const given = context.env['WEAVE_PASSWORD'] ?? '';
  // A password given with --password or --password-file overrides WEAVE_PASSWORD. The router uses
  // the same order of precedence.
  const hasFile = findOptionValue('password-file', args) !== null;
  let password = given === '' || hasFile ? null : given;
  let logFile = DEFAULT_LOG_PATH;
  let startsAtBoot = true;
  for (let i = 0; i < args.length; i++) {
    const arg = withTwoDashes(args[i] as string);
    const match = /^--(password|log-file|iprange)(?:=([\s\S]*))?$/.exec(arg);
    if (arg === '--version')
      throw new CliCommandError("--version: use 'weave version'", EXIT_CODES.badInput);
    if (/^--print-(identity|peer-name)(=|$)/.test(arg))
      throw new CliCommandError(`${arg}: give this option to 'weaver'`, EXIT_CODES.badInput);
    if (arg === '--no-restart') {
      startsAtBoot = false;
    } else if (match === null) {
      options.push(arg);
    } else {
      const value = match[2] ?? args[++i];
      if (value === undefined) {
        throw new CliCommandError(`${arg} needs a value`, EXIT_CODES.badInput);
      }
      if (match[1] === 'log-file') logFile = value;
      else if (match[1] === 'password') password = value;
      // --iprange was the name of this option before Weave Net 1.0.
      else options.push(`--ipalloc-range=${value}`);
    }
  }
  if (context.socketOption !== null) options.unshift(`--socket=${context.socketOption}`);
  if (password === null) return { options, password, logFile, startsAtBoot };
  // The password travels in the environment, where --password-file would override it.
  const others = removeOptionFromArgs('password-file', options);
  if (password !== '')
    return { options: others, password: unwrapGeneratedPassword(password), logFile, startsAtBoot };
  // The user asked for an empty password. Pass it as `--password=`, because an empty WEAVE_PASSWORD
  // variable would not override a password in the config file.
  return { options: ['--password=', ...others], password: null, logFile, startsAtBoot };
}
