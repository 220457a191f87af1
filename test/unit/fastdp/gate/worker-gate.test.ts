/**
 * Tests the worker gate with real data planes. The server is a worker, and the others are admins.
 *
 *   [home] ── [server] ── [cabin] ── [shed]
 *
 * @safety
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { GateMemory } from '../../../../fastdp/gate/gate-memory.ts';
import type { Opening } from '../../../../fastdp/gate/gate-table.ts';
import { writeEncapsulationHeader, writeU48 } from '../../../../fastdp/packet/datagram-layout.ts';
import type { PublishedPortTable } from '../../../../fastdp/published-port-guard.ts';
import { concatBytes } from '../../../../lib/core/bytes.ts';
import { ipBytes, parseCidr, parseIp } from '../../../../lib/core/ip.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { DataPlaneNetwork, type DataPlaneNode, setRoutes } from '../../../sim/world/data-planes.ts';
import {
  ethernet,
  ipv4Packet,
  ipv6Packet,
  MAC_A,
  MAC_B,
  MAC_BROADCAST,
  MAC_C,
  vlanTaggedFrame,
} from '../../../sim/world/frames.ts';
import { arp, KEY, NAME_A } from '../../../sim/world/two-planes.ts';
import { createFlowMemory } from '../../../support/fakes/flow-memory.ts';

const [HOME_MAC, SERVER_MAC, CABIN_MAC, SHED_MAC] = [MAC_A, MAC_B, MAC_C, MAC_C + 1];
const [TCP, UDP, SYN, ACK] = [6, 17, 0x02, 0x10];
const FAMILIES = [
  { server: '10.40.0.1', cabin: '10.32.0.2', icmp: 1, group: '239.1.2.3' },
  { server: 'fd00::40:1', cabin: 'fd00::32:2', icmp: 58, group: 'ff05::1:2:3' },
];
const { server: SERVER, cabin: CABIN } = FAMILIES[0] as (typeof FAMILIES)[0];

function ip(from: string, to: string, protocol: number, payload: Uint8Array): Uint8Array {
  const isV6 = from.includes(':');
  const bytes = isV6
    ? ipv6Packet(payload.length, protocol)
    : ipv4Packet({ payloadBytes: payload.length, df: false, protocol });
  bytes.set(ipBytes(parseIp(from)), isV6 ? 8 : 12);
  bytes.set(ipBytes(parseIp(to)), isV6 ? 24 : 16);
  bytes.set(payload, bytes.length - payload.length);
  return bytes;
}

function ports(source: number, destination: number, flags = 0): Uint8Array {
  const header = Buffer.alloc(24);
  header.writeUInt16BE(source);
  header.writeUInt16BE(destination, 2);
  header.set([0x50, flags], 12);
  return header;
}

const syn = (from: string, to: string, port = 22) => ip(from, to, TCP, ports(40_000, port, SYN));
const udp = (from: string, to: string, source: number, destination: number) =>
  ip(from, to, UDP, ports(source, destination));
const typeOf = (packet: Uint8Array): number => (packet[0] === 0x60 ? 0x86dd : 0x0800);
const frameOf = (packet: Uint8Array, from = SERVER_MAC, to = CABIN_MAC): Uint8Array =>
  ethernet(typeOf(packet), packet, from, to);

function chain({ openings = [] as Opening[], isComplete = true, isEncrypted = true } = {}) {
  const network = new DataPlaneNetwork();
  const nodes = [0, 1, 2, 3].map((i) => network.addNode(NAME_A + i));
  type Node = DataPlaneNode;
  const [home, server, cabin, shed] = nodes as [Node, Node, Node, Node];
  const links = [
    [home, server],
    [server, cabin],
    [cabin, shed],
  ] as const;
  setRoutes(network, links, nodes, { exemptsUnknownMacs: false });
  let epoch = 0;
  const agreed = new Set<number>();
  network.onPairWanted = (node, peer) => {
    const id = 2 ** (node.name - NAME_A) + 2 ** (peer - NAME_A);
    if (!agreed.has(id)) network.agree(node, nodes[peer - NAME_A] as Node, KEY, ++epoch);
    agreed.add(id);
  };
  for (const [a, b] of links) network.connect(a, b, isEncrypted ? KEY : null);
  network.run(400);
  const createGateMemory = () => new GateMemory(createFlowMemory({ limitBytes: 0 }));
  const memory = createGateMemory();
  const trusted = new Set([home.name, cabin.name, shed.name]);
  const table = { trusted, openings, dnsPorts: [53, 6786], isComplete };
  for (const node of [home, cabin, shed])
    node.plane.setWorkerGate({ table, memory: node === cabin ? memory : createGateMemory() });
  /** Returns and forgets the frames that each host has written to its bridge. */
  const delivered = (): Uint8Array[][] => {
    network.run(20);
    return nodes.map(({ tap }) => tap.frames.splice(0));
  };
  for (const [i, mac] of [HOME_MAC, SERVER_MAC, CABIN_MAC, SHED_MAC].entries())
    network.capture(nodes[i] as Node, arp(mac));
  delivered();
  /** Returns whether a frame from the server reaches the cabin's bridge. */
  const passes = (frame: Uint8Array): boolean => {
    network.capture(server, frame);
    return delivered()[2]?.length === 1;
  };
  const close = (): void =>
    cabin.plane.setWorkerGate({ table: { ...table, openings: [] }, memory });
  return { network, home, server, cabin, shed, memory, delivered, passes, close };
}

