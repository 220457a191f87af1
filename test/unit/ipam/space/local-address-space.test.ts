/**
 * Tests local address allocation where it differs from Weave Net 2. See range-vectors.test.ts for
 * the shared behaviour.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { LocalAddressSpace } from '../../../../ipam/space/local-address-space.ts';
import type { Ipv4 } from '../../../../lib/core/numeric-ipv4.ts';

test('the most recently freed address is the last one to be allocated again', () => {
  const space = new LocalAddressSpace(2);
  const all = { start: 100, end: 104 };
  space.setOwned([all]);
  assert.deepEqual([space.allocate(all), space.allocate(all)], [100, 101]);
  space.free(101 as Ipv4);
  space.free(100 as Ipv4);
  const next = [1, 2, 3, 4, 5].map(() => space.allocate(all));
  assert.deepEqual(next, [102, 103, 101, 100, null]);
  for (const address of [102, 101, 100]) space.free(address as Ipv4);
  assert.equal(space.allocate(all), 102, 'the reuse delay has passed');
});
