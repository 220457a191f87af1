/**
 * Preserves corrupt or unrecognised files under a new name, so that an operator can recover them.
 */
import { existsSync, linkSync, renameSync } from 'node:fs';
import { errorCode } from '../errors.ts';

/**
 * Renames a file to `PATH.SUFFIX-N`, using the first free number. Returns the new path, or null on
 * a read-only file system.
 */
export function renameToBackup(path: string, suffix: string): string | null {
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
 * Creates a hard link `PATH.SUFFIX-N` to preserve a file that is about to be replaced. Returns the
 * new path, or null if the link cannot be created.
 */
export function createBackupHardLink(path: string, suffix: string): string | null {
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