for (const { server: from, cabin: to, icmp, group } of FAMILIES) {
  test(`a worker's new connection to ${to} gets an ICMP error, and is reported`, () => {
    const { network, server, cabin, delivered } = chain();
    for (const packet of [syn(from, to), udp(from, to, 40_000, 514)]) {
      network.capture(server, frameOf(packet));
      const [, [error] = [], atCabin] = delivered();
      assert.deepEqual(atCabin, []);
      const at = icmp === 1 ? 34 : 54;
      assert.deepEqual([...(error ?? []).slice(at, at + 2)], icmp === 1 ? [3, 3] : [1, 4]);
      assert.deepEqual(cabin.gated.splice(0), [packet]);
    }
  });

  test(`replies, ping and joined groups reach ${to}`, () => {
    const { network, cabin, passes } = chain();
    assert.ok(passes(frameOf(ip(from, to, TCP, ports(22, 40_000, SYN | ACK)))));
    assert.ok(passes(frameOf(ip(from, to, icmp, ports((icmp === 1 ? 8 : 128) << 8, 0)))));
    assert.ok(passes(frameOf(udp(from, group, 1, 2), SERVER_MAC, 0x0100_5e01_0203)));
    const reply = frameOf(udp(from, to, 123, 40_000));
    assert.ok(!passes(reply));
    network.capture(cabin, frameOf(udp(to, from, 40_000, 123), CABIN_MAC, SERVER_MAC));
    assert.ok(passes(reply));
    assert.ok(!passes(frameOf(udp(from, to, 124, 40_000))));
    assert.ok(!passes(frameOf(udp(from, to, 123, 40_001))));
    network.run(121_000);
    assert.ok(!passes(reply));
  });

  test(`a worker's DNS packets mark their source address ${from}`, () => {
    const dns = {
      addresses: new Set([parseIp(to)]),
      ports: { protocol: UDP, first: 53, last: 53 },
    };
    const { network, memory, passes } = chain({ openings: [dns] });
    const isMarked = (address: string) => memory.isWorkerDnsClient(parseIp(address), network.nowMs);
    assert.ok(!isMarked(from));
    assert.ok(passes(frameOf(udp(from, to, 40_000, 53))));
    assert.deepEqual([isMarked(from), isMarked(to)], [true, false]);
  });
}

function publishOnServer(
  address: string,
  ports: NonNullable<Opening['ports']>,
): PublishedPortTable {
  const port = { ...ports, server: (NAME_A + 1) as PeerName, clientFamilies: [4] } as const;
  const targets = [{ addresses: [parseIp(address)], ports: [port] }];
  return { nonClients: [parseCidr('10.0.0.0/8')], targets };
}

test("a published port never admits the server's own address, whichever table comes first", () => {
  const ports = { protocol: UDP, first: 81, last: 81 };
  const { cabin, passes } = chain({
    openings: [{ addresses: new Set([parseIp(CABIN)]), ports, published: 'host' }],
  });
  const listAdmitted = () =>
    [SERVER, '11.0.0.1'].filter((from) => passes(frameOf(udp(from, CABIN, 1, 81))));
  assert.deepEqual(listAdmitted(), []);
  cabin.plane.setPublishedPorts(publishOnServer(CABIN, ports));
  assert.deepEqual(listAdmitted(), ['11.0.0.1']);
  cabin.plane.setPublishedPorts(null);
  assert.deepEqual(listAdmitted(), []);
});

