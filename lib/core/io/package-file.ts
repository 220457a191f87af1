/** Locates files in this program's package and reads its version. */
import { existsSync, readFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';

/**
 * Returns the path of a file in this package. The file does not have to exist.
 * @param moduleUrl The caller's `import.meta.url`. Its parent directories are searched for
 *   package.json.
 * @param name The file's path relative to package.json.
 */
export function resolvePackageFile(moduleUrl: string, name: string): string {
  for (let directory = new URL('./', moduleUrl); ; directory = new URL('../', directory)) {
    if (existsSync(new URL('package.json', directory)))
      return fileURLToPath(new URL(name, directory));
    if (directory.pathname === '/')
      throw new Error(`no package.json found in any parent directory of ${moduleUrl}`);
  }
}

/** Returns the version that the build gave to the package that contains the given module. */
export function readPackageVersion(moduleUrl: string): string {
  return readFileSync(resolvePackageFile(moduleUrl, 'dist/version'), 'utf8').trim();
}
