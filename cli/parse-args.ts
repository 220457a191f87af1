/** Parses a command's options and positional arguments. */
import { findClosestWord } from '../core/did-you-mean.js';
import { CommandUsageError } from './exit.js';

export interface CommandOptionSpec {
  /** Options that take no value. */
  readonly switches?: readonly string[];
  /** Options that take a value. Each may be repeated. */
  readonly values?: readonly string[];
}

export interface ParsedCommandArgs {
  readonly positionals: readonly string[];
  readonly switches: ReadonlySet<string>;
  readonly values: ReadonlyMap<string, readonly string[]>;
}

/**
 * Parses a command's options. The accepted forms are `--name`, `--name=VALUE`, `--name VALUE` and
 * `-n VALUE`, and `--` ends the options. The yargs library is only imported if there is an option,
 * because importing it takes longer than running most commands.
 * @throws {CommandUsageError} If an option is unknown, lacks its value, or has an unexpected value.
 */
export async function parseCommandArgs(
  args: readonly string[],
  known: CommandOptionSpec = {},
): Promise<ParsedCommandArgs> {
  if (!args.some((arg) => arg.startsWith('-'))) {
    return { positionals: args, switches: new Set(), values: new Map() };
  }
  const { switches = [], values = [] } = known;
  const { default: yargs } = await import('yargs');
  const parser = yargs([...args])
    .help(false)
    .version(false)
    .detectLocale(false)
    .exitProcess(false)
    .parserConfiguration({
      'boolean-negation': false,
      'camel-case-expansion': false,
      'dot-notation': false,
      'parse-numbers': false,
      'parse-positional-numbers': false,
      'short-option-groups': false,
    })
    .boolean(switches)
    .string(values)
    .requiresArg(values)
    .fail((message: string | null, error: Error | undefined) => {
      throw new CommandUsageError(explain(message ?? error?.message ?? 'invalid options'));
    });
  // Tell yargs that switches never take a value. Otherwise it would treat the word `false` in
  // `--force false` as the value of `--force`.
  for (const name of switches) parser.nargs(name, 0);
  const { _: positionals, $0: _program, ...options } = parser.parseSync();
  const unknown = Object.keys(options).find((name) => ![...switches, ...values].includes(name));
  if (unknown !== undefined) {
    const near = findClosestWord(unknown, [...switches, ...values]);
    const hint = near === undefined ? '' : `; did you mean ${withDashes(near)}?`;
    throw new CommandUsageError(`unknown option ${withDashes(unknown)}${hint}`);
  }
  return {
    positionals: positionals.map(String),
    switches: new Set(switches.filter((name) => options[name] !== undefined)),
    values: new Map(
      values
        .filter((name) => options[name] !== undefined)
        .map((name) => [name, [options[name]].flat().map(String)]),
    ),
  };
}

/** Rewrites an error message from the yargs parser in the style of this CLI's own usage errors. */
function explain(message: string): string {
  const [, problem, name = ''] =
    /^(Not enough arguments following|Argument unexpected for): (.+)$/.exec(message) ?? [];
  if (problem === undefined) return message;
  return `${withDashes(name)} ${problem.startsWith('Not') ? 'needs a value' : 'takes no value'}`;
}

const withDashes = (name: string): string => (name.length === 1 ? `-${name}` : `--${name}`);

/** Throws a `CommandUsageError` if there are any arguments. */
export function expectNoArgs(args: readonly string[]): void {
  if (args.length > 0) throw new CommandUsageError(`unexpected argument ${args[0]}`);
}

/**
 * Returns the only argument, or throws a `CommandUsageError` if there is not exactly one.
 * @param description The expected argument for the error message, such as `a name`.
 */
export function expectOneArg(args: readonly string[], description: string): string {
  const [arg] = args;
  if (arg === undefined) throw new CommandUsageError(`expected ${description}`);
  if (args.length > 1)
    throw new CommandUsageError(`expected only ${description}, got ${args.join(' ')}`);
  return arg;
}

/**
 * Returns the last value of a router option in an argument list, or null if the option is absent.
 */
export function findOptionValue(name: string, args: readonly string[]): string | null {
  const at = args.findLastIndex((arg) => isOption(name, arg));
  if (at < 0) return null;
  const arg = args[at] as string;
  return arg.includes('=') ? arg.slice(arg.indexOf('=') + 1) : (args[at + 1] ?? '');
}

export const removeOptionFromArgs = (name: string, args: readonly string[]): string[] =>
  args.filter((arg, at) => !isOption(name, arg) && args[at - 1] !== `--${name}`);

const isOption = (name: string, arg: string): boolean =>
  arg === `--${name}` || arg.startsWith(`--${name}=`);
