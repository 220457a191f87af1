/** Tests that the router's peers follow the cluster's nodes. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { systemClock } from '../../../../core/clock.js';
import { silentLogger } from '../../../../core/log.js';
import {
  ClusterMembershipController,
  type ClusterMembershipDeps,
} from '../../../../kubernetes/node/membership-controller.js';

test('a restarted router is given the nodes that were added since the pod started', async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const deps = {
    api: { readRecord: () => new Promise(() => {}) },
    env: { clock: systemClock, random: { float: () => 0 }, log: silentLogger },
  } as unknown as ClusterMembershipDeps;
  const options = { nodeName: 'a', connectsToNodes: true, otherPeers: [] };
  const controller = new ClusterMembershipController(options, deps);
  const sink = controller.watchedResources[0]?.sink;
  sink?.replaceAll([{ metadata: { name: 'a' } }]);
  assert.deepEqual(await controller.peers(0), []);
  const addresses = [{ type: 'InternalIP', address: '192.0.2.2' }];
  sink?.set({ metadata: { name: 'b' }, status: { addresses } });
  for (const peer of ['7a:00:00:00:00:01', '7a:00:00:00:00:02']) {
    const dialled: string[] = [];
    const connect = async (peers: readonly string[]): Promise<string[]> => {
      dialled.push(...peers);
      return [];
    };
    controller.join(peer, { connect, removePeer: async () => ({ addresses: 0 }) }, null);
    t.mock.timers.tick(5_000);
    await new Promise(setImmediate);
    controller.leave();
    assert.deepEqual(dialled, ['192.0.2.2'], peer);
  }
});