test("a worker's surplus of DNS clients is reported, and closes no published port 53", () => {
  const dns = { protocol: UDP, first: 53, last: 53 };
  const { network, cabin, memory, passes } = chain({
    openings: [
      { addresses: new Set([parseIp(CABIN)]), ports: dns },
      { addresses: new Set([parseIp('10.32.0.9')]), ports: dns, published: 'workload' },
    ],
  });
  cabin.plane.setPublishedPorts(publishOnServer('10.32.0.9', dns));
  const sources = Array.from({ length: 1100 }, (_, at) => `11.0.${at >> 8}.${at & 255}`);
  const ask = (to: string) => sources.filter((from) => passes(frameOf(udp(from, to, 1, 53))));
  const admitted = ask(CABIN);
  assert.ok(admitted.length < sources.length);
  assert.ok(admitted.every((each) => memory.isWorkerDnsClient(parseIp(each), network.nowMs)));
  assert.deepEqual(memory.findOverflow(network.nowMs), {
    kind: 'dns-clients',
    address: sources.findLast((each) => !admitted.includes(each)),
  });
  assert.deepEqual(ask('10.32.0.9'), sources);
});

test("an answered DNS query does not keep a worker's way to port 53 open", () => {
  const dns = {
    addresses: new Set([parseIp(CABIN)]),
    ports: { protocol: UDP, first: 53, last: 53 },
  };
  const { network, cabin, passes, close } = chain({ openings: [dns] });
  const query = frameOf(udp(SERVER, CABIN, 40_000, 53));
  assert.ok(passes(query));
  network.capture(cabin, frameOf(udp(CABIN, SERVER, 53, 40_000), CABIN_MAC, SERVER_MAC));
  close();
  assert.ok(!passes(query));
});

test('a SYN is refused in any disguise, also after a cached flow', () => {
  const { passes } = chain();
  const packet = syn(SERVER, CABIN);
  // The padding shows an ACK where the next fragment will put the real flags.
  const tinyFragment = concatBytes(
    ip(SERVER, CABIN, TCP, ports(1, 22).subarray(0, 8)),
    ports(0, 0),
  );
  tinyFragment.set([0x20, 0], 6);
  tinyFragment[33] = ACK;
  const behind = (header: number, bytes: number[]) =>
    ip('fd00::1', 'fd00::2', header, concatBytes(Uint8Array.from(bytes), ports(1, 22, SYN)));
  const tagged = [1, 2, 3, 40].map((tags) => {
    const frame = vlanTaggedFrame(tags, 0x0800, packet);
    writeU48(frame, 0, CABIN_MAC);
    writeU48(frame, 6, SERVER_MAC);
    return frame;
  });
  const others = [
    packet,
    tinyFragment,
    ip(SERVER, CABIN, TCP, ports(1, 22, SYN | 0xc1)),
    ...[0, 43, 44, 60].map((header) => behind(header, [TCP, 0, 0, 0, 0, 0, 0, 0])),
  ].map((each) => frameOf(each));
  for (const [index, frame] of [...tagged, ...others].entries()) {
    assert.ok(passes(frameOf(ip(SERVER, CABIN, TCP, ports(1, 22, ACK)))));
    assert.ok(!passes(frame), `disguise ${index}`);
  }
});

test('broadcasts, automatic groups, redirects and other EtherTypes do not pass', () => {
  const { passes } = chain();
  const toGroups = [
    ...['255.255.255.255', '224.0.0.1', '224.0.0.106', '224.0.0.251', CABIN].map((to) =>
      udp(SERVER, to, 1, 514),
    ),
    ...['ff02::1', 'ff02::6a', 'ff02::fb', 'ff02::1:3'].map((to) => udp('fe80::1', to, 1, 514)),
    ip('fe80::1', 'ff02::1', 58, ports(134 << 8, 0)),
  ];
  for (const [index, packet] of toGroups.entries())
    assert.ok(!passes(frameOf(packet, SERVER_MAC, MAC_BROADCAST)), `packet ${index}`);
  assert.ok(!passes(frameOf(ip(SERVER, CABIN, 1, ports(5 << 8, 0)))));
  assert.ok(!passes(ethernet(0x88cc, new Uint8Array(50), SERVER_MAC, CABIN_MAC)));
  assert.ok(passes(frameOf(udp(SERVER, '224.0.0.251', 5353, 5353), SERVER_MAC, MAC_BROADCAST)));
});

