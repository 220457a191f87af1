/** What the data plane and the host report becomes warnings. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Offloads } from '../../../../fastdp/io/offloads.js';
import { reviewDataPlane } from '../../../../router/data-plane/warnings.js';
import { newHealth } from '../../../support/env.js';

test('failed offloads are warnings, those switched off are not', () => {
  const offloads = new Offloads(['udp-segment']);
  offloads.fail('tap-join', 'a joined frame arrived changed');
  const board = newHealth();
  const dataPlane = { offloads: offloads.status(), contestedMacs: [] };
  reviewDataPlane(board, dataPlane, { peers: [] });
  assert.deepEqual(board.all, [
    'the data plane is running without tap-join: a joined frame arrived changed',
  ]);
});
