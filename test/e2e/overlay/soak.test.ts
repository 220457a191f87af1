/**
 * Runs a short version of `npm run soak`. See test/soak/run.ts.
 *
 * @safety
 * @suite explore
 * @tools iperf3
 */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { test } from 'node:test';
import '../../support/bundles.ts';
import { requireNetns, requireTool, requireTun } from '../../support/requirements.ts';
import { run } from '../../support/shell.ts';
import { searchSize } from '../../support/thoroughness.ts';

const SOAK = join(import.meta.dirname, '../../soak/run.ts');

test('a short soak test under mixed load finds no leaks or inconsistent IPAM rings', async (t) => {
  if (!requireTun(t) || !requireNetns(t)) return;
  if (!['nft', 'iperf3'].every((tool) => requireTool(t, tool))) return;
  const argv = [process.execPath, SOAK, '--minutes', `${searchSize(0.3, 1)}`];
  const result = await run(argv, { timeoutMs: 150_000 });
  assert.equal(result.code, 0, `${result.stdout}${result.stderr}`);
  assert.match(result.stdout, /^VERDICT: passed$/m);
});
