/** Property tests for the ring and for range sets, using random event histories. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { RingState } from '../../../../ipam/allocator-types.ts';
import { Ring, TAKEOVER_VERSION_INCREMENT } from '../../../../ipam/ring/ring.ts';
import {
  checkRingsMergeable,
  mergeRings,
  resolveRingConflictBetweenV3Peers,
} from '../../../../ipam/ring/ring-merge.ts';
import type { AddressRange } from '../../../../ipam/space/address-range.ts';
import { LocalAddressSpace } from '../../../../ipam/space/local-address-space.ts';
import { RangeSet } from '../../../../ipam/space/range-set.ts';
import type { Ipv4 } from '../../../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { fc } from '../../../support/fast-check.ts';
import { formatRingEntries } from './ring-vectors.ts';

const RANGE: AddressRange = { start: 64, end: 128 };
const PEERS = [1, 2, 3] as PeerName[];
/** A peer that owns no ranges. */
const OBSERVER = 9 as PeerName;

interface Event {
  readonly kind: 'grant' | 'report' | 'tell' | 'take';
  readonly from: number;
  readonly to: number;
  readonly at: number;
  readonly size: number;
}

const event: fc.Arbitrary<Event> = fc.record({
  kind: fc.constantFrom('grant', 'grant', 'report', 'tell', 'take'),
  from: fc.nat(2),
  to: fc.nat(2),
  at: fc.integer({ min: 64, max: 127 }),
  size: fc.integer({ min: 1, max: 16 }),
});

function merge(localPeer: PeerName, ours: RingState, theirs: RingState): RingState {
  checkRingsMergeable(ours, theirs);
  const { entries, seeds } = mergeRings(localPeer, ours, theirs, {
    isInUse: () => true,
    resolve: resolveRingConflictBetweenV3Peers,
    breakTie: (a, b) => (b.peer < a.peer ? 'take' : 'keep'),
  });
  return { ...ours, entries, seeds };
}

/** Applies the events and returns each peer's copy of the ring. */
function copiesAfter(events: readonly Event[], mayTake: boolean): Ring[] {
  const rings = PEERS.map((peer) => {
    const ring = new Ring(RANGE, peer);
    ring.divideAmong(PEERS);
    return ring;
  });
  for (const { kind, from, to, at, size } of events) {
    const giver = rings[from] as Ring;
    const taker = rings[to] as Ring;
    const own = PEERS[from] as PeerName;
    const other = PEERS[to] as PeerName;
    if (kind === 'grant' && from !== to) {
      const range = giver.rangesOf(own).find(({ start, end }) => at >= start && at < end);
      if (range !== undefined)
        giver.grantRange({ start: at, end: Math.min(range.end, at + size) }, other);
    } else if (kind === 'report') giver.updateFreeCounts((range) => (range.end - range.start) >> 1);
    else if (kind === 'tell') {
      const { entries, seeds } = merge(other, taker.state, giver.state);
      taker.install(entries, seeds);
    } else if (kind === 'take' && mayTake && from !== to) {
      giver.transferAll(other, own, TAKEOVER_VERSION_INCREMENT);
    }
  }
  return rings;
}

const owners = (ring: RingState): string[] =>
  ring.entries.map(({ token, peer, version }) => `${token} ${peer} ${version}`);

test('merging IPAM rings is commutative, associative and idempotent on a peer that owns no ranges', async () => {
  await fc.assert(
    fc.property(fc.array(event, { maxLength: 30 }), fc.boolean(), (events, mayTake) => {
      const [a, b, c] = copiesAfter(events, mayTake).map(({ state }) => state) as [
        RingState,
        RingState,
        RingState,
      ];
      const join = (x: RingState, y: RingState): RingState => merge(OBSERVER, x, y);
      assert.deepEqual(owners(join(a, b)), owners(join(b, a)));
      assert.deepEqual(owners(join(join(a, b), c)), owners(join(a, join(b, c))));
      assert.deepEqual(formatRingEntries(join(a, a).entries), formatRingEntries(a.entries));
      assert.deepEqual(
        formatRingEntries(join(join(a, b), b).entries),
        formatRingEntries(join(a, b).entries),
      );
    }),
  );
});

test('two peers never own overlapping address ranges unless a takeover has occurred', async () => {
  await fc.assert(
    fc.property(fc.array(event, { maxLength: 40 }), (events) => {
      const taken = new RangeSet();
      for (const [i, ring] of copiesAfter(events, false).entries()) {
        for (const range of ring.rangesOf(PEERS[i] as PeerName)) {
          assert.equal(taken.countWithin(range), 0);
          taken.add(range);
        }
      }
    }),
  );
});

test('every address in the ring always has exactly one owner', async () => {
  await fc.assert(
    fc.property(fc.array(event, { maxLength: 40 }), fc.boolean(), (events, mayTake) => {
      for (const ring of copiesAfter(events, mayTake)) {
        let at = RANGE.start;
        for (const { start, end } of ring.ranges()) {
          assert.equal(start, at);
          at = end;
        }
        assert.equal(at, RANGE.end);
        checkRingsMergeable(ring.state, ring.state);
      }
    }),
  );
});

test('a RangeSet behaves like a plain set of addresses', async () => {
  const change = fc.record({
    add: fc.boolean(),
    start: fc.nat(60),
    size: fc.nat(20),
  });
  await fc.assert(
    fc.property(fc.array(change, { maxLength: 30 }), (changes) => {
      const set = new RangeSet();
      const model = new Set<number>();
      for (const { add, start, size } of changes) {
        if (add) set.add({ start, end: start + size });
        else set.remove({ start, end: start + size });
        for (let a = start; a < start + size; a++) {
          if (add) model.add(a);
          else model.delete(a);
        }
      }
      assert.equal(set.size, model.size);
      for (let a = 0; a < 90; a++) assert.equal(set.has(a), model.has(a));
      for (const [i, { start }] of set.ranges.entries()) {
        if (i > 0) assert.ok(start > (set.ranges[i - 1] as AddressRange).end);
      }
    }),
  );
});

test('a peer donates only free addresses and reports every range that it stops owning', async () => {
  await fc.assert(
    fc.property(fc.array(fc.integer({ min: 64, max: 127 }), { maxLength: 40 }), (claims) => {
      const space = new LocalAddressSpace(0);
      space.setOwned([RANGE]);
      for (const address of claims) space.claim(address as Ipv4);
      const used = space.usedCount;
      const given = space.donate(RANGE);
      assert.equal(space.usedCount, used);
      if (given === null) assert.equal(space.freeCount, 0);
      else
        assert.ok(
          !space.owns(given.start) && !claims.some((a) => a >= given.start && a < given.end),
        );
      const before = [...space.ownedRanges];
      assert.deepEqual(space.setOwned([]), before);
      assert.equal(space.usedCount + space.freeCount, 0);
    }),
  );
});
