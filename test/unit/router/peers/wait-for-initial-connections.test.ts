/** Tests how long startup waits for the first peer connections. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { ConnectionStatus } from '../../../../mesh/status/mesh-status-types.ts';
import { waitForInitialConnections } from '../../../../router/peers/peer-connection-service.ts';

function meshIn(states: readonly ConnectionStatus['state'][]) {
  let asked = 0;
  return {
    asked: () => asked,
    status: () => {
      const state = states[Math.min(asked, states.length - 1)];
      asked += 1;
      return { connections: [{ state }, { state: 'established' }] as ConnectionStatus[] };
    },
  };
}

test('startup waits until every initial connection has succeeded or failed', async () => {
  for (const last of ['established', 'failed', 'retrying'] as const) {
    const mesh = meshIn(['waiting', 'connecting', 'pending', last, 'pending']);
    await waitForInitialConnections(Promise.resolve(), mesh);
    assert.equal(mesh.asked(), 4, last);
  }
});

test('startup does not wait indefinitely for an unresponsive peer or a DNS lookup', {
  timeout: 30_000,
}, async () => {
  await waitForInitialConnections(Promise.resolve(), meshIn(['connecting']));
  await waitForInitialConnections(new Promise(() => {}), meshIn(['established']));
});
