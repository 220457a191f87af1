/**
 * Runs a command line: lets yargs dispatch it, and converts failures to messages and exit codes.
 * Source: spec/weave-net-2/cli.md 2.
 */

import { RouterClient } from '../lib/api/router-client.ts';
import type { RouterApiTransport } from '../lib/api/transport.ts';
import { escapeTerminalOutput } from '../lib/core/untrusted-text.ts';
import { assertLocalDockerHost } from './assert-local-docker-host.ts';
import {
  CliCommandError,
  type CommandContext,
  CommandUsageError,
  EXIT_CODES,
  toFailureOrRethrow,
} from './command-interface.ts';
import { dispatchCommand, type GlobalArgs, withoutGlobalOptions } from './command-line-parser.ts';
import {
  COMMANDS,
  EVERYDAY_GROUPS,
  findCommand,
  REMOVED_COMMANDS,
  UNSUPPORTED_COMMANDS,
  WEAVE_NET_2_GROUP,
} from './command-list.ts';
import { COMPLETION_REQUEST, completion, listCompletions } from './completion.ts';
import { formatHelp, formatOverview } from './help.ts';
import type { HostActions } from './host-actions.ts';
import { findOptionValue } from './router-arguments.ts';
import { withProgramPath } from './source-checkout-program-path.ts';

const ALL_COMMANDS = [...COMMANDS, completion];
/** The commands in which `-h` takes a hostname, as in Weave Net 2. */
const HOSTNAME_COMMANDS = ['expose', 'dns-add', 'dns-remove', 'dns-args'];
const CLEAR_SCREEN = '\u001b[H\u001b[2J';

interface CliDeps {
  /**
   * Creates a client transport for the router's API at the given endpoint. If `endpoint` is null,
   * the default endpoints are tried, with `httpAddress` in place of the default TCP address.
   */
  readonly connect: (endpoint: string | null, httpAddress: string | null) => RouterApiTransport;
  readonly host: HostActions;
  readonly env: Readonly<NodeJS.ProcessEnv>;
  readonly stdout: (text: string) => void;
  readonly stderr: (text: string) => void;
}

/**
 * Runs a `weave` command line and returns the exit code. Expected failures are printed to stderr,
 * so an exception from this function indicates a bug.
 */
export async function runCli(argv: readonly string[], given: CliDeps): Promise<number> {
  const words = withoutGlobalOptions(argv);
  const [name = ''] = words;
  // Errors must be printed as JSON even if yargs rejects the command line.
  const isJson = findOptionValue('output', argv) === 'json';
  const deps = isJson ? given : adaptAdviceToClone(name, given);
  try {
    if (argv[0] === COMPLETION_REQUEST) {
      given.stdout(listCompletions(argv, ALL_COMMANDS));
      return EXIT_CODES.ok;
    }
    if (argv.length === 0 || name === 'help' || asksForHelp(words)) {
      const topic = name === 'help' ? words.slice(1) : words;
      const isOverview = topic.every((word) => word === '--help' || word === '-h');
      const help = isOverview
        ? formatOverview(EVERYDAY_GROUPS)
        : formatHelp(ALL_COMMANDS, topic, WEAVE_NET_2_GROUP);
      given.stdout(`${help}\n`);
      if (topic[0] === 'launch') given.stdout(`\n${given.host.readRouterHelp()}`);
      return EXIT_CODES.ok;
    }
    return await runCommand(argv, deps);
  } catch (error) {
    const failure = toFailureOrRethrow(error);
    const { exitCode } = failure;
    const message = hideSecrets(failure.message, argv);
    const text = failure instanceof CommandUsageError ? usageError(message, name) : message;
    const output = isJson ? JSON.stringify({ error: text, exitCode }) : text;
    deps.stderr(`${escapeTerminalOutput(output)}\n`);
    return exitCode;
  }
}

/** Makes suggested commands use the path by which the user ran a clone's `weave` script. */
function adaptAdviceToClone(name: string, deps: CliDeps): CliDeps {
  const path = deps.env['WEAVE_INVOKED_AS'];
  if (path === undefined) return deps;
  const isForPrograms = ['report', 'completion'].includes(name);
  return {
    ...deps,
    stdout: (text) => deps.stdout(isForPrograms ? text : withProgramPath(text, path)),
    stderr: (text) => deps.stderr(withProgramPath(text, path)),
  };
}

function usageError(message: string, name: string): string {
  const command = findCommand(name) === undefined ? 'weave' : `weave ${name}`;
  return `${command}: ${message}${message.endsWith('?') ? ' See' : '; see'} '${command} --help'`;
}

/** Hides tokens and generated passwords that were typed in place of another argument. */
function hideSecrets(message: string, argv: readonly string[]): string {
  const secrets = argv.filter((arg) => /^weave\d?-[\w-]{32,}$/.test(arg));
  return secrets.reduce((text, secret) => text.replaceAll(secret, '[secret]'), message);
}

async function runCommand(argv: readonly string[], deps: CliDeps): Promise<number> {
  const words = withoutGlobalOptions(argv);
  const [name = ''] = words;
  if (name === '--version') return await runCommand(argv.with(argv.indexOf(name), 'version'), deps);
  if (REMOVED_COMMANDS.has(name)) {
    throw new CliCommandError(
      `The 'weave ${name}' command has been removed as of Weave Net 2.0.\n` +
        "Use 'weave launch', 'weave stop' and 'weave attach' instead.",
    );
  }
  const reason = UNSUPPORTED_COMMANDS.get(name);
  if (reason !== undefined) throw new CliCommandError(`weave ${name}: ${reason}`);
  return await dispatchCommand(ALL_COMMANDS, argv, (globals) => {
    // Reject a remote DOCKER_HOST, unless `--local` or `--socket` selects the router explicitly.
    if (name !== 'completion' && !globals.local && globals.socket === undefined) {
      assertLocalDockerHost(deps.env['DOCKER_HOST']);
    }
    return createContext(globals, words, deps);
  });
}

/**
 * Reports whether a command line has `--help`, or ends with `-h`. After other arguments,
 * `-h $NAME` must fail if $NAME is empty, instead of printing help and succeeding.
 */
function asksForHelp(words: readonly string[]): boolean {
  const lacksHostname = HOSTNAME_COMMANDS.includes(words[0] ?? '') && words.length > 2;
  return words.includes('--help') || (words.at(-1) === '-h' && !lacksHostname);
}

function createContext(
  { socket: givenSocket, output = 'text' }: GlobalArgs,
  words: readonly string[],
  deps: CliDeps,
): CommandContext {
  if (output !== 'text' && output !== 'json') {
    throw new CliCommandError(
      `--output: expected text or json, got "${output}"`,
      EXIT_CODES.badInput,
    );
  }
  const socket = givenSocket ?? null;
  const { connect, env, host, stdout, stderr } = deps;
  return {
    router: new RouterClient(connect(socket, launchedEndpoint(words))),
    host,
    // Escape all output, because a Weave Net 2 router does not validate the strings of its peers.
    stdout: (text) => stdout(escapeTerminalOutput(text)),
    redraw: (text) => stdout(CLEAR_SCREEN + escapeTerminalOutput(text)),
    printNote: (text) => stderr(`${escapeTerminalOutput(text)}\n`),
    isJsonOutput: output === 'json',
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
