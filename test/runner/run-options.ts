/** Parses the arguments of `npm test`, `npm run test:all` and `npm run verify`. */
import { parseArgs } from 'node:util';
import { errorText } from '../../lib/core/errors.js';
import { UNDERLAYS } from '../support/lab/underlay.js';
import type { Suite } from './declarations.js';

/** The test groups that run by default. */
const DEFAULT_GROUPS: readonly string[] = ['structure', 'unit', 'sim', 'e2e', 'cluster/life'];
/** Groups that run only on request, because they are very slow or need additional software. */
export const OTHER_GROUPS: readonly string[] = [
  'interop',
  'cluster',
  'boot',
  'arm64',
  'chaos',
  'fuzz',
];
export const GROUPS: readonly string[] = [...DEFAULT_GROUPS, ...OTHER_GROUPS];

export interface RunOptions {
  readonly groups: readonly string[];
  /** Text that a file's path must contain. An empty string selects all files. */
  readonly only: string;
  /** The largest suite to run. Each suite includes the smaller ones. */
  readonly suite: Suite;
  /**
   * `ci` fails on unexpected skips. `verify` does too, and runs only the files that the record
   * lacks. `status` only checks the record.
   */
  readonly mode: 'test' | 'ci' | 'verify' | 'status';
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
  ...{ all: SWITCH, ci: SWITCH, verify: SWITCH, status: SWITCH, 'all-tools': SWITCH, yes: SWITCH },
  ...{ verbose: SWITCH, thorough: SWITCH, 'in-kernel': SWITCH },
  only: { type: 'string', default: '' },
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
  const mode = (['status', 'verify', 'ci'] as const).find((name) => values[name]) ?? 'test';
  const usesRecord = mode === 'verify' || mode === 'status';
  if (usesRecord && (thorough || inKernel || underlay !== '4')) {
    throw new UsageError(
      'the record is only for runs without --thorough, --in-kernel or --underlay',
    );
  }
  const isEverything = values.all || usesRecord || groups.length > 0 || only !== '';
  const suite = mode === 'ci' ? 'ci' : isEverything ? 'release' : 'short';
  return {
    groups: groups.length > 0 ? groups : usesRecord ? GROUPS : DEFAULT_GROUPS,
    allTools: suite !== 'short' || values['all-tools'],
    ...{ only, suite, mode, yes, verbose, thorough, inKernel, underlay },
  };
}
