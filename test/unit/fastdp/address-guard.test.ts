/**
 * Tests the address guard with real data planes. The server is a worker without grants. When it is
 * hostile, it has no table, and the test writes its datagrams.
 *
 *   [home] ── [server] ── [cabin] ── [shed]
 *
 * @safety
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { AddressGuard, type AddressGuardTable } from '../../../fastdp/address-guard.ts';
import { ForwardingTable } from '../../../fastdp/forwarding-table.ts';
import {
  writeEncapsulationHeader,
  writeU16,
  writeU48,
} from '../../../fastdp/packet/datagram-layout.ts';
import { concatBytes, encodeUtf8 } from '../../../lib/core/bytes.ts';
import { cidrContains, ipBytes, parseCidr, parseIp } from '../../../lib/core/ip.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { DataPlaneNetwork, type DataPlaneNode, setRoutes } from '../../sim/world/data-planes.ts';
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
import { arp, exchangeArp, KEY, NAME_A, pair } from '../../sim/world/two-planes.ts';
import { fc } from '../../support/fast-check.ts';
import { buildGsoFrame } from './io/offload/frames.ts';

const SECRET = 'not for the server';
const [HOME_MAC, CABIN_MAC, SERVER_MAC, SHED_MAC] = [MAC_A, MAC_B, MAC_C, MAC_C + 1];
const GROUP_MAC = 0x0100_5e00_00fb;
const GROUP6_MAC = 0x3333_0000_00fb;
const GUARDED = ['10.32.0.0/24', 'fd00::/64', 'fdfd::/16'].map(parseCidr);
const [HOME, CABIN, FREE] = ['10.32.0.1', '10.32.0.2', '10.40.0.1'];
const [HOME6, CABIN6, FREE6] = ['fd00::1', 'fd00::2', 'fd01::1'];

const tableOf = (admins: DataPlaneNode[], workers: DataPlaneNode[] = []): AddressGuardTable => ({
  admins: new Set(admins.map(({ name }) => name)),
  groups: [{ cidrs: GUARDED, workers: workers.map(({ name }) => name) }],
});

/** Builds an IP packet that ends with SECRET. `type` is the first byte of its payload. */
function packet(source: string, destination: string, protocol = 17, type = 0): Uint8Array {
  const isV6 = source.includes(':');
  const bytes = isV6
    ? ipv6Packet(60, protocol)
    : ipv4Packet({ payloadBytes: 60, df: false, protocol });
  bytes.set(ipBytes(parseIp(source)), isV6 ? 8 : 12);
  bytes.set(ipBytes(parseIp(destination)), isV6 ? 24 : 16);
  bytes[bytes.length - 60] = type;
  bytes.set(encodeUtf8(SECRET), bytes.length - SECRET.length);
  return bytes;
}

const typeOf = (ip: Uint8Array): number => (ip[0] === 0x60 ? 0x86dd : 0x0800);
const frameOf = (ip: Uint8Array, from: number, to: number): Uint8Array =>
  ethernet(typeOf(ip), ip, from, to);

function arpFrom(address: string, from: number, to = MAC_BROADCAST): Uint8Array {
  const message = new Uint8Array(28);
  message.set([0, 1, 8, 0, 6, 4, 0, 2]);
  writeU48(message, 8, from);
  message.set(ipBytes(parseIp(address)), 14);
  return ethernet(0x0806, message, from, to);
}

