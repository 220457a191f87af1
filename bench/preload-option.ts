/** Loads a module into a router that is being measured. */
import { basename, join } from 'node:path';
import { buildSync } from 'esbuild';
import { DIST } from '../test/support/bundles.ts';

/**
 * Returns the Node option that imports a module. It is bundled first, because stripping its types
 * would add about 20 MB to the router's memory.
 */
export function createPreloadOption(path: string): string {
  const outfile = join(DIST, 'bench', `${basename(path, '.ts')}.js`);
  buildSync({ entryPoints: [path], outfile, bundle: true, platform: 'node', format: 'esm' });
  return `--import=${outfile}`;
}
