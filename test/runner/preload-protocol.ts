/** Defines how the runner loads `isolate.ts` into a test process, and how that module replies. */

/** The Node option that loads `isolate.ts`. */
export const PRELOAD_OPTION = `--import=${new URL('./isolate.ts', import.meta.url)}`;
/** Environment variable that is set inside a test's namespaces. */
export const ISOLATED_VARIABLE = 'WEAVE_TEST_ISOLATED';

/** Matches a line of stderr that `sendToRunner` wrote, and captures its kind and value. */
export const RUNNER_MESSAGE = /weave-test:(cpu|evidence|read|end) (.*)/;

/** Reports the CPU time in seconds, a fact for the report, an input, or the end of the test. */
export function sendToRunner(kind: 'cpu' | 'evidence' | 'read' | 'end', value = ''): void {
  process.stderr.write(`weave-test:${kind} ${value}\n`);
}

/** Adds a line to a run's report, such as the version of a program that a test used. */
export function reportEvidence(fact: string): void {
  if (process.argv[1]?.endsWith('.test.ts')) sendToRunner('evidence', fact);
}