/** Lists frames in which a host could find a packet with these addresses, by description. */
function disguise(source: string, destination: string): Map<string, Uint8Array> {
  const ip = packet(source, destination);
  const type = typeOf(ip);
  const changed = (at: number, ...bytes: number[]): Uint8Array => {
    const frame = ethernet(type, ip);
    frame.set(bytes, 14 + at);
    return frame;
  };
  const snap = Uint8Array.of(0xaa, 0xaa, 3, 0, 0, 0, type >> 8, type & 255);
  const frames = new Map([
    ...[0, 1, 2, 3, 40].map((tags) => [`${tags} tags`, vlanTaggedFrame(tags, type, ip)] as const),
    ['SNAP', ethernet(ip.length + 8, concatBytes(snap, ip))],
    ['a wrong version', changed(0, 0x55)],
  ]);
  if (type === 0x86dd)
    return frames.set('a fragment', changed(6, 44)).set('options', changed(6, 0));
  return frames
    .set('a first fragment', changed(6, 0x20, 0))
    .set('a later fragment', changed(6, 0, 9))
    .set('no length', changed(2, 0, 0))
    .set('malformed options', changed(0, 0x47).fill(0xff, 34, 42));
}

function addressed(frame: Uint8Array, from: number, to: number): Uint8Array {
  const copy = frame.slice();
  writeU48(copy, 0, to);
  writeU48(copy, 6, from);
  return copy;
}

function chain({ isHostile = false, exemptsUnknownMacs = false, isCabinAdmin = true } = {}) {
  const network = new DataPlaneNetwork();
  const nodes = [0, 1, 2, 3].map((i) => network.addNode(NAME_A + i));
  type Node = DataPlaneNode;
  const [home, server, cabin, shed] = nodes as [Node, Node, Node, Node];
  const links = [
    [home, server],
    [server, cabin],
    [cabin, shed],
  ] as const;
  setRoutes(network, links, nodes, { exemptsUnknownMacs });
  const agreed = new Set<number>();
  let epoch = 0;
  network.onPairWanted = (node, peer) => {
    const id = 2 ** (node.name - NAME_A) + 2 ** (peer - NAME_A);
    if (!agreed.has(id)) network.agree(node, nodes[peer - NAME_A] as Node, KEY, ++epoch);
    agreed.add(id);
  };
  // The links are unencrypted, so that their datagrams show what the server can read. They look
  // like those of Weave Net 2, which must not exempt a member.
  for (const [a, b] of links) network.connect(a, b, null);
  network.run(400);
  const table = isCabinAdmin ? tableOf([home, cabin, shed]) : tableOf([home, shed], [cabin]);
  for (const node of nodes) if (node !== server || !isHostile) node.plane.setAddressGuard(table);
  /** Returns and forgets the frames that each host has written to its bridge. */
  const delivered = (): Uint8Array[][] => {
    network.run(20);
    return nodes.map(({ tap }) => tap.frames.splice(0));
  };
  for (const [i, mac] of [HOME_MAC, SERVER_MAC, CABIN_MAC, SHED_MAC].entries())
    network.capture(nodes[i] as Node, arp(mac));
  delivered();
  /** Sends frames from the server to the cabin in one datagram, with any names in their records. */
  const forge = (source: Node, destination: Node, ...frames: Uint8Array[]): void => {
    const sender = new Uint8Array(6);
    writeU48(sender, 0, server.name);
    const records = frames.flatMap((frame) => {
      const header = new Uint8Array(14);
      writeEncapsulationHeader(header, 0, source.name, destination.name, frame.length);
      return [header, frame];
    });
    network.inject(cabin, concatBytes(sender, ...records), server.ip);
  };
  const hasServerSeenSecret = (): boolean =>
    nodes
      .flatMap(({ datagrams }) => datagrams.sent)
      .some(({ way, bytes }) => way.remote.ip === server.ip && Buffer.from(bytes).includes(SECRET));
  return {
    network,
    home,
    server,
    cabin,
    shed,
    links,
    agreed,
    delivered,
    forge,
    hasServerSeenSecret,
  };
}

const hasLearnt = ({ plane }: DataPlaneNode, mac: number): boolean =>
  plane.status(0).macs.some((entry) => entry.mac === mac);

const NOTHING = [[], [], [], []];

