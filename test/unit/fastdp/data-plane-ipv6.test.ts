/** Tests the data plane over an IPv6 underlay and over a dual-stack underlay. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DataPlaneNetwork, type DataPlaneNode, setRoutes } from '../../sim/world/data-planes.ts';
import { ethernet, ipv6Packet, MAC_A, MAC_BROADCAST } from '../../sim/world/frames.ts';
import {
  ALL_CIPHERS,
  arp,
  type DataPlanePair,
  exchangeArp,
  KEY,
  NAME_A,
  NAME_B,
  NAME_C,
  pair,
  udp,
} from '../../sim/world/two-planes.ts';

const overIpv6 = (change: (network: DataPlaneNetwork) => void = () => {}) => {
  return (network: DataPlaneNetwork): void => {
    network.family = 6;
    change(network);
  };
};

/** Sends frames from `a` and returns the frames that arrive at `b`. */
function carry(
  { network, a, b }: DataPlanePair,
  ...frames: readonly Uint8Array[]
): readonly Uint8Array[] {
  for (const node of [a, b]) node.tap.frames.length = 0;
  network.capture(a, ...frames);
  network.run(5);
  return b.tap.frames;
}

test('the overlay MTU is 20 bytes smaller over an IPv6 underlay than over IPv4', () => {
  for (const [cipher, mtu] of [
    ['none', 1418],
    ['nacl', 1394],
    ['aes-256-gcm', 1392],
  ] as const) {
    const { a, b, aId, bId } = pair(cipher, overIpv6());
    assert.deepEqual([a.attributes.get(aId)?.['mtu'], b.attributes.get(bId)?.['mtu']], [mtu, mtu]);
  }
});

test('a frame within the MTU is never fragmented over an IPv6 underlay', () => {
  const drop = overIpv6(({ underlay }) => {
    underlay.dropsFragments = true;
  });
  for (const [cipher, drops] of ALL_CIPHERS.flatMap((each) => [
    [each, overIpv6()] as const,
    [each, drop] as const,
  ])) {
    const here = pair(cipher, drops);
    exchangeArp(here);
    const mtu = Number(here.a.attributes.get(here.aId)?.['mtu']);
    const frames = [
      ethernet(0x86dd, ipv6Packet(mtu - 40)),
      udp(mtu, true),
      udp(mtu, false),
      udp(mtu, false, MAC_A, MAC_BROADCAST),
    ];
    assert.deepEqual(carry(here, ...frames), frames);
    const sent = here.a.datagrams.sent.slice(-frames.length);
    assert.deepEqual(new Set(sent.map(({ df }) => df)), new Set([true]));
  }
});

test('an underlay with an MTU of 1,280 still carries 1,280-byte IPv6 workload packets', () => {
  const here = pair(
    'aes-256-gcm',
    overIpv6(({ underlay }) => {
      underlay.systemMtu = 1280;
      underlay.realMtu = 1280;
    }),
  );
  exchangeArp(here);
  const { a, aId } = here;
  assert.equal(a.attributes.get(aId)?.['mtu'], 1172);
  const packets = [1172, 1173, 1280].map((bytes) => ethernet(0x86dd, ipv6Packet(bytes - 40)));
  assert.deepEqual(carry(here, ...packets), packets);
  assert.deepEqual(carry(here, udp(1172, true), udp(1173, false)).length, 2);
  assert.deepEqual(carry(here, ethernet(0x86dd, ipv6Packet(1281 - 40))), []);
  const [tooBig] = a.tap.frames as [Uint8Array];
  // Expect ICMPv6 Packet Too Big with an MTU of 1,280, the minimum that IPv6 allows.
  assert.deepEqual([tooBig[54], ...tooBig.subarray(58, 62)], [2, 0, 0, 0x05, 0]);
  assert.deepEqual(carry(here, udp(1173, true)), []);
  const fragmentationNeeded = a.tap.frames[0] as Uint8Array;
  assert.deepEqual([...fragmentationNeeded.subarray(34, 36)], [3, 4]);
  assert.deepEqual([...fragmentationNeeded.subarray(40, 42)], [1172 >> 8, 1172 & 255]);
});

test('the overlay MTU tracks an IPv6 path MTU that decreases and then recovers', () => {
  const here = pair('aes-256-gcm', overIpv6());
  exchangeArp(here);
  const { network, a, aId } = here;
  network.underlay.realMtu = 1280;
  for (let ms = 0; ms < 10_000; ms += 20) {
    network.capture(a, udp(1392, true));
    network.run(20);
  }
  assert.equal(a.attributes.get(aId)?.['mtu'], 1172);
  network.underlay.realMtu = 1500;
  network.run(5 * 60_000);
  exchangeArp(here);
  network.run(1_000);
  assert.equal(a.attributes.get(aId)?.['mtu'], 1392);
});

test('broadcast and multicast frames reach both IPv4 and IPv6 neighbours', () => {
  const network = new DataPlaneNetwork();
  const [a, b, c] = [NAME_A, NAME_B, NAME_C].map((name) => network.addNode(name)) as [
    DataPlaneNode,
    DataPlaneNode,
    DataPlaneNode,
  ];
  setRoutes(network, [
    [a, b],
    [a, c],
  ]);
  network.connect(a, b, KEY, 'aes-256-gcm');
  network.family = 6;
  network.connect(a, c, KEY, 'aes-256-gcm');
  network.run(400);
  network.capture(a, arp(MAC_A));
  const stream = Array.from({ length: 20 }, () => udp(1300, false, MAC_A, 0x0100_5e01_0203));
  network.capture(a, ...stream);
  network.run(5);
  for (const { tap } of [b, c]) assert.deepEqual(tap.frames, [arp(MAC_A), ...stream]);
  // Host a receives the frames of host c over IPv6 and relays them to host b over IPv4.
  network.capture(c, arp(MAC_A + 1));
  network.run(5);
  assert.deepEqual(b.tap.frames.at(-1), arp(MAC_A + 1));
});
