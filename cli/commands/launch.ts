/**
 * `weave launch` starts the router in the background and returns once the router responds. It
 * accepts the same options as `weaver`, the router executable. The password is never passed to
 * `weaver` on the command line.
 * Source: docs/reference/cli.md 4 "launch".
 */
import { DEFAULT_LOG_PATH } from '../../api/default-addresses-and-paths.js';
import { ApiResponseError, RouterUnreachableError } from '../../api/transport.js';
import { list, optional } from '../argument-types.js';
import { type CommandContext, defineCommand, printResult } from '../command-interface.js';
import { waitAndDescribeOverlayAddress } from '../describe-overlay-address.js';
import { isAwaitingFirstPeer } from '../doctor/firewall-checks.js';
import { CliCommandError, EXIT_CODES } from '../exit-codes-and-errors.js';
import type { LaunchRequest } from '../host-actions.js';
import { formatJoinCommand, requestJoinInvitation } from '../request-join-invitation.js';
import { waitForFirstPeerConnection } from '../wait-for-first-peer.js';
import { warnIfUnjoinable } from '../warn-if-firewall-blocks-joins.js';

const START_TIMEOUT_MS = 30_000;
const POLL_MS = 100;
/** The HTTP status with which a worker refuses a request that needs an admin. */
const NOT_ADMIN_STATUS = 403;
/** How long `weave launch` waits for the first peer connection when it is run on a terminal. */
const CONNECT_TIMEOUT_MS = 5_000;

export interface RunningRouter {
  readonly name: string;
  readonly nickname: string;
  readonly pid: number;
}

/** Returns the identity of the running router, or null if none responds. */
async function findRouter(context: CommandContext): Promise<RunningRouter | null> {
  const format = '{{.WeaveNet.Process.Pid}} {{.Router.Name}} {{.Router.NickName}}';
  try {
    const body = await context.router.renderReport(format);
    const [pid = '', name = '', ...nickname] = body.split(' ');
    return { pid: Number(pid), name, nickname: nickname.join(' ') };
  } catch (error) {
    if (error instanceof RouterUnreachableError || error instanceof ApiResponseError) return null;
    throw error;
  }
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
    EXIT_CODES.failed,
    `Weave Net ${version} is running on this host; stop it with 'docker stop weave'`,
  );
}

/** Throws a `CliCommandError` with the given message if a router is already running. */
export async function assertRouterNotRunning(
  { router }: Pick<CommandContext, 'router'>,
  errorMessage: string,
): Promise<void> {
  if (await router.isRunning()) throw new CliCommandError(EXIT_CODES.alreadyRunning, errorMessage);
}

/**
 * Throws a `CliCommandError` if this host cannot run a router. Call this before writing any files.
 */
export function checkHostRequirements({ host }: Pick<CommandContext, 'host'>): void {
  const unmet = host.unmetRequirement();
  if (unmet !== null) throw new CliCommandError(EXIT_CODES.failed, unmet);
}

export const launch = defineCommand({
  command: 'launch [OPTION] [PEER..]',
  describe: 'start the router and wait until it responds',
  builder: (yargs) =>
    yargs
      .strict(false)
      .usage('$0 launch [OPTION..] [PEER..]')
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
  async handler({ context, setExitCode, rawArgs }) {
    const exitCode = await launchRouter(rawArgs, context);
    if (exitCode !== EXIT_CODES.ok || rawArgs.includes('--check-config'))
      return setExitCode(exitCode);
    const report = await context.router.report().catch((error: unknown) => {
      // The router of a cloned VM restarts itself to take a new peer name.
      if (error instanceof RouterUnreachableError) return null;
      throw error;
    });
    if (report === null) return;
    if (isAwaitingFirstPeer(report)) await warnIfUnjoinable(report.Router.Port, context);
    if (!context.host.isTerminal || context.isJsonOutput) return;
    const { Targets: targets } = report.Router;
    const hasPeers = targets !== null && targets.length > 0;
    const fault = hasPeers ? await waitForFirstPeerConnection(context, CONNECT_TIMEOUT_MS) : null;
    if (fault === null) await showJoinLine(context);
    else
      context.printNote(`The router is running, but has not connected to any peer yet.\n${fault}`);
    const thisHost = await waitAndDescribeOverlayAddress(context);
    if (thisHost !== null) context.printNote(thisHost);
  },
});

async function showJoinLine(context: CommandContext): Promise<void> {
  try {
    const issued = await requestJoinInvitation({ seconds: 3600, uses: 1, isAdmin: true }, context);
    const command = `    ${formatJoinCommand(issued, context)}\n`;
    context.printNote(
      issued.role === null
        ? `To add another host to this network, run this command on it as root within an hour:\n\n${command}`
        : `To add a second admin, which can control the network like this host, run this command on it as root within an hour:\n\n${command}\nFor hosts that you trust less, run 'weave join-token'.`,
    );
  } catch (error) {
    // The router is running, so failing to issue a token is not fatal.
    if (!(error instanceof ApiResponseError)) throw error;
    // Only admins issue tokens, so there is nothing to show on a worker.
    if (error.status === NOT_ADMIN_STATUS) return;
    context.printNote(`Failed to create a join token: ${error.message}`);
  }
}

