/**
 * Lists the test files by name, such as `unit/core/text`. Each saved chaos scenario counts as a file
 * of its own, with a name such as `chaos/saved-scenarios:cut-sites`.
 */
import { globSync } from 'node:fs';
import { basename, dirname, join } from 'node:path';

export const TESTS = dirname(import.meta.dirname);
const SAVED_SCENARIOS = 'chaos/saved-scenarios';

/** Returns the path of a name's test file from the project's root. */
export const relativeTestPath = (name: string): string => `test/${name.split(':')[0]}.test.ts`;

export const testPath = (name: string): string => join(TESTS, '..', relativeTestPath(name));

/** Returns the command-line arguments of a name's test file. */
export const testArguments = (name: string): string[] => name.split(':').slice(1);

const listScenarios = (): string[] =>
  globSync('chaos/scenarios/*.json', { cwd: TESTS }).map(
    (path) => `${SAVED_SCENARIOS}:${basename(path, '.json')}`,
  );

/** Returns the sorted names of a group's test files. */
export function listTestFiles(group: string): string[] {
  return globSync(group === 'structure' ? '*.test.ts' : `${group}/**/*.test.ts`, { cwd: TESTS })
    .map((path) => path.slice(0, -'.test.ts'.length))
    .flatMap((name) => (name === SAVED_SCENARIOS ? listScenarios() : [name]))
    .sort();
}
