/** Downloads packages from the npm registry. */
import { execFileSync } from 'node:child_process';
import { existsSync, mkdirSync, mkdtempSync, renameSync, rmSync } from 'node:fs';
import { join } from 'node:path';

/**
 * Downloads and unpacks an npm package unless it is cached, and returns its directory.
 * @param name The package name and version, as `NAME@VERSION`.
 * @param cache The download cache directory.
 */
export function fetchPackage(name: string, cache: string): string {
  const directory = join(cache, name.replaceAll('/', '+'));
  const content = join(directory, 'package');
  if (existsSync(content)) return content;
  mkdirSync(cache, { recursive: true });
  const tempDir = mkdtempSync(join(cache, 'fetch-'));
  try {
    const pack = ['pack', name, '--loglevel=error', '--pack-destination', tempDir];
    const file = execFileSync('npm', pack, { encoding: 'utf8' }).trim();
    execFileSync('tar', ['-xzf', join(tempDir, file), '-C', tempDir]);
    rmSync(join(tempDir, file));
    renameSync(tempDir, directory);
  } catch (error) {
    // Ignore the error if the package is in the cache after all. This happens when a concurrent
    // build has fetched the same package first.
    if (!existsSync(content)) throw error;
  } finally {
    rmSync(tempDir, { recursive: true, force: true });
  }
  return content;
}
