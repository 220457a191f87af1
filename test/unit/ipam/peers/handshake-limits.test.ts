/** Tests that allocation keeps working when peers send hostile IPAM handshakes. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  decodeIpamUnicast,
  encodeIpamState,
  encodeIpamUnicast,
  MAX_IPAM_HANDSHAKE_LIST_LENGTH,
  type RangeHandshakeMessage,
} from '../../../../ipam/peers/message-codec.ts';
import type { AddressRange } from '../../../../ipam/space/address-range.ts';
import { DecodeError } from '../../../../lib/core/errors.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { IpamRig } from '../../../sim/world/ipam-rig.ts';

/** Returns an encoded handshake from a peer that claims to use the given ranges. */
function claim(rig: IpamRig, uses: readonly AddressRange[]): Uint8Array {
  const { address: start } = rig.universe;
  const handshake: RangeHandshakeMessage = {
    epoch: 9n,
    confirms: 0n,
    number: 1n,
    answers: 0n,
    claim: { uid: 1n, version: 1n, ring: 0n, owns: [] },
    universe: { start, end: start + 2 ** (32 - rig.universe.prefixLength) },
    readiness: 0,
    wantsRing: false,
    wantsClaim: false,
    uses,
    wanted: [],
    shared: [],
    transfer: null,
    accepted: null,
  };
  return encodeIpamUnicast({ type: 'handshake', handshake });
}

/** Returns single-address ranges for every second address, in descending order. */
function scattered({ universe }: IpamRig, count: number): AddressRange[] {
  const last = universe.address + 2 * count;
  return Array.from({ length: count }, (_, i) => ({ start: last - 2 * i, end: last - 2 * i + 1 }));
}

test('a peer that claims to use a huge number of ranges does not block allocation', () => {
  const rig = new IpamRig([1, 2], { universe: '10.0.0.0/8' });
  const { allocator } = rig.get(1);
  const from = rig.get(2).name;
  assert.ok(rig.allocate(1, 'before'));
  const tooMany = claim(rig, scattered(rig, MAX_IPAM_HANDSHAKE_LIST_LENGTH + 1));
  for (const payload of [tooMany, new Uint8Array(5_000_000).fill(3)]) {
    assert.throws(() => allocator.onGossipUnicast(payload, from, rig.nowMs), DecodeError);
  }
  const many = claim(rig, scattered(rig, MAX_IPAM_HANDSHAKE_LIST_LENGTH));
  allocator.onGossipUnicast(many, from, rig.nowMs);
  rig.pass(70_000, false);
  assert.match(rig.allocate(1, 'after') ?? '', /^10\./);
});

test('IPAM messages stay small when the topology contains thousands of fake peers', () => {
  const rig = new IpamRig([1]);
  for (let name = 1_000; name < 4_000; name++) rig.invented.add(name as PeerName);
  rig.introduce();
  rig.pass(1_000, false);
  assert.ok(rig.sent.length < 700, `${rig.sent.length} messages in one second are not paced`);
  rig.pass(4_000, false);
  const largest = Math.max(...rig.sent.map(({ payload }) => payload.length));
  assert.ok(rig.sent.length >= 3_000 && largest < 1_500, `${rig.sent.length} of ${largest} bytes`);
});

test('a continuous stream of IPAM handshakes from unknown peers does not block allocation indefinitely', () => {
  const rig = new IpamRig([1]);
  const { allocator } = rig.get(1);
  const word = claim(rig, []);
  let invented = 1000;
  const write = (): void => allocator.onGossipUnicast(word, invented++ as PeerName, rig.nowMs);
  write();
  assert.equal(rig.allocate(1, 'first'), null, 'a new peer may send before it is in the topology');
  for (let i = 0; i < 30; i++) {
    write();
    rig.pass(500, false);
  }
  write();
  assert.match(rig.allocate(1, 'second') ?? '', /^10\./);
});

test('a forged IPAM handshake with the maximum sequence number does not lock out the real peer', () => {
  const rig = new IpamRig([1, 2]);
  const ours = rig.get(1);
  const theirs = rig.get(2);
  rig.pass(20_000);
  theirs.allocator.handleStall(rig.nowMs, false);
  rig.drain(theirs);
  const messages = rig.sent.map(({ payload }) => decodeIpamUnicast(payload));
  const said = messages.find((message) => message?.type === 'handshake') ?? assert.fail();
  rig.deliver();
  assert.ok(rig.allocate(1, 'before'));
  const handshake = { ...said.handshake, number: 2n ** 64n - 1n, answers: 2n ** 64n - 1n };
  const forged = encodeIpamUnicast({
    type: 'handshake',
    handshake: { ...handshake, confirms: 0n },
  });
  ours.allocator.onGossipUnicast(forged, theirs.name, rig.nowMs);
  assert.equal(rig.allocate(1, 'waiting'), null);
  rig.pass(5_000);
  assert.match(rig.allocate(1, 'after') ?? '', /^10\./);
});

