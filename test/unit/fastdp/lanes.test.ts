/**
 * Tests a data plane that runs as an additional lane: its keys, the frames it accepts, and the MACs
 * it reports to the primary data plane.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { MacTable } from '../../../fastdp/mac-table.ts';
import { type ObservedMac, SharedMacTableReader } from '../../../fastdp/shared-mac-table-reader.ts';
import type { AeadFactory } from '../../../lib/core/crypto/datagram-ciphers.ts';
import { MAX_LANES } from '../../../lib/core/limits.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { aead, DataPlaneNetwork, setRoutes } from '../../sim/world/data-planes.ts';
import { MAC_A, MAC_B, MAC_C } from '../../sim/world/frames.ts';
import { arp, KEY, NAME_A, NAME_B, NAME_C, udp } from '../../sim/world/two-planes.ts';

const A = NAME_A as PeerName;
const B = NAME_B as PeerName;
const C = NAME_C as PeerName;

for (const cipher of ['aes-256-gcm', 'aegis-256', 'chacha20-poly1305'] as const) {
  test(`each data plane thread encrypts a connection's traffic with a different key (${cipher})`, () => {
    const keys: string[] = [];
    const watched: AeadFactory = {
      ...aead,
      makeSealer(key, salt, context) {
        keys.push(key.toHex());
        return aead.makeSealer(key, salt, context);
      },
    };
    for (let lane = 0; lane <= MAX_LANES; lane++) {
      // Only the lane number varies. Peer names, connection UID and session keys are identical.
      const network = new DataPlaneNetwork();
      const a = network.addNode(A, { lane }, { aesGcm: watched, chaCha: watched, aegis: watched });
      const b = network.addNode(B, { lane }, { aesGcm: watched, chaCha: watched, aegis: watched });
      const relayed = network.addNode(C);
      setRoutes(network, [
        [a, b],
        [b, relayed],
      ]);
      const [connId] = network.connect(a, b, KEY, cipher);
      network.agree(a, relayed, new Uint8Array(32).fill(9), 1);
      for (const epoch of [2, 3]) {
        network.run(400);
        network.renewKeys(connId, epoch);
      }
      network.capture(a, udp(100, true));
      network.run(5);
      assert.equal(b.tap.frames.length, 1, `lane ${lane}`);
    }
    // Each lane has keys for three epochs in two directions. Lane 0 also has a pair key for the
    // relayed peer.
    assert.equal(keys.length, (MAX_LANES + 1) * 3 * 2 + 1);
    assert.equal(new Set(keys).size, keys.length);
  });
}

test('NaCl and unencrypted connections do not use lanes', () => {
  for (const key of [KEY, null]) {
    const network = new DataPlaneNetwork();
    const a = network.addNode(A, { lane: 1 });
    const b = network.addNode(B, { lane: 1 });
    const [connId] = network.connect(a, b, key);
    network.run(400);
    assert.equal(a.failed.get(connId), 'no-lane');
    assert.deepEqual(a.datagrams.sent, []);
  }
});

test('a lane accepts only unicast frames that a neighbour addressed to this host', () => {
  const network = new DataPlaneNetwork();
  const a = network.addNode(A, { lane: 1 });
  const b = network.addNode(B, { lane: 1 });
  const c = C;
  const peers = new Set([A, B, c]);
  const unicast = new Map([B, c].map((peer) => [peer, B]));
  a.plane.setForwarding({ peers, unicast, broadcast: new Map([[A, [B]]]) });
  b.plane.setForwarding({ peers, unicast: new Map([[A, A]]), broadcast: new Map() });
  network.connect(a, b, KEY, 'aes-256-gcm');
  network.run(400);
  a.plane.learnMacFromLane({ mac: MAC_C, peer: c, isMove: true }, network.nowMs);
  const unicastToB = udp(100, true);
  network.capture(a, arp(MAC_A), udp(100, true, MAC_A, MAC_C), unicastToB);
  network.run(5);
  assert.deepEqual(b.tap.frames, [unicastToB]);
  assert.equal(network.drops(b)['not-for-lane'], 2);
});

test('a data plane thread whose UDP port is blocked sends two probes per minute until the port opens', () => {
  const network = new DataPlaneNetwork();
  const a = network.addNode(A, { lane: 1 });
  const b = network.addNode(B, { lane: 1 });
  network.underlay.loss = 1;
  const [connId] = network.connect(a, b, KEY, 'aes-256-gcm');
  network.run(60_000);
  a.datagrams.sent.length = 0;
  network.run(600_000);
  assert.equal(a.datagrams.sent.length, 20);
  network.underlay.loss = 0;
  network.run(31_000);
  assert.deepEqual([a.established.has(connId), a.failed.size], [true, 0]);
});

function laneMacs() {
  const table = new MacTable({ localPeer: A });
  const heard: ObservedMac[] = [];
  return { table, heard, macs: new SharedMacTableReader(A, table, (each) => heard.push(each)) };
}

test('a data plane thread receives MAC table updates immediately and reports active MACs once a minute', () => {
  const { table, heard, macs } = laneMacs();
  table.learnLocal(MAC_A, 0);
  table.learnRemote(MAC_B, B, 0);
  for (let nowMs = 0; nowMs <= 60_000; nowMs += 250) {
    macs.learnLocal(MAC_A, nowMs);
    macs.learnRemote(MAC_B, B, nowMs);
  }
  const both = [
    { mac: MAC_A, peer: A, isMove: false },
    { mac: MAC_B, peer: B, isMove: false },
  ];
  assert.deepEqual(heard.splice(0), [...both, ...both]);
  for (const nowMs of [61_000, 61_001]) macs.learnRemote(MAC_B, C, nowMs);
  assert.deepEqual(heard, [{ mac: MAC_B, peer: C, isMove: true }]);
  assert.equal(macs.lookup(MAC_B), B);
  table.learnRemote(MAC_B, C, 61_002);
  assert.equal(macs.lookup(MAC_B), C);
});

test('a data plane thread reports at most 1,024 MACs to the main thread during a flood of spoofed MACs', () => {
  const { heard, macs } = laneMacs();
  for (let index = 0; index < 50_000; index++) macs.learnRemote(MAC_B + index, B, 1_000);
  assert.equal(heard.length, 1024);
});

test("a data plane thread's report moves a MAC to another peer only if the report is flagged as a move", () => {
  const network = new DataPlaneNetwork();
  const { plane } = network.addNode(A);
  plane.setForwarding({ peers: new Set([A, B, C]), unicast: new Map(), broadcast: new Map() });
  const hear = (peer: PeerName, isMove: boolean): readonly PeerName[] => {
    plane.learnMacFromLane({ mac: MAC_B, peer, isMove }, network.nowMs);
    return plane.status(network.nowMs).macs.map((entry) => entry.peer);
  };
  assert.deepEqual(hear(B, true), [B]);
  for (let minute = 0; minute < 20; minute++) {
    network.run(60_000);
    assert.deepEqual(hear(B, false), [B]);
  }
  assert.deepEqual([hear(C, true), hear(B, false), hear(A, false)], [[C], [C], [C]]);
});