test('a worker may use an address only if every group that contains it lists that worker', async () => {
  const worker = 7 as PeerName;
  const address = fc.tuple(fc.constantFrom('10.0.0.', '200.0.0.', 'fd00::0.0.0.'), fc.nat(255));
  const cidr = fc
    .tuple(address, fc.oneof(fc.nat(8), fc.nat(32)))
    .map(([[head, n], bits]) => parseCidr(`${head}${n}/${(head.includes(':') ? 128 : 32) - bits}`));
  const group = fc.record({
    cidrs: fc.array(cidr, { maxLength: 3 }),
    workers: fc.subarray([worker]),
  });
  const guard = new AddressGuard(new ForwardingTable(1 as PeerName));
  await fc.assert(
    fc.property(fc.array(group, { maxLength: 8 }), fc.array(address), (groups, addresses) => {
      guard.setTable({ admins: new Set(), groups });
      const edges = groups.flatMap(({ cidrs }) => cidrs.map((each) => each.address));
      for (const ip of [...edges, ...addresses.map((parts) => parseIp(parts.join('')))]) {
        const buffer = frameOf(packet(ip, ip), MAC_A, MAC_B);
        const frame = { buffer, offset: 0, bytes: buffer.length };
        const isAllowed = groups.every(
          ({ cidrs, workers }) => workers.length > 0 || !cidrs.some((c) => cidrContains(c, ip)),
        );
        assert.equal(guard.allowsSource(worker, frame), isAllowed, ip);
        assert.equal(guard.allowsDestination(worker, frame), isAllowed, ip);
      }
    }),
  );
});

for (const exemptsUnknownMacs of [false, true]) {
  test(`a hostile worker cannot send from a guarded address in any disguise (${exemptsUnknownMacs ? 'large' : 'small'} network)`, () => {
    const here = chain({ isHostile: true, exemptsUnknownMacs });
    const { home, server, cabin, shed, delivered, forge } = here;
    const mapped = packet(HOME6, CABIN6);
    mapped.set([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 255, 255, 10, 32, 0, 1], 8);
    const others = [
      mapped,
      packet(HOME, CABIN, 2),
      packet(HOME6, CABIN6, 58, 135),
      packet(HOME6, 'ff02::1', 58, 128),
      packet(HOME6, 'ff02::1', 58, 134),
      ...['255.255.255.255', '224.0.0.1', '224.0.0.2'].map((to) => packet(HOME, to)),
      ...['ff02::1', 'ff02::2', 'ff05::2', 'ff02::1:ff00:2'].map((to) => packet(HOME6, to)),
    ];
    const frames = [
      ...disguise(HOME, CABIN),
      ...disguise(HOME6, CABIN6),
      ...others.map((ip, i) => [`packet ${i}`, frameOf(ip, 0, 0)] as const),
    ];
    const forgedMac = MAC_C + 8;
    for (const [what, frame] of frames) {
      for (const mac of [CABIN_MAC, SHED_MAC, MAC_C + 9, MAC_BROADCAST, GROUP_MAC, GROUP6_MAC]) {
        for (const source of [server, home, shed]) {
          for (const to of [cabin, shed]) forge(source, to, addressed(frame, forgedMac, mac));
        }
      }
      assert.deepEqual(delivered(), NOTHING, what);
    }
    assert.ok(!hasLearnt(cabin, forgedMac) && !hasLearnt(shed, forgedMac));
    const honest = addressed(frameOf(packet(FREE, CABIN), 0, 0), forgedMac, CABIN_MAC);
    forge(server, cabin, honest);
    assert.deepEqual(delivered(), [[], [], [honest], []]);
    assert.ok(hasLearnt(cabin, forgedMac));
  });
}

