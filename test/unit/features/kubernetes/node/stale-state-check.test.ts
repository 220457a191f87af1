/** Tests what a node saves in order to notice later that it has moved to another cluster. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { SavedNodeRegistration } from '../../../../../features/kubernetes/node/node-file-manager.js';
import { StaleStateCheck } from '../../../../../features/kubernetes/node/stale-state-check.js';
import { fake } from '../../../../support/context.js';

test('the saved cluster ID survives a failure to read it from the API server', async () => {
  let saved: SavedNodeRegistration = { peerName: 'a', configMapUid: 'old', clusterId: 'cluster' };
  const nodeFiles = Promise.resolve({
    registration: {
      load: () => saved,
      replace: async (registration: SavedNodeRegistration) => {
        saved = registration;
      },
    },
  });
  const api = { clusterId: () => Promise.reject(new Error('timed out')) };
  await new StaleStateCheck(fake({ nodeFiles, api })).saveRegistration('a', 'new');
  assert.deepEqual(saved, { peerName: 'a', configMapUid: 'new', clusterId: 'cluster' });
});
