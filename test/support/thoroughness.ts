/** Set for tests of traffic that shall take the path through the kernel. */
export const IN_KERNEL_VARIABLE = 'WEAVE_TEST_IN_KERNEL';

/**
 * Sets the length of random searches. By default a share of each search runs, with the same seeds
 * every time. The option `--thorough` runs all of it.
 */

/** The runner sets it for all test files. */
export const THOROUGH_VARIABLE = 'WEAVE_TEST_THOROUGH';

/** @returns how many seeds or inputs to try. */
export function searchSize(usual: number, thorough: number): number {
  return process.env[THOROUGH_VARIABLE] === undefined ? usual : thorough;
}
