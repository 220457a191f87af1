/**
 * Tests what a node saves in order to notice later that it has moved to another cluster.
 * sim/workloads/cluster-founding.test.ts tests the rest of the identity.
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  NetworkIdentity,
  type SavedIdentity,
} from '../../../../../features/kubernetes/node/network-identity.ts';
import { fake } from '../../../../support/context.ts';

test('the saved cluster ID survives a failure to read it from the API server', async () => {
  let saved: SavedIdentity = { peerName: 'a', configMapUid: 'old', clusterId: 'cluster' };
  const file = {
    load: () => saved,
    replaceSync: (identity: SavedIdentity) => {
      saved = identity;
    },
  };
  const api = { clusterId: () => Promise.reject(new Error('timed out')) };
  await new NetworkIdentity(fake({ api }), file).saveRegistration('a', 'new');
  assert.deepEqual(saved, { peerName: 'a', configMapUid: 'new', clusterId: 'cluster' });
});
