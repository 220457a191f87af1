/**
 * Tests automatic IPAM recovery from conflicts, dead peers and returning peers. Weave Net 2 needs
 * manual intervention for these.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { RingEntry } from '../../../ipam/allocator-types.ts';
import {
  decodeIpamState,
  encodeIpamState,
  encodeIpamUnicast,
  MAX_RING_ENTRIES,
} from '../../../ipam/peers/message-codec.ts';
import { MAX_RING_ENTRY_VERSION } from '../../../ipam/ring/ring.ts';
import { type Ipv4, parseIpv4, parseIpv4Cidr } from '../../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { HostKeys } from '../../sim/world/host-keys.ts';
import { IpamRig } from '../../sim/world/ipam-rig.ts';
import { ipamCheckLines } from '../../support/ipam-advice.ts';

const SECOND = 1000;
const MINUTE = 60 * SECOND;

/**
 * Creates two peers that both own and use the upper half of the range, because peer 1 took over
 * peer 2's range while peer 2 was unreachable.
 */
function takeOverWhileUnreachable(originals: readonly number[] = []): IpamRig {
  const rig = new IpamRig([1, 2], { legacyPeers: originals });
  assert.equal(rig.allocate(2, 'd1'), '10.0.0.128');
  rig.allocate(2, 'd2');
  rig.gossip();
  rig.down.add(rig.get(2).name);
  const { allocator } = rig.get(1);
  allocator.takeOver('host2', { force: false, isDeleted: true }, rig.nowMs);
  rig.drain(rig.get(1));
  rig.sent.length = 0;
  assert.deepEqual(rig.ringOf(1), ['10.0.0.0 1', '10.0.0.128 1']);
  // Peer 1 claims an address that peer 2 is using. The claim succeeds once the wait for peer 2
  // times out.
  const id = rig.claim(1, 'c1', '10.0.0.128');
  rig.pass(15 * SECOND, false);
  rig.sent.length = 0;
  assert.equal(rig.resultOf(1, id), 'granted');
  rig.down.clear();
  return rig;
}

for (const originals of [[], [1]]) {
  const by = originals.length > 0 ? 'by a legacy peer ' : '';
  test(`a peer whose IP range was taken over ${by}gives up the range but requests the addresses that it still uses`, () => {
    const rig = takeOverWhileUnreachable(originals);
    rig.gossip();
    rig.pass(20 * SECOND);
    const { allocator } = rig.get(2);
    assert.equal(allocator.status(rig.nowMs).conflicts.length, 0);
    assert.deepEqual(rig.ringOf(2), rig.ringOf(1));
    // One of its two addresses is returned to it. The other is reported as a duplicate.
    const { stranded, duplicates } = allocator.status(rig.nowMs);
    assert.deepEqual(
      stranded.map(({ ident }) => ident),
      ['d1'],
    );
    assert.deepEqual(
      duplicates.map(({ ident, peer }) => [ident, peer]),
      [['d1', 1]],
    );
    assert.equal(allocator.counters['ipam-conflicts-resolved'], 1);
  });
}

