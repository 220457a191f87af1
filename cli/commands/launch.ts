/**
 * `weave launch`: starts the router in the background and returns once it answers. Options are
 * those of `weaver`; the password never becomes an argument of it. Source: docs/reference/cli.md 4
 * "launch".
 */
import { DEFAULT_LOG_PATH } from '../../api/defaults.js';
import { RequestRefused, Unreachable } from '../../api/transport.js';
import { type Command, type CommandContext, printResult } from '../command-interface.js';
import { describeThisHost } from '../describe-this-host.js';
import { CommandFailure, EXIT } from '../exit.js';
import { awaitConnection } from '../first-connection.js';
import { commandHelp } from '../help.js';
import type { LaunchRequest } from '../host-actions.js';
import { issueToken, joinLine } from '../issue-token.js';

const START_TIMEOUT_MS = 30_000;
const POLL_MS = 100;
/** While somebody looks on. */
const CONNECT_TIMEOUT_MS = 5_000;

export interface RunningRouter {
  readonly name: string;
  readonly nickname: string;
  readonly pid: number;
}

/** @returns null if no router answers. */
async function findRouter(context: CommandContext): Promise<RunningRouter | null> {
  const format = '{{.WeaveNet.Process.Pid}} {{.Router.Name}} {{.Router.NickName}}';
  try {
    const body = await context.router.renderReport(format);
    const [pid = '', name = '', ...nickname] = body.split(' ');
    return { pid: Number(pid), name, nickname: nickname.join(' ') };
  } catch (error) {
    if (error instanceof Unreachable || error instanceof RequestRefused) return null;
    throw error;
  }
}

/**
 * For commands that end it. @returns null if no router answers.
 * @throws {CommandFailure} if it is the original's, which ends in another way.
 */
export async function findOwnRouter(context: CommandContext): Promise<RunningRouter | null> {
  const router = await findRouter(context);
  if (router !== null) return router;
  // That of Weave Net 2 does not tell its process.
  const version = await context.router.renderReport('{{.Version}}').catch(() => null);
  if (version === null || Number.parseInt(version, 10) >= 3) return null;
  throw new CommandFailure(
    EXIT.failed,
    `Weave Net ${version} is running on this host; stop it with 'docker stop weave'`,
  );
}

/** @param running message if there is one. @throws {CommandFailure} */
export async function expectNoRouter(
  { router }: Pick<CommandContext, 'router'>,
  running: string,
): Promise<void> {
  if (await router.isRunning()) throw new CommandFailure(EXIT.alreadyRunning, running);
}

/** Fails before any file is written if this host cannot run a router. @throws {CommandFailure} */
export function expectRequirements({ host }: Pick<CommandContext, 'host'>): void {
  const unmet = host.unmetRequirement();
  if (unmet !== null) throw new CommandFailure(EXIT.failed, unmet);
}

export const launch: Command = {
  name: 'launch',
  summary: 'start the router and wait until it responds',
  usage: ['launch [--password-file FILE] [--log-file FILE] [OPTION...] [PEER...]'],
  options: [
    ['PEER', 'HOST[:PORT] of a router to connect to'],
    ['--password-file FILE', 'file that holds the network password'],
    ['--log-file FILE', `log of the router (default: ${DEFAULT_LOG_PATH})`],
    ['--take-over', 'replace the running router; traffic pauses for about a second'],
    ['--no-restart', 'do not start the router again when the host boots'],
    ['OPTION', "option of the router, see 'weaver --help'"],
  ],
  async run(words, context) {
    const exitCode = await launchRouter(words, context);
    const isSeen = context.host.isTerminal && !context.json && !words.includes('--help');
    if (exitCode !== EXIT.ok || !isSeen) return exitCode;
    const { Targets: targets } = (await context.router.report()).Router;
    const hasPeers = targets !== null && targets.length > 0;
    const fault = hasPeers ? await awaitConnection(context, CONNECT_TIMEOUT_MS) : null;
    if (fault === null) await showJoinLine(context);
    else context.note(`The router is running, but not connected yet.\n${fault}`);
    const thisHost = await describeThisHost(context);
    if (thisHost !== null) context.note(thisHost);
    return exitCode;
  },
};

async function showJoinLine(context: CommandContext): Promise<void> {
  try {
    const issued = await issueToken({ seconds: 3600, uses: 1 }, context);
    context.note(
      'To add another host to this network, run there as root within an hour:\n\n' +
        `    ${joinLine(issued, context)}\n`,
    );
  } catch (error) {
    // The router runs all the same.
    if (!(error instanceof RequestRefused)) throw error;
    context.note(`No join token available: ${error.message}`);
  }
}

