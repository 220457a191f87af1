/**
 * Tests how much address space hosts receive, and what they report when they can get no more.
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseIpv4Cidr } from '../../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { IpamRig, type IpamRigOptions } from '../../sim/world/ipam-rig.ts';
import { ipamCheckLines } from '../../support/ipam-advice.ts';

const MINUTE = 60_000;

/** Creates a network in which host 1 owns the whole range and uses one address. */
function createRig(hosts: number, options: IpamRigOptions = {}): IpamRig {
  const names = Array.from({ length: hosts }, (_, i) => i + 1);
  const init = { mode: 'seed', peers: [1 as PeerName] } as const;
  const rig = new IpamRig(names, { universe: '10.32.0.0/12', init, ...options });
  rig.gossip();
  rig.allocate(1, 'first');
  return rig;
}

/** Allocates addresses one after another, without advancing the clock. */
function allocate(rig: IpamRig, host: number, count: number): void {
  for (let i = 0; i < count; i++) {
    rig.allocate(host, `c${rig.get(host).results.size}-${i}`);
    rig.deliver();
  }
}

const statusOf = (rig: IpamRig, host: number) => rig.get(host).allocator.status(rig.nowMs);
const ownedBy = (rig: IpamRig, host: number): number =>
  statusOf(rig, host).owners.find(({ peer }) => peer === host)?.addresses ?? 0;
const problemsOf = (rig: IpamRig, host: number): string =>
  ipamCheckLines(rig.get(host).allocator, rig.nowMs).join('\n');

function powerOff(rig: IpamRig, host: number): void {
  rig.down.add(host as PeerName);
  rig.introduce();
}

for (const [kind, legacyPeers] of [
  ['v3 peer', []],
  ['Weave Net 2 peer', [1]],
] as const) {
  test(`a host receives growing blocks from a ${kind} before it runs out`, () => {
    const rig = createRig(2, { legacyPeers });
    const sizes = new Set<number>();
    for (let used = 1; used <= 400; used++) {
      allocate(rig, 2, 1);
      sizes.add(ownedBy(rig, 2));
      assert.ok(ownedBy(rig, 2) - used >= 128, `the reserve is short after ${used} addresses`);
    }
    assert.deepEqual([...sizes], [256, 512, 1024]);
  });
}

test('a Weave Net 2 peer receives a block too', () => {
  const rig = createRig(2, { legacyPeers: [2] });
  allocate(rig, 2, 1);
  assert.deepEqual(rig.ringOf(1), ['10.32.0.0 1', '10.40.0.0 2', '10.40.1.0 1']);
});

test('a Weave Net 2 donor is asked for the whole subnet if the top of its range is in use', () => {
  const rig = createRig(2, { universe: '10.0.0.0/24', legacyPeers: [1] });
  for (let last = 224; last < 256; last++) rig.claim(1, `top${last}`, `10.0.0.${last}`);
  allocate(rig, 2, 1);
  assert.equal(rig.addressesOf(2).length, 1);
});

test('a burst of 1,000 requests is served without waiting for a timer', () => {
  const rig = createRig(3);
  for (let i = 0; i < 1000; i++) rig.allocate(2, `c${i}`);
  rig.deliver();
  assert.equal(rig.addressesOf(2).length, 1000);
  assert.equal(ownedBy(rig, 2), 2048);
});

test('ten hosts can use up a /24, and then stop asking each other and report it', () => {
  const rig = createRig(10, { universe: '10.0.0.0/24' });
  for (let i = 0; i < 253; i++) {
    allocate(rig, 1 + (i % 10), 1);
    rig.pass(1000);
  }
  const all = [...rig.peers.keys()].flatMap((host) => rig.addressesOf(host));
  assert.equal(new Set(all).size, 254);
  rig.pass(MINUTE);
  rig.gossip();
  const requests = () =>
    [...rig.peers.values()].map(({ allocator }) => allocator.counters['ipam-space-requests-sent']);
  const before = requests();
  rig.pass(MINUTE);
  assert.deepEqual(requests(), before);
  assert.equal(statusOf(rig, 5).summary, "no free addresses - see 'weave ipam check'");
  assert.match(problemsOf(rig, 5), /^no address can be .* 10\.0\.0\.0\/24: all are in use; detach/);
});

