/** Tests merging IPAM changes that are waiting to be written to disk. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type {
  IpamSnapshot,
  IpamStateDelta,
  StoredAllocation,
} from '../../../ipam/allocator-types.ts';
import { mergeIpamChanges } from '../../../ipam/snapshot.ts';

const holder = (ident: string, watched = false): StoredAllocation => ({
  ident,
  watched,
  cidrs: [],
  stranded: [],
});

function change(
  holders: readonly (readonly [string, StoredAllocation | null])[],
  uid = '',
): IpamStateDelta {
  const stateWithoutAllocations = uid === '' ? null : ({ uid } as IpamSnapshot);
  return {
    stateWithoutAllocations,
    changedAllocations: new Map(holders),
    snapshot: () => ({ uid }) as IpamSnapshot,
  };
}

test('merging unsaved IPAM changes updates the batch in place and keeps the latest change for each owner', () => {
  const first = change(
    [
      ['a', holder('a')],
      ['b', holder('b')],
    ],
    '1',
  );
  const joined = mergeIpamChanges(
    mergeIpamChanges(null, first),
    change([
      ['a', null],
      ['c', holder('c')],
    ]),
  );
  assert.equal(joined.stateWithoutAllocations?.uid, '1');
  assert.deepEqual([...joined.changedAllocations.keys()].sort(), ['a', 'b', 'c']);
  assert.equal(joined.changedAllocations.get('a'), null);
  assert.equal(joined.changedAllocations, first.changedAllocations);
  const last = mergeIpamChanges(joined, change([['b', holder('b', true)]], '2'));
  assert.deepEqual(
    [last.stateWithoutAllocations?.uid, last.changedAllocations.get('b')?.watched],
    ['2', true],
  );
  assert.equal(last.snapshot().uid, '2');
});
