/**
 * Tests the data plane over paths with a small or changing MTU, packet loss or a total outage.
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DataPlaneNetwork, setRoutes } from '../../sim/world/data-planes.ts';
import {
  ethernet,
  ipv4Packet,
  ipv6Packet,
  MAC_A,
  MAC_B,
  MAC_BROADCAST,
} from '../../sim/world/frames.ts';
import {
  arp,
  type DataPlanePair,
  exchangeArp,
  KEY,
  NAME_A,
  NAME_B,
  pair,
  udp,
} from '../../sim/world/two-planes.ts';

test('an oversized packet triggers an ICMP error if DF is set, and is fragmented otherwise', () => {
  const here = pair('nacl', (network) => {
    network.underlay.dropsFragments = true;
  });
  const { network, a, b } = here;
  exchangeArp(here);
  network.capture(a, udp(3000, false));
  network.run(5);
  assert.equal(b.tap.frames.length, 3, 'fragmented by the router, as the stack is not trusted');
  network.underlay.dropsFragments = false;
  network.run(5 * 60_000 + 500);
  b.tap.frames.length = 0;
  exchangeArp(here);
  network.capture(a, udp(3000, false));
  network.run(5);
  assert.deepEqual(b.tap.frames, [udp(3000, false)]);
  network.capture(a, udp(1415, true));
  assert.equal(a.tap.frames.length, 1);
  network.capture(a, ethernet(0x86dd, ipv6Packet(1400)));
  assert.equal(a.tap.frames[1]?.[54], 2);
  assert.equal(network.drops(a)['too-big-answered'], 2);
  const broadcast = udp(1415, true, MAC_A, MAC_BROADCAST);
  b.tap.frames.length = 0;
  network.capture(a, broadcast);
  network.run(5);
  assert.deepEqual(b.tap.frames, [broadcast], 'no ICMP error is possible for a broadcast');
  const jumbo = ethernet(0x0806, new Uint8Array(65_500), MAC_A, MAC_B);
  network.capture(a, jumbo);
  assert.equal(network.drops(a)['exceeds-datagram'], 1);
});

test('the data plane sends no ICMP error for an oversized multicast packet or an oversized ICMP error', () => {
  const here = pair('nacl');
  const { network, a, b } = here;
  exchangeArp(here);
  const toGroup = ethernet(0x86dd, ipv6Packet(1400), MAC_A, 0x3333_0000_0001);
  network.capture(a, toGroup);
  network.run(5);
  assert.deepEqual([a.tap.frames, b.tap.frames], [[], [toGroup]]);
  const isAnswered = (type: number): boolean => {
    const packet = ipv4Packet({ payloadBytes: 1450, df: true, protocol: 1 });
    packet[20] = type;
    a.tap.frames.length = 0;
    network.capture(a, ethernet(0x0800, packet));
    return a.tap.frames.length > 0;
  };
  // Echo reply (0) and echo request (8) are the only types in this list that are not errors.
  // Source: RFC 1122 3.2.2.
  assert.deepEqual([0, 3, 4, 5, 8, 11, 12].filter(isAnswered), [0, 8]);
});

test('MSS clamping applies only to the first fragment of a packet', () => {
  const here = pair('nacl');
  const { network, a, b } = here;
  exchangeArp(here);
  const segmentSizeAfter = (fragmentOffset: number): number => {
    const packet = ipv4Packet({ payloadBytes: 24, df: false, protocol: 6, fragmentOffset });
    // Build a SYN with an MSS of 9,000 bytes.
    packet.set([0x60, 2], 32);
    packet.set([2, 4, 0x23, 0x28], 40);
    network.capture(a, ethernet(0x0800, packet));
    network.run(5);
    return Buffer.from(b.tap.frames.pop() as Uint8Array).readUInt16BE(14 + 42);
  };
  const moreFragments = 0x2000;
  assert.equal(segmentSizeAfter(moreFragments), 1414 - 40);
  for (let bit = 0; bit < 13; bit++) assert.equal(segmentSizeAfter(1 << bit), 9000, `bit ${bit}`);
});

test('a connection survives 20% packet loss but fails after 60 s without heartbeats', () => {
  const network = new DataPlaneNetwork();
  const a = network.addNode(NAME_A);
  const b = network.addNode(NAME_B);
  setRoutes(network, [[a, b]]);
  network.underlay.loss = 0.2;
  const [aId, bId] = network.connect(a, b, KEY);
  network.run(20_000);
  assert.ok(a.established.has(aId) && b.established.has(bId));
  assert.equal(a.attributes.get(aId)?.['mtu'], 1414);
  network.run(10 * 60_000);
  assert.equal(a.failed.size + b.failed.size, 0);
  network.underlay.loss = 0;
  network.run(11_000);
  network.underlay.loss = 1;
  network.run(49_000);
  assert.equal(a.failed.size, 0);
  network.run(12_000);
  assert.equal(a.failed.get(aId), 'heartbeat-timeout');
  assert.equal(network.capture(a, arp(MAC_A))[0] !== 0, true);
});

/**
 * Simulates a bulk TCP sender that sends a large DF frame every 20 ms and obeys ICMP Fragmentation
 * Needed errors. Returns the longest gap in delivery, in milliseconds.
 */
