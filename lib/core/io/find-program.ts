/** Looks up programs for the developer tools, as `which` does. */
import { existsSync } from 'node:fs';
import { resolve } from 'node:path';

/**
 * Returns the path of a program, or null if it is not installed.
 * @param name A file name or an absolute path.
 * @param searchPath A colon-separated list of directories.
 */
export function findProgram(name: string, searchPath = process.env['PATH'] ?? ''): string | null {
  const paths = searchPath.split(':').map((directory) => resolve(directory, name));
  return paths.find((path) => existsSync(path)) ?? null;
}
