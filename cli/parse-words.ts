/** Separates the options of a command from its other words. */
import { closestWord } from '../core/did-you-mean.js';
import { UsageFailure } from './exit.js';

export interface KnownOptions {
  /** Options without a value. */
  readonly switches?: readonly string[];
  /** Options with a value; each may be given several times. */
  readonly values?: readonly string[];
}

export interface ParsedWords {
  readonly positionals: readonly string[];
  readonly switches: ReadonlySet<string>;
  readonly values: ReadonlyMap<string, readonly string[]>;
}

/**
 * `--x`, `--x=V`, `--x V`, `-x V`; `--` ends the options. Options of one letter have one dash.
 * yargs is loaded only if there is an option: it costs more than the rest of most commands.
 * @throws {UsageFailure} for an unknown option, a missing or a needless value.
 */
export async function parseWords(
  words: readonly string[],
  known: KnownOptions = {},
): Promise<ParsedWords> {
  if (!words.some((word) => word.startsWith('-'))) {
    return { positionals: words, switches: new Set(), values: new Map() };
  }
  const { switches = [], values = [] } = known;
  const { default: yargs } = await import('yargs');
  const parser = yargs([...words])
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
      throw new UsageFailure(explain(message ?? error?.message ?? 'wrong options'));
    });
  // Else `--force false` would take the next word for its value.
  for (const name of switches) parser.nargs(name, 0);
  const { _: positionals, $0: _program, ...options } = parser.parseSync();
  const unknown = Object.keys(options).find((name) => ![...switches, ...values].includes(name));
  if (unknown !== undefined) {
    const near = closestWord(unknown, [...switches, ...values]);
    const hint = near === undefined ? '' : `; did you mean ${withDashes(near)}?`;
    throw new UsageFailure(`unknown option ${withDashes(unknown)}${hint}`);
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

/** The messages of yargs about one option, in the form that all commands use. */
function explain(message: string): string {
  const [, problem, name = ''] =
    /^(Not enough arguments following|Argument unexpected for): (.+)$/.exec(message) ?? [];
  if (problem === undefined) return message;
  return `${withDashes(name)} ${problem.startsWith('Not') ? 'needs a value' : 'takes no value'}`;
}

const withDashes = (name: string): string => (name.length === 1 ? `-${name}` : `--${name}`);

/** @throws {UsageFailure} if there is a word. */
export function expectNoWords(words: readonly string[]): void {
  if (words.length > 0) throw new UsageFailure(`unexpected argument ${words[0]}`);
}

/** @param what for the message, e.g. `a name`. @throws {UsageFailure} */
export function expectOneWord(words: readonly string[], what: string): string {
  const [word] = words;
  if (word === undefined) throw new UsageFailure(`expected ${what}`);
  if (words.length > 1) throw new UsageFailure(`expected only ${what}, got ${words.join(' ')}`);
  return word;
}

/**
 * Of an option that is meant for the router.
 * @returns the last value; null if the option is not among the words.
 */
export function optionValue(name: string, words: readonly string[]): string | null {
  const at = words.findLastIndex((word) => isOption(name, word));
  if (at < 0) return null;
  const word = words[at] as string;
  return word.includes('=') ? word.slice(word.indexOf('=') + 1) : (words[at + 1] ?? '');
}

export const withoutOption = (name: string, words: readonly string[]): string[] =>
  words.filter((word, at) => !isOption(name, word) && words[at - 1] !== `--${name}`);

const isOption = (name: string, word: string): boolean =>
  word === `--${name}` || word.startsWith(`--${name}=`);
