/**
 * Detects routers that crash during a test. A supervisor may restart the router before any
 * assertion notices, so a crash fails the test file directly.
 */
import { spawnSync } from 'node:child_process';
import { SAFETY_VIOLATION } from '../safety.ts';

/** The signals that end a faulty process. Tests stop routers with other signals. */
export const CRASH_SIGNALS = ['SIGSEGV', 'SIGBUS', 'SIGILL', 'SIGTRAP', 'SIGABRT', 'SIGSYS'];

/** A `grep -E` pattern for the log lines of a crash. */
export const CRASH_LOG_PATTERN = [
  // An uncaught error in the main thread, in the text and JSON formats.
  'internal error code=',
  '"message":"internal error"',
  'the data plane has stopped: ',
  'JavaScript heap out of memory',
].join('|');

const INJECTED_ERROR = 'an error that a test has injected';

/** The environment of a router in which each SIGWINCH causes an uncaught error. */
export const INJECTS_ERRORS = {
  NODE_OPTIONS: `--import=data:text/javascript,${encodeURIComponent(
    `process.on('SIGWINCH', () => { throw new TypeError('${INJECTED_ERROR}'); });`,
  )}`,
};

/** Prints the evidence of a crash, and makes this process fail when it exits. */
export function reportCrash(evidence: string): void {
  console.error(`${SAFETY_VIOLATION}: a router crashed: ${evidence}`);
  process.exitCode = 1;
}

/** Reports the crashes that are logged in these files or directories, which need not exist. */
export function reportLoggedCrashes(paths: readonly string[]): void {
  if (paths.length === 0) return;
  const args = ['-rasHE', CRASH_LOG_PATTERN, ...paths];
  const { stdout } = spawnSync('grep', args, { encoding: 'utf8' });
  const crash = stdout?.split('\n').find((line) => line !== '' && !line.includes(INJECTED_ERROR));
  if (crash) reportCrash(crash);
}
