/** Types for declaring command-line options, and parsers for common option values. */

import * as z from 'zod';
import { isUnicastNetwork } from './cidr-validation.ts';
import { type ConfigError, errorText } from './errors.ts';
import { type Cidr, networkOf, parseCidr } from './ip.ts';
import { isSocketPath, parseListenAddress } from './listen-address.ts';

/** Maximum path length in bytes: PATH_MAX, excluding the terminating NUL. */
const MAX_PATH_BYTES = 4095;

export interface OptionSpec<Schema extends z.ZodType = z.ZodType> {
  /** Parses the option's string value. Boolean flags receive `true` or `false`. */
  readonly schema: Schema;
  readonly switch: boolean;
  readonly default: string;
  /**
   * The description for `--help`, the manual and the man page. It is in lower case and has no full
   * stop.
   */
  readonly description: string;
  /** The environment variable that sets the option. An empty value is treated as unset. */
  readonly envVariable?: string;
}

export const valueOption = <Schema extends z.ZodType>(
  schema: Schema,
  description: string,
  fallback = '',
  envVariable?: string,
): OptionSpec<Schema> => ({
  schema,
  switch: false,
  default: fallback,
  description,
  ...(envVariable === undefined ? {} : { envVariable }),
});
export const flagOption = (description: string, envVariable?: string) => ({
  ...valueOption(onOff, description, 'false', envVariable),
  switch: true,
});

/** The parsed values of a group of options. */
export type ParsedOptions<Group extends Readonly<Record<string, OptionSpec>>> = {
  readonly [Name in keyof Group]: z.output<Group[Name]['schema']>;
};

/**
 * Returns the two columns of an option's row in `--help`. The first is the option's syntax. The
 * second is its description, including its default value and environment variable.
 */
export function formatOptionHelp(name: string, spec: OptionSpec): readonly [string, string] {
  const typed = `--${name}${spec.switch ? '' : ' VALUE'}`;
  const fallback = spec.switch || spec.default === '' ? '' : ` (default: ${spec.default})`;
  return [
    typed,
    `${spec.description}${fallback}${spec.envVariable === undefined ? '' : ` [${spec.envVariable}]`}`,
  ];
}

/**
 * Creates the zod schema of a command-line option from a parser function. If `parse` throws or
 * returns undefined, validation fails with the message `expected EXPECTED, got "VALUE"`.
 */
export function createOptionSchema<T>(expected: string, parse: (value: string) => T | undefined) {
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

/** Creates an option schema from a parser that throws errors with user-facing messages. */
export function optionSchemaFromThrowingParser<T>(parse: (value: string) => T) {
  return z.string().transform((value, context): T => {
    try {
      return parse(value);
    } catch (error) {
      const reason = errorText(error);
      const given = value.slice(0, 100);
      context.addIssue(reason.includes(given) ? reason : `${reason}, got "${given}"`);
      return z.NEVER;
    }
  });
}

export const integerRangeSchema = (min: number, max: number, orZero = false) =>
  createOptionSchema(`${orZero ? '0 or ' : ''}a number from ${min} to ${max}`, (value) => {
    if (!/^\d{1,9}$/.test(value)) return undefined;
    const number = Number(value);
    return (orZero && number === 0) || (number >= min && number <= max) ? number : undefined;
  });

const onOff = createOptionSchema('true or false', (value) => {
  if (/^(1|t|true)$/i.test(value)) return true;
  return /^(0|f|false)$/i.test(value) ? false : undefined;
});

export const anyStringSchema = createOptionSchema('text', (value) => value);
const isPath = (value: string): boolean =>
  !value.includes('\0') && Buffer.byteLength(value) <= MAX_PATH_BYTES;
export const filePathSchema = createOptionSchema('a path of at most 4095 bytes', (value) =>
  value && isPath(value) ? value : undefined,
);

export const enumOptionSchema = <const T extends readonly string[]>(values: T) =>
  createOptionSchema<T[number]>(`one of ${values.join(', ')}`, (value) =>
    values.find((v) => v === value),
  );

export const listenAddressSchema = createOptionSchema(
  'host:port, :port, an absolute path or an empty value',
  parseListenAddress,
);

/**
 * Creates a schema for a comma-separated list. `parse` handles one item, and returns undefined or
 * throws if it is invalid.
 */
export const commaSeparatedListSchema = <T>(
  expected: string,
  parse: (item: string) => T | undefined,
) =>
  createOptionSchema<readonly T[]>(`${expected} separated by commas`, (value) => {
    const items = value.split(',').map((item) => item.trim());
    const parsed = items.filter((item) => item !== '').map(parse);
    return parsed.includes(undefined) ? undefined : (parsed as T[]);
  });

export const absolutePathSchema = createOptionSchema(
  'an absolute path or an empty value',
  (value) => (value === '' || (value.startsWith('/') && isPath(value)) ? value : undefined),
);

export const socketPathSchema = createOptionSchema(
  'the absolute path of a socket, at most 107 bytes long, or an empty value',
  (value) => (value === '' || isSocketPath(value) ? value : undefined),
);

/**
 * Parses a network of permitted source addresses. Returns undefined for a multicast or reserved
 * range, and throws if the CIDR is malformed.
 */
export function parseSourceNetwork(text: string): Cidr | undefined {
  const cidr = parseCidr(text);
  return isUnicastNetwork(cidr) ? networkOf(cidr) : undefined;
}

/** The value of an option, and where it was set. */
export interface OptionValueWithSource {
  readonly option: string;
  readonly value: string;
  /**
   * Where the value was set, for error messages. Examples: `--port`, `WEAVE_PORT`, `port in
   * /etc/weave/weave.yaml`.
   */
  readonly field: string;
}

export interface OptionValuesAndPeers {
  readonly settings: readonly OptionValueWithSource[];
  readonly peers: readonly string[];
  /**
   * Where `peers` was set, for error messages. It is undefined if the peers came from the command
   * line.
   */
  readonly peersField?: string;
  readonly errors: readonly ConfigError[];
  /** The first unknown option on the command line, exactly as it was typed. */
  readonly unknownFlag: string | null;
}
