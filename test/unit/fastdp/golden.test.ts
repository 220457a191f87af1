/**
 * Compares data plane behaviour with the golden transcripts in `test/golden/fastdp/`. The
 * transcripts record every datagram, delivered frame and control message with a timestamp, followed
 * by the counters.
 */
import { test } from 'node:test';
import { DROP_REASON_NAMES } from '../../../fastdp/drop-reason.ts';
import { checksumAdd, foldChecksum } from '../../../fastdp/packet/checksum.ts';
import {
  writeEncapsulationHeader,
  writeU16,
  writeU48,
} from '../../../fastdp/packet/datagram-layout.ts';
import { concatBytes } from '../../../lib/core/bytes.ts';
import { parseIp } from '../../../lib/core/ip.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import {
  DataPlaneNetwork,
  type DataPlaneNode,
  PORT,
  setRoutes,
} from '../../sim/world/data-planes.ts';
import {
  ethernet,
  ipv4Packet,
  ipv6Packet,
  MAC_A,
  MAC_B,
  MAC_BROADCAST,
  MAC_C,
  vlanTaggedFrame,
} from '../../sim/world/frames.ts';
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
import { assertGolden, showBytes } from '../../support/golden.ts';
import { buildGsoFrame } from './io/offload/frames.ts';

const SECOND = 1_000;
const MINUTE = 60 * SECOND;

/** Formats the node's non-zero counters, MAC table and per-link statistics for a transcript. */
function countersOf(network: DataPlaneNetwork, node: DataPlaneNode): string {
  const status = node.plane.status(network.nowMs);
  const { drops, macs, traffic, links, contestedMacs, streams, ...counts } = status;
  const list = [...Object.entries(counts), ...Object.entries(drops)].filter(([, n]) => n > 0);
  const table = macs.map(({ mac, peer, ageMs }) => `${mac.toString(16)}@${peer % 256}-${ageMs}`);
  return [
    list.map(([name, count]) => `${name} ${count}`).join(', '),
    `macs ${table.sort().join(' ')}`,
    ...contestedMacs.map((entry) => `contested ${JSON.stringify(entry)}`),
    ...traffic.map((entry) => JSON.stringify(entry)),
    ...links.map((entry) => JSON.stringify(entry)),
    ...streams.map((entry) => JSON.stringify(entry)),
  ].join('\n  ');
}

const countersOfAll = (network: DataPlaneNetwork): string[] =>
  network.nodes.map((node, i) => `${'abcdefgh'[i]}: ${countersOf(network, node)}`);

for (const cipher of ALL_CIPHERS) {
  test(`data plane output matches the golden transcript from connection setup to timeout (${cipher})`, () => {
    const here = pair(cipher);
    const { network, a, b, aId } = here;
    exchangeArp(here);
    network.capture(a, udp(60, false), udp(700, true), udp(700, true), udp(1300, true));
    network.capture(b, udp(1500, false, MAC_B, MAC_A), udp(1500, true, MAC_B, MAC_A));
    if (cipher !== 'none') network.renewKeys(aId, 2);
    network.run(12 * SECOND);
    network.underlay.translate = (ip, port) => ({ ip, port: ip === a.ip ? 50_000 : port });
    network.capture(a, udp(60, false));
    network.run(SECOND);
    network.underlay.realMtu = 1400;
    for (let i = 0; i < 5; i++) {
      network.capture(a, udp(1400, true));
      network.run(SECOND);
    }
    network.underlay.loss = 1;
    network.run(MINUTE + 11 * SECOND);
    assertGolden(`fastdp/meet-${cipher}`, [...network.journal, ...countersOfAll(network)]);
  });
}

for (const cipher of ['none', 'aes-256-gcm'] as const) {
  test(`data plane output matches the golden transcript when a path is blocked and later fails in one direction (${cipher})`, () => {
    const network = new DataPlaneNetwork();
    const [a, b] = [NAME_A, NAME_B].map((name) => network.addNode(name)) as [
      DataPlaneNode,
      DataPlaneNode,
    ];
    setRoutes(network, [[a, b]]);
    network.underlay.loss = 1;
    network.connect(a, b, cipher === 'none' ? null : KEY, cipher);
    network.run(12 * SECOND);
    network.underlay.loss = 0;
    network.run(3 * SECOND);
    const { onFlush } = a.datagrams;
    a.datagrams.onFlush = () => null;
    network.run(45 * SECOND);
    a.datagrams.onFlush = onFlush;
    network.run(6 * MINUTE);
    // Omit latency probes and their replies from the transcript.
    const lines = network.journal.filter((line) => !/ sends df 1\d\d:| control \d 3 /.test(line));
    assertGolden(`fastdp/one-way-${cipher}`, [...lines, ...countersOfAll(network)]);
  });
}

