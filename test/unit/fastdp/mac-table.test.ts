/** Tests MAC learning, moves, ageing and table size limits. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  type BpfMacMapOperations,
  BpfMacTableMirror,
} from '../../../fastdp/kernel/mac-table-mirror.ts';
import { MAC_MOVE_HOLD_DOWN_MS, MacTable } from '../../../fastdp/mac-table.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { MAC_A, MAC_B, MAC_BROADCAST } from '../../sim/world/frames.ts';
import { fc } from '../../support/fast-check.ts';

const LOCAL = 1 as PeerName;
const P = 2 as PeerName;
const Q = 3 as PeerName;

test('the MAC table learns unicast addresses but not broadcast, multicast or all-zero addresses', () => {
  const table = new MacTable({ localPeer: LOCAL });
  assert.ok(table.learnLocal(MAC_A, 0));
  table.learnRemote(MAC_B, P, 0);
  table.learnRemote(MAC_BROADCAST, P, 0);
  table.learnRemote(0x0100_5e00_0001, P, 0);
  assert.ok(table.learnLocal(0, 0));
  assert.equal(table.lookup(MAC_A), LOCAL);
  assert.equal(table.lookup(MAC_B), P);
  assert.equal(table.lookup(MAC_BROADCAST), -1);
  assert.equal(table.size, 2);
});

test('the MAC table moves an address to a remote peer as soon as that peer sends a frame from the address', () => {
  const table = new MacTable({ localPeer: LOCAL });
  table.learnRemote(MAC_A, P, 0);
  table.learnRemote(MAC_A, Q, 1);
  assert.equal(table.lookup(MAC_A), Q);
  table.learnLocal(MAC_B, 2);
  table.learnRemote(MAC_B, P, 3);
  assert.equal(table.lookup(MAC_B), P);
  assert.equal(table.moveCount, 2);
  table.forgetPeer(P);
  assert.equal(table.lookup(MAC_B), -1);
  assert.equal(table.size, 1);
});

test('the MAC table reports an address that flaps between two hosts, but not one that moves occasionally', () => {
  const table = new MacTable({ localPeer: LOCAL });
  let nowMs = 0;
  const moveOnce = (): void => {
    nowMs += MAC_MOVE_HOLD_DOWN_MS;
    if (table.lookup(MAC_A) === P) table.learnLocal(MAC_A, nowMs);
    else table.learnRemote(MAC_A, P, nowMs);
  };
  table.learnLocal(MAC_A, nowMs);
  for (let i = 0; i < 5; i++) moveOnce();
  assert.deepEqual(table.flappingMacs(nowMs), []);
  moveOnce();
  assert.deepEqual(table.flappingMacs(nowMs), [{ mac: MAC_A, peers: [LOCAL, P] }]);
  // The report expires five minutes after the flapping stops.
  nowMs += 5 * 60_000 + 1;
  assert.deepEqual(table.flappingMacs(nowMs), []);
  // Move the MAC every two minutes, like a VM that migrates back and forth.
  for (let i = 0; i < 20; i++) {
    nowMs += 2 * 60_000;
    moveOnce();
  }
  assert.deepEqual(table.flappingMacs(nowMs), []);
});

test('a VRRP virtual MAC is never reported as flapping', () => {
  const table = new MacTable({ localPeer: LOCAL });
  for (let i = 0; i < 20; i++) table.learnRemote(0x5e_0001_34, i % 2 === 0 ? P : Q, i);
  assert.equal(table.moveCount, 19);
  assert.deepEqual(table.flappingMacs(20), []);
});

test('a remote MAC address is relearned as local only after frames from it stop arriving from the remote peer', () => {
  const table = new MacTable({ localPeer: LOCAL });
  table.learnRemote(MAC_A, P, 0);
  for (let ms = 0; ms < 10_000; ms += 500) {
    table.learnRemote(MAC_A, P, ms);
    assert.equal(table.learnLocal(MAC_A, ms + 3), false, 'an injected frame was looped back');
  }
  const lastMs = 9_500;
  assert.equal(table.learnLocal(MAC_A, lastMs + MAC_MOVE_HOLD_DOWN_MS - 1), false);
  assert.equal(table.lookup(MAC_A), P);
  assert.equal(table.learnLocal(MAC_A, lastMs + MAC_MOVE_HOLD_DOWN_MS), true);
  assert.equal(table.lookup(MAC_A), LOCAL);
  assert.equal(table.moveCount, 1);
});

test('MAC entries expire ten minutes after their last refresh', () => {
  const table = new MacTable({ localPeer: LOCAL });
  assert.equal(table.nextTimeoutMs(), Infinity);
  table.learnRemote(MAC_A, P, 0);
  table.learnRemote(MAC_B, P, 0);
  let nowMs = 0;
  const scan = () => {
    nowMs = table.nextTimeoutMs();
    table.handleTimeout(nowMs);
  };
  for (let i = 0; i < 9; i++) {
    scan();
    table.learnRemote(MAC_B, P, nowMs);
  }
  scan();
  scan();
  assert.equal(table.lookup(MAC_A), -1);
  assert.equal(table.lookup(MAC_B), P);
  assert.equal(table.status(nowMs)[0]?.ageMs, 2 * 60_000);
  for (let i = 0; i < 9; i++) scan();
  assert.equal(table.size, 0);
  assert.equal(table.nextTimeoutMs(), Infinity);
});

test('a peer that floods spoofed MACs evicts only its own entries', () => {
  const table = new MacTable({ localPeer: LOCAL, maxMacs: 40, maxMacsPerPeer: 10 });
  table.learnRemote(MAC_A, P, 0);
  table.learnLocal(MAC_B, 0);
  for (let i = 0; i < 1000; i++) table.learnRemote(0x0600_0000_0000 + i, Q, i);
  assert.equal(table.size, 12);
  assert.equal(table.lookup(MAC_A), P);
  assert.equal(table.lookup(MAC_B), LOCAL);
  assert.equal(table.lookup(0x0600_0000_0000 + 999), Q);
  assert.equal(table.lookup(0x0600_0000_0000 + 989), -1);
});

test('MAC learning is rate-limited separately for each peer', () => {
  const table = new MacTable({ localPeer: LOCAL });
  for (let i = 1; i <= 5000; i++) assert.ok(table.learnLocal(i, 0), 'the frame passes');
  assert.equal(table.size, 2048);
  assert.equal(table.notLearntCount, 5000 - 2048);
  assert.equal(table.lookup(2049), -1);
  const { changeCount: changes } = table;
  table.learnLocal(5001, 0);
  assert.equal(table.changeCount, changes, 'cached lookups stay valid');
  table.learnRemote(MAC_A, P, 0);
  assert.equal(table.lookup(MAC_A), P);
  table.learnLocal(5001, 10);
  assert.equal(table.lookup(5001), LOCAL);
});

test('a full MAC table evicts an entry of the peer that has the most entries', () => {
  const table = new MacTable({ localPeer: LOCAL, maxMacs: 4, maxMacsPerPeer: 3 });
  for (let i = 1; i <= 3; i++) table.learnRemote(i * 16, P, i);
  table.learnRemote(MAC_A, Q, 4);
  table.learnLocal(MAC_B, 5);
  assert.equal(table.size, 4);
  assert.equal(table.lookup(16), -1);
  assert.equal(table.lookup(MAC_A), Q);
});

test('the MAC table stays consistent and within its limits for any sequence of operations', async () => {
  const step = fc.record({
    mac: fc.integer({ min: 1, max: 12 }),
    peer: fc.integer({ min: 1, max: 4 }),
    afterMs: fc.constantFrom(0, 10, 3_000, 70_000, 700_000),
    forget: fc.boolean(),
  });
  await fc.assert(
    fc.property(fc.array(step, { maxLength: 80 }), (steps) => {
      const table = new MacTable({ localPeer: LOCAL, maxMacs: 6, maxMacsPerPeer: 4 });
      let nowMs = 0;
      for (const { mac, peer, afterMs, forget } of steps) {
        nowMs += afterMs;
        table.handleTimeout(nowMs);
        if (forget && peer > 3) table.forgetPeer(P);
        else if (peer === LOCAL) table.learnLocal(mac, nowMs);
        else table.learnRemote(mac, peer as PeerName, nowMs);
        assert.ok(table.size <= 6);
        const status = table.status(nowMs);
        assert.equal(status.length, table.size);
        for (const entry of status) assert.equal(table.lookup(entry.mac), entry.peer);
        for (const owner of [1, 2, 3, 4]) {
          assert.ok(status.filter((entry) => entry.peer === owner).length <= 4);
        }
      }
      for (const owner of [1, 2, 3, 4]) table.forgetPeer(owner as PeerName);
      assert.equal(table.size, 0);
    }),
  );
});

test('addresses that stopped flapping long ago do not hide a new duplicate', () => {
  const table = new MacTable({ localPeer: LOCAL });
  const flap = (mac: number, nowMs: number): void => {
    for (let i = 0; i < 8; i++) table.learnRemote(mac, i % 2 === 0 ? P : Q, nowMs);
  };
  for (let mac = 1; mac <= 8; mac++) flap(mac, 0);
  flap(MAC_A, 3_600_000);
  assert.deepEqual(table.flappingMacs(3_600_000), [{ mac: MAC_A, peers: [P, Q] }]);
});

function fakeBpfMap(entries: Map<number, number>): BpfMacMapOperations {
  return {
    setAddress: (mac, shortId) => entries.set(mac, shortId).has(mac),
    deleteAddress: (mac) => void entries.delete(mac),
    shortIdOf: (mac) => entries.get(mac) ?? null,
    takeSeenFlag: () => false,
    addresses: () => [...entries.keys()],
  };
}

test('the kernel stops using the old host of an address that moved to a peer without a short ID', () => {
  const entries = new Map<number, number>();
  entries.set(MAC_B, 7);
  const mirror = new BpfMacTableMirror(LOCAL, fakeBpfMap(entries), 0);
  mirror.setShortIds(new Map([[P, 5]]));
  const table = new MacTable({ localPeer: LOCAL });
  table.addObserver(mirror);
  table.learnRemote(MAC_A, P, 0);
  assert.equal(entries.get(MAC_A), 5);
  table.learnRemote(MAC_A, Q, 1);
  assert.equal(entries.get(MAC_A), undefined);
  table.learnRemote(MAC_B, Q, 1);
  assert.equal(entries.get(MAC_B), 7, 'an inherited entry is kept until the short ID is known');
});

test('addresses that only the kernel kept are listed once their peer is back', () => {
  const mirror = new BpfMacTableMirror(LOCAL, fakeBpfMap(new Map([[MAC_B, 5]])), 0);
  mirror.setShortIds(new Map([[P, 5]]));
  mirror.onMacLearnt(MAC_A, P);
  mirror.setShortIds(new Map());
  mirror.onPeerForgotten(P, 10);
  assert.deepEqual(mirror.listKernelOnlyMacs(20), []);
  mirror.setShortIds(new Map([[P, 5]]));
  const inherited = { mac: MAC_B, peer: P, ageMs: 30 };
  assert.deepEqual(mirror.listKernelOnlyMacs(30), [inherited, { mac: MAC_A, peer: P, ageMs: 20 }]);
  mirror.onMacLearnt(MAC_A, Q);
  assert.deepEqual(mirror.listKernelOnlyMacs(30), [inherited]);
});
