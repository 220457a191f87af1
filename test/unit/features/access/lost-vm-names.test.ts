/** Tests which ports count as those of VMs whose names were lost. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  forgetRecoveredVmPorts,
  listLostVmPorts,
  recordLostVmNames,
} from '../../../../features/access/names/bridge-ports.ts';
import { rulesContext } from '../../../support/rules-context.ts';
import { link } from '../../host/linux/links.ts';

test("an interface that has a lost VM port's index after a reboot is not taken for it", () => {
  let port = link({ index: 7, name: 'vnet0', kind: 'tun', master: 'weave', carrier: true });
  const context = rulesContext({
    hostDeps: { ip: { links: () => [port] }, netns: {} },
    workloadStore: {},
  });
  recordLostVmNames(context);
  assert.deepEqual(listLostVmPorts(context), [port]);
  port = link({ index: 7, name: 'docker0', kind: 'bridge', carrier: true });
  assert.deepEqual(listLostVmPorts(context), []);
  forgetRecoveredVmPorts(context);
  assert.deepEqual(context.store.state.lostVmPorts, []);
});