test('a cached flow does not carry a guarded source, or outlive a grant', () => {
  const { network, home, server, cabin, delivered, forge } = chain();
  const [honest, forged] = [FREE, HOME].map((source) =>
    frameOf(packet(source, CABIN), SERVER_MAC, CABIN_MAC),
  ) as [Uint8Array, Uint8Array];
  forge(server, cabin, honest, honest, forged, honest);
  assert.deepEqual(delivered()[2], [honest, honest, honest]);
  assert.equal(network.drops(cabin)['not-granted'], 1);
  const tables = [tableOf([home], [server]), tableOf([home]), null, tableOf([]), tableOf([server])];
  const counts = tables.map((table) => {
    cabin.plane.setAddressGuard(table);
    forge(server, cabin, forged, forged);
    return delivered()[2]?.length;
  });
  assert.deepEqual(counts, [2, 0, 2, 0, 2]);
});

test("a cached flow from Weave Net 2 does not carry this host's own address", () => {
  const { network, home, server, cabin, shed, links, delivered, forge } = chain();
  setRoutes(network, links, [server, cabin, shed]);
  // The server is an honest relay that does not know the address.
  const local = { cidrs: [parseCidr(`${CABIN}/32`)], workers: [], isLocal: true };
  cabin.plane.setAddressGuard({ admins: new Set([server.name]), groups: [local] });
  const [honest, forged] = [FREE, CABIN].map((source) =>
    frameOf(packet(source, '10.32.0.9'), HOME_MAC, CABIN_MAC),
  ) as [Uint8Array, Uint8Array];
  forge(home, cabin, forged, honest, honest, forged);
  assert.deepEqual(delivered()[2], [honest, honest]);
});

test('a seal proves who sent from a guarded address', () => {
  const { network, server, cabin, shed, delivered } = chain({ isHostile: true });
  const honest = frameOf(packet(FREE, CABIN), SERVER_MAC, SHED_MAC);
  const forged = [...disguise(HOME, CABIN).values(), ...disguise(HOME6, CABIN6).values()];
  network.capture(server, ...forged.map((frame) => addressed(frame, SERVER_MAC, SHED_MAC)), honest);
  assert.deepEqual(delivered(), [[], [], [], [honest]]);
  assert.equal(network.drops(shed)['not-granted'], forged.length);
  assert.deepEqual([cabin.refusals, shed.refusals], [[], [[server.name, HOME]]]);
});

test('forgery is reported once per second, and only if its sender is proven', () => {
  const { network, home, server, cabin, delivered, forge } = chain({ isHostile: true });
  forge(home, cabin, frameOf(packet(HOME, CABIN), HOME_MAC, MAC_BROADCAST));
  assert.deepEqual(cabin.refusals, []);
  for (const frame of [
    arpFrom(HOME, SERVER_MAC),
    frameOf(packet(HOME6, 'ff02::1', 58, 136), SERVER_MAC, GROUP6_MAC),
  ]) {
    for (let i = 0; i < 50; i++) {
      forge(server, cabin, frame);
      assert.deepEqual(delivered(), NOTHING);
    }
  }
  assert.equal(network.drops(cabin)['not-granted'], 100);
  assert.deepEqual(cabin.refusals, [
    [server.name, HOME],
    [server.name, HOME6],
  ]);
});

test('no destination MAC address leads a packet for a guarded address to an ungranted worker', () => {
  const { network, home, shed, delivered, hasServerSeenSecret } = chain({ isHostile: true });
  for (const [what, frame] of [...disguise(FREE, CABIN), ...disguise(FREE6, CABIN6)]) {
    // The home is the server's neighbour. The shed seals its frames, and its floods are relayed.
    for (const mac of [SERVER_MAC, MAC_C + 9, MAC_BROADCAST, GROUP_MAC, GROUP6_MAC]) {
      network.capture(home, addressed(frame, HOME_MAC, mac));
      network.capture(shed, addressed(frame, SHED_MAC, mac));
    }
    assert.deepEqual(delivered()[1], [], what);
    assert.ok(!hasServerSeenSecret(), what);
  }
  const free = frameOf(packet(HOME, FREE), SHED_MAC, SERVER_MAC);
  network.capture(shed, free);
  assert.deepEqual(delivered()[1], [free]);
});

