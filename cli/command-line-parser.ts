/** Configures yargs, and lets it validate a command line and call the command's handler. */
import yargs, { type Argv } from 'yargs';
import { findClosestWord } from '../core/find-closest-word.js';
import { flag, value } from './argument-types.js';
import {
  type Command,
  type CommandContext,
  commandName,
  type HandlerArgs,
} from './command-interface.js';
import { REPORT_FIELD_BY_STATUS_VIEW } from './commands/status.js';
import { describeSelectedCommand, withDashes } from './describe-command.js';
import { CliCommandError, CommandUsageError, EXIT_CODES } from './exit-codes-and-errors.js';

// @types/yargs does not have these documented methods yet.
declare module 'yargs' {
  interface Argv<T> {
    recommendCommands(isEnabled: boolean): Argv<T>;
    usageConfiguration(configuration: { 'hide-types': boolean }): Argv<T>;
  }
}

/** The options that may appear anywhere before `--`, with any command. */
export const GLOBAL_OPTIONS = {
  socket: value(
    "PATH: path of the router's control socket, or HOST:PORT (default: WEAVE_SOCKET, WEAVE_HTTP_ADDR, /run/weave/weave.sock, 127.0.0.1:6784, in that order)",
  ),
  output: value('text|json: output format for results and errors (default: text)'),
  local: flag('act on this host even if DOCKER_HOST points to another'),
  help: flag('show help for a command; -h does the same'),
};

/** Keeps every word as it was typed: 007 is a name, and `--no-gateway` is an option of its own. */
const LITERAL_WORDS = {
  'boolean-negation': false,
  'camel-case-expansion': false,
  'dot-notation': false,
  'parse-numbers': false,
  'parse-positional-numbers': false,
  'short-option-groups': false,
};

export function createParser(words: readonly string[]): Argv<HandlerArgs> {
  // The second argument keeps yargs from asking for the working directory, which may be deleted.
  return (
    (yargs([...words], '/') as Argv<HandlerArgs>)
      .scriptName('weave')
      .locale('en')
      .exitProcess(false)
      .version(false)
      // The built-in option would also react to a last argument `help`, which is a valid name.
      .help(false)
      .parserConfiguration(LITERAL_WORDS)
  );
}

export interface GlobalArgs {
  /** The command line without the global options. */
  readonly remainingArgs: readonly string[];
  readonly socket: string | null;
  readonly json: boolean;
  /** Whether `--local` was given. */
  readonly isLocal: boolean;
  readonly help: boolean;
}

/** Extracts the global options first, because they decide how all later errors are printed. */
export function parseGlobalOptions(argv: readonly string[]): GlobalArgs {
  const end = argv.includes('--') ? argv.indexOf('--') : argv.length;
  // yargs would take `---help` for a known option, and then drop it together with the next word.
  const escaped = argv.slice(0, end).map((word) => word.replace(/^(?=---)/, ESCAPE));
  const {
    _: words,
    socket = null,
    output = 'text',
    local = false,
    help = false,
  } = createParser(escaped)
    .parserConfiguration({ ...LITERAL_WORDS, 'unknown-options-as-args': true })
    .options(GLOBAL_OPTIONS)
    .fail((message) => {
      throw new CommandUsageError(reword(message));
    })
    .parseSync();
  if (output !== 'text' && output !== 'json') {
    throw new CliCommandError(
      EXIT_CODES.badInput,
      `--output: expected text or json, got "${output}"`,
    );
  }
  return {
    remainingArgs: [...words.map((word) => String(word).replace(ESCAPE, '')), ...argv.slice(end)],
    socket: socket?.replace(ESCAPE, '') ?? null,
    json: output === 'json',
    isLocal: local,
    help,
  };
}

/** A prefix that no real argument can contain. */
const ESCAPE = '\0';
const END_OF_OPTIONS = 'end-of-options';

/**
 * Names that yargs would accept as options although no command declares them: positional arguments,
 * which are in upper case, and its internal keys.
 */
const RESERVED_NAME = /^([A-Z]+|_|\$0|end-of-options|get-yargs-completions)$/;

/**
 * Rewrites the words that yargs would misread. It does not assign the words after `--` to
 * positional arguments, it silently drops a positional argument such as `-` that starts with a
 * dash, and it crashes on `--constructor`.
 */
function escapeWords(words: readonly string[]): string[] {
  const end = words.includes('--') ? words.indexOf('--') : words.length;
  return words.map((word, index) => {
    if (index === end) return `--${END_OF_OPTIONS}`;
    if (!word.startsWith('-')) return word;
    if (index > end || /^-$|^---+(=|$)/.test(word)) return ESCAPE + word;
    const name = word.replace(/^--?|=.*/gs, '');
    const isReserved = RESERVED_NAME.test(name) || name in Object.prototype;
    return isReserved ? word.replace(/=|$/, `${ESCAPE}$&`) : word;
  });
}

