/**
 * Keeps a process whose memory may be damaged from saving it. While writes are frozen, every state
 * file fails as on a read-only disk, and so nothing is confirmed that only memory knows.
 */

let reason: string | null = null;

export function freezeWrites(why: string): void {
  reason = why;
}

/** Call this once nothing is left that could write the damaged state. */
export function thawWrites(): void {
  reason = null;
}

export function assertWritesAllowed(): void {
  if (reason !== null) throw new Error(reason);
}
