/** Tests complete data planes connected by a simulated underlay. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseIp } from '../../../lib/core/ip.ts';
import {
  DataPlaneNetwork,
  type DataPlaneNode,
  PORT,
  setRoutes,
} from '../../sim/world/data-planes.ts';
import { MAC_A, MAC_B, MAC_C } from '../../sim/world/frames.ts';
import {
  ALL_CIPHERS,
  arp,
  exchangeArp,
  KEY,
  NAME_A,
  NAME_B,
  NAME_C,
  pair,
  udp,
} from '../../sim/world/two-planes.ts';

test('a connection is established and discovers its MTU within 500 ms', () => {
  for (const [cipher, attributes] of [
    ['none', { mtu: 1438 }],
    ['nacl', { encrypted: true, mtu: 1414 }],
    ['aes-256-gcm', { cipher: 'aes-256-gcm', encrypted: true, mtu: 1412 }],
    ['aegis-256', { cipher: 'aegis-256', encrypted: true, mtu: 1412 }],
  ] as const) {
    const { a, b, aId, bId } = pair(cipher);
    assert.ok(a.established.has(aId) && b.established.has(bId));
    assert.deepEqual(a.attributes.get(aId), attributes);
    assert.deepEqual(b.attributes.get(bId), attributes);
  }
});

test('the data plane forwards frames in both directions and learns their source MACs', () => {
  for (const cipher of ALL_CIPHERS) {
    const here = pair(cipher);
    const { network, a, b } = here;
    exchangeArp(here);
    assert.deepEqual(network.capture(a, udp(100, true)), [0]);
    network.run(5);
    assert.deepEqual(b.tap.frames, [udp(100, true)]);
    const { macs, traffic } = b.plane.status(network.nowMs);
    assert.deepEqual(macs.map(({ mac, peer }) => [mac, peer]).sort(), [
      [MAC_A, NAME_A],
      [MAC_B, NAME_B],
    ]);
    assert.equal(traffic[0]?.framesReceived, 2);
    assert.equal(traffic[0]?.bytesReceived, 42 + 114);
    assert.equal(traffic[0]?.framesSent, 1);
  }
});

test('the data plane does not forward spanning tree BPDUs or frames between local workloads', () => {
  const here = pair('nacl');
  const { network, a, b } = here;
  exchangeArp(here);
  network.capture(a, arp(MAC_C));
  network.run(5);
  b.tap.frames.length = 0;
  network.capture(a, udp(100, true, MAC_A, MAC_C), udp(100, true, MAC_A, 0x0180_c200_0000));
  network.run(5);
  assert.equal(b.tap.frames.length, 0);
  assert.equal(network.drops(a)['local-destination'], 1);
  assert.equal(network.drops(a)['spanning-tree'], 1);
});

test("two hosts that share a MAC address receive each other's frames, but not their own", () => {
  const { network, a, b } = pair('none');
  const GROUP = 0x0100_5e00_0012;
  const fromA = udp(60, false, MAC_A, GROUP);
  const fromB = udp(61, false, MAC_A, GROUP);
  for (let second = 0; second < 5; second++) {
    network.capture(a, fromA);
    network.run(5);
    // Simulate a bridge port in hairpin mode that reflects the frame.
    network.capture(b, fromA);
    network.run(5);
    assert.deepEqual([a.tap.frames, b.tap.frames], [[], [fromA]]);
    network.capture(b, fromB);
    network.run(5);
    assert.deepEqual(a.tap.frames, [fromB]);
    for (const { tap } of [a, b]) tap.frames.length = 0;
    network.run(1_000);
  }
  assert.equal(network.drops(b)['mac-reflected'], 5);
});

test('a broadcast does not loop when the bridges of two hosts are also linked directly', () => {
  const { network, a, b } = pair('none');
  const request = arp(MAC_A);
  const padded = Uint8Array.from({ length: 60 }, (_, i) => request[i] ?? 0);
  network.capture(a, request);
  // The direct link delivers the frame before the overlay does.
  network.capture(b, padded);
  const written = new Map([a, b].map((node) => [node, 0]));
  for (let ms = 0; ms < 100; ms++) {
    network.run(1);
    for (const [from, to] of [[a, b] as const, [b, a] as const]) {
      for (const _ of from.tap.frames.splice(0)) {
        written.set(from, (written.get(from) ?? 0) + 1);
        network.capture(to, padded);
      }
    }
  }
  assert.deepEqual([...written.values()], [1, 1]);
});

test('the data plane rate-limits the flooding of unknown unicast frames', () => {
  const here = pair('none');
  const { network, a, b } = here;
  exchangeArp(here);
  b.tap.frames.length = 0;
  const frame = udp(100, true, MAC_A, MAC_C);
  for (let round = 0; round < 12; round++) network.capture(a, ...new Array(1000).fill(frame));
  assert.equal(network.drops(a)['unknown-flood'], 2000);
  // Frames to known MACs and frames from other senders are not affected.
  assert.deepEqual(network.capture(a, udp(100, true, MAC_A, MAC_B)), [0]);
  assert.deepEqual(network.capture(a, udp(100, true, MAC_C, MAC_A + 100)), [0]);
});

test('a relay forwards frames and returns an ICMP error when the next hop has a smaller MTU', () => {
  const network = new DataPlaneNetwork();
  const [a, b, c] = [NAME_A, NAME_B, NAME_C].map((name) => network.addNode(name)) as [
    DataPlaneNode,
    DataPlaneNode,
    DataPlaneNode,
  ];
  setRoutes(network, [
    [a, b],
    [b, c],
  ]);
  network.connect(a, b, KEY);
  network.run(400);
  network.underlay.systemMtu = 1300;
  network.underlay.realMtu = 1300;
  network.connect(b, c, null);
  network.run(400);
  network.underlay.systemMtu = 1500;
  network.underlay.realMtu = 1500;
  network.capture(a, arp(MAC_A));
  network.run(5);
  assert.equal(c.tap.frames.length, 1);
  assert.equal(b.tap.frames.length, 1);
  network.capture(c, arp(MAC_C));
  network.run(5);
  assert.equal(a.tap.frames.length, 1);
  network.capture(a, udp(1200, true, MAC_A, MAC_C));
  network.run(5);
  assert.deepEqual(c.tap.frames[1], udp(1200, true, MAC_A, MAC_C));
  assert.equal(b.tap.frames.length, 2, 'a relayed unicast is not injected');
  // Hosts a and c report each other as active, so that the mesh can connect them directly.
  assert.deepEqual(
    [a, b, c].map(({ active }) => [...active]),
    [[NAME_C], [], [NAME_A]],
  );
  network.capture(a, udp(1400, true, MAC_A, MAC_C));
  network.run(5);
  const icmp = a.tap.frames[1] as Uint8Array;
  assert.equal(icmp[34], 3);
  assert.equal(icmp[35], 4);
  assert.equal(((icmp[40] as number) << 8) | (icmp[41] as number), 1238);
  assert.equal(network.drops(b)['too-big-answered'], 1);
});

test('a broadcast reaches every host exactly once in full-mesh, ring and chain topologies', () => {
  const shapes: [number, number][][] = [
    [
      [0, 1],
      [0, 2],
      [0, 3],
      [0, 4],
      [1, 2],
      [1, 3],
      [1, 4],
      [2, 3],
      [2, 4],
      [3, 4],
    ],
    [
      [0, 1],
      [1, 2],
      [2, 3],
      [3, 4],
      [4, 0],
    ],
    [
      [0, 1],
      [1, 2],
      [2, 3],
      [3, 4],
    ],
  ];
  for (const shape of shapes) {
    const network = new DataPlaneNetwork();
    const nodes = [1, 2, 3, 4, 5].map((i) => network.addNode(0x8200_0000_0000 + i));
    const links = shape.map(([x, y]) => [nodes[x], nodes[y]] as [DataPlaneNode, DataPlaneNode]);
    setRoutes(network, links);
    for (const [x, y] of links) network.connect(x, y, null);
    network.run(400);
    for (const source of nodes) {
      for (const node of nodes) node.tap.frames.length = 0;
      network.capture(source, arp(0x0200_0000_0100 + source.name - nodes[0]!.name));
      network.run(20);
      for (const node of nodes) assert.equal(node.tap.frames.length, node === source ? 0 : 1);
    }
  }
});

test('the data plane never forwards a frame back to the neighbour that sent it', () => {
  const here = pair('none');
  const { network, a, b } = here;
  exchangeArp(here);
  // The routing tables are inconsistent: a routes to c through b, and b routes to c through a.
  const peers = new Set([a.name, b.name, NAME_C]) as never;
  b.plane.setForwarding({
    peers,
    unicast: new Map([[NAME_C, NAME_A]]) as never,
    broadcast: new Map([[NAME_A, [NAME_A]]]) as never,
  });
  const a2 = {
    peers,
    unicast: new Map([[NAME_C, NAME_B]]),
    broadcast: new Map([[NAME_A, [NAME_B]]]),
  };
  a.plane.setForwarding(a2 as never);
  network.capture(a, arp(MAC_C));
  network.run(5);
  assert.equal(network.drops(b)['returns-to-sender'], 1);
  assert.equal(a.tap.frames.length, 0);
});

test("the accepting side of a connection learns the peer's UDP address and updates it after NAT rebinding", () => {
  const network = new DataPlaneNetwork();
  const a = network.addNode(NAME_A);
  const b = network.addNode(NAME_B);
  setRoutes(network, [[a, b]]);
  network.underlay.loss = 1;
  network.connect(a, b, KEY);
  network.run(10);
  network.capture(b, arp(MAC_B));
  assert.equal(network.drops(b)['no-address'], 1);
  network.underlay.loss = 0;
  network.underlay.translate = (ip, port) => (ip === a.ip ? { ip, port: 40_000 } : { ip, port });
  network.run(1000);
  assert.equal(b.datagrams.sent.at(-1)?.way.remote.port, 40_000);
  assert.equal(b.datagrams.sent.at(-1)?.way.source?.ip, b.ip);
  network.underlay.translate = (ip, port) => (ip === a.ip ? { ip, port: 50_000 } : { ip, port });
  // The link is idle, so the next probe is sent only after a long interval.
  network.run(26_000);
  assert.equal(b.datagrams.sent.at(-1)?.way.remote.port, 50_000);
});

test('spoofed, replayed and malformed datagrams are dropped and counted without disrupting the connection', () => {
  for (const cipher of ALL_CIPHERS) {
    const here = pair(cipher);
    const { network, a, b } = here;
    exchangeArp(here);
    network.capture(a, udp(100, true));
    const genuine = a.datagrams.sent.at(-1)?.bytes as Uint8Array;
    network.run(5);
    assert.equal(b.tap.frames.length, 1);
    network.inject(b, genuine, cipher === 'none' ? parseIp('10.0.0.1') : a.ip);
    assert.equal(b.tap.frames.length, 1, 'replayed or spoofed');
    network.inject(b, genuine.slice(0, 5), a.ip);
    network.inject(b, new Uint8Array(40), a.ip);
    const forged = genuine.slice();
    // Use a fresh counter value, because the AES-256-GCM path checks for replays before it
    // authenticates.
    forged[13] = (forged[13] as number) ^ 1;
    if (cipher !== 'none') network.inject(b, forged, a.ip);
    network.inject(b, genuine.slice(0, cipher === 'none' ? 19 : 29), a.ip);
    const drops = network.drops(b);
    if (cipher === 'none') assert.deepEqual(drops, expectedPlain);
    else assert.deepEqual(drops, expectedSealed);
    network.capture(a, udp(101, true));
    network.run(5);
    assert.deepEqual(b.tap.frames.at(-1), udp(101, true));
  }
});
/**
 * Expected drop counters. `send-too-big` counts the oversized probe that makes the kernel report
 * its path MTU.
 */
