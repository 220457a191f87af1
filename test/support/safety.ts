/** Marks the failures that a second attempt must never excuse. */

/**
 * Put this text in the message of an assertion that fails on a leak, a duplicate address or a
 * crash. The runner does not retry a file that fails with it, or writes it to stderr.
 */
export const SAFETY_VIOLATION = 'SAFETY VIOLATION';
