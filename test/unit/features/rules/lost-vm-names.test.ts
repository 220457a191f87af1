/** Tests which ports count as those of VMs whose names were lost. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { recordLostVmNames, updateLostVmNames } from '../../../../features/rules/lost-vm-names.js';
import { allowRulesStateSchema } from '../../../../features/rules/state.js';
import { MemoryState } from '../../../support/policy-authority.js';
import { link } from '../../host/linux/links.js';

test("an interface that has a lost VM port's index after a reboot is not taken for it", () => {
  let port = link({ index: 7, name: 'vnet0', kind: 'tun', master: 'weave', carrier: true });
  const host = { path: null, inode: 1, close: () => {} };
  const deps = {
    store: new MemoryState(allowRulesStateSchema.parse({})),
    hostDeps: { ip: { links: () => [port] }, netns: { host } },
  };
  recordLostVmNames('weave', deps);
  assert.deepEqual(updateLostVmNames('weave', null, deps), [port]);
  port = link({ index: 7, name: 'docker0', kind: 'bridge', carrier: true });
  assert.deepEqual(updateLostVmNames('weave', null, deps), []);
  assert.deepEqual(deps.store.state.lostVmPorts, []);
});