test('a frame that waits for a pair key is not sent after its grant is withdrawn', () => {
  const { network, server, shed, delivered } = chain();
  shed.plane.setAddressGuard(tableOf([shed], [server]));
  assert.deepEqual(network.capture(shed, frameOf(packet(FREE, HOME), SHED_MAC, SERVER_MAC)), [0]);
  shed.plane.setAddressGuard(tableOf([shed]));
  assert.deepEqual(delivered(), NOTHING);
});

test('a neighbour that runs Weave Net 2 may use every address, but not one with a newer link', () => {
  for (const cipher of ['nacl', 'aes-256-gcm'] as const) {
    const { network, a, b } = pair(cipher);
    setRoutes(network, [[a, b]], [b]);
    b.plane.setAddressGuard(tableOf([b]));
    network.capture(a, frameOf(packet(HOME, CABIN), MAC_A, MAC_B));
    network.capture(b, frameOf(packet(CABIN, HOME), MAC_B, MAC_A));
    network.run(20);
    const expected = cipher === 'nacl' ? 1 : 0;
    assert.deepEqual([a.tap.frames.length, b.tap.frames.length], [expected, expected], cipher);
  }
});

test('GSO frames are checked in both directions, whole or in segments', () => {
  const here = pair('aes-256-gcm', (network) => {
    network.takesGsoFrames = true;
  });
  const { network, a, b } = here;
  network.run(4000);
  exchangeArp(here);
  const send = (ipv6: boolean): boolean => {
    const frame = buildGsoFrame({ ipv6, payload: new Uint8Array(30_000), segmentBytes: 1200 });
    b.tap.frames.length = network.journal.length = a.datagrams.sent.length = 0;
    b.tap.segmentSizes.clear();
    const isTaken = a.plane.handleGsoFrame(frame, network.nowMs) > 0;
    network.capture(a);
    network.run(3);
    return isTaken;
  };
  b.plane.setAddressGuard(tableOf([b]));
  assert.ok(send(false));
  assert.deepEqual([b.tap.frames.length, network.drops(b)['not-granted']], [0, 25]);
  b.plane.setAddressGuard(tableOf([b], [a]));
  for (let i = 0; i < 2000 && b.tap.segmentSizes.size === 0; i++) send(false);
  b.plane.setAddressGuard(tableOf([b]));
  for (const ipv6 of [false, true]) assert.ok(send(ipv6) && b.tap.frames.length === 0);
  assert.equal(network.drops(b)['not-granted'], 27, 'each whole frame is one drop');
  a.plane.setAddressGuard(tableOf([a]));
  assert.deepEqual([send(false), send(true)], [false, false]);
});

for (const path of ['TCP', 'a lane']) {
  test(`frames are checked on ${path}`, () => {
    const network = new DataPlaneNetwork();
    network.hasTcpFallback = true;
    network.underlay.loss = path === 'TCP' ? 1 : 0;
    const lane = path === 'TCP' ? 0 : 1;
    const [a, b] = [network.addNode(NAME_A, { lane }), network.addNode(NAME_A + 1, { lane })];
    setRoutes(network, [[a, b]]);
    b.plane.setAddressGuard(tableOf([b]));
    network.connect(a, b, KEY, 'aes-256-gcm');
    network.run(10_000);
    const from = (source: string) => frameOf(packet(source, CABIN), MAC_A, MAC_B);
    const to = (destination: string) => frameOf(packet(CABIN, destination), MAC_B, MAC_A);
    network.capture(a, from(HOME), from(FREE));
    network.run(20);
    network.capture(b, to(HOME), to(FREE));
    network.run(20);
    assert.deepEqual([a.tap.frames, b.tap.frames], [[to(FREE)], [from(FREE)]]);
  });
}