const expectedPlain = {
  'send-too-big': 1,
  'unknown-sender': 1,
  'datagram-too-short': 1,
  'trailing-bytes': 1,
  'foreign-source': 1,
};
const expectedSealed = {
  'send-too-big': 1,
  'unknown-sender': 1,
  'datagram-too-short': 2,
  forged: 1,
  replayed: 1,
};

test('the data plane rate-limits its replies to a flood of PMTU probes', () => {
  const { network, a, b } = pair('none');
  const before = b.plane.status(network.nowMs).drops['test-flood'];
  const heartbeat = a.datagrams.sent[0]?.bytes as Uint8Array;
  const probe = new Uint8Array(6 + 14 + 100);
  probe.set(heartbeat.subarray(0, 18));
  probe[19] = 100;
  for (let i = 0; i < 500; i++) network.inject(b, probe, a.ip);
  assert.equal(before, 0);
  assert.ok((network.drops(b)['test-flood'] as number) >= 400);
});

test('a send error such as ECONNREFUSED does not close the connection', () => {
  const { network, a, b, aId } = pair('nacl');
  const send = a.datagrams.onFlush;
  a.datagrams.onFlush = ({ connId }) => ({ connId, errno: 111, pathMtuBytes: 0 });
  network.capture(a, arp(MAC_A));
  assert.equal(network.drops(a)['send-refused'], 1);
  a.datagrams.onFlush = send;
  network.capture(a, arp(MAC_A));
  network.run(5);
  assert.equal(b.tap.frames.length, 1);
  assert.equal(a.failed.has(aId), false);
});

