/**
 * yargs declarations for the kinds of options and positional arguments that `weave` has. The
 * description of an option with a value starts with the value's name, as in `FILE: read …`.
 */
import { CommandUsageError } from './command-interface.ts';

/** yargs collects the values of a repeated option in an array. */
type Given = string | string[];

const last = (given: Given): string => (Array.isArray(given) ? (given.at(-1) ?? '') : given);

/** An option without a value. Without `nargs`, yargs would read `--force false` as its value. */
export const flag = (describe: string) => ({ type: 'boolean', nargs: 0, describe }) as const;

/** An option with a value. If it is repeated, the last value applies. */
export const value = (describe: string) =>
  ({ type: 'string', requiresArg: true, describe, coerce: last }) as const;

export const repeatedValue = (describe: string) => ({
  ...value(`${describe}; may be given several times`),
  coerce: (given: Given): string[] => [given].flat(),
});

/** An option with a value that must not be repeated. */
export const singleValue = (option: string, describe: string) => ({
  ...value(describe),
  coerce: (given: Given): string => {
    if (Array.isArray(given)) throw new CommandUsageError(`${option} may be given only once`);
    return given;
  },
});

/** A number within a range. The `number` type of yargs would turn invalid text into NaN. */
export const numberValue = (option: string, describe: string, least: number, most = Infinity) => ({
  ...value(describe),
  coerce: (given: Given): number => {
    const text = last(given);
    const number = text.trim() === '' ? Number.NaN : Number(text);
    if (number >= least && number <= most) return number;
    const range = most === Infinity ? `of at least ${least}` : `from ${least} to ${most}`;
    throw new CommandUsageError(`${option}: expected a number ${range}, got "${text}"`);
  },
});

/** Keeps the subcommands of a command from accepting one of its options. */
export const local = <Option>(option: Option) => ({ ...option, global: false }) as const;

/** The positional argument `[NAME]`. */
export const optional = (describe: string) => ({ type: 'string', describe }) as const;

/** The positional argument `<NAME>`. */
export const required = (describe: string) =>
  ({ type: 'string', demandOption: true, describe }) as const;

/** The positional argument `<NAME..>` or `[NAME..]`. Its value is an array, which may be empty. */
export const list = (describe: string) => ({ ...required(describe), array: true }) as const;
