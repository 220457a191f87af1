/** Tests the warnings derived from the data plane status. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { OffloadStateTracker } from '../../../../fastdp/io/offload-state-tracker.ts';
import { findDataPlaneProblems } from '../../../../router/data-plane/health-warnings.ts';

test('the router warns about an offload that failed but not about one that was disabled', () => {
  const offloads = new OffloadStateTracker(['udp-segment']);
  offloads.markFailed('tap-join', 'a joined frame arrived changed');
  const dataPlane = { offloads: offloads.status(), contestedMacs: [] };
  const problems = findDataPlaneProblems(dataPlane, { peers: [] });
  assert.deepEqual(
    problems.map(({ message }) => message),
    ['the data plane is running without tap-join: a joined frame arrived changed'],
  );
});
