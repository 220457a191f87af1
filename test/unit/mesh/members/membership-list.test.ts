/** Tests how two membership lists that were written concurrently are merged. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { PeerName } from '../../../../core/peer-name.js';
import {
  type MembershipList,
  mergeMembershipLists,
} from '../../../../mesh/members/membership-list.js';

const HOSTS = [1, 2, 3, 4] as PeerName[];

/** Returns the list that `by` writes when it removes `name` from a network of four hosts. */
function listWithout(name: number, by: number): MembershipList {
  const tag = `${name}`.repeat(32);
  return {
    number: 1,
    secret: new Uint8Array(32).fill(name),
    replaced: new Map(),
    members: new Map(HOSTS.filter((host) => host !== name).map((host) => [`id${host}`, host])),
    removed: new Map([[`id${name}`, { name: name as PeerName, by: by as PeerName, number: 1 }]]),
    id: tag,
    tag,
    alias: tag.slice(16),
    aliases: new Set(),
    author: `id${by}`,
    bytes: new Uint8Array(),
  };
}

test('both removals take effect when two members remove different hosts concurrently', () => {
  const merged = mergeMembershipLists(listWithout(3, 1), listWithout(4, 2));
  assert.deepEqual([...merged.members.values()], [1, 2]);
});

test('a removal is ignored if the member that issued it was being removed at the same time', () => {
  const merged = mergeMembershipLists(listWithout(3, 1), listWithout(4, 3));
  assert.deepEqual([...merged.members.values()], [1, 2, 4]);
});
