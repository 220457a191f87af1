/**
 * Tests that the address range and the IPAM ring last when hosts keep coming and going.
 *
 * @suite release
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { AllocationState } from '../../../ipam/allocation/allocation-state.ts';
import { findPeersWithSurplus, reserveSize } from '../../../ipam/allocation/blocks.ts';
import { MAX_RING_ENTRIES } from '../../../ipam/peers/message-codec.ts';
import {
  MAX_RING_ENTRY_VERSION,
  RELEASE_VERSION_INCREMENT,
  TAKEOVER_VERSION_INCREMENT,
} from '../../../ipam/ring/ring.ts';
import { cidrToRange, rangeSize } from '../../../ipam/space/address-range.ts';
import { DEFAULT_IPAM_TUNING } from '../../../ipam/tuning.ts';
import { parseIpv4Cidr } from '../../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { searchSize } from '../../support/thoroughness.ts';
import { IpamRig } from '../world/ipam-rig.ts';
import { SeededRandom } from '../world/seeded-random.ts';

const UNIVERSE = '10.32.0.0/12';
const RANGE = cidrToRange(parseIpv4Cidr(UNIVERSE));
const ADMINS = [1, 2] as PeerName[];
const PEAK_WORKERS = 4;
/** Each admin also has two spare subnets, which take up to two entries each. */
const MAX_ENTRIES = 10 * PEAK_WORKERS + 4 * ADMINS.length;

/** Lets workers join, lose power and be reclaimed, and checks the size of the admins' state. */
function churn(workerCount: number, areEphemeral: boolean): void {
  const random = new SeededRandom(1);
  const ephemeralPeers = Array.from({ length: areEphemeral ? workerCount : 0 }, (_, i) => 100 + i);
  const rig = new IpamRig(ADMINS, { universe: UNIVERSE, ephemeralPeers });
  for (const admin of ADMINS) rig.allocate(admin, 'host');
  const workers: PeerName[] = [];
  const reclaim = (worker: PeerName): void => {
    rig.peers.delete(worker);
    rig.introduce();
    const admin = rig.get(random.pick(ADMINS));
    admin.allocator.takeOver(`host${worker}`, { force: false, isDeleted: true }, rig.nowMs);
    rig.drain(admin);
    rig.deliver();
    rig.pass(5_000);
    rig.gossip();
  };
  for (let i = 0; i < workerCount; i++) {
    const worker = (100 + i) as PeerName;
    workers.push(worker);
    rig.add(worker, null);
    rig.introduce();
    // As in the real mesh, the worker receives the current ring when it connects.
    rig.gossip();
    const count = random.chance(0.05) ? 400 : 3;
    for (let j = 0; j < count; j++) rig.allocate(worker, `c${j}`);
    rig.deliver();
    assert.equal(rig.addressesOf(worker).length, count, `worker ${i} lacks addresses`);
    const all = [...rig.peers.keys()].flatMap((host) => rig.addressesOf(host));
    assert.equal(new Set(all).size, all.length, 'an address is in use twice');
    if (workers.length === PEAK_WORKERS)
      reclaim(workers.splice(random.below(PEAK_WORKERS), 1)[0] as PeerName);
    for (const admin of ADMINS) {
      const { allocator, disk } = rig.get(admin);
      const ringEntries = allocator.status(rig.nowMs).entries.length;
      assert.ok(ringEntries <= MAX_ENTRIES, `${ringEntries} entries after ${i} workers`);
      const [gossip] = allocator.completeState().encode();
      assert.ok((gossip?.length ?? Infinity) < 3_000 && JSON.stringify(disk).length < 5_000);
    }
  }
  for (const worker of workers) reclaim(worker);
  const { owners, summary } = rig.get(1).allocator.status(rig.nowMs);
  assert.deepEqual([summary, owners.map(({ peer }) => peer)], ['ready', ADMINS]);
}

test('the ring and the stored state stay small while ephemeral workers come and go', () => {
  churn(searchSize(40, 10_000), true);
});

test('permanent workers get their spare subnets from reclaimed blocks', () => {
  churn(searchSize(40, 400), false);
});

/** Creates the state of a host that shares the range with `seeds`, without any messaging. */
function createDonor(localPeer = 1 as PeerName, seeds = [localPeer]): AllocationState {
  const state = new AllocationState(
    { localPeer, universe: RANGE, tuning: DEFAULT_IPAM_TUNING },
    {
      claims: { blockedRanges: [] },
      unmanagedAddresses: { ranges: [] },
      outbox: { log: () => {} },
      countEvent: () => {},
    },
  );
  state.createRing(seeds);
  return state;
}

