/** Loads the fuzz targets from the `targets-*.ts` files in this directory. */
import { readdirSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { fileURLToPath, pathToFileURL } from 'node:url';
import type { FuzzTarget } from './target.ts';

const here = dirname(fileURLToPath(import.meta.url));

/**
 * Returns all fuzz targets.
 * @throws {Error} If two targets have the same name.
 */
export async function loadTargets(): Promise<FuzzTarget[]> {
  const files = readdirSync(here).filter((name) => /^targets-[a-z0-9-]+\.js$/.test(name));
  const targets: FuzzTarget[] = [];
  for (const file of files.sort()) {
    const module = (await import(pathToFileURL(join(here, file)).href)) as {
      targets: readonly FuzzTarget[];
    };
    targets.push(...module.targets);
  }
  const names = new Set(targets.map(({ name }) => name));
  if (names.size !== targets.length) throw new Error('two fuzz targets have the same name');
  return targets;
}