test('no addresses are allocated from a range that both this host and a legacy peer claim to own', () => {
  const rig = new IpamRig([1, 2], { legacyPeers: [1] });
  rig.gossip();
  rig.claim(2, 'd1', '10.0.0.200');
  const { allocator } = rig.get(2);
  const state = decodeIpamState([...allocator.completeState().encode()][0] as Uint8Array);
  const { ring } = state;
  assert.ok(ring);
  const token = parseIpv4('10.0.0.192');
  const halved = ring.entries.map((entry) => ({ ...entry, free: Math.min(entry.free, 64) }));
  const claimed = { token, peer: rig.get(1).name, version: 0, free: 64 };
  const theirs = { ...ring, peer: rig.get(1).name, entries: [...halved, claimed] };
  const payload = encodeIpamState({ ...state, ring: theirs, v3: null });
  allocator.onGossip(payload, rig.get(1).name, rig.nowMs);
  rig.drain(rig.get(2));
  assert.equal(allocator.status(rig.nowMs).conflicts.length, 1);
  assert.deepEqual(rig.ringOf(2), ['10.0.0.0 1', '10.0.0.128 2']);
  assert.match(ipamCheckLines(allocator, rig.nowMs).join(' '), /disputed .*runs Weave Net 2/);
  assert.equal(rig.allocate(2, 'waits'), null, 'allocation waits until the ranges are reconfirmed');
  rig.gossip();
  for (let n = 0; n < 80; n++) rig.allocate(2, `many${n}`);
  assert.ok(rig.addressesOf(2).length > 60);
  const disputed = rig.addressesOf(2).filter((address) => parseIpv4(address) >= token);
  assert.deepEqual(disputed, ['10.0.0.200']);
  assert.equal(allocator.counters['ipam-conflicts-quarantined'], 1);
  assert.equal(rig.resultOf(2, rig.claim(2, 'fixed', '10.0.0.250')), 'ipam-not-free');
  // An address that is already on an interface must still be recorded.
  assert.equal(rig.resultOf(2, rig.claim(2, 'found', '10.0.0.251', true)), 'granted');
});

test('an IPAM ring for a different allocation range is rejected without closing the connection', () => {
  const left = new IpamRig([1]);
  const wide = new IpamRig([2], { universe: '10.0.0.0/23' });
  const [other] = wide.get(2).allocator.completeState().encode();
  const { allocator } = left.get(1);
  assert.equal(allocator.onGossip(other as Uint8Array, wide.get(2).name, 6), null);
  assert.equal(allocator.counters['ipam-rings-refused'], 1);
  assert.match(ipamCheckLines(allocator, 6).join(), /Incompatible IP allocation ranges/);
  assert.match(allocator.status(6).summary, /^addresses conflict with host2: /);
  assert.deepEqual(left.ringOf(1), ['10.0.0.0 1']);
});

test('an IP range can be taken over even if its ring entry has the maximum version number', () => {
  const rig = new IpamRig([1, 2, 3]);
  const state = decodeIpamState(
    [...rig.get(1).allocator.completeState().encode()][0] as Uint8Array,
  );
  const { ring } = state;
  assert.ok(ring);
  const entries = ring.entries.map((entry) =>
    entry.peer === 1 ? { ...entry, version: 2 ** 32 - 1 } : entry,
  );
  const payload = encodeIpamState({ ...state, ring: { ...ring, entries } });
  for (const peer of [2, 3]) {
    rig.get(peer).allocator.onGossip(payload, rig.get(1).name, rig.nowMs);
    rig.drain(rig.get(peer));
  }
  rig.down.add(rig.get(1).name);
  rig.introduce();
  rig.get(3).allocator.takeOver('host1', { force: true, isDeleted: true }, rig.nowMs);
  rig.drain(rig.get(3));
  rig.deliver();
  rig.gossip();
  for (const peer of [2, 3]) {
    assert.ok(
      !rig.ringOf(peer).some((line) => line.endsWith(' 1')),
      `${peer}: ${rig.ringOf(peer)}`,
    );
  }
});