for (const [adminCount, heirCount, uses] of [
  [2, 2, [1]],
  [2, 2, [1, 300, 2_000]],
  [3, 1, [1, 1, 1, 300, 2_000]],
  [5, 5, [1, 1, 1, 300, 2_000]],
] as const) {
  test(`the ring is bounded by peak use with ${adminCount} donors, ${heirCount} heirs and workers that use ${uses} addresses`, () => {
    const random = new SeededRandom(1);
    const names = Array.from({ length: adminCount }, (_, i) => (1 + i) as PeerName);
    const admins = names.map((name) => createDonor(name, names));
    for (const admin of admins) admin.allocate({ ident: 'host', watched: false }, RANGE, 12);
    const observer = createDonor(99 as PeerName, names);
    const { ring } = observer;
    let nowMs = 0;
    const change = <T>(name: PeerName, action: (admin: AllocationState) => T): T => {
      const admin = admins[name - 1] as AllocationState;
      admin.installRing(ring.state);
      const result = action(admin);
      nowMs += DEFAULT_IPAM_TUNING.freeCountUpdateIntervalMs;
      admin.updateFreeCounts(nowMs);
      observer.installRing(admin.ring.state);
      return result;
    };
    const ownedBy = (peer: PeerName): number =>
      ring.rangesOf(peer).reduce((sum, range) => sum + rangeSize(range), 0);
    const workers: PeerName[] = [];
    let peakBlocks = 0;
    for (let i = 0; i < searchSize(400, 10_000); i++) {
      const worker = (100 + i) as PeerName;
      workers.push(worker);
      for (const used = random.pick(uses); ownedBy(worker) < used + reserveSize(ring, RANGE);) {
        const donor = findPeersWithSurplus(ring, RANGE, random).all.find(
          (peer) => peer <= adminCount,
        );
        assert.ok(change(donor as PeerName, (admin) => admin.donate(RANGE, worker)));
      }
      const held = workers.reduce((sum, peer) => sum + ownedBy(peer), 0);
      peakBlocks = Math.max(peakBlocks, held / 256);
      const entries = ring.entries.length;
      assert.ok(entries <= peakBlocks + 4 * adminCount, `${entries} entries after ${i} workers`);
      if (workers.length < PEAK_WORKERS) continue;
      const [dead] = workers.splice(random.below(PEAK_WORKERS), 1) as [PeerName];
      const heir = random.pick(names.slice(0, heirCount));
      change(heir, (admin) => admin.transferAll(dead, heir, RELEASE_VERSION_INCREMENT));
    }
  });
}

test("each block doubles a host's space, up to 1,024 addresses at a time", () => {
  const donor = createDonor();
  const sizes = Array.from({ length: 6 }, () =>
    rangeSize(donor.donate(RANGE, 2 as PeerName) ?? RANGE),
  );
  assert.deepEqual(sizes, [256, 256, 512, 1024, 1024, 1024]);
});

test('an entry is no longer donated once takeovers have nearly exhausted its version', () => {
  const donor = createDonor();
  for (let i = 0; i < 20_000; i++) {
    const worker = (100 + i) as PeerName;
    assert.equal(rangeSize(donor.donate(RANGE, worker) ?? RANGE), 256);
    donor.transferAll(worker, 1 as PeerName, TAKEOVER_VERSION_INCREMENT);
  }
  assert.ok(donor.ring.entries.every(({ version }) => version < MAX_RING_ENTRY_VERSION));
  assert.ok(donor.ring.entries.length < 10);
});

test('thousands of hosts with 110 pods each fit into the default range and the ring', () => {
  const donor = createDonor();
  const hosts = searchSize(1_200, 5_000);
  for (let i = 0; i < hosts; i++) {
    for (let owned = 0; owned < 111 + reserveSize(donor.ring, RANGE);) {
      const block = donor.donate(RANGE, (100 + i) as PeerName);
      assert.ok(block !== null, `no space is left for host ${i}`);
      owned += rangeSize(block);
    }
  }
  assert.ok(donor.ring.entries.length < Math.min(3 * hosts, MAX_RING_ENTRIES / 4));
});
