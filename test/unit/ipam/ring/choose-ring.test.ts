/** Tests which ring is kept when networks with different rings merge. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { chooseIpamRingToKeep } from '../../../../ipam/ring/choose-ring.ts';
import { fc } from '../../../support/fast-check.ts';

const NONE: ReadonlySet<bigint> = new Set();

test('when IPAM rings conflict, the winner is chosen by the presence of legacy peers, then peer count, then ID', () => {
  assert.equal(chooseIpamRingToKeep([0n, 0n], NONE), null);
  assert.equal(chooseIpamRingToKeep([0n, 4n], NONE), 4n);
  assert.equal(chooseIpamRingToKeep([4n, 9n], NONE), 9n);
  assert.equal(chooseIpamRingToKeep([4n, 9n, 4n], NONE), 4n);
  assert.equal(chooseIpamRingToKeep([3n, 4n, 9n, 4n], new Set([3n])), 3n);
  assert.equal(chooseIpamRingToKeep([3n, 5n, 4n, 4n], new Set([3n, 5n])), 5n);
});

test('the choice between competing IPAM rings does not depend on the order in which they were seen', async () => {
  const rings = fc.array(fc.bigInt(0n, 4n), { minLength: 1, maxLength: 8 });
  const world = rings.chain((all) =>
    fc.tuple(
      fc.constant(all),
      fc.shuffledSubarray(all, { minLength: all.length }),
      fc.uniqueArray(fc.bigInt(1n, 4n)),
    ),
  );
  await fc.assert(
    fc.property(world, ([all, shuffled, originals]) => {
      const withOriginals = new Set(originals);
      assert.equal(
        chooseIpamRingToKeep(all, withOriginals),
        chooseIpamRingToKeep(shuffled, withOriginals),
      );
    }),
  );
});
