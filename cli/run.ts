/**
 * From words to an exit code: finds the command, takes out the options that all share, and turns
 * failures into messages. Source: docs/reference/cli.md 1, 2.
 */
import { RouterClient } from '../api/router-client.js';
import type { Transport } from '../api/transport.js';
import { closestWord } from '../core/did-you-mean.js';
import type { Command, CommandContext } from './command-interface.js';
import { ALIASES, COMMAND_GROUPS, REMOVED, UNSUPPORTED } from './command-list.js';
import { STATUS_PAGES } from './commands/status.js';
import { completion, SHELLS } from './completion.js';
import { CommandFailure, commandFailure, EXIT, UsageFailure } from './exit.js';
import { commandHelp, helpData, overview } from './help.js';
import type { HostActions } from './host-actions.js';
import { optionValue } from './parse-words.js';

export interface RunModules {
  /** @param endpoint the only one to use, or null for the usual ones. */
  readonly connect: (endpoint: string | null) => Transport;
  readonly host: HostActions;
  readonly env: Readonly<Record<string, string | undefined>>;
  readonly stdout: (text: string) => void;
  readonly stderr: (text: string) => void;
}

interface Shared {
  readonly words: readonly string[];
  readonly socket: string | null;
  readonly json: boolean;
}

/** @returns the exit code. Throws only for a fault of this program. */
export async function run(argv: readonly string[], modules: RunModules): Promise<number> {
  let shared: Shared = { words: [], socket: null, json: false };
  try {
    shared = takeShared(argv);
    return await runCommand(shared, modules);
  } catch (error) {
    const failure = commandFailure(error);
    if (failure === null) throw error;
    const { exitCode, message } = failure;
    const text = failure instanceof UsageFailure ? usageError(message, shared.words[0]) : message;
    modules.stderr(`${shared.json ? JSON.stringify({ error: text, exitCode }) : text}\n`);
    return exitCode;
  }
}

function usageError(message: string, name: string | undefined): string {
  const command = name === undefined ? 'weave' : `weave ${name}`;
  return `${command}: ${message}; see '${command} --help'`;
}

const findCommand = (name: string | undefined): Command | undefined =>
  COMMAND_GROUPS.flatMap(([, commands]) => commands).find((command) => command.name === name);

async function runCommand(shared: Shared, modules: RunModules): Promise<number> {
  const [name, ...rest] = shared.words;
  if (isHelp(name, rest)) {
    const command = findCommand(name === 'help' || name === '--help' ? rest[0] : name);
    if (shared.json) modules.stdout(`${JSON.stringify(helpData(COMMAND_GROUPS, command))}\n`);
    else modules.stdout(command === undefined ? overview(COMMAND_GROUPS) : commandHelp(command));
    return EXIT.ok;
  }
  if (name === undefined) throw new UsageFailure('expected a command');
  if (name === 'completion') {
    const shell = SHELLS.find((one) => one === rest[0]);
    if (shell === undefined) throw new UsageFailure(`expected ${SHELLS.join(', ')}`);
    modules.stdout(completion(shell, COMMAND_GROUPS));
    return EXIT.ok;
  }
  if (REMOVED.has(name)) {
    throw new CommandFailure(
      EXIT.failed,
      `The 'weave ${name}' command has been removed as of Weave Net 2.0.\n` +
        "Use 'weave launch', 'weave stop' and 'weave attach' instead.",
    );
  }
  const reason = UNSUPPORTED.get(name);
  if (reason !== undefined) throw new CommandFailure(EXIT.failed, `weave ${name}: ${reason}`);
  const command = findCommand(ALIASES.get(name) ?? name);
  // Starts like the original's text.
  if (command === undefined) {
    const near = closestWord(
      name,
      COMMAND_GROUPS.flatMap(([, all]) => all).map((one) => one.name),
    );
    const hint = STATUS_PAGES.has(name)
      ? `use 'weave status ${name}'`
      : near === undefined
        ? "see 'weave --help'"
        : `did you mean 'weave ${near}'?`;
    throw new CommandFailure(EXIT.failed, `Unknown 'weave' command: ${name}; ${hint}`);
  }
  return await command.run(rest, contextOf(shared, modules));
}

function isHelp(name: string | undefined, rest: readonly string[]): boolean {
  if (name === 'help' || name === '--help') return true;
  // `weaver` answers `launch --help`; the original takes `version --help` for a wrong argument.
  return rest.includes('--help') && name !== 'launch' && name !== 'version';
}

function contextOf({ words, socket, json }: Shared, modules: RunModules): CommandContext {
  const { connect, env, host, stdout, stderr } = modules;
  return {
    router: new RouterClient(connect(socket ?? launchedEndpoint(words))),
    host,
    stdout,
    note: (text) => stderr(`${text}\n`),
    json,
    env,
    socketOption: socket,
  };
}

/** `launch --http-addr` tells the new router to listen elsewhere, so it is awaited there. */
function launchedEndpoint([name, ...words]: readonly string[]): string | null {
  const value = name === 'launch' ? optionValue('http-addr', words) : null;
  return value === '' ? null : value;
}

/** `--local`, `--socket` and `--output` may stand before or behind the command, up to `--`. */
function takeShared(argv: readonly string[]): Shared {
  const words: string[] = [];
  let socket: string | null = null;
  let output = 'text';
  for (let i = 0; i < argv.length; i++) {
    const word = argv[i] as string;
    if (word === '--') {
      words.push(...argv.slice(i));
      break;
    }
    // The original ran in a container without it.
    if (word === '--local' && words.length === 0) continue;
    const match = /^--(socket|output)(?:=(.*))?$/.exec(word);
    if (match === null) {
      words.push(word);
      continue;
    }
    const value = match[2] ?? argv[++i];
    if (value === undefined) throw new UsageFailure(`${word} needs a value`);
    if (match[1] === 'socket') socket = value;
    else output = value;
  }
  if (output !== 'text' && output !== 'json') {
    throw new CommandFailure(EXIT.badInput, `--output: expected text or json, got "${output}"`);
  }
  return { words, socket, json: output === 'json' };
}
