/**
 * Tests detecting changes to the host's addresses, including after running out of file descriptors.
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseIp } from '../../../../lib/core/ip.ts';
import { HostNetworkChangeWatcher } from '../../../../router/peers/network-change-watcher.ts';
import { fake } from '../../../support/context.ts';

/** Number of polls needed to get past the hold-down period after a change. */
const ROUNDS = 3;

test('the network change monitor recovers from EMFILE and reports the address changes that it missed', () => {
  const kernel = { addresses: ['192.0.2.1', '192.0.2.2'], changes: 0, isFull: false };
  const check = (): void => {
    if (kernel.isFull) throw new Error('EMFILE');
  };
  const changes: string[][] = [];
  const watcher = new HostNetworkChangeWatcher({
    changeCount: () => kernel.changes,
    interfaces: () => {
      check();
      return fake({
        addresses: kernel.addresses.map((address) => ({ address: parseIp(address) })),
      });
    },
  });
  const poll = (): void => {
    for (let i = 0; i < ROUNDS && watcher.needsPolling; i++) {
      const lost = watcher.poll();
      if (lost !== null) changes.push([...lost]);
    }
  };
  poll();
  assert.deepEqual(changes, []);
  Object.assign(kernel, { changes: 1, addresses: ['192.0.2.2'] });
  poll();
  assert.deepEqual(changes, [['192.0.2.1']]);
  Object.assign(kernel, { isFull: true, changes: 2 });
  assert.throws(poll, /EMFILE/);
  Object.assign(kernel, { isFull: false, addresses: ['192.0.2.3'] });
  poll();
  assert.deepEqual(changes, [['192.0.2.1'], ['192.0.2.2']]);
  poll();
  assert.deepEqual([changes.length, watcher.needsPolling], [2, false]);
});