for (const exemptsUnknownMacs of [false, true]) {
  test(`no relay delivers ARP for a host's own address (${exemptsUnknownMacs ? 'large' : 'small'} network)`, () => {
    const { home, cabin, shed, forge, delivered } = chain({ isHostile: true, exemptsUnknownMacs });
    const [cabinsOwn, shedsOwn] = [CABIN, '10.32.0.3'];
    for (const [node, own] of [
      [cabin, cabinsOwn],
      [shed, shedsOwn],
    ] as const) {
      const { admins, groups } = tableOf([home, cabin, shed]);
      const local = { cidrs: [parseCidr(`${own}/32`)], workers: [], isLocal: true };
      node.plane.setAddressGuard({ admins, groups: [...groups, local] });
    }
    const forShed = arpFrom(shedsOwn, SERVER_MAC);
    forge(home, cabin, arpFrom(cabinsOwn, SERVER_MAC), forShed);
    assert.deepEqual(delivered(), [[], [], [forShed], []]);
  });
}

test('an admin that does not know a guarded address cannot pass on a forged broadcast', () => {
  const { server, home, cabin, forge, delivered } = chain({ isHostile: true });
  cabin.plane.setAddressGuard(null);
  for (const [type, source] of [server, home].entries()) {
    forge(source, cabin, frameOf(packet(HOME, '10.32.0.3', 17, type), SERVER_MAC, MAC_BROADCAST));
    assert.deepEqual(
      delivered().map(({ length }) => length),
      [0, 0, 1, 0],
    );
  }
});

test('ARP, NDP, IGMP and multicast cross an ungranted relay without a key exchange', () => {
  const { network, home, agreed, delivered } = chain();
  const frames = [
    arpFrom(HOME, HOME_MAC),
    frameOf(packet(HOME6, 'ff02::1:ff00:2', 58, 135), HOME_MAC, GROUP6_MAC),
    frameOf(packet(HOME6, 'ff02::1', 58, 136), HOME_MAC, GROUP6_MAC),
    frameOf(packet(HOME, '224.0.0.2', 2), HOME_MAC, GROUP_MAC),
    ...['224.0.0.251', '239.1.1.1'].map((to) => frameOf(packet(HOME, to), HOME_MAC, GROUP_MAC)),
    ...['ff02::fb', 'ff15::1'].map((to) => frameOf(packet(HOME6, to), HOME_MAC, GROUP6_MAC)),
  ];
  network.capture(home, ...frames);
  assert.deepEqual(delivered(), [[], frames, frames, frames]);
  assert.equal(agreed.size, 0);
});

for (const isCabinAdmin of [true, false]) {
  const kind = isCabinAdmin ? 'an admin' : 'a granted worker';
  test(`broadcasts reach ${kind} and the host behind it once, through an ungranted relay`, () => {
    const { network, home, cabin, delivered, hasServerSeenSecret } = chain({ isCabinAdmin });
    const closed = frameOf(packet(HOME, '10.32.0.255'), HOME_MAC, MAC_BROADCAST);
    network.capture(home, closed, closed);
    assert.deepEqual(delivered(), [[], [], [closed, closed], [closed, closed]]);
    const back = addressed(closed, CABIN_MAC, MAC_BROADCAST);
    network.capture(cabin, back);
    assert.deepEqual(delivered(), [[back], [], [], [back]]);
    assert.ok(!hasServerSeenSecret());
    const open = [packet(HOME, '255.255.255.255'), packet(HOME6, 'ff02::1')].map((ip) =>
      frameOf(ip, HOME_MAC, MAC_BROADCAST),
    );
    network.capture(home, ...open);
    assert.deepEqual(delivered(), [[], open, open, open]);
  });
}

