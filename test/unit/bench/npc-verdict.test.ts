/** Tests the evaluation of network policy churn results. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { PolicyChurnResult } from '../../../bench/npc/churn.ts';
import { evaluatePolicyChurnResult } from '../../soak/npc-verdict.ts';

const HEALTHY: PolicyChurnResult = {
  changes: 1000,
  tries: 1000,
  succeeded: 400,
  late: [],
  allowed: 300,
  refused: 3,
  comparisons: 5,
  differences: [],
  holdsOpened: 60,
  holdsOpen: 60,
  residentMb: 90,
  failures: 0,
};

const failed = (change: Partial<PolicyChurnResult>): string[] =>
  evaluatePolicyChurnResult({ ...HEALTHY, ...change })
    .filter(({ ok }) => !ok)
    .map(({ what }) => what);

test('the policy churn benchmark reports each kind of failure separately and none for a clean run', () => {
  assert.deepEqual(failed({}), []);
  assert.deepEqual(failed({ late: ['a > b'] }), [
    'denied connections are blocked within the grace period',
  ]);
  assert.deepEqual(failed({ refused: 4 }), ['allowed connections succeed']);
  assert.deepEqual(failed({ differences: ['x'] }), ['kernel rules match the policies']);
  assert.deepEqual(failed({ holdsOpen: 59 }), ['established connections stay open']);
  assert.deepEqual(failed({ failures: 1 }), ['all nftables transactions succeeded']);
  assert.deepEqual(failed({ comparisons: 0 }), ['enough probes ran']);
  assert.deepEqual(failed({ succeeded: 990 }), ['enough probes ran']);
});

test('the policy churn test fails if no long-lived connections were opened', () => {
  assert.deepEqual(failed({ holdsOpened: 0, holdsOpen: 0 }), ['established connections stay open']);
});