/** @returns an exit code. */
export async function launchRouter(
  words: readonly string[],
  context: CommandContext,
): Promise<number> {
  const { host } = context;
  const request = launchRequest(words, context);
  if (words.includes('--help')) {
    // The router prints its own options.
    context.stdout(`${commandHelp(launch)}\n${host.checkOptions(request).stdout}`);
    return EXIT.ok;
  }
  // First, since other users cannot tell whether a router runs.
  if (!host.isRoot) {
    throw new CommandFailure(EXIT.failed, "weave must be run as 'root' when run locally");
  }
  if (!words.includes('--take-over')) {
    await expectNoRouter(context, 'Weave Net is already running');
  }
  if (!words.includes('--check-config')) expectRequirements(context);
  for (const text of variableNotes(context)) context.note(text);
  const check = host.checkOptions(request);
  if (check.stderr !== '') context.note(check.stderr.trimEnd());
  if (check.exitCode !== 0 || words.includes('--check-config')) return check.exitCode;
  const router = await launchAndWait(request, context);
  const text = `${router.name}(${router.nickname}) pid ${router.pid}\n`;
  printResult(context, text, router);
  return EXIT.ok;
}

/** Variables of the original by which the user expects something that does not happen. */
function variableNotes({ env, host }: CommandContext): readonly string[] {
  const notes: string[] = [];
  if ((env['WEAVE_DOCKER_ARGS'] ?? '') !== '') {
    notes.push(
      "Warning: WEAVE_DOCKER_ARGS has no effect, as the router doesn't run in a container; limit its " +
        "resources with 'systemctl edit weave'.",
    );
  }
  const [, engine = null] = /^tcp:\/\/([\d.]+):/.exec(env['DOCKER_HOST'] ?? '') ?? [];
  if (engine !== null && !/^(0|127)\./.test(engine) && engine !== host.ownAddress()) {
    notes.push(`Note: the router starts on this host, although DOCKER_HOST points to ${engine}.`);
  }
  return notes;
}

async function launchAndWait(request: LaunchRequest, context: CommandContext) {
  const { host } = context;
  const launched = host.launch(request);
  for (const text of launched.notes ?? []) context.note(text);
  const deadlineMs = host.nowMs() + START_TIMEOUT_MS;
  for (;;) {
    const exited = launched.exited();
    if (exited !== null) {
      const log = exited.log === '' ? '' : `\n${exited.log.trimEnd()}`;
      throw new CommandFailure(
        EXIT.failed,
        `the router exited during startup; its log is ${request.logFile}${log}`,
      );
    }
    const router = await findRouter(context);
    // Another router may answer meanwhile.
    if (router !== null && (launched.pid === null || launched.pid === router.pid)) return router;
    if (host.nowMs() > deadlineMs) {
      throw new CommandFailure(
        EXIT.timeout,
        `the router did not answer within ${START_TIMEOUT_MS / 1000} s; see ${request.logFile}`,
      );
    }
    await host.sleep(POLL_MS);
  }
}

/** Takes out the options of this command; `weaver` gets all others unchanged. */
export function launchRequest(words: readonly string[], context: CommandContext): LaunchRequest {
  const options: string[] = [];
  const given = context.env['WEAVE_PASSWORD'] ?? '';
  // An option comes before the variable, as with the router itself.
  const hasFile = words.some((word) => /^--?password-file(=|$)/.test(word));
  let password = given === '' || hasFile ? null : given;
  let logFile = DEFAULT_LOG_PATH;
  let isPermanent = true;
  for (let i = 0; i < words.length; i++) {
    const word = words[i] as string;
    const match = /^--?(password|log-file|iprange)(?:=([\s\S]*))?$/.exec(word);
    if (word === '--no-restart') {
      isPermanent = false;
    } else if (match === null) {
      // The original's command takes these with one dash, too.
      options.push(word.replace(/^-(?=(port|tls|tlsverify|no-detect-tls)(=|$))/, '--'));
    } else {
      const value = match[2] ?? words[++i];
      if (value === undefined) {
        throw new CommandFailure(EXIT.badInput, `${word} needs a value`);
      }
      if (match[1] === 'log-file') logFile = value;
      else if (match[1] === 'password') password = value;
      // Its name before Weave Net 1.0.
      else options.push(`--ipalloc-range=${value}`);
    }
  }
  if (context.socketOption !== null) options.unshift(`--socket=${context.socketOption}`);
  if (password !== '') return { options, password, logFile, isPermanent };
  // An empty variable would leave the decision to the configuration.
  return { options: ['--password=', ...options], password: null, logFile, isPermanent };
}