test('allocation pauses for up to a minute when a peer withdraws an old confirmation', () => {
  const rig = new IpamRig([1, 2]);
  rig.pass(120_000);
  const { name } = rig.get(2);
  const { allocator } = rig.get(1);
  rig.get(2).allocator.handleStall(rig.nowMs, false);
  rig.drain(rig.get(2));
  const sent = decodeIpamUnicast(rig.sent[0]?.payload ?? assert.fail());
  assert.equal(sent?.type, 'handshake');
  const handshake = { ...sent.handshake, confirms: 0n };
  allocator.onGossipUnicast(encodeIpamUnicast({ type: 'handshake', handshake }), name, rig.nowMs);
  assert.equal(rig.allocate(1, 'waiting'), null);
  rig.pass(55_000, false);
  assert.deepEqual(rig.addressesOf(1), []);
  rig.pass(10_000, false);
  assert.deepEqual(rig.addressesOf(1), ['10.0.0.1']);
});

test('a delayed IPAM handshake from an earlier epoch is ignored', () => {
  const rig = new IpamRig([1, 2]);
  const ours = rig.get(1);
  const theirs = rig.get(2);
  const early = claim(rig, []);
  ours.allocator.onGossipUnicast(early, theirs.name, rig.nowMs);
  rig.pass(20_000);
  theirs.allocator.handleStall(rig.nowMs, false);
  rig.drain(theirs);
  rig.deliver();
  ours.allocator.onGossipUnicast(early, theirs.name, rig.nowMs);
  assert.ok(rig.allocate(1, 'after'), 'the peer has since confirmed the local ranges');
});

test('the IPAM handshake recovers after one peer briefly sees the other as unreachable', () => {
  const rig = new IpamRig([1, 2]);
  const { allocator } = rig.get(1);
  const other = rig.get(2);
  // Each claim outside the allocation range sends a handshake to every peer.
  for (let i = 0; i < 40; i++) rig.claim(1, `c${i}`, `192.168.9.${i + 1}`);
  const used = rig.claim(2, 'theirs', '192.168.9.99');
  rig.deliver();
  assert.equal(rig.resultOf(2, used), 'granted');
  rig.pass(20_000);
  rig.down.add(other.name);
  allocator.handlePeersChanged(rig.nowMs);
  rig.down.delete(other.name);
  allocator.handlePeersChanged(rig.nowMs);
  const again = rig.claim(1, 'ours', '192.168.9.99');
  assert.equal(rig.allocate(1, 'waiting'), null);
  rig.deliver();
  assert.equal(rig.resultOf(1, again), 'ipam-address-in-use');
  assert.ok(rig.allocate(1, 'after'), 'allocation is no longer blocked');
});

test('the memory used by handshakes from unknown peers is bounded', () => {
  const rig = new IpamRig([1], { universe: '10.0.0.0/8' });
  const { allocator } = rig.get(1);
  const many = claim(rig, scattered(rig, MAX_IPAM_HANDSHAKE_LIST_LENGTH));
  for (let i = 0; i < 5; i++) {
    allocator.onGossipUnicast(many, (1000 + i) as PeerName, rig.nowMs);
  }
  assert.equal(allocator.counters['ipam-handshakes-refused'], 1);
  rig.pass(20_000, false);
  allocator.onGossipUnicast(many, 2000 as PeerName, rig.nowMs);
  assert.equal(allocator.counters['ipam-handshakes-refused'], 1, 'they are forgotten soon');
});

test('a host slows its handshakes while hundreds of peers do not answer', () => {
  const rig = new IpamRig([1], { reachesInventedPeers: true });
  const local = rig.get(1);
  for (let name = 1_000; name < 1_600; name++) rig.invented.add(name as PeerName);
  rig.introduce();
  const v3 = { v3Peers: rig.invented, ballot: null, claim: null };
  const state = { nowSeconds: 1n, nicknames: new Map(), paxos: null, ring: null, v3 };
  local.allocator.onGossip(encodeIpamState(state), 1_000 as PeerName, rig.nowMs);
  const recipients = (): number => new Set(rig.sent.flatMap(({ to }) => to ?? [])).size;
  rig.pass(1_000, false);
  assert.ok(recipients() >= 100 && rig.sent.length <= 160, `sent ${rig.sent.length} messages`);
  rig.pass(9_000, false);
  assert.equal(recipients(), 600, 'silent peers must not keep the others from being asked');
});
