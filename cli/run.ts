/**
 * Dispatches a command line: extracts the global options, runs the command, and converts failures
 * to messages and exit codes.
 * Source: docs/reference/cli.md 1, 2.
 */
import { RouterClient } from '../api/router-client.js';
import type { RouterApiTransport } from '../api/transport.js';
import { findClosestWord } from '../core/did-you-mean.js';
import { escapeTerminalOutput } from '../core/text.js';
import type { Command, CommandContext } from './command-interface.js';
import {
  COMMAND_ALIASES,
  COMMAND_GROUPS,
  COMMON_COMMANDS,
  REMOVED_COMMANDS,
  UNSUPPORTED_COMMANDS,
} from './command-list.js';
import { REPORT_FIELD_BY_STATUS_VIEW } from './commands/status.js';
import { generateCompletionScript, SHELLS } from './completion.js';
import { CliCommandError, CommandUsageError, EXIT_CODES, toCliCommandError } from './exit.js';
import { buildJsonHelp, formatCommandHelp, formatFullHelp, formatShortHelp } from './help.js';
import type { HostActions } from './host-actions.js';
import { findOptionValue } from './parse-args.js';
import { withProgramPath } from './program-path.js';
import { assertLocalDockerHost } from './remote-docker-host.js';

const CLEAR_SCREEN = '\u001b[H\u001b[2J';

export interface CliDeps {
  /**
   * Creates a client transport for the router's API at the given endpoint. If `endpoint` is null,
   * the default endpoints are tried.
   */
  readonly connect: (endpoint: string | null) => RouterApiTransport;
  readonly host: HostActions;
  readonly env: Readonly<Record<string, string | undefined>>;
  readonly stdout: (text: string) => void;
  readonly stderr: (text: string) => void;
}

interface GlobalArgs {
  readonly words: readonly string[];
  readonly socket: string | null;
  readonly json: boolean;
  /** Whether `--local` was given. */
  readonly isLocal: boolean;
}

/**
 * Runs a `weave` command line and returns the exit code. Expected failures are printed to stderr,
 * so an exception from this function indicates a bug.
 */
export async function runCli(argv: readonly string[], given: CliDeps): Promise<number> {
  let deps = given;
  let globals: GlobalArgs = { words: [], socket: null, json: false, isLocal: false };
  try {
    globals = parseGlobalOptions(argv);
    deps = adaptAdviceToClone(globals, given);
    return await runCommand(globals, deps);
  } catch (error) {
    const failure = toCliCommandError(error);
    if (failure === null) throw error;
    const { exitCode, message } = failure;
    const text =
      failure instanceof CommandUsageError ? usageError(message, globals.words[0]) : message;
    const output = globals.json ? JSON.stringify({ error: text, exitCode }) : text;
    deps.stderr(`${escapeTerminalOutput(output)}\n`);
    return exitCode;
  }
}

/** Makes suggested commands use the path by which the user ran a clone's `weave` script. */
function adaptAdviceToClone({ words, json }: GlobalArgs, deps: CliDeps): CliDeps {
  const path = deps.env['WEAVE_INVOKED_AS'];
  if (path === undefined || json) return deps;
  const isForPrograms = ['report', 'completion'].includes(words[0] ?? '');
  return {
    ...deps,
    stdout: (text) => deps.stdout(isForPrograms ? text : withProgramPath(text, path)),
    stderr: (text) => deps.stderr(withProgramPath(text, path)),
  };
}

function usageError(message: string, name: string | undefined): string {
  const command = name === undefined ? 'weave' : `weave ${name}`;
  return `${command}: ${message}; see '${command} --help'`;
}

function findCommand(arg: string): Command | undefined {
  const name = COMMAND_ALIASES.get(arg) ?? arg;
  return COMMAND_GROUPS.flatMap(([, all]) => all).find((command) => command.name === name);
}

