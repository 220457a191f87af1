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
  const folder = join(cache, name.replaceAll('/', '+'));
  const content = join(folder, 'package');
  if (existsSync(content)) return content;
  mkdirSync(cache, { recursive: true });
  const fresh = mkdtempSync(join(cache, 'fetch-'));
  try {
    const pack = ['pack', name, '--loglevel=error', '--pack-destination', fresh];
    const file = execFileSync('npm', pack, { encoding: 'utf8' }).trim();
    execFileSync('tar', ['-xzf', join(fresh, file), '-C', fresh]);
    rmSync(join(fresh, file));
    renameSync(fresh, folder);
  } catch (error) {
    // A concurrent build may have fetched the same package and may already be using it.
    if (!existsSync(content)) throw error;
  } finally {
    rmSync(fresh, { recursive: true, force: true });
  }
  return content;
}