function unescapeValue(given: unknown): unknown {
  if (Array.isArray(given)) return given.map(unescapeValue);
  return typeof given === 'string' ? given.replace(ESCAPE, '') : given;
}

/** Runs one of `commands` and returns its exit code. `words` starts with the command's name. */
export async function dispatchCommand(
  commands: readonly Command[],
  words: readonly string[],
  context: CommandContext,
): Promise<number> {
  const [name = '', ...rawArgs] = words;
  const command = commands.find((known) =>
    [commandName(known), known.aliases].flat().includes(name),
  );
  // Give yargs only the name of an unknown command, so that it cannot find a command further on.
  const escaped = command === undefined ? [name.replace(/^(?=-|$)/, ESCAPE)] : escapeWords(words);
  let exitCode: number = EXIT_CODES.ok;
  const setExitCode = (code: number): void => {
    exitCode = code;
  };
  const parser = createParser(escaped);
  await parser
    .command([...commands])
    .option(END_OF_OPTIONS, { ...flag(''), hidden: true })
    .strict()
    .recommendCommands()
    // yargs renders the help on every run, in case the handler asks for it. Wrapping is slow.
    .wrap(null)
    .middleware((args) => {
      for (const key of Object.keys(args)) args[key] = unescapeValue(args[key]);
    }, true)
    .middleware((args) => {
      Object.assign(args, { context, rawArgs, setExitCode });
    })
    .fail((message: string | null, error) => {
      if (message === null) throw error;
      if (command === undefined) throw unknownCommandError(name, message);
      throw new CommandUsageError(findUnknownOption(parser) ?? explain(message, command, words));
    })
    .parseAsync();
  return exitCode;
}

const suggestionIn = (message: string): string | undefined =>
  /^Did you mean (.+)\?$/.exec(message)?.[1];

function unknownCommandError(word: string, message: string): CliCommandError {
  // Leave out the value of a misplaced option, which may be a password.
  const name = word.replace(/=.*/s, '');
  const near = name.startsWith('-') ? undefined : suggestionIn(message);
  const hint = REPORT_FIELD_BY_STATUS_VIEW.has(name)
    ? `use 'weave status ${name}'`
    : near === undefined
      ? "see 'weave help --all'"
      : `did you mean 'weave ${near}'?`;
  // Scripts may match this error, so its first part must stay the same as in Weave Net 2.
  return new CliCommandError(EXIT_CODES.failed, `Unknown 'weave' command: ${name}; ${hint}`);
}

/**
 * Returns the error message for an unknown option, if there is one. Such an option swallows the
 * next word, so yargs would often report a missing argument instead.
 */
function findUnknownOption({ parsed }: Argv<HandlerArgs>): string | undefined {
  if (parsed === false) return undefined;
  const known = Object.keys(parsed.aliases);
  const unknown = Object.keys(parsed.argv).find((key) => ![...known, '_', '$0'].includes(key));
  if (unknown === undefined) return undefined;
  const near = findClosestWord(
    unknown,
    known.filter((key) => /^[a-z]/.test(key) && key !== END_OF_OPTIONS),
  );
  const hint = near === undefined ? '' : `; did you mean ${withDashes(near)}?`;
  return `unknown option ${withDashes(unknown.replace(ESCAPE, ''))}${hint}`;
}

function explain(message: string, command: Command, words: readonly string[]): string {
  const near = suggestionIn(message);
  if (near !== undefined) return `unknown subcommand; did you mean 'weave ${words[0]} ${near}'?`;
  if (!message.startsWith('Not enough non-option arguments')) return reword(message);
  const [usage = ''] = describeSelectedCommand(command, words).usage;
  return `expected ${usage.replace(/^weave \S+ /, '').replaceAll(/[<>]/g, '')}`;
}

/** Rewrites a message from yargs in the style of this CLI's own usage errors. */
function reword(message: string): string {
  const typed = (name: string): string => (/^[A-Z]/.test(name) ? name : withDashes(name));
  return message
    .replaceAll(ESCAPE, '')
    .replace(/^Invalid values:.*Given: (.*), Choices: (.*)/s, 'expected one of $2, got $1')
    .replace(/^Not enough arguments following: (.+)/, (_, name) => `${typed(name)} needs a value`)
    .replace(/^Argument unexpected for: (.+)/, (_, name) => `${typed(name)} takes no value`)
    .replace(/^Unknown arguments?: ([^,]*).*/s, 'unexpected argument $1')
    .replace(
      /^Arguments (\S+) and (\S+) are mutually exclusive/,
      (_, first, second) => `${typed(first)} cannot be combined with ${typed(second)}`,
    );
}