for (const [universe, subnet, usable, legacyPeers] of [
  ['10.0.0.0/28', null, 14, []],
  ['10.0.0.0/22', null, 1022, []],
  ['10.0.0.0/24', null, 254, [1, 3]],
  ['10.32.0.0/12', '10.40.0.0/29', 6, []],
  ['10.32.0.0/12', '10.32.0.0/24', 254, []],
  ['10.32.0.0/12', '10.47.255.0/24', 254, [1]],
] as const) {
  test(`idle hosts give up their reserves in ${subnet ?? universe}, with ${legacyPeers.length} legacy peers`, () => {
    const rig = createRig(5, { universe, legacyPeers });
    rig.free(1, 'first', rig.addressesOf(1)[0] as string);
    for (let i = 0; i < usable; i++) {
      rig.allocate(Math.min(1 + i, 5), `c${i}`, subnet);
      rig.deliver();
    }
    const all = [...rig.peers.keys()].flatMap((host) => rig.addressesOf(host));
    assert.equal(new Set(all).size, usable);
  });
}

test('a reserve that could not be refilled is refilled when the donor returns', () => {
  const rig = createRig(2, { ephemeralPeers: [2] });
  allocate(rig, 2, 1);
  powerOff(rig, 1);
  allocate(rig, 2, 200);
  rig.down.clear();
  rig.introduce();
  rig.pass(10_000);
  assert.equal(ownedBy(rig, 2), 512);
});

test('a host warns, then reports a fault whose advice works, when the free space is unreachable', () => {
  const rig = createRig(2);
  allocate(rig, 2, 1);
  powerOff(rig, 1);
  assert.doesNotMatch(problemsOf(rig, 2), /free addresses/);
  allocate(rig, 2, 200);
  assert.match(problemsOf(rig, 2), /only 55 addresses can .*\(host1\); start or reconnect host1$/);
  allocate(rig, 2, 55);
  assert.equal(statusOf(rig, 2).summary, "no free addresses - see 'weave ipam check'");
  assert.match(problemsOf(rig, 2), /no address can be allocated .* unreachable hosts \(host1\)/);
  rig.pass(5 * MINUTE);
  const [, peer = ''] = /no address .*'weave rmpeer --force (\S+)'/.exec(problemsOf(rig, 2)) ?? [];
  rig.get(2).allocator.takeOver(peer, { force: true }, rig.nowMs);
  rig.pass(10_000);
  allocate(rig, 2, 1);
  assert.equal(rig.addressesOf(2).length, 257);
  assert.equal(problemsOf(rig, 2), '');
});

const NEW_SUBNET = '10.44.0.0/24';

test("a request that needs an absent owner fails with that host's name, and stays reported", () => {
  const rig = createRig(3);
  allocate(rig, 2, 1);
  powerOff(rig, 1);
  rig.allocate(2, 'new', NEW_SUBNET);
  assert.match(problemsOf(rig, 2), /waiting .* unreachable hosts \(host1\)/);
  rig.pass(15_000);
  const result = [...rig.get(2).results.values()].at(-1);
  assert.ok(result?.status === 'failed');
  assert.match(result.text, /^no address .* 10\.44\.0\.0\/24: .*; start or reconnect host1/);
  assert.equal(problemsOf(rig, 2), result.text);
  // Even a host that owns nothing can still use the default subnet.
  allocate(rig, 3, 1);
  assert.equal(rig.addressesOf(3).length, 1);
  rig.down.clear();
  rig.introduce();
  assert.equal(problemsOf(rig, 2), '');
  rig.allocate(2, 'new', NEW_SUBNET);
  rig.deliver();
  assert.match(rig.addressesOf(2).join(), /10\.44\.0\./);
});

