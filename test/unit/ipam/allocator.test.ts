/**
 * Tests the allocator, including fixes for the Weave Net 2 bugs listed in spec/weave-net-2/ipam.md
 * section 20.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { AllocationState } from '../../../ipam/allocation/allocation-state.ts';
import { encodeIpamUnicast } from '../../../ipam/peers/message-codec.ts';
import { MAX_UNMANAGED_ADDRESSES } from '../../../ipam/space/unmanaged-addresses.ts';
import { DEFAULT_IPAM_TUNING } from '../../../ipam/tuning.ts';
import type { Mac } from '../../../lib/core/mac.ts';
import { type Ipv4, parseIpv4, parseIpv4Cidr } from '../../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { IpamRig } from '../../sim/world/ipam-rig.ts';
import { ipamCheckLines } from '../../support/ipam-advice.ts';

const SECOND = 1000;

test('an address claimed before the IPAM ring exists stays reserved after the ring is created', () => {
  const rig = new IpamRig([1, 2], { init: { mode: 'consensus', peers: 2 } });
  assert.equal(rig.resultOf(1, rig.claim(1, 'c1', '10.0.0.1', true)), 'granted');
  rig.pass(20 * SECOND);
  assert.equal(rig.allocate(1, 'c2'), '10.0.0.2');
  assert.deepEqual(rig.addressesOf(1), ['10.0.0.1', '10.0.0.2']);
  assert.equal(rig.get(1).allocator.status(rig.nowMs).stranded.length, 0);
});

test('an address found in use at startup is released when its workload is removed', () => {
  const rig = new IpamRig([1]);
  const cidr = parseIpv4Cidr('10.0.0.9/24');
  const peer = rig.add(1, null, [{ ident: 'c9', cidr, watched: true }]);
  assert.deepEqual(rig.addressesOf(1), ['10.0.0.9']);
  peer.allocator.handleWorkloadRemoved('c9', rig.nowMs);
  assert.deepEqual(rig.addressesOf(1), []);
});

test('removing a workload releases all its addresses, including those not marked for automatic release', () => {
  const rig = new IpamRig([1]);
  rig.allocate(1, 'c1');
  const subnet = parseIpv4Cidr('10.0.0.128/25');
  const { allocator } = rig.get(1);
  allocator.allocate({ ident: 'c1', subnet, watched: false }, rig.nowMs);
  allocator.handleWorkloadRemoved('c1', rig.nowMs);
  assert.deepEqual(rig.addressesOf(1), []);
});

test('an allocation uses an avoided range only when the rest of the subnet is full', () => {
  const rig = new IpamRig([1]);
  const { allocator } = rig.get(1);
  const subnet = parseIpv4Cidr('10.0.0.0/29');
  const avoided = ['10.0.0.0/30', '10.0.0.4/31'].map(parseIpv4Cidr);
  allocator.allocate({ ident: 'c1', subnet, avoided, watched: false }, rig.nowMs);
  assert.deepEqual(rig.addressesOf(1), ['10.0.0.6']);
  allocator.allocate({ ident: 'c2', subnet, avoided, watched: false }, rig.nowMs);
  assert.deepEqual(rig.addressesOf(1).sort(), ['10.0.0.1', '10.0.0.6']);
});

test('a pending address claim is not affected when an unrelated peer refuses to donate addresses', () => {
  const rig = new IpamRig([1, 2, 3]);
  const id = rig.claim(1, 'c1', '10.0.0.200');
  const range = { start: parseIpv4('10.0.0.0'), end: parseIpv4('10.0.0.0') + 256 };
  const payload = encodeIpamUnicast({ type: 'denied', range });
  rig.get(1).allocator.onGossipUnicast(payload, rig.get(2).name, rig.nowMs);
  rig.drain(rig.get(1));
  assert.equal(rig.resultOf(1, id), null);
  rig.deliver();
  assert.equal(rig.resultOf(1, id), 'granted');
});

test('empty or unrecognised IPAM messages are counted and ignored', () => {
  const { allocator, name } = new IpamRig([1]).get(1);
  allocator.onGossipUnicast(new Uint8Array(), name, 0);
  allocator.onGossipUnicast(Uint8Array.of(99, 1), name, 0);
  assert.equal(allocator.counters['ipam-unicasts-unknown'], 2);
});

test('the allocation range may end at 255.255.255.255', () => {
  const rig = new IpamRig([1], { universe: '255.255.255.248/29' });
  const addresses = ['a', 'b', 'c', 'd', 'e', 'f'].map((ident) => rig.allocate(1, ident));
  assert.equal(addresses.at(-1), '255.255.255.254');
  assert.equal(rig.allocate(1, 'g'), null);
});

test('a cancelled allocation fails immediately, even while waiting for consensus', () => {
  const rig = new IpamRig([1], { init: { mode: 'consensus', peers: 3 } });
  const { allocator } = rig.get(1);
  const request = { ident: 'c1', subnet: null, watched: true };
  const id = allocator.allocate(request, rig.nowMs);
  allocator.cancel(id, rig.nowMs);
  rig.drain(rig.get(1));
  const text = 'Allocate request for c1 cancelled';
  const expected = { status: 'failed', code: 'ipam-cancelled', text };
  assert.deepEqual(rig.get(1).results.get(id), expected);
  assert.equal(allocator.status(rig.nowMs).pendingAllocates.length, 0);
});

test('an allocation result reports whether the address was newly allocated', () => {
  const rig = new IpamRig([1]);
  const { allocator } = rig.get(1);
  const request = { ident: 'c1', subnet: null, watched: true };
  const ids = [allocator.allocate(request, 0), allocator.allocate(request, 0)];
  rig.drain(rig.get(1));
  const fresh = ids.map((id) => {
    const result = rig.get(1).results.get(id);
    return result?.status === 'granted' && result.request === 'allocate' && result.fresh;
  });
  assert.deepEqual(fresh, [true, false]);
});

test('an IP allocation succeeds even if the first peers that are asked have no free addresses', () => {
  const rig = new IpamRig([1, 2, 3, 4], { universe: '10.0.0.0/28' });
  for (const name of [2, 3]) {
    for (let i = 0; i < 4; i++) rig.allocate(name, `${name}-${i}`);
  }
  // Drop the gossip, so that peer 1 does not know that peers 2 and 3 are out of addresses.
  rig.sent.length = 0;
  for (let i = 0; i < 3; i++) assert.notEqual(rig.allocate(1, `1-${i}`), null);
  const { allocator } = rig.get(1);
  const id = allocator.allocate({ ident: 'last', subnet: null, watched: true }, rig.nowMs);
  rig.drain(rig.get(1));
  rig.deliver();
  assert.match(`${rig.resultOf(1, id)}`, /^10\.0\.0\./);
});

test('a peer does not donate a range that contains only the network or broadcast address', () => {
  const rig = new IpamRig([1, 2], { universe: '10.0.0.0/29' });
  for (let i = 0; i < 3; i++) rig.allocate(2, `2-${i}`);
  for (let i = 0; i < 3; i++) rig.allocate(1, `1-${i}`);
  rig.gossip();
  assert.equal(rig.allocate(1, 'one more'), null);
  rig.deliver();
  assert.deepEqual(rig.ringOf(1), ['10.0.0.0 1', '10.0.0.4 2']);
});

test('claiming several adjacent addresses from another peer needs only one range transfer', () => {
  const rig = new IpamRig([1, 2]);
  for (let last = 192; last < 200; last++) {
    const id = rig.claim(1, `c${last}`, `10.0.0.${last}`);
    rig.deliver();
    assert.equal(rig.resultOf(1, id), 'granted');
  }
  assert.equal(rig.ringOf(1).length, 4);
});

test('the IPAM ring and the allocated addresses are saved together and restored after a restart', () => {
  const rig = new IpamRig([1]);
  rig.allocate(1, 'c1');
  const disk = rig.get(1).disk;
  assert.equal(disk?.owned.length, 1);
  assert.equal(disk?.ring.entries.length, 1);
  const again = rig.add(1, disk);
  assert.deepEqual(rig.addressesOf(1), ['10.0.0.1']);
  assert.equal(again.allocator.status(rig.nowMs).activeAddresses, 1);
});

test('persisted IPAM state for a different peer name or range is neither used nor overwritten', () => {
  const disk = new IpamRig([1]).get(1).disk;
  const start = (universe: string, name: number) => {
    const rig = new IpamRig([], { universe, init: { mode: 'observer' } });
    const peer = rig.add(name, disk);
    return [peer.allocator.status(0).entries.length, peer.disk];
  };
  assert.deepEqual(start('10.0.0.0/24', 2), [0, disk]);
  assert.deepEqual(start('10.0.0.0/23', 1), [0, disk]);
});

test('a Paxos acceptor remembers its identity and its promised proposal across a restart', () => {
  const rig = new IpamRig([1, 2], { init: { mode: 'consensus', peers: 3 } });
  rig.allocate(1, 'c1');
  const [proposal] = rig.sent.splice(0);
  const voter = rig.get(2);
  voter.allocator.onGossipBroadcast(proposal?.payload as Uint8Array, rig.get(1).name, rig.nowMs);
  rig.drain(voter);
  rig.sent.length = 0;
  const { disk } = voter;
  assert.equal(typeof disk?.vote, 'string');
  rig.add(2, disk);
  rig.gossip();
  assert.equal(rig.get(1).allocator.status(rig.nowMs).vote, null);
  const nodes = rig.ringOf(1).length;
  assert.equal(nodes, 2);
});

test('a request to initialise the IPAM ring completes as soon as the ring exists', () => {
  const rig = new IpamRig([1], { init: { mode: 'consensus', peers: 1 } });
  const id = rig.get(1).allocator.prime(rig.nowMs);
  rig.drain(rig.get(1));
  assert.equal(rig.resultOf(1, id), 'granted');
});

test('a released address is given to an allocation request that is waiting for one', () => {
  const rig = new IpamRig([1], { universe: '10.0.0.0/30' });
  assert.equal(rig.allocate(1, 'a'), '10.0.0.1');
  rig.allocate(1, 'b');
  const { allocator } = rig.get(1);
  const id = allocator.allocate({ ident: 'c', subnet: null, watched: true }, rig.nowMs);
  rig.free(1, 'a', '10.0.0.1');
  assert.equal(rig.resultOf(1, id), '10.0.0.1');
});

test('allocating many addresses increments the ring version only occasionally', () => {
  const rig = new IpamRig([1]);
  const version = (): number => rig.get(1).allocator.status(rig.nowMs).entries[0]?.version ?? -1;
  const before = version();
  for (let i = 0; i < 50; i++) rig.allocate(1, `c${i}`);
  assert.ok(version() <= before + 1);
  rig.pass(60 * SECOND);
  assert.ok(version() <= before + 3);
});

test('an address claimed while the owner of its range is unreachable is reported as a duplicate if that owner also uses it', () => {
  const rig = new IpamRig([1, 2]);
  assert.equal(rig.allocate(2, 'd1'), '10.0.0.128');
  rig.down.add(rig.get(2).name);
  assert.equal(rig.resultOf(1, rig.claim(1, 'c1', '10.0.0.128', true)), 'granted');
  rig.down.clear();
  rig.pass(10 * SECOND);
  const { allocator } = rig.get(1);
  assert.equal(allocator.status(rig.nowMs).duplicates.length, 1);
  assert.match(
    ipamCheckLines(allocator, rig.nowMs).join(),
    /10\.0\.0\.128 is in use twice: here by c1, and at .*host2.* by d1/,
  );
  rig.free(2, 'd1', '10.0.0.128');
  rig.pass(120 * SECOND);
  assert.equal(allocator.status(rig.nowMs).stranded.length, 0);
});

test('a lost Paxos proposal is retransmitted within one second', () => {
  const rig = new IpamRig([1, 2, 3], { init: { mode: 'consensus', peers: 3 } });
  assert.equal(rig.allocate(1, 'a'), null);
  // Drop the proposal, as if the other peers had not joined the mesh yet.
  rig.sent.length = 0;
  rig.pass(200);
  assert.deepEqual(rig.ringOf(1), []);
  rig.pass(600);
  const owners = new Set(rig.ringOf(1).map((entry) => entry.split(' ')[1]));
  assert.ok(owners.has('1') && owners.size >= 2, [...owners].join());
});

test('a peer that only queries for an existing IPAM ring does not count towards the Paxos quorum', () => {
  const rig = new IpamRig([1], { init: { mode: 'consensus', peers: 1 } });
  const { allocator } = rig.get(1);
  const question = { nowSeconds: 0n, nicknames: new Map(), paxos: [], ring: null, v3: null };
  const payload = encodeIpamUnicast({ type: 'ring-update', state: question });
  for (const peer of [7, 8]) allocator.onGossipUnicast(payload, peer as PeerName, rig.nowMs);
  rig.allocate(1, 'c1');
  assert.deepEqual(rig.ringOf(1), ['10.0.0.0 1'], 'a quorum of one is enough');
});

test('a pending allocation is cancelled when its container dies', () => {
  const rig = new IpamRig([1], { universe: '10.0.0.0/30' });
  rig.allocate(1, 'a');
  rig.allocate(1, 'b');
  assert.equal(rig.allocate(1, 'waiting'), null);
  const { allocator } = rig.get(1);
  allocator.cancelRequestsFor('waiting', rig.nowMs);
  rig.free(1, 'a', '10.0.0.1');
  assert.deepEqual(rig.addressesOf(1), ['10.0.0.2']);
});

test("a claim for a Docker container's fixed address advises removing that container", () => {
  const rig = new IpamRig([1, 2]);
  rig.claim(1, '_', '10.9.9.9');
  rig.deliver();
  const second = rig.claim(2, '_', '10.9.9.9');
  rig.deliver();
  assert.match(
    JSON.stringify(rig.get(2).results.get(second)),
    /at host1; remove the container.*stopped"/,
  );
});

test('claiming a static address outside the allocation range fails if another host has it, and the error names the owner', () => {
  const rig = new IpamRig([1, 2]);
  const first = rig.claim(1, 'c1', '10.9.9.9');
  rig.deliver();
  assert.equal(rig.resultOf(1, first), 'granted');
  const second = rig.claim(2, 'c2', '10.9.9.9');
  assert.equal(rig.resultOf(2, second), null);
  rig.deliver();
  const result = rig.get(2).results.get(second);
  assert.deepEqual(result, {
    status: 'failed',
    code: 'ipam-address-in-use',
    text:
      'address 10.9.9.9/24 already in use at host1 by c1; ' +
      'detach it there first, or set the anycast option on both workloads to share it',
  });
  // After the first host releases the address, the second host can claim it.
  rig.free(1, 'c1', '10.9.9.9');
  const third = rig.claim(2, 'c2', '10.9.9.9');
  rig.deliver();
  assert.equal(rig.resultOf(2, third), 'granted');
});

test('only one host wins when several claim the same static address concurrently', () => {
  const rig = new IpamRig([1, 2, 3]);
  const ids = [1, 2, 3].map((name) => rig.claim(name, `c${name}`, '10.9.9.9'));
  rig.deliver();
  const results = ids.map((id, i) => rig.resultOf(i + 1, id));
  assert.deepEqual(results, ['granted', 'ipam-address-in-use', 'ipam-address-in-use']);
});

test('claiming a static address fails if an unresponsive host was last known to be using it', () => {
  const rig = new IpamRig([1]);
  rig.add(2, null, [{ ident: 'theirs', cidr: parseIpv4Cidr('10.9.9.9/24'), watched: true }]);
  rig.introduce();
  rig.pass(20 * SECOND);
  const id = rig.claim(1, 'ours', '10.9.9.9');
  rig.pass(15 * SECOND, false);
  assert.equal(rig.resultOf(1, id), 'ipam-address-in-use');
});

test('a static address claimed on both sides of a partition is reported as a duplicate after it heals', () => {
  const rig = new IpamRig([1, 2]);
  rig.down.add(rig.get(2).name);
  rig.introduce();
  const first = rig.claim(1, 'c1', '10.9.9.9');
  rig.pass(15 * SECOND);
  assert.equal(rig.resultOf(1, first), 'granted');
  rig.down.clear();
  rig.down.add(rig.get(1).name);
  rig.get(2).allocator.handlePeersChanged(rig.nowMs);
  const second = rig.claim(2, 'c2', '10.9.9.9');
  rig.pass(15 * SECOND);
  assert.equal(rig.resultOf(2, second), 'granted');
  rig.down.clear();
  rig.introduce();
  rig.pass(10 * SECOND);
  const seen = [1, 2].map((name) => rig.get(name).allocator.status(rig.nowMs).duplicates);
  assert.deepEqual(
    seen.map((list) => list.map(({ ident, peer, peerIdent }) => `${ident} ${peer} ${peerIdent}`)),
    [['c1 2 c2'], ['c2 1 c1']],
  );
  assert.match(
    rig.get(1).allocator.status(rig.nowMs).summary,
    /^addresses conflict with host2: 10\.9\.9\.9 in use twice/,
  );
  rig.free(2, 'c2', '10.9.9.9');
  rig.pass(20 * SECOND);
  assert.equal(rig.get(1).allocator.status(rig.nowMs).summary, 'ready');
});

test('a pending claim for a static address fails if another host turns out to own it when a partition heals', () => {
  const rig = new IpamRig([1, 2]);
  rig.down.add(rig.get(2).name);
  rig.introduce();
  const first = rig.claim(1, 'c1', '10.9.9.9');
  rig.pass(3 * SECOND);
  rig.down.clear();
  rig.down.add(rig.get(1).name);
  rig.get(2).allocator.handlePeersChanged(rig.nowMs);
  const second = rig.claim(2, 'c2', '10.9.9.9');
  rig.pass(3 * SECOND);
  assert.deepEqual([rig.resultOf(1, first), rig.resultOf(2, second)], [null, 'granted']);
  rig.down.clear();
  rig.introduce();
  rig.pass(SECOND);
  assert.equal(rig.resultOf(1, first), 'ipam-address-in-use');
  for (const name of [1, 2]) {
    assert.deepEqual(rig.get(name).allocator.status(rig.nowMs).duplicates, []);
  }
});

test('two hosts can share an anycast address without a conflict warning', () => {
  const rig = new IpamRig([1, 2]);
  const cidr = { address: parseIpv4('10.9.9.9'), prefixLength: 24 };
  const claim = (name: number, ident: string, address = cidr): string | null => {
    const { allocator } = rig.get(name);
    const request = { ident, cidr: address, watched: true, optimistic: true, anycast: true };
    const id = allocator.claim(request, rig.nowMs);
    rig.drain(rig.get(name));
    rig.deliver();
    return rig.resultOf(name, id);
  };
  rig.claim(1, 'c1', '10.9.9.9');
  rig.deliver();
  assert.equal(claim(2, 'c2'), 'granted');
  const inside = { address: parseIpv4('10.0.0.9'), prefixLength: 24 };
  assert.equal(claim(2, 'c2', inside), 'ipam-anycast-in-range');
  rig.pass(1000);
  rig.add(2, rig.get(2).disk);
  rig.introduce();
  rig.pass(30_000);
  assert.deepEqual(rig.addressesOf(2), ['10.9.9.9']);
  for (const name of [1, 2])
    assert.deepEqual(ipamCheckLines(rig.get(name).allocator, rig.nowMs), []);
});

test('an address used by an unmanaged device is reported and temporarily excluded from allocation', () => {
  const rig = new IpamRig([1]);
  const { allocator } = rig.get(1);
  const mac = 0x0a0b0c0d0e0f as Mac;
  assert.ok(allocator.recordUnmanaged({ address: parseIpv4('10.0.0.1'), mac }, rig.nowMs));
  assert.equal(rig.allocate(1, 'a'), '10.0.0.2');
  const text = ipamCheckLines(allocator, rig.nowMs).join();
  assert.match(
    text,
    /10\.0\.0\.1 is excluded from allocation: .* MAC 0a:0b:0c:0d:0e:0f is using it/,
  );
  assert.equal(allocator.status(rig.nowMs).conflict, null);
  // If the address has already been allocated, it is reported as a conflict.
  assert.ok(allocator.recordUnmanaged({ address: parseIpv4('10.0.0.2'), mac }, rig.nowMs));
  const { conflict, duplicates } = allocator.status(rig.nowMs);
  assert.equal(conflict, 'addresses conflict with an unknown host: 10.0.0.2 in use twice');
  assert.equal(duplicates[0]?.peerIdent, 'MAC 0a:0b:0c:0d:0e:0f');
  rig.pass(11 * 60_000);
  assert.deepEqual(ipamCheckLines(allocator, rig.nowMs), []);
  assert.equal(rig.allocate(1, 'b'), '10.0.0.1');
  // The number of exclusions is capped, in case a device answers ARP requests for every address.
  let accepted = 0;
  for (let i = 0; i < 2 * MAX_UNMANAGED_ADDRESSES; i++) {
    const address = (parseIpv4('10.1.0.0') + i) as Ipv4;
    if (allocator.recordUnmanaged({ address, mac }, rig.nowMs)) accepted++;
  }
  assert.equal(accepted, MAX_UNMANAGED_ADDRESSES);
});

test('a pending address claim fails if a newly connected peer is using the address', () => {
  const rig = new IpamRig([1]);
  rig.add(2, null, [{ ident: 'theirs', cidr: parseIpv4Cidr('10.0.0.9/24'), watched: true }]);
  const owner = rig.get(1);
  owner.allocator.handlePeersChanged(rig.nowMs);
  rig.drain(owner);
  const id = rig.claim(1, 'ours', '10.0.0.9');
  assert.equal(rig.resultOf(1, id), null);
  rig.pass(20 * SECOND);
  assert.equal(rig.resultOf(1, id), 'ipam-owned-by-peer');
});

test('a repeated request that turns on automatic release is saved to disk', () => {
  const rig = new IpamRig([1]);
  const peer = rig.get(1);
  for (const ident of ['allocated', 'claimed']) {
    peer.allocator.allocate({ ident, subnet: null, watched: false }, rig.nowMs);
  }
  rig.drain(peer);
  const watchedOnDisk = () => peer.disk?.owned.map(({ watched }) => watched);
  rig.allocate(1, 'allocated');
  assert.deepEqual(watchedOnDisk(), [true, false]);
  rig.claim(1, 'claimed', '10.0.0.2');
  assert.deepEqual(watchedOnDisk(), [true, true]);
});

test('the block that is donated with a specific address excludes disputed addresses', () => {
  const localPeer = 1 as PeerName;
  const state = new AllocationState(
    { localPeer, universe: { start: 0, end: 4096 }, tuning: DEFAULT_IPAM_TUNING },
    {
      claims: { blockedRanges: [] },
      unmanagedAddresses: { ranges: [] },
      outbox: { log() {} },
      countEvent() {},
    },
  );
  state.createRing([localPeer]);
  const ours = { token: 0 as Ipv4, peer: localPeer, version: 0, free: 0 };
  const theirs = { ...ours, token: 40 as Ipv4, peer: 3 as PeerName };
  state.conflicts.recordConflict(
    { kind: 'inside', start: 40, end: 4096, ours, theirs, text: '' },
    '',
    0,
  );
  assert.deepEqual(state.donate({ start: 35, end: 36 }, 2 as PeerName), { start: 32, end: 40 });
});

test('weave ipam check does not blame an owner for a claim that no other peer owns', () => {
  const rig = new IpamRig([1, 2]);
  const { allocator } = rig.get(1);
  allocator.handleStall(rig.nowMs, true);
  for (const address of ['10.0.0.5', '192.168.7.5']) rig.claim(1, 'c1', address);
  const lines = ipamCheckLines(allocator, rig.nowMs).filter((line) => line.includes('the claim'));
  assert.equal(lines.length, 2);
  assert.doesNotMatch(lines.join(), /its owner/);
});

test('a repeated or refused claim does not clear the report of a duplicate address', () => {
  const rig = new IpamRig([1]);
  const { allocator } = rig.get(1);
  const address = rig.allocate(1, 'a') ?? assert.fail();
  const mac = 0x0a0b0c0d0e0f as Mac;
  allocator.recordUnmanaged({ address: parseIpv4(address), mac }, rig.nowMs);
  assert.equal(rig.resultOf(1, rig.claim(1, 'a', address)), 'granted');
  assert.equal(rig.resultOf(1, rig.claim(1, 'b', address)), 'ipam-address-in-use');
  assert.equal(allocator.status(rig.nowMs).duplicates.length, 1);
});

test('a leaving peer does not ask a legacy successor to return its addresses', () => {
  const rig = new IpamRig([1, 2], { legacyPeers: [1] });
  rig.gossip();
  rig.pass(20 * SECOND);
  assert.equal(rig.allocate(2, 'a'), '10.0.0.128');
  rig.get(2).allocator.leave(rig.nowMs);
  rig.drain(rig.get(2));
  rig.deliver();
  rig.pass(30 * SECOND);
  assert.deepEqual(rig.ringOf(1), ['10.0.0.0 1', '10.0.0.128 1']);
});
