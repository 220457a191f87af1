/** Loads the fuzz targets from the `targets-*.ts` files in this directory. */
import { readdirSync } from 'node:fs';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import type { FuzzTarget } from './target.ts';

const here = import.meta.dirname;

/**
 * Returns all fuzz targets.
 * @throws {Error} If two targets have the same name.
 */
export async function loadTargets(): Promise<FuzzTarget[]> {
  const files = readdirSync(here).filter((name) => /^targets-[a-z0-9-]+\.ts$/.test(name));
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
