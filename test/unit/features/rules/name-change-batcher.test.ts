/** Tests which changes to the name table may wait before the allow rules are rebuilt. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { DnsNameEntry } from '../../../../dns/name-entry.js';
import { DnsNameTable } from '../../../../dns/name-table.js';
import { NameChangeBatcher } from '../../../../features/rules/rule-enforcer.js';
import { EXTERNAL_ADDRESS_ID } from '../../../../lib/core/containers.js';
import type { PeerName } from '../../../../lib/core/peer-name.js';

const LOCAL = 1 as PeerName;
const REMOTE = 2 as PeerName;
const WEB: DnsNameEntry = {
  hostname: 'web.weave.local.',
  origin: REMOTE,
  containerId: 'web',
  type: 'A',
  data: '10.32.0.1',
  version: 0,
  tombstone: 0,
};

test('during a burst of DNS updates, rule updates are deferred for new remote workloads, but never for changes that restrict access', () => {
  const table = new DnsNameTable(LOCAL);
  const batcher = new NameChangeBatcher();
  let isPostponed = false;
  table.subscribe((added) => {
    isPostponed = batcher.shouldPostpone(added, LOCAL);
  });
  const waits = (change: Partial<DnsNameEntry>): boolean => {
    table.merge([{ ...WEB, ...change }]);
    return isPostponed;
  };
  for (let i = 0; i < 100; i++) assert.ok(!waits({ containerId: `${i}` }));
  assert.ok(waits({}));
  assert.ok(!waits({ version: 1, tombstone: 1 }));
  assert.ok(!waits({ origin: LOCAL }));
  assert.ok(!waits({ containerId: EXTERNAL_ADDRESS_ID }));
  assert.ok(batcher.endInterval());
  assert.ok(waits({ version: 2 }));
  table.dropPeer(REMOTE);
  assert.ok(!isPostponed);
  assert.ok(batcher.endInterval());
  assert.ok(!waits({}));
  assert.ok(!batcher.endInterval());
});
