/** Runs several unit test files in one process, which starts Node and loads each module once. */
import assert from 'node:assert/strict';
import { after, describe } from 'node:test';
import { pathToFileURL } from 'node:url';
import { PeriodicTask } from '../../lib/core/io/periodic-task.ts';

/** Returns the state of the process that a file must leave as it found it. */
const processState = () => ({
  env: { ...process.env },
  directory: process.cwd(),
  umask: process.umask(),
  globals: [Date, setTimeout, setInterval, Math.random, console.log, console.error],
});

/** Returns the source of a test file that runs the given files. */
export const sharedProcessSource = (paths: readonly string[]): string =>
  `import { runInTurn } from '${import.meta.url}';\nawait runInTurn(${JSON.stringify(paths)});\n`;

/**
 * Runs each file as a suite, which limits its hooks to its own tests, and loads it only after the
 * previous one has ended.
 * @public The files that `sharedProcessSource` generates import this.
 */
export async function runInTurn(paths: readonly string[]): Promise<void> {
  for (const path of paths) {
    // Tests find their own declarations through this path.
    process.argv[1] = path;
    const before = processState();
    await describe(path, async () => {
      await import(pathToFileURL(path).href);
      after(() => assert.deepEqual(processState(), before));
    });
    // Some tasks last as long as their process, and a later file could not mock their timer.
    PeriodicTask.stopAll();
  }
}
