/** Parses the arguments of `npm test`, `npm run verify` and `npm run explore`. */
import { parseArgs } from 'node:util';
import { errorText } from '../../lib/core/errors.ts';
import { UNDERLAYS } from '../support/lab/underlay.ts';
import type { Suite } from './declarations.ts';

/** The directories of test files. `structure` stands for the files at the top of `test/`. */
export const GROUPS: readonly string[] = [
  'structure',
  'unit',
  'sim',
  'e2e',
  'interop',
  'cluster',
  'boot',
  'arm64',
  'chaos',
  'fuzz',
];
const DEFAULT_EXPLORE_MINUTES = 60;

export interface RunOptions {
  readonly groups: readonly string[];
  /** Text that a file's path must contain. An empty string selects all files. */
  readonly only: string;
  /** The largest suite to run. Each suite includes the smaller ones. */
  readonly suite: Suite;
  /** `ci` and `verify` fail on unexpected skips, and `verify` continues an earlier run. */
  readonly mode: 'test' | 'ci' | 'verify' | 'explore';
  /** The time after which `explore` and `verify` start no more files. */
  readonly minutes: number;
  /** Whether large tools are installed as well as small ones. */
  readonly allTools: boolean;
  /** Whether the user has already agreed to installing large tools. */
  readonly yes: boolean;
  readonly verbose: boolean;
  readonly thorough: boolean;
  /** Whether traffic tests that work on either path use the kernel path. */
  readonly inKernel: boolean;
  /** Address families of the hosts in end-to-end tests: `4`, `6` or `both`. */
  readonly underlay: string;
}

export class UsageError extends Error {}

const SWITCH = { type: 'boolean', default: false } as const;
const OPTIONS = {
  ...{ ci: SWITCH, verify: SWITCH, explore: SWITCH, 'all-tools': SWITCH, yes: SWITCH },
  ...{ verbose: SWITCH, thorough: SWITCH, 'in-kernel': SWITCH },
  only: { type: 'string', default: '' },
  minutes: { type: 'string' },
  underlay: { type: 'string', default: '4' },
} as const;

function parse(args: string[]) {
  try {
    return parseArgs({ args, options: OPTIONS, allowPositionals: true });
  } catch (error) {
    throw new UsageError(errorText(error).split(/\.\s/)[0]);
  }
}

/**
 * Parses the test runner's command-line arguments.
 * @throws {UsageError} If an argument is invalid.
 */
export function parseRunOptions(args: string[]): RunOptions {
  const { values, positionals: groups } = parse(args);
  const { only, underlay, verbose, thorough, yes, 'in-kernel': inKernel } = values;
  const unknown = groups.find((group) => !GROUPS.includes(group));
  if (unknown !== undefined) {
    throw new UsageError(
      `unknown argument "${unknown}": expected ${GROUPS.join(', ')} or an option`,
    );
  }
  if (!UNDERLAYS.includes(underlay)) {
    throw new UsageError(`--underlay must be one of ${UNDERLAYS.join(', ')}`);
  }
  const mode = (['explore', 'verify', 'ci'] as const).find((name) => values[name]) ?? 'test';
  if (mode !== 'test' && (thorough || inKernel || underlay !== '4')) {
    throw new UsageError('--thorough, --in-kernel and --underlay are only for a plain npm test');
  }
  if (mode !== 'explore' && mode !== 'verify' && values.minutes !== undefined) {
    throw new UsageError('--minutes is only for npm run explore and npm run verify');
  }
  const minutes = Number(
    values.minutes ?? (mode === 'explore' ? DEFAULT_EXPLORE_MINUTES : Infinity),
  );
  if (!(minutes > 0)) throw new UsageError('--minutes must be a positive number');
  // A whole group leaves out its exploration, which takes hours. `--only` finds any file.
  const test = only !== '' ? 'explore' : groups.length > 0 ? 'release' : 'short';
  const suite = ({ test, ci: 'ci', verify: 'release', explore: 'explore' } as const)[mode];
  return {
    groups: groups.length > 0 ? groups : GROUPS,
    allTools: suite !== 'short' || values['all-tools'],
    ...{ only, suite, mode, minutes, yes, verbose, thorough, inKernel, underlay },
  };
}
