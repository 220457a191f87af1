/** Which ports get every group, and when the bridge filters again. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { MulticastSnooping } from '../../../../host/bridge/multicast-snooping.js';
import { link } from '../linux/links.js';

const bridge = (multicastSnooping: boolean) => ({ name: 'weave', multicastSnooping });
const ON = [{ setBridge: 'weave', snoopsMulticast: true }];

test('only workloads attached by this version miss groups that they have not reported', () => {
  const port = (name: string, alias = '') => link({ name, alias, master: 'weave' });
  const links = [
    port('vethwe-tap'),
    port('vethwepl0000001', 'web'),
    // Of Weave Net 2.
    port('vethwepl4711'),
    port('vethwed1234abcd'),
    port('vnet0'),
    { ...port('vnet1'), getsAllGroups: true },
    link({ name: 'vnet2', master: 'virbr0' }),
  ];
  const filter = new MulticastSnooping();
  const changes = filter.review(bridge(true), links, 0);
  assert.equal(filter.hasOriginals, true);
  assert.deepEqual(
    changes,
    ['vethwe-tap', 'vethwepl4711', 'vnet0'].map((name) => ({ setLink: name, getsAllGroups: true })),
  );
});

test('after the kernel has turned it off, the bridge filters again once it has forgotten all', () => {
  const filter = new MulticastSnooping();
  assert.deepEqual(filter.review(bridge(false), [], 0), []);
  assert.deepEqual(filter.review(bridge(false), [], 300_000), ON);
  assert.deepEqual(filter.review(bridge(true), [], 305_000), []);
  assert.deepEqual(filter.review(bridge(false), [], 310_000), []);
  assert.deepEqual(filter.review(bridge(false), [], 609_999), []);
  assert.deepEqual(filter.review(bridge(false), [], 610_000), ON);
});