async function runCommand(globals: GlobalArgs, deps: CliDeps): Promise<number> {
  const [name = 'help', ...rest] = globals.words;
  if (['help', '--help', '-h'].includes(name)) return printHelp(rest[0] ?? '', globals, deps);
  const command = findCommand(name);
  if (asksForHelp(name, rest)) {
    // The `launch` command prints its help itself, because it also lists the router's options.
    if (command?.name === 'launch')
      return await command.run(['--help'], createContext(globals, deps));
    return printHelp(name, globals, deps);
  }
  if (name === 'completion') {
    const shell = SHELLS.find((one) => one === rest[0]);
    if (shell === undefined) throw new CommandUsageError(`expected ${SHELLS.join(', ')}`);
    deps.stdout(generateCompletionScript(shell, COMMAND_GROUPS));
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
  // Scripts may match the "Unknown command" error, so its first part must stay the same as in Weave
  // Net 2.
  if (command === undefined) {
    const near = findClosestWord(
      name,
      COMMAND_GROUPS.flatMap(([, all]) => all).map((one) => one.name),
    );
    const hint = REPORT_FIELD_BY_STATUS_VIEW.has(name)
      ? `use 'weave status ${name}'`
      : near === undefined
        ? "see 'weave help --all'"
        : `did you mean 'weave ${near}'?`;
    throw new CliCommandError(EXIT_CODES.failed, `Unknown 'weave' command: ${name}; ${hint}`);
  }
  // Reject a remote DOCKER_HOST, unless `--local` or `--socket` selects the router explicitly.
  // `weave env` is exempt, because it only saves and replaces the variable.
  if (command.name !== 'env' && !globals.isLocal && globals.socket === null) {
    assertLocalDockerHost(deps.env['DOCKER_HOST']);
  }
  return await command.run(rest, createContext(globals, deps));
}

/** Reports whether the arguments before `--` request help for the named command. */
function asksForHelp(name: string, words: readonly string[]): boolean {
  const args = words.includes('--') ? words.slice(0, words.indexOf('--')) : words;
  if (args.includes('--help')) return true;
  const command = findCommand(name);
  if (command === undefined && name !== 'completion') return false;
  // Some commands use `-h NAME` to pass a hostname, as in Weave Net 2. For those commands, `-h`
  // means "help" only if it is the sole argument. This makes `weave dns-add ADDRESS -h $NAME` fail
  // when $NAME is empty, instead of printing help and succeeding.
  const takesName = command?.options?.some(([option]) => option.startsWith('-h ')) ?? false;
  return args.includes('-h') && (!takesName || words.length === 1);
}

/**
 * Prints the help.
 * @param topic A command name, or `--all`. Any other value selects the short help.
 */
function printHelp(topic: string, { json }: GlobalArgs, { stdout }: CliDeps): number {
  const command = findCommand(topic);
  if (json) stdout(`${JSON.stringify(buildJsonHelp(COMMAND_GROUPS, command))}\n`);
  else if (command !== undefined) stdout(formatCommandHelp(command));
  else if (topic === '--all' || topic === 'completion') stdout(formatFullHelp(COMMAND_GROUPS));
  else stdout(formatShortHelp(COMMON_COMMANDS));
  return EXIT_CODES.ok;
}

function createContext({ words, socket, json }: GlobalArgs, deps: CliDeps): CommandContext {
  const { connect, env, host, stdout, stderr } = deps;
  return {
    router: new RouterClient(connect(socket ?? launchedEndpoint(words))),
    host,
    // Escape all output, because a Weave Net 2 router does not validate the strings of its peers.
    stdout: (text) => stdout(escapeTerminalOutput(text)),
    redraw: (text) => stdout(CLEAR_SCREEN + escapeTerminalOutput(text)),
    note: (text) => stderr(`${escapeTerminalOutput(text)}\n`),
    json,
    env,
    socketOption: socket,
  };
}

/**
 * Returns the API address given in `weave launch --http-addr ADDRESS`, or null for any other
 * command line. The CLI must contact the new router at that address.
 */
function launchedEndpoint([name, ...words]: readonly string[]): string | null {
  const value = name === 'launch' ? findOptionValue('http-addr', words) : null;
  return value === '' ? null : value;
}

/** Extracts the global options. `--socket` and `--output` may appear anywhere before `--`. */
function parseGlobalOptions(argv: readonly string[]): GlobalArgs {
  const words: string[] = [];
  let socket: string | null = null;
  let isLocal = false;
  let output = 'text';
  for (let i = 0; i < argv.length; i++) {
    const arg = argv[i] as string;
    if (arg === '--') {
      words.push(...argv.slice(i));
      break;
    }
    if (arg === '--local' && words.length === 0) {
      isLocal = true;
      continue;
    }
    const match = /^--(socket|output)(?:=(.*))?$/.exec(arg);
    if (match === null) {
      words.push(arg);
      continue;
    }
    const value = match[2] ?? argv[++i];
    if (value === undefined) throw new CommandUsageError(`${arg} needs a value`);
    if (match[1] === 'socket') socket = value;
    else output = value;
  }
  if (output !== 'text' && output !== 'json') {
    throw new CliCommandError(
      EXIT_CODES.badInput,
      `--output: expected text or json, got "${output}"`,
    );
  }
  return { words, socket, json: output === 'json', isLocal };
}
