/**
 * Keeps a process whose memory may be damaged from saving it. While writes are frozen, every state
 * file fails as on a read-only disk, and so nothing is confirmed that only memory knows.
 * A step whose effect outlives the memory, such as a change in Docker, must ask first.
 */
import { RequestError } from '../errors.ts';

let reason: string | null = null;

export function freezeWrites(why: string): void {
  reason = why;
}

/** Call this once nothing is left that could write the damaged state. */
export function thawWrites(): void {
  reason = null;
}

export const areWritesFrozen = (): boolean => reason !== null;

/** @throws {RequestError} `router-faulty`. */
export function assertWritesAllowed(): void {
  if (reason !== null) throw new RequestError('router-faulty', reason, 503);
}
