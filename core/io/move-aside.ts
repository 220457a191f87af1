/** Keeps damaged or foreign files for whoever wants to repair them. */
import { existsSync, linkSync, renameSync } from 'node:fs';
import { errorCode } from '../errors.js';

/**
 * Renames a file to `PATH.SUFFIX-N` with the first free number, so that nothing is overwritten.
 * @returns the new path; null on a read-only disk, where nothing can be overwritten anyway.
 */
export function moveAside(path: string, suffix: string): string | null {
  const aside = freePath(path, suffix);
  try {
    renameSync(path, aside);
  } catch (error) {
    if (errorCode(error) === 'EROFS') return null;
    throw error;
  }
  return aside;
}

/**
 * Gives such a name to a file that is about to be replaced, of which a part is still needed.
 * @returns null where a file can't have two names.
 */
export function copyAside(path: string, suffix: string): string | null {
  const aside = freePath(path, suffix);
  try {
    linkSync(path, aside);
    return aside;
  } catch {
    return null;
  }
}

function freePath(path: string, suffix: string): string {
  let count = 1;
  while (existsSync(`${path}.${suffix}-${count}`)) count += 1;
  return `${path}.${suffix}-${count}`;
}
