/** Describes the options in a form in which `weave launch` can compare two configurations. */
import { inspect } from 'node:util';
import { COMMAND_LINE_ONLY_OPTIONS } from './option-sources.ts';
import type { LoadedConfig } from './router-config.ts';

const IN_FULL = { depth: null, maxArrayLength: null, maxStringLength: null };

/** Leaves out the options that only affect one start, and the source of the password. */
const isLasting = (name: string): boolean =>
  name === 'kubernetes' ||
  !(name in COMMAND_LINE_ONLY_OPTIONS || name === 'resume' || name === 'password-file');

export const describeOptions = (options: LoadedConfig['options']): Record<string, string> =>
  Object.fromEntries(
    Object.entries(options)
      .filter(([name]) => isLasting(name))
      .map(([name, value]) => [name, inspect(value, IN_FULL)]),
  );