/**
 * Frame builders, keyed by a description of the packet. Each builder takes the size of the IP
 * packet in bytes.
 */
const PACKETS: Record<string, (bytes: number) => Uint8Array> = {
  IPv4: (bytes) => ethernet(0x0800, ipv4Packet({ payloadBytes: bytes - 20, df: false })),
  'IPv4 DF': (bytes) => ethernet(0x0800, ipv4Packet({ payloadBytes: bytes - 20, df: true })),
  'IPv4, options': (bytes) =>
    ethernet(0x0800, ipv4Packet({ payloadBytes: bytes - 32, df: false, options: OPTIONS })),
  'IPv4, a later fragment': (bytes) =>
    ethernet(0x0800, ipv4Packet({ payloadBytes: bytes - 20, df: false, fragmentOffset: 0x2007 })),
  'IPv4 DF, a later fragment': (bytes) =>
    ethernet(0x0800, ipv4Packet({ payloadBytes: bytes - 20, df: true, fragmentOffset: 7 })),
  'IPv4 DF, ICMP error': (bytes) =>
    ethernet(0x0800, ipv4Packet({ payloadBytes: bytes - 20, df: true, protocol: 1 })),
  'IPv4, one tag': (bytes) =>
    vlanTaggedFrame(1, 0x0800, ipv4Packet({ payloadBytes: bytes - 20, df: false })),
  'IPv4 DF, one tag': (bytes) =>
    vlanTaggedFrame(1, 0x0800, ipv4Packet({ payloadBytes: bytes - 20, df: true })),
  'IPv4 DF, two tags': (bytes) =>
    vlanTaggedFrame(2, 0x0800, ipv4Packet({ payloadBytes: bytes - 20, df: true })),
  'IPv4 DF, three tags': (bytes) =>
    vlanTaggedFrame(3, 0x0800, ipv4Packet({ payloadBytes: bytes - 20, df: true })),
  'IPv4 DF to all': (bytes) =>
    ethernet(0x0800, ipv4Packet({ payloadBytes: bytes - 20, df: true }), MAC_A, MAC_BROADCAST),
  IPv6: (bytes) => ethernet(0x86dd, ipv6Packet(bytes - 40)),
  'IPv6, one tag': (bytes) => vlanTaggedFrame(1, 0x86dd, ipv6Packet(bytes - 40)),
  'IPv6 that ends before the frame': (bytes) => {
    const packet = ipv6Packet(bytes - 40);
    packet.set([0, 50], 4);
    return ethernet(0x86dd, packet);
  },
  'IPv6, ICMP echo': (bytes) => {
    const packet = ipv6Packet(bytes - 40, 58);
    packet[40] = 128;
    return ethernet(0x86dd, packet);
  },
  'IPv6, ICMP error': (bytes) => {
    const packet = ipv6Packet(bytes - 40, 58);
    packet[40] = 1;
    return ethernet(0x86dd, packet);
  },
  'IPv6 from ::': (bytes) => ethernet(0x86dd, ipv6Packet(bytes - 40).fill(0, 8, 24)),
  'IPv6 from a group': (bytes) => ethernet(0x86dd, ipv6Packet(bytes - 40).fill(0xff, 8, 9)),
  'IPv6 to a group': (bytes) => ethernet(0x86dd, ipv6Packet(bytes - 40).fill(0xff, 24, 25)),
  'another protocol': (bytes) => ethernet(0x88b5, new Uint8Array(bytes).fill(3)),
};
const OPTIONS = [7, 3, 4, 0x94, 4, 0, 0, 1, 1, 1, 0, 0];

/**
 * Edge cases for the header of an IPv4 packet with options, as lists of frame offsets and byte
 * values to write.
 */
