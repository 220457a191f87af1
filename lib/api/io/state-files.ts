/** Lists and deletes the router's state files on this host. */
import { existsSync, readdirSync, rmSync } from 'node:fs';
import { DRY_RUN_DIRECTORY, LEGACY_DATABASE_FILES, StateFileName } from '../host-resource-names.ts';

/**
 * Returns the paths of the files to delete in order to erase the router's state, including backups.
 * Weave Net 2 databases are included, because the router would otherwise import them again. The
 * lock file is excluded, because another router may be waiting on it.
 */
export function listStateFiles(dbPrefix: string): string[] {
  const nameAt = dbPrefix.lastIndexOf('/') + 1;
  const directory = dbPrefix.slice(0, nameAt) || './';
  const { lock, ...files } = StateFileName;
  const prefixes = [...Object.values(files), DRY_RUN_DIRECTORY, ...LEGACY_DATABASE_FILES].map(
    (name) => dbPrefix.slice(nameAt) + name,
  );
  const names = existsSync(directory) ? readdirSync(directory) : [];
  return names
    .filter((name) => prefixes.some((start) => name.startsWith(start)))
    .map((name) => directory + name);
}

/** Deletes all state files. Returns an error message for each file that could not be deleted. */
export function removeStateFiles(dbPrefix: string): string[] {
  const problems: string[] = [];
  for (const path of listStateFiles(dbPrefix)) {
    try {
      rmSync(path, { recursive: true });
    } catch (error) {
      problems.push(`cannot remove ${path}: ${(error as Error).message}`);
    }
  }
  return problems;
}
