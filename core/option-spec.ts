/** How an option is described, and the parsers that several have in common. */

import { z } from 'zod';
import type { ConfigError } from './errors.js';
import { errorText } from './errors.js';
import { hasMachines } from './host-cidr.js';
import { type Cidr, networkOf, parseCidr } from './ip.js';
import { isSocketPath, parseListenAddress } from './listen-address.js';

/** PATH_MAX, without the final zero. */
const MAX_PATH_BYTES = 4095;

export interface OptionSpec<Schema extends z.ZodType = z.ZodType> {
  /** Parses the value, which is always text; of a switch `true` or `false`. */
  readonly schema: Schema;
  readonly switch: boolean;
  readonly default: string;
  /** One phrase for `--help`, the manual and the man page: lower case, no full stop. */
  readonly meaning: string;
  /** Environment variable; empty counts as unset. */
  readonly env?: string;
}

export const value = <Schema extends z.ZodType>(
  schema: Schema,
  meaning: string,
  fallback = '',
  env?: string,
): OptionSpec<Schema> => ({
  schema,
  switch: false,
  default: fallback,
  meaning,
  ...(env === undefined ? {} : { env }),
});
export const flag = (meaning: string, env?: string) => ({
  ...value(onOff, meaning, 'false', env),
  switch: true,
});

/** Values of a group of options. */
export type ValuesOf<Group extends Readonly<Record<string, OptionSpec>>> = {
  readonly [Name in keyof Group]: z.output<Group[Name]['schema']>;
};

/** What to type, and the meaning with default and variable. */
export function optionHelp(name: string, spec: OptionSpec): readonly [string, string] {
  const typed = `${name.length === 1 ? '-' : '--'}${name}${spec.switch ? '' : ' VALUE'}`;
  const fallback = spec.switch || spec.default === '' ? '' : ` (default: ${spec.default})`;
  return [typed, `${spec.meaning}${fallback}${spec.env === undefined ? '' : ` [${spec.env}]`}`];
}

/**
 * @param parse returns undefined or throws for invalid text; the error then says what is expected.
 */
export function text<T>(expected: string, parse: (value: string) => T | undefined) {
  return z.string().transform((value, context): T => {
    let parsed: T | undefined;
    try {
      parsed = parse(value);
    } catch {
      parsed = undefined;
    }
    if (parsed !== undefined) return parsed;
    context.addIssue(`expected ${expected}, got "${value.slice(0, 100)}"`);
    return z.NEVER;
  });
}

/** @param parse throws with an error message for the user. */
export function checked<T>(parse: (value: string) => T) {
  return z.string().transform((value, context): T => {
    try {
      return parse(value);
    } catch (error) {
      const [reason, given] = [errorText(error), value.slice(0, 100)];
      context.addIssue(reason.includes(given) ? reason : `${reason}, got "${given}"`);
      return z.NEVER;
    }
  });
}

export const integer = (min: number, max: number, orZero = false) =>
  text(`${orZero ? '0 or ' : ''}a number from ${min} to ${max}`, (value) => {
    if (!/^\d{1,9}$/.test(value)) return undefined;
    const number = Number(value);
    return (orZero && number === 0) || (number >= min && number <= max) ? number : undefined;
  });

const onOff = text('true or false', (value) => {
  if (/^(1|t|true)$/i.test(value)) return true;
  return /^(0|f|false)$/i.test(value) ? false : undefined;
});

export const anything = text('text', (value) => value);
const isPath = (value: string): boolean =>
  !value.includes('\0') && Buffer.byteLength(value) <= MAX_PATH_BYTES;
export const path = text('a path of at most 4095 bytes', (value) =>
  value && isPath(value) ? value : undefined,
);

export const oneOf = <const T extends readonly string[]>(values: T) =>
  text<T[number]>(`one of ${values.join(', ')}`, (value) => values.find((v) => v === value));

export const listenAddress = text(
  'host:port, :port, an absolute path or an empty value',
  parseListenAddress,
);

/** @param parse as for `text`, for one of them. */
export const listOf = <T>(expected: string, parse: (item: string) => T | undefined) =>
  text<readonly T[]>(`${expected} separated by commas`, (value) => {
    const items = value.split(',').map((item) => item.trim());
    const parsed = items.filter((item) => item !== '').map(parse);
    return parsed.includes(undefined) ? undefined : (parsed as T[]);
  });

export const absolutePath = text('an absolute path or an empty value', (value) =>
  value === '' || (value.startsWith('/') && isPath(value)) ? value : undefined,
);

export const socketPath = text(
  'the absolute path of a socket, at most 107 bytes long, or an empty value',
  (value) => (value === '' || isSocketPath(value) ? value : undefined),
);

/** A network of machines that may be answered. @throws {Error} if the text is none. */
export function parseSourceNetwork(text: string): Cidr | undefined {
  const cidr = parseCidr(text);
  return hasMachines(cidr) ? networkOf(cidr) : undefined;
}

/** The value of an option, and where it was set. */
export interface Setting {
  readonly option: string;
  readonly value: string;
  /** For error messages: `--port`, `WEAVE_PORT`, `port in /etc/weave/weave.yaml`. */
  readonly field: string;
}

export interface Settings {
  readonly settings: readonly Setting[];
  readonly peers: readonly string[];
  /** Where `peers` was set, for error messages; absent on the command line. */
  readonly peersField?: string;
  readonly errors: readonly ConfigError[];
  /** First unknown option on the command line, as typed. */
  readonly unknownFlag: string | null;
}