const HEADER_EDGE_CASES: Record<string, readonly [at: number, value: number][]> = {
  'header of 16 bytes': [[14, 0x44]],
  'header longer than the packet': [
    [14, 0x4f],
    [17, 50],
  ],
  'no length': [
    [16, 0],
    [17, 0],
  ],
  'length below a header': [
    [16, 0],
    [17, 19],
  ],
  'length above the frame': [[16, 9]],
  'the last fragment that there can be': [
    [20, 0x1f],
    [21, 0xff],
  ],
  'an option of length 1': [[35, 1]],
  'an option of length 0': [[35, 0]],
  'an option that exceeds the header': [[35, 13]],
  'an option that ends with the header': [[35, 12]],
  'an option whose length is missing': [
    [34, 1],
    [35, 1],
    [36, 1],
    [37, 1],
    [38, 1],
    [39, 1],
    [40, 1],
    [45, 7],
  ],
  'from 0.0.0.0': [
    [26, 0],
    [27, 0],
    [28, 0],
    [29, 0],
  ],
  'from a group': [[26, 224]],
  'to a group': [[30, 239]],
};

/**
 * Sends one frame and formats the outcome: the drop reason, the frames delivered to the peer, and
 * any ICMP error returned.
 */
function outcome({ network, a, b }: DataPlanePair, frame: Uint8Array): string {
  a.tap.frames.length = 0;
  b.tap.frames.length = 0;
  const [reason] = network.capture(a, frame.slice());
  network.run(5);
  const arrived = b.tap.frames.map((got) =>
    Buffer.from(got).equals(frame) ? 'as it was' : showBytes(got),
  );
  const answers = a.tap.frames.map(showBytes);
  return `${DROP_REASON_NAMES[reason as number]} | ${arrived.join(' ')} | ${answers.join(' ')}`;
}

for (const dropsFragments of [false, true]) {
  const way = dropsFragments ? 'no-fragments' : 'fragments';
  test(`data plane output matches the golden transcript for all frame types and sizes when the path ${dropsFragments ? 'drops' : 'passes'} fragments`, () => {
    const here = pair('none', (network) => {
      network.underlay.dropsFragments = dropsFragments;
    });
    exchangeArp(here);
    const lines: string[] = [];
    for (const [name, packet] of Object.entries(PACKETS)) {
      for (const bytes of [100, 1280, 1434, 1438, 1439, 3000]) {
        const frame = packet(bytes);
        lines.push(`${name}, ${bytes}: ${outcome(here, frame)}`);
      }
    }
    for (const [payloadBytes, df] of [
      [68, false],
      [1500, true],
      [1500, false],
    ] as const) {
      for (const [name, changes] of Object.entries(HEADER_EDGE_CASES)) {
        const packet = ipv4Packet({ payloadBytes, df, options: OPTIONS });
        const frame = ethernet(0x0800, packet);
        for (const [at, value] of changes) frame[at] = value;
        lines.push(`${name}, ${frame.length}${df ? ' DF' : ''}: ${outcome(here, frame)}`);
      }
    }
    for (const bytes of [0, 13, 14, 17, 33, 34, 53, 54]) {
      for (const name of ['IPv4 DF', 'IPv4 DF, one tag', 'IPv6'] as const) {
        const frame = (PACKETS[name] as (bytes: number) => Uint8Array)(100).subarray(0, bytes);
        lines.push(`${name}, cut to ${bytes}: ${outcome(here, frame)}`);
      }
    }
    assertGolden(`fastdp/frames-${way}`, [...lines, countersOf(here.network, here.a)]);
  });
}

