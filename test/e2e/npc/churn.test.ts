/**
 * Tests the policy controller while pods, labels and policies change many times per second. The
 * checks are in bench/npc/churn.ts. Run `npm run soak -- npc` for a longer version with strict time
 * limits.
 *
 *   [4 namespaces, 10 pods each] ── bridge ── weave-npc ── list, watch ── API
 *
 * @safety
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { PolicyChurnTest } from '../../../bench/npc/churn.ts';
import { Lab } from '../../support/lab/lab.ts';
import { requireNetns, requireTool } from '../../support/requirements.ts';
import { SEED_OFFSET } from '../../support/seed.ts';

test('network policies allow and deny the right connections while they are being changed rapidly', async (t) => {
  if (!requireNetns(t) || !requireTool(t, 'nft')) return;
  const lab = Lab.forTest(t);
  await lab.withLogsOnFailure(t, async () => {
    const churn = await PolicyChurnTest.start(lab, {
      netnsCount: 4,
      podsPerNetns: 10,
      policies: 30,
      changesPerSecond: 20,
      compareIntervalSeconds: 4,
      seconds: 12,
      longLivedConnections: 20,
      // Allow for slow convergence on a busy machine. The soak test uses a strict limit.
      graceMs: 20_000,
      seed: 3 + SEED_OFFSET,
    });
    const result = await churn.run((line) => t.diagnostic(line));
    t.diagnostic(JSON.stringify({ ...result, late: result.late.length }));
    assert.deepEqual(result.differences, []);
    assert.deepEqual(result.late, []);
    assert.equal(result.failures, 0);
    assert.ok(result.holdsOpened > 0);
    assert.equal(result.holdsOpen, result.holdsOpened);
    assert.ok(result.tries > 0);
  });
});
