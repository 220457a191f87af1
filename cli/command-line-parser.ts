/** Configures yargs, and lets it validate a command line and call the command's handler. */
import yargs, { type Argv, type InferredOptionTypes } from 'yargs';
import { flag, value } from './argument-types.ts';
import {
  type Command,
  type CommandContext,
  CommandUsageError,
  commandName,
  EXIT_CODES,
  type HandlerArgs,
} from './command-interface.ts';
import { removeOptionFromArgs } from './router-arguments.ts';

/** The options that may appear before or after any command. */
export const GLOBAL_OPTIONS = {
  socket: value(
    "PATH: path of the router's control socket, or HOST:PORT (default: WEAVE_SOCKET, WEAVE_HTTP_ADDR, /run/weave/weave.sock, 127.0.0.1:6784, in that order)",
  ),
  output: value('text|json: output format for results and errors (default: text)'),
  local: flag('act on this host even if DOCKER_HOST points to another'),
  help: flag('show help for a command'),
};

export type GlobalArgs = InferredOptionTypes<typeof GLOBAL_OPTIONS>;

/** Returns the command's name and its own arguments. */
export const withoutGlobalOptions = (argv: readonly string[]): string[] =>
  removeOptionFromArgs('socket', removeOptionFromArgs('output', argv)).filter(
    (word) => word !== '--local',
  );

export function createParser(
  commands: readonly Command[],
  argv: readonly string[],
): Argv<HandlerArgs> {
  // The second argument keeps yargs from asking for the working directory, which may be deleted.
  return (
    (yargs([...argv], '/') as Argv<HandlerArgs>)
      .scriptName('weave')
      .locale('en')
      .exitProcess(false)
      .version(false)
      // With the built-in option, `weave allow web help` would print help and report success.
      .help(false)
      // Keep words as they were typed: 007 is a name, and `--no-gateway` is an option of its own.
      .parserConfiguration({
        'boolean-negation': false,
        'camel-case-expansion': false,
        'dot-notation': false,
        'parse-numbers': false,
        'parse-positional-numbers': false,
        'short-option-groups': false,
      })
      .command([...commands])
  );
}

/** The part of yargs that its type declarations omit. */
interface YargsInternals {
  getInternalMethods(): { getUsageInstance(): { cacheHelpMessage: () => void } };
}

/**
 * yargs renders a command's help on every run, in case the handler asks for it. That takes longer
 * than most commands, and no handler asks, so this turns it off.
 */
function withoutHelpCache(parser: Argv<HandlerArgs>): Argv<HandlerArgs> {
  const usage = (parser as typeof parser & YargsInternals).getInternalMethods().getUsageInstance();
  usage.cacheHelpMessage = () => {};
  return parser;
}

/** Runs the command that `argv` selects, and returns its exit code. */
export async function dispatchCommand(
  commands: readonly Command[],
  argv: readonly string[],
  createContext: (globals: GlobalArgs) => CommandContext,
): Promise<number> {
  const [name = '', ...rawArgs] = withoutGlobalOptions(argv);
  // yargs cannot tell whether an option takes a value before it has found the command.
  if (!/^\w/.test(name)) throw new CommandUsageError('expected a command, followed by its options');
  let exitCode: number = EXIT_CODES.ok;
  const setExitCode = (code: number): void => {
    exitCode = code;
  };
  await withoutHelpCache(createParser(commands, argv))
    .options(GLOBAL_OPTIONS)
    .strict()
    .recommendCommands()
    .middleware((args) => {
      // run.ts answers `--help`, so this is another spelling, such as `-help`.
      if (args.help) throw new CommandUsageError('Unknown argument: help');
      if (!commands.some((command) => command.passesArgsOn && commandName(command) === name)) {
        rejectIgnoredWords(rawArgs, args);
      }
      Object.assign(args, { context: createContext(args), rawArgs, setExitCode });
    })
    .fail((message: string | null, error) => {
      throw message === null ? error : new CommandUsageError(message);
    })
    .parseAsync();
  return exitCode;
}

/**
 * Rejects `--`, and `-` unless it is an option's value. Even in strict mode, yargs ignores them and
 * every word after `--`, so `weave hide -- ADDRESS` would remove the default addresses instead.
 */
function rejectIgnoredWords(words: readonly string[], args: object): void {
  const ignored = words.find(
    (word) => /^-+(=|$)/.test(word) && !Object.values(args).includes(word),
  );
  if (ignored !== undefined) throw new CommandUsageError(`Unknown argument: ${ignored}`);
}