test('the handling of valid, misaddressed and truncated datagrams matches the golden transcript', () => {
  const network = new DataPlaneNetwork();
  const [a, b, c] = [NAME_A, NAME_B, NAME_C].map((name) => network.addNode(name)) as [
    ...[DataPlaneNode, DataPlaneNode, DataPlaneNode],
  ];
  setRoutes(network, [
    [a, b],
    [b, c],
  ]);
  network.connect(a, b, null);
  network.connect(b, c, null);
  network.run(400);
  const unknownPeer = 0x8200_0000_0009;
  const good = udp(60, true, MAC_C + 1, MAC_B);
  const special = new Uint8Array(22);
  const records: [string, number, number, Uint8Array][] = [
    ['for b', NAME_A, NAME_B, good],
    ['for b again', NAME_A, NAME_B, good],
    ['for c', NAME_A, NAME_C, good],
    ['for a stranger', NAME_A, unknownPeer, good],
    ['from a stranger', unknownPeer, NAME_B, good],
    ['from c by a', NAME_C, NAME_B, good],
    ['from b', NAME_B, NAME_B, good],
    ['back to a', NAME_C, NAME_A, good],
    ['too short', NAME_A, NAME_B, good.subarray(0, 13)],
    ['as short as possible', NAME_A, NAME_B, good.subarray(0, 14)],
    ['empty', NAME_A, NAME_B, good.subarray(0, 0)],
    ['a heartbeat of another connection', NAME_A, NAME_B, special],
    ['a heartbeat for c', NAME_A, NAME_C, special],
    ['a heartbeat from c', NAME_C, NAME_B, special],
    ['a test of the path', NAME_A, NAME_B, new Uint8Array(500)],
    ['the shortest test', NAME_A, NAME_B, new Uint8Array(15)],
    ['a test without length', NAME_A, NAME_B, new Uint8Array(14)],
    ['a test of fragments', NAME_A, NAME_B, new Uint8Array(60_001)],
    ['a damaged test of fragments', NAME_A, NAME_B, new Uint8Array(60_001).fill(1, 60_000)],
    ['to all', NAME_A, NAME_B, arp(MAC_C + 2)],
  ];
  const lines: string[] = [];
  for (const [name, source, destination, frame] of records) {
    for (const [end, change] of [
      ['', 0],
      [', one byte more', 1],
      [', one byte less', -1],
    ] as const) {
      if (frame.length + change < 0) continue;
      const datagram = new Uint8Array(6 + 14 + frame.length + change);
      writeU48(datagram, 0, NAME_A);
      const from = source as PeerName;
      const to = destination as PeerName;
      writeEncapsulationHeader(datagram, 6, from, to, frame.length);
      datagram.set(frame.subarray(0, frame.length + Math.min(change, 0)), 20);
      const before = network.drops(b);
      network.journal.length = 0;
      network.inject(b, datagram, a.ip, change === 0 ? PORT : PORT + 1);
      network.run(5);
      const drops = Object.entries(network.drops(b)).filter(([key, n]) => n !== before[key]);
      const done = network.journal.map(stepOf);
      lines.push(`${name}${end}: ${drops.map(([key]) => key).join()} | ${done.join(' | ')}`);
    }
  }
  assertGolden('fastdp/records', [...lines, ...countersOfAll(network)]);
});

test('the flow cache never applies a cached decision to a frame with different headers', () => {
  const lines: string[] = [];
  const here = pair('none');
  exchangeArp(here);
  const { network, a, b } = here;
  // A third host receives flooded frames, which makes flooding visible in the transcript.
  const c = network.addNode(NAME_C);
  setRoutes(network, [
    [a, b],
    [a, c],
  ]);
  network.connect(a, c, null);
  network.run(400);
  const frame = udp(60, true);
  const recordStep = (what: string, act: () => void): void => {
    network.journal.length = 0;
    const drops = { ...network.drops(a), ...network.drops(b) };
    act();
    network.run(2);
    const now = Object.entries({ ...network.drops(a), ...network.drops(b) });
    const dropped = now.filter(([key, count]) => count !== drops[key]).map(([key]) => key);
    const steps = network.journal.filter((line) => !line.includes('control')).map(stepOf);
    lines.push(`${what}: ${dropped.join()} | ${steps.join(' | ')}`);
  };
  /**
   * Delivers the same record twice in separate datagrams, with the byte at offset `at` changed in
   * the second.
   */
  const receive = (at: number, ip = a.ip, waitMs = 0): void => {
    const record = new Uint8Array(14 + frame.length);
    writeEncapsulationHeader(record, 0, a.name, b.name, frame.length);
    record.set(frame, 14);
    const changed = record.slice();
    if (at >= 0) changed[at] = (changed[at] as number) ^ 0x10;
    const sender = new Uint8Array(6);
    writeU48(sender, 0, a.name);
    network.inject(b, concatBytes(sender, record), a.ip);
    network.run(waitMs);
    network.inject(b, concatBytes(sender, changed), ip);
  };
  for (let at = 0; at < 28; at++) {
    if (at !== 12 && at !== 13) recordStep(`received, byte ${at} changed`, () => receive(at));
  }
  recordStep('received twice', () => receive(-1));
  recordStep('received from another address', () => receive(-1, parseIp('198.51.100.10')));
  recordStep('received half a second later', () => receive(-1, a.ip, 500));
  for (let at = 0; at < 14; at++) {
    const changed = frame.slice();
    changed[at] = (changed[at] as number) ^ 0x10;
    recordStep(`sent, byte ${at} changed`, () =>
      network.capture(a, frame.slice(), changed, frame.slice()),
    );
  }
  recordStep('sent, the second too short', () => network.capture(a, frame, frame.subarray(0, 13)));
  recordStep('sent, the neighbour has left the topology', () => {
    a.plane.handleFrame(frame, 0, frame.length, network.nowMs);
    a.plane.setForwarding({ peers: new Set([b.name]), unicast: new Map(), broadcast: new Map() });
    network.capture(a, frame);
  });
  assertGolden('fastdp/runs', [...lines, ...countersOfAll(network)]);
});