test('any worker may answer a multicast query, but not an announcement', () => {
  const { network, cabin, passes } = chain();
  for (const port of [1900, 40_000])
    network.capture(cabin, frameOf(udp(CABIN, '239.1.2.3', port, 1900), CABIN_MAC, MAC_BROADCAST));
  assert.ok(passes(frameOf(udp(SERVER, CABIN, 7, 40_000))));
  assert.ok(!passes(frameOf(udp(SERVER, CABIN, 1900, 1900))));
});

test('an opening admits only its workers, destinations and ports, until it is withdrawn', () => {
  const worker = (NAME_A + 1) as DataPlaneNode['name'];
  const confinedMacs = { first: 0x0e78_0a30_0000, last: 0x0e78_0a30_00ff };
  const { passes, close } = chain({
    openings: [
      { addresses: new Set([parseIp(CABIN)]), ports: { protocol: TCP, first: 80, last: 81 } },
      { networks: [parseCidr('10.48.0.0/24')], workers: [worker], confinedMacs },
      { networks: [parseCidr('10.48.1.0/24')], workers: [] },
      { networks: [parseCidr('192.0.2.0/24')], except: [parseCidr('192.0.2.0/25')] },
    ],
  });
  const broadcast = udp('10.48.0.1', '255.255.255.255', 1, 9);
  const open = [
    ...[syn(SERVER, CABIN, 81), syn(SERVER, '10.48.0.9'), syn(SERVER, '192.0.2.200')].map((each) =>
      frameOf(each),
    ),
    frameOf(broadcast, confinedMacs.first + 1, MAC_BROADCAST),
  ];
  const closed = [
    ...[syn(SERVER, CABIN, 82), udp(SERVER, CABIN, 1, 80)].map((each) => frameOf(each)),
    ...[syn(SERVER, '10.48.1.9'), syn(SERVER, '192.0.2.9')].map((each) => frameOf(each)),
    frameOf(broadcast, SERVER_MAC, MAC_BROADCAST),
  ];
  // The second round is answered from the caches.
  for (const _ of [1, 2])
    assert.deepEqual([open.map(passes), closed.filter(passes)], [open.map(() => true), []]);
  close();
  assert.deepEqual(open.filter(passes), []);
});

test('a flood that is meant for another host gets no error, and neither does one during a start', () => {
  for (const [isComplete, mac] of [
    [true, 0x0200_0000_0099],
    [false, CABIN_MAC],
  ] as const) {
    const { network, server, delivered } = chain({ isComplete });
    network.capture(server, frameOf(syn(SERVER, CABIN), SERVER_MAC, mac));
    assert.deepEqual(delivered(), [[], [], [], []]);
  }
});

test("an admin's connections and broadcasts reach the other admins through a worker", () => {
  const { network, home, delivered } = chain();
  network.capture(home, frameOf(udp('10.32.0.1', CABIN, 1, 2), HOME_MAC, CABIN_MAC));
  assert.deepEqual(
    delivered().map(({ length }) => length),
    [0, 0, 1, 0],
  );
  network.capture(
    home,
    frameOf(udp('10.32.0.1', '255.255.255.255', 1, 2), HOME_MAC, MAC_BROADCAST),
  );
  assert.deepEqual(
    delivered().map(({ length }) => length),
    [0, 1, 1, 1],
  );
});

test('a worker gains nothing by naming an admin as the source of a frame', () => {
  const { network, home, server, cabin, shed, delivered } = chain({ isEncrypted: false });
  const forge = (destination: DataPlaneNode, frame: Uint8Array): Uint8Array[] => {
    const header = new Uint8Array(20);
    writeU48(header, 0, server.name);
    writeEncapsulationHeader(header, 6, home.name, destination.name, frame.length);
    network.inject(cabin, concatBytes(header, frame), server.ip);
    return delivered().flat();
  };
  for (const destination of [cabin, shed]) {
    for (const mac of [MAC_BROADCAST, CABIN_MAC, SHED_MAC])
      assert.deepEqual(forge(destination, frameOf(udp(SERVER, CABIN, 1, 514), HOME_MAC, mac)), []);
  }
  assert.equal(forge(cabin, arp(HOME_MAC)).length, 2);
});
