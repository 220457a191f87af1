/**
 * Locates the bundled programs. A test that needs anything in `dist/` imports this module, which
 * also builds it under plain `node --test`.
 */
import { join } from 'node:path';
import { runBuild } from '../../scripts/run-build.ts';
import { projectRoot } from './vectors.ts';

/** Tells the processes that a test run starts that `dist/` is up to date. */
const BUILT_VARIABLE = 'WEAVE_TEST_BUILT';

export const DIST = join(projectRoot, 'dist');
export const WEAVER = join(DIST, 'router/main.js');
export const WEAVE = join(DIST, 'cli/weave.js');

export function provideBundles(): void {
  if (!runBuild()) throw new Error('the build failed; see the errors above');
  process.env[BUILT_VARIABLE] = '1';
}

if (process.argv[1]?.endsWith('.test.ts') && process.env[BUILT_VARIABLE] === undefined)
  provideBundles();
