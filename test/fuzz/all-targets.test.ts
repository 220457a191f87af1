/**
 * Runs the fuzzer at the length of `npm run fuzz` for `npm run explore`.
 *
 * @suite explore
 * @tools aegis
 */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { requireAegis } from '../support/requirements.ts';
import { SEED_OFFSET } from '../support/seed.ts';
import { loadTargets } from './load-targets.ts';

const FUZZER = fileURLToPath(new URL('./run.ts', import.meta.url));

test('a million mutated inputs make no decoder crash, hang or leak', async (t) => {
  if (!requireAegis(t)) return;
  const skipped = (await loadTargets()).filter(({ skip }) => skip);
  assert.deepEqual(skipped, []);
  const { status, stdout } = spawnSync(process.execPath, [FUZZER, `--seed=${1 + SEED_OFFSET}`], {
    encoding: 'utf8',
  });
  assert.equal(status, 0, stdout);
});
