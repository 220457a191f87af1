/** Tests short ID ownership. The comparison with Weave Net 2 vectors is in peer-table.test.ts. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { SHORT_ID_COUNT, ShortIdRegistry } from '../../../../mesh/topology/short-id-registry.ts';
import { fc } from '../../../support/fast-check.ts';
import { seededRandom } from '../../../support/topology.ts';

const [A, B, C] = [1, 2, 3] as [PeerName, PeerName, PeerName];

test('a short ID that several peers claim goes to the lowest-named peer that is still present', () => {
  const ids = new ShortIdRegistry();
  ids.add(B, 5);
  ids.add(C, 5);
  assert.equal(ids.ownerOf(5), B);
  ids.add(A, 5);
  assert.equal(ids.ownerOf(5), A);
  ids.remove(A, 5);
  assert.equal(ids.ownerOf(5), B);
  ids.remove(C, 5);
  ids.remove(B, 5);
  assert.equal(ids.ownerOf(5), null);
  ids.add(C, 5);
  assert.equal(ids.ownerOf(5), C);
});

test('looking up a short ID returns no peer if the ID is unassigned or wider than 12 bits', () => {
  const ids = new ShortIdRegistry();
  for (const id of [SHORT_ID_COUNT, 65535, null]) {
    ids.add(A, id);
    assert.equal(ids.owns(A, id), false);
    ids.remove(A, id);
  }
});

test('choose() finds the last free short ID and returns null when all 4,096 are taken', () => {
  const ids = new ShortIdRegistry();
  for (let id = 0; id < SHORT_ID_COUNT; id++) if (id !== 1234) ids.add((100 + id) as PeerName, id);
  assert.equal(ids.chooseUnused(seededRandom(1)), 1234);
  ids.add(A, 1234);
  assert.equal(ids.chooseUnused(seededRandom(1)), null);
});

test('after any sequence of changes, a short ID belongs to the lowest peer name that announces it', async () => {
  const step = fc.record({
    name: fc.integer({ min: 1, max: 6 }),
    id: fc.option(fc.integer({ min: 0, max: 2 })),
  });
  await fc.assert(
    fc.property(fc.array(step, { maxLength: 60 }), (steps) => {
      const ids = new ShortIdRegistry();
      const announced = new Map<number, number | null>();
      for (const { name, id } of steps) {
        if (announced.get(name) === id) continue;
        ids.remove(name as PeerName, announced.get(name) ?? null);
        ids.add(name as PeerName, id);
        announced.set(name, id);
        for (const n of [0, 1, 2]) {
          const names = [...announced].filter(([, held]) => held === n).map(([peer]) => peer);
          const owner = ids.ownerOf(n);
          assert.equal(owner, names.length === 0 ? null : Math.min(...names));
        }
      }
    }),
    { numRuns: 300 },
  );
});