/** Strips the timestamp from a journal line. */
const stepOf = (line: string): string => line.slice(line.indexOf(' ') + 1);

test('MAC learning, moves, flapping and ageing match the golden transcript', () => {
  const network = new DataPlaneNetwork();
  const nodes = [NAME_A, NAME_B, NAME_C].map((name) => network.addNode(name));
  const [a, b, c] = nodes as [DataPlaneNode, DataPlaneNode, DataPlaneNode];
  const links = [[a, b] as const, [b, c] as const, [a, c] as const];
  setRoutes(network, links);
  for (const [x, y] of links) network.connect(x, y, x === a ? KEY : null);
  network.run(SECOND);
  const lines: string[] = [];
  const recordStep = (
    what: string,
    node: DataPlaneNode,
    ...frames: readonly Uint8Array[]
  ): void => {
    network.journal.length = 0;
    const reasons = network.capture(node, ...frames).map((reason) => DROP_REASON_NAMES[reason]);
    network.run(10);
    const writes = network.journal.filter((line) => /writes|active/.test(line));
    lines.push(`${what}: ${reasons.join()} | ${writes.join(' | ')}`);
    for (const node of nodes) lines.push(`  ${countersOf(network, node).split('\n')[1]?.trim()}`);
  };
  recordStep('a appears', a, arp(MAC_A));
  recordStep('b answers', b, udp(60, false, MAC_B, MAC_A));
  recordStep('a to b', a, udp(60, false), udp(60, true), udp(61, true));
  recordStep('c takes the address of b', c, arp(MAC_B));
  recordStep('a to it', a, udp(60, false));
  network.run(3 * SECOND);
  recordStep('c again', c, arp(MAC_B));
  recordStep('a to it again', a, udp(60, false));
  for (let round = 0; round < 6; round++) {
    network.run(3 * SECOND);
    recordStep('b', b, udp(60, false, MAC_B, MAC_A));
    network.run(3 * SECOND);
    recordStep('c', c, udp(60, false, MAC_B, MAC_A));
  }
  recordStep(
    'to the spanning tree',
    a,
    ethernet(0x88b5, new Uint8Array(50), MAC_A, 0x0180_c200_0000),
  );
  recordStep(
    'to the last address that stays',
    a,
    ethernet(0x88b5, new Uint8Array(50), MAC_A, 0x0180_c200_000f),
  );
  recordStep('to a group', a, ethernet(0x88b5, new Uint8Array(50), MAC_A, 0x0100_5e00_0001));
  for (let i = 0; i < 6; i++) {
    network.run(2 * MINUTE);
    if (i < 2) recordStep(`a after ${i}`, a, udp(60, false, MAC_A, MAC_C));
  }
  recordStep('a again, and nothing for eleven minutes', a, arp(MAC_A));
  network.run(11 * MINUTE);
  b.plane.forgetPeer(a.name);
  c.plane.forgetPeer(b.name);
  assertGolden('fastdp/addresses', [...lines, ...countersOfAll(network)]);
});

/**
 * TCP option lists for a SYN, with the MSS option in various positions. The MSS is 8,960 unless
 * stated otherwise.
 */
const SIZE_OPTION = [2, 4, 0x23, 0x00];
const TCP_OPTIONS: Record<string, readonly number[]> = {
  none: [],
  alone: SIZE_OPTION,
  'small enough': [2, 4, 5, 0x5c],
  'one too many': [2, 4, 5, 0x5d],
  'smaller than any': [2, 4, 0, 8],
  'at an odd place': [1, ...SIZE_OPTION, 1, 1, 1],
  'behind another': [3, 3, 7, 1, ...SIZE_OPTION],
  'behind the end': [0, ...SIZE_OPTION, 0, 0, 0],
  'of another size': [2, 3, 35, 1],
  'cut off': [1, 1, 2, 4],
  'without its size': [1, 1, 1, 2],
  'behind one of size zero': [3, 0, ...SIZE_OPTION, 0, 0],
};