test('an IPAM ring with the maximum number of entries is reported and not split further', () => {
  const rig = new IpamRig([1, 2], { universe: '10.0.0.0/8' });
  const { allocator } = rig.get(1);
  const state = decodeIpamState([...allocator.completeState().encode()][0] as Uint8Array);
  const { ring } = state;
  assert.ok(ring);
  const upper = ring.entries.find(({ peer }) => peer === 2)?.token ?? assert.fail();
  const entries = [
    ...ring.entries.filter(({ token }) => token < upper),
    ...Array.from({ length: MAX_RING_ENTRIES - 1 }, (_, i) => {
      return { token: (upper + i) as Ipv4, peer: rig.get(2).name, version: 9, free: 0 };
    }),
  ];
  const payload = encodeIpamState({ ...state, ring: { ...ring, peer: rig.get(2).name, entries } });
  allocator.onGossip(payload, rig.get(2).name, rig.nowMs);
  const wanted = encodeIpamUnicast({ type: 'space-request', range: ring });
  allocator.onGossipUnicast(wanted, rig.get(2).name, rig.nowMs);
  const [own] = allocator.completeState().encode();
  assert.equal(decodeIpamState(own as Uint8Array).ring?.entries.length, MAX_RING_ENTRIES);
  assert.match(ipamCheckLines(allocator, rig.nowMs).join(), /split into 65536 parts/);
});

test('the address ranges of a reachable peer cannot be taken over, even if the takeover is forced', () => {
  const rig = new IpamRig([1, 2]);
  const { allocator } = rig.get(1);
  const ids = [
    allocator.takeOver('host2', { force: false, isDeleted: true }, rig.nowMs),
    allocator.takeOver('00:00:00:00:00:02', { force: true, isDeleted: true }, rig.nowMs),
  ];
  rig.drain(rig.get(1));
  for (const id of ids) assert.equal(rig.resultOf(1, id), 'ipam-take-over-refused');
});

test("when two hosts try to take over the same peer's address ranges concurrently, only one succeeds", () => {
  const rig = new IpamRig([1, 2, 3, 4]);
  rig.gossip();
  rig.down.add(rig.get(4).name);
  rig.introduce();
  const ids = [2, 3].map((name) => {
    const id = rig
      .get(name)
      .allocator.takeOver('host4', { force: false, isDeleted: true }, rig.nowMs);
    rig.drain(rig.get(name));
    return id;
  });
  rig.deliver();
  const outcomes = [rig.resultOf(2, ids[0] as number), rig.resultOf(3, ids[1] as number)];
  assert.deepEqual(outcomes.sort(), ['granted', 'ipam-take-over-refused']);
  assert.deepEqual(rig.ringOf(2), rig.ringOf(3));
  assert.ok(!rig.ringOf(1).some((line) => line.endsWith(' 4')));
});

test("if a host crashes while taking over a peer's IP ranges, other takeovers are blocked for 30 seconds", () => {
  const rig = new IpamRig([1, 2, 3, 4]);
  rig.gossip();
  rig.down.add(rig.get(4).name);
  rig.introduce();
  const takeOver = (name: number): number => {
    const peer = rig.get(name);
    const id = peer.allocator.takeOver('host4', { force: true, isDeleted: true }, rig.nowMs);
    rig.drain(peer);
    return id;
  };
  takeOver(2);
  for (const { from, to, payload } of rig.sent.splice(0)) {
    if (to !== null) rig.get(to).allocator.onGossipUnicast(payload, from, rig.nowMs);
  }
  rig.down.add(rig.get(2).name);
  rig.introduce();
  const outcomes = [25, 10].map((seconds) => {
    rig.pass(seconds * SECOND);
    const id = takeOver(3);
    rig.deliver();
    return rig.resultOf(3, id);
  });
  assert.deepEqual(outcomes, ['ipam-take-over-refused', 'granted']);
});

test("a host that uses an address from a legacy peer's range asks that peer for the address once a minute", () => {
  const rig = new IpamRig([1, 2], { legacyPeers: [1] });
  assert.equal(rig.allocate(1, 'theirs'), '10.0.0.1');
  rig.gossip();
  rig.add(2, rig.get(2).disk, [
    { ident: 'ours', cidr: parseIpv4Cidr('10.0.0.1/24'), watched: true },
  ]);
  rig.introduce();
  rig.gossip();
  rig.pass(MINUTE);
  rig.pass(5 * MINUTE, false);
  assert.equal(rig.sent.filter(({ from, to }) => from === 2 && to === 1).length, 5);
});