test('a broadcast that is resent over a hole-punched link is not flooded again', () => {
  const { network, home, server, cabin, shed, delivered } = chain();
  network.nextConnId = -9;
  network.connect(home, cabin, null);
  network.run(400);
  const peers = new Set([home, server, cabin, shed].map(({ name }) => name));
  home.plane.setForwarding({
    peers,
    unicast: new Map([server, cabin, shed].map(({ name }) => [name, server.name])),
    broadcast: new Map([[home.name, [server.name]]]),
    direct: new Set([cabin.name]),
    sealed: new Set([shed.name]),
    sealingPolicy: { legacyPeers: new Set(), exemptsUnknownMacs: false },
  });
  const frame = frameOf(packet(HOME, '10.32.0.255'), HOME_MAC, MAC_BROADCAST);
  network.capture(home, frame);
  assert.deepEqual(delivered(), [[], [], [frame], [frame]]);
});

for (const exemptsUnknownMacs of [false, true]) {
  test(`a router that has forgotten a MAC address reaches it through an ungranted relay without delay (${exemptsUnknownMacs ? 'large' : 'small'} network)`, () => {
    for (const ip of [packet(HOME, CABIN), packet(HOME6, CABIN6)]) {
      const { network, home, shed, agreed, delivered, hasServerSeenSecret } = chain({
        exemptsUnknownMacs,
      });
      const frame = frameOf(ip, HOME_MAC, SHED_MAC);
      home.plane.forgetPeer(shed.name);
      network.capture(home, frame);
      assert.deepEqual(delivered(), [[], [], [], [frame]]);
      assert.ok(hasLearnt(home, SHED_MAC));
      // A restart also loses the pair key. The request that uses the old key only starts
      // an exchange.
      network.run(1000);
      home.plane.forgetPeer(shed.name);
      agreed.clear();
      network.capture(home, frame);
      delivered();
      network.capture(home, frame);
      assert.deepEqual(delivered(), [[], [], [], [frame]]);
      assert.ok(!hasServerSeenSecret());
    }
  });
}

test('neither a resend request nor a frame for an unknown peer looks like loss on its link', () => {
  const { network, home, server, cabin, shed, delivered } = chain();
  const trafficOf = (node: DataPlaneNode, other: DataPlaneNode) =>
    node.plane.status(network.nowMs).traffic.find(({ peer }) => peer === other.name);
  const assertNoLoss = (a: DataPlaneNode, b: DataPlaneNode): void => {
    delivered();
    assert.equal(trafficOf(a, b)?.framesSent, trafficOf(b, a)?.framesReceived);
  };
  network.connect(home, cabin, null);
  network.run(400);
  const sealingPolicy = { legacyPeers: new Set<PeerName>(), exemptsUnknownMacs: false };
  cabin.plane.setForwarding({
    peers: new Set([home, server, cabin].map(({ name }) => name)),
    unicast: new Map([home, server].map(({ name }) => [name, name])),
    broadcast: new Map(),
    sealingPolicy,
  });
  network.capture(home, frameOf(packet(HOME, '10.32.0.255'), HOME_MAC, MAC_BROADCAST));
  assertNoLoss(cabin, home);
  assert.ok((trafficOf(cabin, home)?.framesSent ?? 0) > 0);
  network.capture(shed, frameOf(packet(FREE, FREE), SHED_MAC, MAC_BROADCAST));
  assertNoLoss(shed, cabin);
});

test('in a large network, a withheld broadcast starts no key exchanges', () => {
  const { network, home, agreed, delivered } = chain({ exemptsUnknownMacs: true });
  network.capture(home, frameOf(packet(HOME, '10.32.0.255'), HOME_MAC, MAC_BROADCAST));
  assert.deepEqual([delivered(), agreed.size], [NOTHING, 0]);
});

test('a workload cannot send an imitation of a flood notice', () => {
  const { network, home, agreed, delivered } = chain();
  const notice = ethernet(0x88b5, new Uint8Array(6), HOME_MAC, MAC_BROADCAST);
  writeU16(notice, 14, 0x574e);
  network.capture(home, notice);
  assert.deepEqual([delivered(), agreed.size], [NOTHING, 0]);
});