function bulk({ network, a, b }: DataPlanePair, forMs: number): number {
  let size = 1414;
  let silentMs = 0;
  let longestMs = 0;
  for (let ms = 0; ms < forMs; ms += 20) {
    a.tap.frames.length = 0;
    b.tap.frames.length = 0;
    network.capture(a, udp(size, true));
    const icmp = a.tap.frames.find((frame) => frame[23] === 1 && frame[34] === 3);
    if (icmp !== undefined) size = ((icmp[40] as number) << 8) | (icmp[41] as number);
    network.run(20);
    silentMs = b.tap.frames.length > 0 ? 0 : silentMs + 20;
    longestMs = Math.max(longestMs, silentMs);
  }
  return longestMs;
}

test('PMTU discovery detects both decreases and increases of the path MTU, with or without ICMP', () => {
  const here = pair('nacl');
  const { network, a, aId } = here;
  exchangeArp(here);
  bulk(here, 5_000);
  network.underlay.systemMtu = 1400;
  network.underlay.realMtu = 1400;
  assert.ok(bulk(here, 2_000) <= 100, 'the kernel reports the MTU immediately');
  assert.equal(a.attributes.get(aId)?.['mtu'], 1314);
  network.underlay.realMtu = 1300;
  const silentMs = bulk(here, 20_000);
  assert.ok(silentMs < 3_000, `black hole of ${silentMs} ms`);
  assert.equal(a.attributes.get(aId)?.['mtu'], 1214);
  network.underlay.realMtu = 1217;
  bulk(here, 40_000);
  assert.equal(a.attributes.get(aId)?.['mtu'], 1131);
  network.underlay.systemMtu = 1500;
  network.underlay.realMtu = 1500;
  assert.ok(bulk(here, 6 * 60_000) < 100);
  assert.equal(a.attributes.get(aId)?.['mtu'], 1414);
});

test('the data plane sends no PMTU probes on an idle path, and one per second on a busy path', () => {
  const here = pair('nacl');
  exchangeArp(here);
  const { network, a } = here;
  const probeCount = () =>
    a.datagrams.sent.filter(({ df, bytes }) => df && bytes.length === 1472).length;
  bulk(here, 3_500);
  network.run(10_000);
  const before = probeCount();
  network.run(60_000);
  assert.equal(probeCount(), before);
  for (let i = 0; i < 100; i++) {
    network.capture(a, ...Array.from({ length: 10 }, () => udp(100, true)));
    network.run(100);
  }
  const added = probeCount() - before;
  assert.ok(added >= 9 && added <= 10, `${added} probes in 10 s`);
});

test('PMTU timers for idle neighbours are coalesced into one wake-up per second', () => {
  const network = new DataPlaneNetwork();
  const hub = network.addNode(1);
  for (let name = 2; name < 32; name++) {
    network.connect(hub, network.addNode(name), null);
    network.run(137);
  }
  network.run(20_000);
  const wakeUps = new Set<number>();
  for (const endMs = network.nowMs + 10_000; network.nowMs < endMs; network.run(1)) {
    wakeUps.add(hub.plane.nextTimeoutMs());
  }
  // The other timers of each of the 30 links add one wake-up in this time.
  assert.ok(wakeUps.size <= 11 + 30, `${wakeUps.size} wake-ups in 10 s`);
});

test('packet loss alone does not permanently lower the path MTU', () => {
  const here = pair('nacl');
  exchangeArp(here);
  here.network.underlay.loss = 0.2;
  bulk(here, 4 * 60_000);
  assert.equal(here.a.attributes.get(here.aId)?.['mtu'], 1414);
});
