/** Loads the fuzz targets from the `targets-*.ts` files in this directory. */
import { readdirSync } from 'node:fs';
import { join } from 'node:path';
import { projectRoot } from '../support/vectors.ts';
import type { FuzzTarget } from './target.ts';

/**
 * Returns all fuzz targets.
 * @throws {Error} If two targets have the same name.
 */
export async function loadTargets(): Promise<FuzzTarget[]> {
  const files = readdirSync(join(projectRoot, 'test/fuzz')).sort();
  const targets: FuzzTarget[] = [];
  for (const name of files.flatMap((file) => /^targets-([a-z0-9-]+)\.ts$/.exec(file)?.[1] ?? [])) {
    // esbuild can follow this form of import when it bundles the targets for Jazzer.js.
    const module: { targets: readonly FuzzTarget[] } = await import(`./targets-${name}.ts`);
    targets.push(...module.targets);
  }
  const names = new Set(targets.map(({ name }) => name));
  if (names.size !== targets.length) throw new Error('two fuzz targets have the same name');
  return targets;
}
