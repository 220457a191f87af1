/**
 * Runs a command line: extracts the global options, lets yargs dispatch the rest, and converts
 * failures to messages and exit codes.
 * Source: docs/weave-net-2/cli.md 1, 2.
 */
import { RouterClient } from '../api/router-client.js';
import type { RouterApiTransport } from '../api/transport.js';
import { escapeTerminalOutput } from '../core/truncate-and-escape.js';
import { assertLocalDockerHost } from './assert-local-docker-host.js';
import type { CommandContext } from './command-interface.js';
import { dispatchCommand, type GlobalArgs, parseGlobalOptions } from './command-line-parser.js';
import { COMMANDS, findCommand, REMOVED_COMMANDS, UNSUPPORTED_COMMANDS } from './command-list.js';
import { REMOVED_PROXY_COMMANDS } from './commands/removed-proxy.js';
import { COMPLETION_REQUEST, completion, listCompletions } from './completion.js';
import { describeCommand } from './describe-command.js';
import {
  CliCommandError,
  CommandUsageError,
  EXIT_CODES,
  toCliCommandError,
} from './exit-codes-and-errors.js';
import { help, printHelp } from './help.js';
import type { HostActions } from './host-actions.js';
import { SECRET } from './io/hide-secret-arguments.js';
import { findOptionValue } from './router-arguments.js';
import { withProgramPath } from './source-checkout-program-path.js';

const ALL_COMMANDS = [...COMMANDS, help, completion];
const CLEAR_SCREEN = '\u001b[H\u001b[2J';

export interface CliDeps {
  /**
   * Creates a client transport for the router's API at the given endpoint. If `endpoint` is null,
   * the default endpoints are tried, with `httpAddress` in place of the default TCP address.
   */
  readonly connect: (endpoint: string | null, httpAddress: string | null) => RouterApiTransport;
  readonly host: HostActions;
  readonly env: Readonly<Record<string, string | undefined>>;
  readonly stdout: (text: string) => void;
  readonly stderr: (text: string) => void;
}

/**
 * Runs a `weave` command line and returns the exit code. Expected failures are printed to stderr,
 * so an exception from this function indicates a bug.
 */
export async function runCli(argv: readonly string[], given: CliDeps): Promise<number> {
  let deps = given;
  let globals: GlobalArgs = {
    remainingArgs: [],
    socket: null,
    json: false,
    isLocal: false,
    help: false,
  };
  try {
    if (argv[0] === COMPLETION_REQUEST) {
      given.stdout(listCompletions(argv, ALL_COMMANDS));
      return EXIT_CODES.ok;
    }
    globals = parseGlobalOptions(argv);
    deps = adaptAdviceToClone(globals, given);
    return await runCommand(globals, deps);
  } catch (error) {
    const failure = toCliCommandError(error);
    if (failure === null) throw error;
    const { exitCode } = failure;
    const message = hideSecrets(failure.message, argv);
    const text =
      failure instanceof CommandUsageError
        ? usageError(message, globals.remainingArgs[0])
        : message;
    const output = globals.json ? JSON.stringify({ error: text, exitCode }) : text;
    deps.stderr(`${escapeTerminalOutput(output)}\n`);
    return exitCode;
  }
}

/** Makes suggested commands use the path by which the user ran a clone's `weave` script. */
function adaptAdviceToClone({ remainingArgs, json }: GlobalArgs, deps: CliDeps): CliDeps {
  const path = deps.env['WEAVE_INVOKED_AS'];
  if (path === undefined || json) return deps;
  const isForPrograms = ['report', 'completion'].includes(remainingArgs[0] ?? '');
  return {
    ...deps,
    stdout: (text) => deps.stdout(isForPrograms ? text : withProgramPath(text, path)),
    stderr: (text) => deps.stderr(withProgramPath(text, path)),
  };
}

function usageError(message: string, name: string | undefined): string {
  const command = name === undefined ? 'weave' : `weave ${name}`;
  return `${command}: ${message}${message.endsWith('?') ? ' See' : '; see'} '${command} --help'`;
}

/** Hides tokens and generated passwords that were typed in place of another argument. */
function hideSecrets(message: string, argv: readonly string[]): string {
  const secrets = argv.filter((arg) => arg.match(SECRET)?.[0] === arg);
  return secrets.reduce((text, secret) => text.replaceAll(secret, '[secret]'), message);
}

async function runCommand(globals: GlobalArgs, deps: CliDeps): Promise<number> {
  const [first = 'help', ...rest] = globals.remainingArgs;
  const name = first === '--version' ? 'version' : first;
  const context = createContext(globals, deps);
  if (globals.help || asksForHelp(name, rest)) {
    await printHelp(['help', '-h'].includes(name) ? rest : [name, ...rest], context);
    return EXIT_CODES.ok;
  }
  if (REMOVED_COMMANDS.has(name)) {
    throw new CliCommandError(
      EXIT_CODES.failed,
      `The 'weave ${name}' command has been removed as of Weave Net 2.0.\n` +
        "Use 'weave launch', 'weave stop' and 'weave attach' instead.",
    );
  }
  const reason = UNSUPPORTED_COMMANDS.get(name);
  if (reason !== undefined)
    throw new CliCommandError(EXIT_CODES.failed, `weave ${name}: ${reason}`);
  // Reject a remote DOCKER_HOST, unless `--local` or `--socket` selects the router explicitly.
  if (findCommand(name) !== undefined && !globals.isLocal && globals.socket === null) {
    assertLocalDockerHost(deps.env['DOCKER_HOST']);
  }
  const commands = [...ALL_COMMANDS, ...REMOVED_PROXY_COMMANDS];
  return await dispatchCommand(commands, [name, ...rest], context);
}

/** Reports whether the arguments before `--` request help with `-h`. */
function asksForHelp(name: string, words: readonly string[]): boolean {
  if (name === '-h') return true;
  const args = words.includes('--') ? words.slice(0, words.indexOf('--')) : words;
  const command = name === 'completion' ? completion : findCommand(name);
  if (command === undefined || !args.includes('-h')) return false;
  // Some commands use `-h NAME` to pass a hostname, as in Weave Net 2. For those commands, `-h`
  // means "help" only if it is the sole argument. This makes `weave dns-add ADDRESS -h $NAME` fail
  // when $NAME is empty, instead of printing help and succeeding.
  const takesName = describeCommand(command).options.some(({ option }) => option.startsWith('-h '));
  return !takesName || words.length === 1;
}

function createContext(
  { remainingArgs, socket, json: isJsonOutput }: GlobalArgs,
  deps: CliDeps,
): CommandContext {
  const { connect, env, host, stdout, stderr } = deps;
  return {
    router: new RouterClient(connect(socket, launchedEndpoint(remainingArgs))),
    host,
    // Escape all output, because a Weave Net 2 router does not validate the strings of its peers.
    stdout: (text) => stdout(escapeTerminalOutput(text)),
    redraw: (text) => stdout(CLEAR_SCREEN + escapeTerminalOutput(text)),
    printNote: (text) => stderr(`${escapeTerminalOutput(text)}\n`),
    isJsonOutput,
    env,
    socketOption: socket,
  };
}

/**
 * Returns the API address given in `weave launch --http-addr ADDRESS`, or null for any other
 * command line. The new router may be reachable only at that address.
 */
function launchedEndpoint([name, ...words]: readonly string[]): string | null {
  const value = name === 'launch' ? findOptionValue('http-addr', words) : null;
  return value === '' ? null : value;
}
