/** Tests which ports count as those of VMs whose names were lost. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  recordLostVmNames,
  updateLostVmNames,
} from '../../../../features/access/tables/bridge-port-tracker.ts';
import { testContext } from '../../../support/context.ts';
import { link } from '../../host/linux/links.ts';

test("an interface that has a lost VM port's index after a reboot is not taken for it", () => {
  let port = link({ index: 7, name: 'vnet0', kind: 'tun', master: 'weave', carrier: true });
  const context = testContext({ hostDeps: { ip: { links: () => [port] }, netns: {} } });
  recordLostVmNames(context);
  assert.deepEqual(updateLostVmNames(context, null), [port]);
  port = link({ index: 7, name: 'docker0', kind: 'bridge', carrier: true });
  assert.deepEqual(updateLostVmNames(context, null), []);
  assert.deepEqual(context.store.state.lostVmPorts, []);
});