test('stopping a connection discards queued frames and drops further datagrams from the peer', () => {
  const { network, a, b, aId, bId } = pair('nacl');
  const frame = arp(MAC_A);
  a.plane.handleFrame(frame, 0, frame.length, network.nowMs);
  const count = a.datagrams.sent.length;
  a.plane.stop(aId);
  a.plane.stop(aId);
  a.plane.flush(network.nowMs);
  assert.equal(a.datagrams.sent.length, count);
  assert.deepEqual([...KEY], new Array(32).fill(7), "the caller's copy of the key is intact");
  network.capture(b, arp(MAC_B));
  network.run(5);
  assert.equal(a.tap.frames.length, 0);
  assert.equal(network.drops(a)['unknown-sender'], 1);
  assert.equal(network.capture(a, frame)[0] !== 0, true);
  b.plane.stop(bId);
  b.plane.forgetPeer(a.name);
  assert.deepEqual(b.plane.status(network.nowMs).traffic, []);
});

test('a newer connection to the same peer replaces the old one', () => {
  const { network, a, b, aId, bId } = pair('none');
  const [a2, b2] = network.connect(a, b, KEY);
  network.run(400);
  a.plane.stop(aId);
  b.plane.stop(bId);
  assert.ok(a.established.has(a2) && b.established.has(b2));
  network.capture(a, arp(MAC_A));
  network.run(5);
  assert.equal(b.tap.frames.length, 1);
});

test('a connection fails with `no-udp-socket` if there is no socket for its address family', () => {
  const network = new DataPlaneNetwork();
  const a = network.addNode(NAME_A);
  a.datagrams.families = [4];
  a.plane.prepare({
    connId: 9,
    localPeer: a.name,
    remotePeer: NAME_B as never,
    connectionUid: 1n,
    outbound: true,
    localIp: 'fe80::1',
    remoteIp: 'fe80::2',
    remotePort: PORT,
    cipher: 'none',
    sessionKey: null,
  });
  const event = a.plane.pollEvent();
  assert.equal(event?.type === 'failed' && event.code, 'no-udp-socket');
  a.plane.confirm(9, 0);
  a.plane.handleControl(77, 1, new Uint8Array(0), 0);
  a.plane.stop(77);
  assert.equal(a.plane.pollEvent(), null);
  assert.equal(a.plane.nextTimeoutMs(), Infinity);
});

test('the data plane counts frames that the TAP device rejects', () => {
  const here = pair('none');
  here.b.tap.refuses = true;
  here.network.capture(here.a, arp(MAC_A));
  here.network.run(5);
  assert.equal(here.network.drops(here.b)['tap-refused'], 1);
});