/** Validates the options, starts the router, and returns the exit code. */
export async function launchRouter(
  args: readonly string[],
  context: CommandContext,
): Promise<number> {
  const { host } = context;
  const request = parseLaunchRequest(args, context);
  // Check that the user is root before checking whether a router is already running, because the
  // second check is only reliable when it runs as root.
  if (!host.isRoot) {
    throw new CliCommandError(EXIT_CODES.failed, "weave must be run as 'root' when run locally");
  }
  const isCheckOnly = args.includes('--check-config');
  if (!isCheckOnly && !args.includes('--take-over')) {
    await assertRouterNotRunning(context, 'Weave Net is already running');
  }
  if (!isCheckOnly) checkHostRequirements(context);
  const check = host.checkLaunchOptions(request);
  if (check.stderr !== '') context.printNote(check.stderr.trimEnd());
  if (check.exitCode !== 0 || isCheckOnly) return check.exitCode;
  const router = await launchAndWait(request, context);
  await connectGivenPeers(check.stdout.match(/(?<=^peer: ).+/gm) ?? [], context);
  const text = `${router.name}(${router.nickname}) pid ${router.pid}\n`;
  printResult(context, text, router);
  return EXIT_CODES.ok;
}

/**
 * Replaces the router's connection targets with the peers given on the command line. This is needed
 * when the same peers were given at the last launch, because the router then restores its saved
 * targets, which `weave connect` and `weave forget` may have changed.
 */
async function connectGivenPeers(peers: readonly string[], context: CommandContext): Promise<void> {
  if (peers.length === 0) return;
  const targets = (await context.router.report()).Router.Targets ?? [];
  if (targets.length === peers.length && targets.every((target) => peers.includes(target))) return;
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
}

async function launchAndWait(request: LaunchRequest, context: CommandContext) {
  const { host } = context;
  const launched = host.launch(request);
  for (const text of launched.notes ?? []) context.printNote(text);
  const deadlineMs = host.nowMs() + START_TIMEOUT_MS;
  for (;;) {
    const exited = launched.logTailIfExited();
    if (exited !== null) {
      const log = exited.log === '' ? '' : `\n${exited.log.trimEnd()}`;
      throw new CliCommandError(
        EXIT_CODES.failed,
        `the router exited during startup; see ${request.logFile}${log}`,
      );
    }
    const router = await findRouter(context);
    // Another router may be answering on the same socket, so check that the reply came from the
    // process that was just started.
    if (router !== null && (launched.pid === null || launched.pid === router.pid)) return router;
    if (host.nowMs() > deadlineMs) {
      throw new CliCommandError(
        EXIT_CODES.timeout,
        `the router did not respond within ${START_TIMEOUT_MS / 1000} s; see ${request.logFile}`,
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
  context: CommandContext,
): LaunchRequest {
  const options: string[] = [];
  const given = context.env['WEAVE_PASSWORD'] ?? '';
  // A password given with --password or --password-file overrides WEAVE_PASSWORD. The router uses
  // the same order of precedence.
  const hasFile = args.some((arg) => /^--?password-file(=|$)/.test(arg));
  let password = given === '' || hasFile ? null : given;
  let logFile = DEFAULT_LOG_PATH;
  let startsAtBoot = true;
  for (let i = 0; i < args.length; i++) {
    const arg = args[i] as string;
    const match = /^--?(password|log-file|iprange)(?:=([\s\S]*))?$/.exec(arg);
    if (arg === '--no-restart') {
      startsAtBoot = false;
    } else if (match === null) {
      // Convert `-port`, `-tls` and similar to the two-dash form. Weave Net 2 accepted both forms.
      options.push(arg.replace(/^-(?=(port|tls|tlsverify|no-detect-tls)(=|$))/, '--'));
    } else {
      const value = match[2] ?? args[++i];
      if (value === undefined) {
        throw new CliCommandError(EXIT_CODES.badInput, `${arg} needs a value`);
      }
      if (match[1] === 'log-file') logFile = value;
      else if (match[1] === 'password') password = value;
      // --iprange was the name of this option before Weave Net 1.0.
      else options.push(`--ipalloc-range=${value}`);
    }
  }
  if (context.socketOption !== null) options.unshift(`--socket=${context.socketOption}`);
  if (password !== '') return { options, password, logFile, startsAtBoot };
  // The user asked for an empty password. Pass it as `--password=`, because an empty WEAVE_PASSWORD
  // variable would not override a password in the config file.
  return { options: ['--password=', ...options], password: null, logFile, startsAtBoot };
}
