/** Defines how the runner loads `isolate.ts` into a test process, and how that module replies. */

/** The Node option that loads `isolate.ts`. */
export const PRELOAD_OPTION = `--import=${new URL('./isolate.js', import.meta.url)}`;
/** Environment variable that is set inside a test's namespaces. */
export const ISOLATED_VARIABLE = 'WEAVE_TEST_ISOLATED';
/** Environment variable that makes a test process report the project files that it reads. */
export const WATCH_READS_VARIABLE = 'WEAVE_TEST_WATCH_READS';

/** Matches a line of stderr that `sendToRunner` wrote, and captures its kind and value. */
export const RUNNER_MESSAGE = /weave-test:(cpu|read|evidence|end) (.*)/;

/** Reports the CPU time in seconds, a path that the test has read, or that it ran to its end. */
export function sendToRunner(kind: 'cpu' | 'read' | 'evidence' | 'end', value = ''): void {
  process.stderr.write(`weave-test:${kind} ${value}\n`);
}

/** Adds a line to docs/verification.md, such as the version of a program that a test used. */
export function reportEvidence(fact: string): void {
  if (process.argv[1]?.endsWith('.test.js')) sendToRunner('evidence', fact);
}