test("a peer that was not told about the takeover of a dead peer's IP ranges does not undo it", () => {
  const rig = new IpamRig([1, 2, 3, 4], { keys: new HostKeys() });
  rig.gossip();
  rig.pass(MINUTE);
  rig.down.add(rig.get(4).name);
  rig.introduce();
  rig.down.add(rig.get(3).name);
  rig.introduce();
  rig.pass(10 * MINUTE);
  rig.get(1).allocator.takeOver('host4', { force: true, isDeleted: true }, rig.nowMs);
  rig.drain(rig.get(1));
  rig.deliver();
  rig.down.delete(rig.get(3).name);
  rig.introduce();
  rig.gossip();
  rig.pass(10 * SECOND);
  const ring = ['10.0.0.0 1', '10.0.0.64 2', '10.0.0.128 3', '10.0.0.192 1'];
  for (const name of [1, 2, 3]) assert.deepEqual(rig.ringOf(name), ring, `at host${name}`);
});

test('a peer that returns after its IP ranges were taken over can allocate addresses again within seconds', () => {
  const rig = new IpamRig([1, 2, 3]);
  assert.ok(rig.allocate(3, 'before') !== null);
  rig.gossip();
  const { name, allocator } = rig.get(3);
  rig.down.add(name);
  rig.introduce();
  const taken = rig
    .get(1)
    .allocator.takeOver('host3', { force: false, isDeleted: true }, rig.nowMs);
  rig.drain(rig.get(1));
  rig.deliver();
  assert.equal(rig.resultOf(1, taken), 'granted');
  rig.pass(20 * SECOND);
  rig.down.delete(name);
  allocator.handleStall(rig.nowMs, true);
  rig.introduce();
  rig.gossip();
  const id = allocator.allocate({ ident: 'after', subnet: null, watched: true }, rig.nowMs);
  rig.drain(rig.get(3));
  rig.pass(5 * SECOND);
  assert.notEqual(rig.resultOf(3, id), null);
});

test('taking over the ranges of an unknown peer succeeds without transferring any addresses', () => {
  const rig = new IpamRig([1, 2]);
  const { allocator } = rig.get(1);
  const id = allocator.takeOver('nobody', { force: false, isDeleted: true }, rig.nowMs);
  rig.drain(rig.get(1));
  assert.deepEqual(rig.get(1).results.get(id), {
    status: 'granted',
    request: 'take-over',
    addresses: 0,
  });
});

