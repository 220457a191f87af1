/** Reads files that may be absent, such as those in /proc and /sys. */
import { readFileSync, readlinkSync } from 'node:fs';
import { errorCode } from '../errors.ts';

/** Returns the result of `read`, or null if it throws any error. */
export function readOrNull<T>(read: () => T): T | null {
  try {
    return read();
  } catch {
    return null;
  }
}

/** Reads a text file. Returns null if it cannot be read for any reason. */
export const readTextOrNull = (path: string): string | null =>
  readOrNull(() => readFileSync(path, 'utf8'));

/** Returns the target of a symlink, or null if it cannot be read for any reason. */
export const readLinkOrNull = (path: string): string | null => readOrNull(() => readlinkSync(path));

/** Reads a text file, or returns null if it does not exist. Any other error is thrown. */
export function readTextIfExists(path: string): string | null {
  try {
    return readFileSync(path, 'utf8');
  } catch (error) {
    if (errorCode(error) === 'ENOENT') return null;
    throw error;
  }
}

/** Returns the kernel's boot ID, or `unknown` if it cannot be read. Source: random(4). */
export function readKernelBootId(): string {
  return readTextOrNull('/proc/sys/kernel/random/boot_id')?.trim() ?? 'unknown';
}
