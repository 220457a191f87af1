/** Marks the failures that a second attempt must never excuse. */

/**
 * Put this text in the message of an assertion that fails on a leak, a duplicate address or a
 * crash. The runner does not retry a file whose output contains it.
 */
export const SAFETY_VIOLATION = 'SAFETY VIOLATION';
