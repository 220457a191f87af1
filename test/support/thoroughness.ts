/** Environment variable that makes traffic tests use the kernel data path. */
export const IN_KERNEL_VARIABLE = 'WEAVE_TEST_IN_KERNEL';

/**
 * Controls the size of randomised tests. By default they run a fixed subset of seeds, and
 * `--thorough` runs them all.
 */

/** Environment variable through which the runner passes `--thorough` to the test files. */
export const THOROUGH_VARIABLE = 'WEAVE_TEST_THOROUGH';

/** Returns the number of seeds or inputs to try, depending on `--thorough`. */
export function searchSize(usual: number, thorough: number): number {
  return process.env[THOROUGH_VARIABLE] === undefined ? usual : thorough;
}