test('while the first host is off, all hosts can use the new subnet that the error names', () => {
  const rig = createRig(3);
  for (const host of [2, 3]) allocate(rig, host, 1);
  rig.pass(MINUTE);
  powerOff(rig, 1);
  rig.allocate(2, 'new', NEW_SUBNET);
  rig.pass(15_000);
  const [, subnet = ''] = /has all of (\S+) free/.exec(problemsOf(rig, 2)) ?? assert.fail();
  for (const host of [2, 3]) {
    rig.allocate(host, 'new', subnet);
    rig.deliver();
    assert.equal(rig.get(host).allocator.lookup('new', parseIpv4Cidr(subnet)).length, 1);
  }
  const ring = rig.ringOf(2);
  rig.pass(MINUTE);
  assert.deepEqual(rig.ringOf(2), ring, 'hosts do not take spare subnets from each other');
});

test('only permanent hosts that allocate in a small network keep spare subnets', () => {
  const owned = (rig: IpamRig, hosts: readonly number[]): number[] => {
    for (const host of hosts) allocate(rig, host, 1);
    rig.pass(MINUTE);
    return [2, 3, 4].map((host) => ownedBy(rig, host));
  };
  assert.deepEqual(owned(createRig(4, { ephemeralPeers: [3] }), [2, 3]), [1024, 256, 0]);
  const sixteen = Array.from({ length: 16 }, (_, i) => i + 2);
  assert.deepEqual(owned(createRig(17), sixteen), [256, 256, 256]);
  const observers = new IpamRig([2, 3, 4], {
    universe: '10.32.0.0/12',
    init: { mode: 'observer' },
  });
  observers.add(1, createRig(1).get(1).disk);
  observers.introduce();
  observers.gossip();
  assert.deepEqual(owned(observers, [2]), [256, 0, 0]);
});

test('a request outlasts a short absence of the owner, and names an owner that does not reply', () => {
  const rig = createRig(2);
  rig.allocate(2, 'new', NEW_SUBNET);
  rig.pass(20_000, false);
  assert.match(problemsOf(rig, 2), /no reply yet from host1/);
  powerOff(rig, 1);
  rig.pass(9_000);
  rig.down.clear();
  rig.introduce();
  rig.pass(10_000);
  assert.match(rig.addressesOf(2).join(), /^10\.44\.0\./);
});

test('a host that holds most of the free space causes a warning if it stays stopped', () => {
  const rig = createRig(3);
  allocate(rig, 2, 1);
  allocate(rig, 3, 1);
  rig.stopped.add(1 as PeerName);
  powerOff(rig, 1);
  rig.pass(MINUTE);
  assert.equal(problemsOf(rig, 2), '');
  rig.pass(5 * MINUTE);
  assert.match(problemsOf(rig, 2), /^only 51\d addresses .*'weave rmpeer 00:00:00:00:00:01'/);
});

test('ephemeral hosts get no share in the initial split', () => {
  const init = { mode: 'consensus', peers: 3 } as const;
  const rig = new IpamRig([1, 2, 3], { universe: '10.32.0.0/12', init, ephemeralPeers: [1, 3] });
  allocate(rig, 1, 1);
  rig.pass(10_000);
  assert.deepEqual([ownedBy(rig, 1), ownedBy(rig, 3)], [256, 0]);
});

test('a leaving host leaves its ranges to the permanent host that owns the most', () => {
  const rig = createRig(4, { ephemeralPeers: [2] });
  allocate(rig, 2, 400);
  allocate(rig, 3, 1);
  allocate(rig, 4, 200);
  rig.get(1).allocator.leave(rig.nowMs);
  rig.drain(rig.get(1));
  rig.deliver();
  assert.deepEqual([ownedBy(rig, 2), ownedBy(rig, 3), ownedBy(rig, 1)], [1024, 256, 0]);
});

test('a permanent host reclaims the ranges of a dead host before an ephemeral one does', () => {
  const rig = new IpamRig([1, 2, 3], { reclaimAfterMs: 5 * MINUTE, ephemeralPeers: [1] });
  const [first, second, third] = [ownedBy(rig, 1), ownedBy(rig, 2), ownedBy(rig, 3)];
  rig.pass(3 * MINUTE);
  powerOff(rig, 3);
  rig.pass(7 * MINUTE);
  assert.deepEqual([ownedBy(rig, 1), ownedBy(rig, 2)], [first, second + third]);
});