test('IPAM status shows how long a range owner has been unreachable and how many addresses it owns', () => {
  const rig = new IpamRig([1, 2, 3, 4]);
  rig.gossip();
  rig.down.add(rig.get(2).name);
  rig.get(1).allocator.handlePeersChanged(rig.nowMs);
  rig.pass(12 * MINUTE);
  const { allocator } = rig.get(1);
  const unreachable = allocator.status(rig.nowMs).entries.filter(({ known }) => !known);
  assert.deepEqual(
    unreachable.map(({ peer, size }) => [peer, size]),
    [[2, 64]],
  );
  assert.match(
    ipamCheckLines(allocator, rig.nowMs).join(),
    /owns 64 addresses \(25\.0 %.*for 12 min/,
  );
});

test('the ranges of an unreachable peer are reclaimed after the timeout if a majority of peers is connected', () => {
  const rig = new IpamRig([1, 2, 3], { reclaimAfterMs: 5 * MINUTE });
  rig.gossip();
  rig.pass(3 * MINUTE);
  rig.down.add(rig.get(3).name);
  rig.pass(4 * MINUTE);
  assert.ok(rig.ringOf(1).some((line) => line.endsWith(' 3')));
  rig.pass(3 * MINUTE);
  assert.ok(!rig.ringOf(1).some((line) => line.endsWith(' 3')));
  assert.deepEqual(rig.ringOf(1), rig.ringOf(2));
});

test('exactly half of the range owners cannot reclaim the ranges of the other half', () => {
  for (const owners of [
    [1, 2],
    [1, 2, 3, 4],
  ]) {
    const rig = new IpamRig(owners, { reclaimAfterMs: 5 * MINUTE });
    rig.gossip();
    rig.pass(3 * MINUTE);
    const before = rig.ringOf(1);
    for (const name of owners.slice(owners.length / 2)) rig.down.add(rig.get(name).name);
    rig.pass(15 * MINUTE);
    assert.deepEqual(rig.ringOf(1), before);
  }
});

test('with automatic reclaim enabled, a peer in a minority partition pauses IP allocation and reports why', () => {
  const rig = new IpamRig([1, 2, 3], { reclaimAfterMs: 5 * MINUTE });
  rig.gossip();
  rig.pass(3 * MINUTE);
  for (const name of [1, 2]) rig.down.add(rig.get(name).name);
  rig.get(3).allocator.handlePeersChanged(rig.nowMs);
  assert.notEqual(rig.allocate(3, 'early'), null);
  rig.pass(3 * MINUTE);
  assert.equal(rig.get(3).allocator.status(rig.nowMs).pauseReason, 'isolated');
  assert.equal(rig.allocate(3, 'late'), null);
  assert.match(
    ipamCheckLines(rig.get(3).allocator, rig.nowMs).join(),
    /most range owners are unreachable/,
  );
  rig.down.clear();
  rig.pass(10 * SECOND);
  assert.equal(rig.get(3).allocator.status(rig.nowMs).pauseReason, null);
  assert.equal(rig.addressesOf(3).length, 2);
});

test('a restarted peer waits a limited time to hear from other peers before allocating addresses', () => {
  const rig = new IpamRig([1, 2]);
  rig.gossip();
  rig.down.add(rig.get(1).name);
  rig.add(2, rig.get(2).disk);
  assert.equal(rig.allocate(2, 'd1'), null);
  rig.pass(6 * SECOND);
  assert.deepEqual(rig.addressesOf(2), ['10.0.0.128']);
});

test('the warning about running out of addresses names the hosts that have the free ones', () => {
  const rig = new IpamRig([1, 2], { universe: '10.0.0.0/29' });
  for (let i = 0; i < 3; i++) rig.allocate(1, `c${i}`);
  rig.gossip();
  rig.down.add(rig.get(2).name);
  rig.get(1).allocator.handlePeersChanged(rig.nowMs);
  assert.equal(rig.allocate(1, 'c9'), null);
  const text = ipamCheckLines(rig.get(1).allocator, rig.nowMs).join(' ');
  assert.match(
    text,
    /waiting for a free address in 10\.0\.0\.0\/29 \(c9\): all 3 free addresses belong to .*host2/,
  );
});

test('no workload needs to be detached while a reachable peer has free addresses', () => {
  const rig = new IpamRig([1, 2], { universe: '10.0.0.0/29' });
  for (let i = 0; i < 3; i++) rig.allocate(1, `c${i}`);
  rig.gossip();
  const { allocator } = rig.get(1);
  const request = { ident: 'c9', subnet: parseIpv4Cidr('10.0.0.0/29'), watched: false };
  allocator.allocate(request, rig.nowMs);
  assert.deepEqual(
    allocator.listProblems(rig.nowMs).map(({ code }) => code),
    ['allocation-delayed'],
  );
});

test('a peer that has refused to donate addresses is not reported as having free ones', () => {
  const rig = new IpamRig([1, 2], { universe: '10.0.0.0/28' });
  rig.gossip();
  for (const peer of [1, 2]) for (let i = 0; i < 7; i++) rig.allocate(peer, `c${peer}-${i}`);
  assert.equal(rig.allocate(1, 'last'), null);
  rig.deliver();
  for (const waitMs of [0, 15 * SECOND, 60 * SECOND]) {
    rig.pass(waitMs);
    const text = ipamCheckLines(rig.get(1).allocator, rig.nowMs).join(' ');
    assert.match(text, /\(last\): all are in use; detach/);
  }
});

test('a peer that leaves permanently transfers its ranges to a reachable peer', () => {
  const rig = new IpamRig([1, 2]);
  rig.gossip();
  const { allocator } = rig.get(2);
  allocator.leave(rig.nowMs);
  rig.drain(rig.get(2));
  rig.deliver();
  assert.deepEqual(rig.ringOf(1), ['10.0.0.0 1', '10.0.0.128 1']);
  assert.equal(rig.allocate(2, 'd1'), 'ipam-leaving');
});

test('a leaving peer transfers its ranges even if its last handshake is lost', () => {
  const rig = new IpamRig([1, 2], { keys: new HostKeys() });
  rig.gossip();
  const { allocator, name } = rig.get(2);
  assert.equal(rig.allocate(2, 'd1'), '10.0.0.128');
  allocator.leave(rig.nowMs);
  rig.drain(rig.get(2));
  rig.sent.splice(0, Infinity, ...rig.sent.filter(({ to }) => to === null));
  rig.deliver();
  assert.deepEqual(rig.ringOf(1), ['10.0.0.0 1', '10.0.0.128 1']);
  const claim = rig.claim(1, 'c1', '10.0.0.128');
  rig.deliver();
  assert.equal(rig.resultOf(1, claim), null, 'the address is still in use');
  rig.down.add(name);
  rig.pass(10 * SECOND);
  assert.equal(rig.resultOf(1, claim), 'granted');
});

test('a leaving peer hands on a donation that was already on its way', () => {
  const rig = new IpamRig([1, 2, 3], { keys: new HostKeys() });
  rig.gossip();
  rig.claim(2, 'c1', '10.0.0.40');
  rig.get(2).allocator.leave(rig.nowMs);
  rig.drain(rig.get(2));
  rig.deliver();
  assert.equal(rig.get(1).allocator.counters['ipam-ranges-granted'], 1);
  for (const host of [1, 2, 3]) assert.doesNotMatch(rig.ringOf(host).join(), / 2\b/);
});

test('two peers that leave together do not pass their ranges back and forth', () => {
  const rig = new IpamRig([1, 2]);
  rig.gossip();
  for (const host of [1, 2]) {
    rig.get(host).allocator.leave(rig.nowMs);
    rig.drain(rig.get(host));
  }
  rig.deliver();
  rig.pass(10 * SECOND);
  const { entries } = rig.get(1).allocator.status(rig.nowMs);
  assert.ok(entries.every(({ version }) => version < 200));
});

test('allocation is paused with a warning while another host has the same peer name', () => {
  const rig = new IpamRig([1, 2]);
  rig.gossip();
  const { allocator, name } = rig.get(2);
  rig.cloned.add(name);
  rig.pass(10 * SECOND);
  assert.equal(allocator.status(rig.nowMs).pauseReason, 'cloned');
  assert.match(
    ipamCheckLines(allocator, rig.nowMs).join(),
    /another host may have the same peer name/,
  );
  assert.equal(rig.allocate(2, 'c1'), null);
  // The other peer continues to allocate from its own range.
  assert.equal(rig.allocate(1, 'c1'), '10.0.0.1');
  rig.cloned.delete(name);
  rig.pass(20 * SECOND);
  assert.equal(allocator.status(rig.nowMs).pauseReason, null);
  assert.deepEqual(rig.addressesOf(2), ['10.0.0.128']);
});

test('a peer restored from an old backup learns from other peers which ranges it no longer owns', () => {
  const rig = new IpamRig([1, 2, 3]);
  rig.gossip();
  const old = rig.get(1).disk;
  rig.claim(2, 'd1', '10.0.0.9');
  rig.deliver();
  assert.deepEqual(rig.addressesOf(2), ['10.0.0.9']);
  // The current owner is unreachable, and no gossip has arrived yet.
  rig.down.add(rig.get(2).name);
  rig.pass(SECOND);
  rig.add(1, old);
  rig.introduce();
  const id = rig.claim(1, 'c1', '10.0.0.9');
  rig.deliver();
  rig.pass(10 * SECOND);
  assert.notEqual(rig.resultOf(1, id), 'granted');
  assert.equal(rig.get(1).allocator.status(rig.nowMs).pauseReason, null);
  assert.notEqual(rig.allocate(1, 'c2'), null);
});

test('when one of two hosts releases a duplicate address, ownership passes immediately to the other host', () => {
  const rig = takeOverWhileUnreachable();
  rig.gossip();
  rig.pass(20 * SECOND);
  assert.equal(rig.get(1).allocator.status(rig.nowMs).duplicates.length, 1);
  rig.free(1, 'c1', '10.0.0.128');
  assert.ok(rig.ringOf(1).includes('10.0.0.128 2'), rig.ringOf(1).join());
  rig.pass(15 * SECOND);
  for (const name of [1, 2]) {
    assert.deepEqual(rig.get(name).allocator.status(rig.nowMs).duplicates, []);
  }
});

test('the addresses used by a peer that is leaving are not reallocated until that peer has disconnected', () => {
  const rig = new IpamRig([1, 2], { universe: '10.0.0.0/29' });
  assert.equal(rig.allocate(2, 'd1'), '10.0.0.4');
  const { allocator, name } = rig.get(2);
  allocator.leave(rig.nowMs);
  rig.drain(rig.get(2));
  rig.deliver();
  for (let i = 0; i < 5; i++) rig.allocate(1, `c${i}`);
  rig.pass(30 * SECOND);
  assert.deepEqual(rig.ringOf(1), ['10.0.0.0 1', '10.0.0.4 1'], 'the range is not donated back');
  assert.equal(rig.addressesOf(1).length, 5);
  const late = rig.get(1).allocator.allocate({ ident: 'late', subnet: null, watched: true }, 0);
  rig.drain(rig.get(1));
  assert.equal(rig.resultOf(1, late), null);
  rig.down.add(name);
  rig.pass(10 * SECOND);
  assert.equal(rig.resultOf(1, late), '10.0.0.4');
});

test('an address that a leaving peer still uses cannot be claimed until that peer is gone', () => {
  const rig = new IpamRig([1, 2]);
  rig.gossip();
  const address = rig.allocate(2, 'd1') ?? assert.fail();
  const { allocator, name } = rig.get(2);
  allocator.leave(rig.nowMs);
  rig.drain(rig.get(2));
  rig.deliver();
  const early = rig.claim(1, 'early', address);
  rig.pass(40 * SECOND);
  assert.equal(rig.resultOf(1, early), 'ipam-address-in-use');
  const late = rig.claim(1, 'late', address);
  rig.down.add(name);
  rig.pass(15 * SECOND);
  assert.equal(rig.resultOf(1, late), 'granted');
});

test('a peer downgraded to Weave Net 2 is not sent v3 IPAM messages', () => {
  const originals: number[] = [];
  const rig = new IpamRig([1, 2, 3], { legacyPeers: originals });
  rig.gossip();
  rig.down.add(rig.get(2).name);
  rig.pass(10 * SECOND);
  originals.push(2);
  rig.down.clear();
  // The fixture throws if a legacy peer receives a v3 message.
  rig.add(2, rig.get(2).disk);
  rig.introduce();
  rig.gossip();
  rig.pass(MINUTE);
  assert.notEqual(rig.allocate(1, 'c1'), undefined);
});

test('an IP range that an attacker reassigned to a fake peer is returned to its real owner on reconnection', () => {
  const rig = new IpamRig([1, 2, 3]);
  rig.pass(20_000);
  const before = rig.ringOf(2);
  const misled = rig.get(1);
  const victim = rig.get(3);
  const invented = 9 as PeerName;
  rig.invented.add(invented);
  rig.down.add(victim.name);
  misled.allocator.handlePeersChanged(rig.nowMs);
  const [payload] = misled.allocator.completeState().encode() ?? [];
  const { ring, ...state } = decodeIpamState(payload as Uint8Array);
  assert.ok(ring !== null);
  const entries = ring.entries.map((entry) =>
    entry.peer === victim.name
      ? { ...entry, peer: invented, version: MAX_RING_ENTRY_VERSION }
      : entry,
  );
  const forged = encodeIpamState({ ...state, ring: { ...ring, entries } });
  misled.allocator.onGossip(forged, invented, rig.nowMs);
  assert.notDeepEqual(rig.ringOf(1), before, 'accepted while the owner is offline');
  rig.down.delete(victim.name);
  rig.introduce();
  for (let i = 0; i < 3; i++) {
    rig.pass(30_000);
    rig.gossip();
  }
  for (const name of [1, 2, 3]) assert.deepEqual(rig.ringOf(name), before);
});

/** Sends a peer a copy of peer 1's IPAM ring in which the entries have been altered. */
function sendForgedRing(
  rig: IpamRig,
  recipient: number,
  alter: (entries: readonly RingEntry[]) => RingEntry[],
): void {
  const [payload] = rig.get(1).allocator.completeState().encode();
  const { ring, ...state } = decodeIpamState(payload as Uint8Array);
  assert.ok(ring !== null);
  const forged = encodeIpamState({ ...state, ring: { ...ring, entries: alter(ring.entries) } });
  rig.get(recipient).allocator.onGossip(forged, rig.get(1).name, rig.nowMs);
  rig.drain(rig.get(recipient));
}

test('a forged count of zero free addresses does not keep a host from asking for space', () => {
  const rig = new IpamRig([1, 2], { init: { mode: 'seed', peers: [1 as PeerName] } });
  // The forged entry has the version that its owner will use for its next update.
  sendForgedRing(rig, 2, (entries) =>
    entries.map((entry) => ({ ...entry, version: entry.version + 1, free: 0 })),
  );
  rig.allocate(1, 'c1');
  rig.pass(MINUTE, false);
  rig.gossip();
  rig.allocate(2, 'd1');
  rig.pass(10 * SECOND);
  assert.equal(rig.addressesOf(2).length, 1);
});

test('a host can still donate space after a forged update has exhausted the version of an entry', () => {
  const owner = 1 as PeerName;
  const rig = new IpamRig([1, 2], { init: { mode: 'seed', peers: [owner] } });
  // A forged entry starts at every eighth address, so the first donation would include several.
  const entries = Array.from({ length: 32 }, (_, i) => ({
    token: parseIpv4(`10.0.0.${8 * i}`),
    peer: owner,
    version: MAX_RING_ENTRY_VERSION,
    free: 8,
  }));
  for (const recipient of [1, 2]) sendForgedRing(rig, recipient, () => entries);
  rig.pass(10 * SECOND);
  rig.allocate(2, 'd1');
  rig.pass(10 * SECOND);
  rig.gossip();
  assert.equal(rig.addressesOf(2).length, 1);
  assert.deepEqual(rig.ringOf(2), rig.ringOf(1));
});

test('a clock step after a suspend does not shorten the pause in allocation', () => {
  const rig = new IpamRig([1, 2]);
  rig.down.add(rig.get(2).name);
  rig.introduce();
  const { allocator } = rig.get(1);
  allocator.handleStall(rig.nowMs, true);
  rig.pass(20 * SECOND);
  allocator.handleStall(rig.nowMs, false);
  rig.pass(5 * MINUTE);
  assert.equal(rig.allocate(1, 'c1'), null);
  rig.pass(5 * MINUTE);
  assert.deepEqual(rig.addressesOf(1), ['10.0.0.1']);
});