test('the data plane clamps the MSS in a TCP handshake to the path MTU and leaves other segments unchanged', () => {
  const lines: string[] = [];
  for (const cipher of ['none', 'aes-256-gcm'] as const) {
    const here = pair(cipher);
    exchangeArp(here);
    const send = (
      what: string,
      version: 4 | 6,
      tags: number,
      options: readonly number[],
      flags = 2,
      isOpen = false,
    ) => {
      const headerBytes = version === 4 ? 20 : 40;
      const payloadBytes = 20 + options.length;
      const packet =
        version === 4
          ? ipv4Packet({ payloadBytes, df: true, protocol: 6 })
          : ipv6Packet(payloadBytes, 6);
      packet.set([(payloadBytes / 4) << 4, flags], headerBytes + 12);
      packet.set(options, headerBytes + 20);
      if (isOpen) {
        const addresses = checksumAdd(
          6 + payloadBytes,
          packet,
          headerBytes === 20 ? 12 : 8,
          headerBytes === 20 ? 8 : 32,
        );
        writeU16(packet, headerBytes + 16, foldChecksum(addresses));
      }
      const frame = vlanTaggedFrame(tags, version === 4 ? 0x0800 : 0x86dd, packet);
      lines.push(`${cipher}, IPv${version}, ${tags} tags, ${what}: ${outcome(here, frame)}`);
    };
    for (const version of [4, 6] as const) {
      for (const [what, options] of Object.entries(TCP_OPTIONS)) send(what, version, 0, options);
      for (const tags of [1, 2]) send('alone', version, tags, SIZE_OPTION);
      send('the answer', version, 0, SIZE_OPTION, 0x12);
      send('no handshake', version, 0, SIZE_OPTION, 0x10);
      send('its checksum left open', version, 0, SIZE_OPTION, 2, true);
    }
    lines.push(countersOf(here.network, here.a));
  }
  assertGolden('fastdp/segment-size', lines);
});

for (const cipher of ALL_CIPHERS) {
  test(`TCP GSO frames are segmented, encrypted and decrypted in batches (${cipher})`, () => {
    const here = pair(cipher);
    exchangeArp(here);
    const { network, a, b, aId } = here;
    network.journal.length = 0;
    let epoch = 1;
    for (const ipv6 of [false, true]) {
      for (const [bytes, segmentBytes] of [
        [1, 1200],
        [1200, 1200],
        [5001, 1200],
        [30_000, 1303],
        [5000, 1500],
        [5000, 47],
        [900, 300],
      ] as const) {
        const payload = Uint8Array.from({ length: bytes }, (_, i) => (i * 31) >>> 3);
        const shape = { ipv6, payload, segmentBytes, flags: 0x99 };
        const work = a.plane.handleGsoFrame(buildGsoFrame(shape), network.nowMs);
        network.journal.push(`${bytes} in ${segmentBytes}, IPv${ipv6 ? 6 : 4}: ${work}`);
        network.capture(a);
        if (cipher !== 'none') network.renewKeys(aId, ++epoch);
        network.run(5);
      }
    }
    for (const frameBytes of [60, 1400]) {
      a.plane.ping(b.name, frameBytes, frameBytes, network.nowMs);
      network.run(5);
      network.journal.push(JSON.stringify(a.plane.pollPong()));
    }
    network.underlay.realMtu = 1300;
    a.plane.testPath(aId, network.nowMs);
    network.run(5 * SECOND);
    a.plane.stop(aId);
    b.plane.forgetPeer(a.name);
    network.run(3 * SECOND);
    assertGolden(`fastdp/large-${cipher}`, [...network.journal, ...countersOfAll(network)]);
  });
}

test('the data plane counts send failures by errno', () => {
  const { network, a } = pair('none');
  for (const errno of [1, 11, 12, 13, 101, 105, 111, 113, 9999]) {
    a.datagrams.onFlush = ({ connId }) => ({ connId, errno, pathMtuBytes: 0 });
    network.capture(a, arp(MAC_A));
  }
  assertGolden('fastdp/refused', [countersOf(network, a)]);
});
