/**
 * Tests that ARP and NDP requests are unicast to the known owner of an address, and flooded
 * whenever the owner is in doubt.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ARP_REPLY_TIMEOUT_MS } from '../../../../fastdp/outbound/arp-unicast-converter.ts';
import { writeU16, writeU32, writeU48 } from '../../../../fastdp/packet/datagram-layout.ts';
import { DataPlaneNetwork, type DataPlaneNode, setRoutes } from '../../../sim/world/data-planes.ts';
import { ethernet, MAC_A, MAC_B, MAC_BROADCAST, MAC_C } from '../../../sim/world/frames.ts';
import { NAME_A, NAME_B, NAME_C } from '../../../sim/world/two-planes.ts';

/** A delay long enough that the next request is not treated as a retry. */
const LATER_MS = 6_000;

interface Workload {
  readonly node: DataPlaneNode;
  readonly mac: number;
  /** Host part of the workload's IPv4 and IPv6 addresses. */
  readonly host: number;
}

/** Builds address resolution requests and replies, for either ARP or NDP. */
interface Protocol {
  readonly name: string;
  /** Builds a request. An `asker` of 0 means that the sender has no address yet. */
  request(mac: number, asker: number, target: number): Uint8Array;
  reply(from: Workload, to: Workload): Uint8Array;
}

function arp(kind: number, mac: number, sender: number, to: number, target: number): Uint8Array {
  const message = new Uint8Array(28);
  message.set([0, 1, 8, 0, 6, 4, 0, kind]);
  writeU48(message, 8, mac);
  if (sender !== 0) writeU32(message, 14, 0xc000_0200 + sender);
  writeU48(message, 18, to === MAC_BROADCAST ? 0 : to);
  writeU32(message, 24, 0xc000_0200 + target);
  return ethernet(0x0806, message, mac, to);
}

const ARP: Protocol = {
  name: 'ARP',
  request: (mac, asker, target) => arp(1, mac, asker, MAC_BROADCAST, target),
  reply: (from, to) => arp(2, from.mac, from.host, to.mac, to.host),
};

function icmp6(type: number, source: number, about: number, mac: number, to: number): Uint8Array {
  const packet = new Uint8Array(40 + 32);
  packet.set([0x60, 0, 0, 0, 0, 32, 58, 255]);
  if (source !== 0) packet.set([0xfd, source], 8);
  packet.set([0xff, 2], 24);
  packet[40] = type;
  packet.set([0xfd, about], 48);
  packet.set([type === 135 ? 1 : 2, 1], 64);
  writeU48(packet, 66, mac);
  return ethernet(0x86dd, packet, mac, to);
}

const NEIGHBOUR_DISCOVERY: Protocol = {
  name: 'neighbour discovery',
  request: (mac, asker, target) => icmp6(135, asker, target, mac, 0x3333_ff00_0000 + target),
  reply: (from, to) => icmp6(136, from.host, from.host, from.mac, to.mac),
};

interface Fixture {
  readonly network: DataPlaneNetwork;
  readonly a: Workload;
  readonly b: Workload;
  readonly c: Workload;
  /** Sends a frame and returns the number of frames delivered on hosts b and c within `forMs`. */
  send(from: Workload, frame: Uint8Array, forMs?: number): [number, number];
}

/**
 * Creates three hosts with one workload each. All hosts have already learnt the addresses of
 * workloads a and b.
 */
function start(protocol: Protocol): Fixture {
  const network = new DataPlaneNetwork();
  const nodes = [NAME_A, NAME_B, NAME_C].map((name) => network.addNode(name));
  const [na, nb, nc] = nodes as [DataPlaneNode, DataPlaneNode, DataPlaneNode];
  const links = [[na, nb] as const, [nb, nc] as const, [na, nc] as const];
  setRoutes(network, links);
  for (const [x, y] of links) network.connect(x, y, null);
  network.run(400);
  const a = { node: na, mac: MAC_A, host: 1 };
  const b = { node: nb, mac: MAC_B, host: 2 };
  const c = { node: nc, mac: MAC_C, host: 3 };
  const send = (from: Workload, frame: Uint8Array, forMs = 20): [number, number] => {
    for (const { tap } of nodes) tap.frames.length = 0;
    network.capture(from.node, frame);
    network.run(forMs);
    return [nb.tap.frames.length, nc.tap.frames.length];
  };
  assert.deepEqual(send(a, protocol.request(a.mac, 1, 2)), [1, 1], 'the sender is not known yet');
  send(b, protocol.request(b.mac, 2, 1));
  network.run(LATER_MS);
  return { network, a, b, c, send };
}

const destinationOf = ({ tap }: DataPlaneNode): number => {
  const [frame] = tap.frames as [Uint8Array];
  return Buffer.from(frame.buffer, frame.byteOffset).readUIntBE(0, 6);
};

for (const protocol of [ARP, NEIGHBOUR_DISCOVERY]) {
  const { name } = protocol;

  test(`${name}: a request is unicast to the host that owns the address, and is not flooded if that host replies`, () => {
    const { network, a, b, send } = start(protocol);
    assert.deepEqual(send(a, protocol.request(a.mac, 1, 2)), [1, 0]);
    assert.equal(destinationOf(b.node), b.mac);
    assert.deepEqual(send(b, protocol.reply(b, a), 2 * ARP_REPLY_TIMEOUT_MS), [0, 0]);
    assert.equal(a.node.plane.status(network.nowMs).unicastArpRequests, 1);
  });

  test(`${name}: a quickly repeated request is flooded even if the first was answered`, () => {
    const { network, a, b, send } = start(protocol);
    const ask = (): [number, number] => {
      const heard = send(a, protocol.request(a.mac, 1, 2));
      send(b, protocol.reply(b, a), 1000);
      return heard;
    };
    assert.deepEqual(ask(), [1, 0]);
    assert.deepEqual(ask(), [1, 1]);
    network.run(LATER_MS);
    assert.deepEqual(ask(), [1, 0]);
  });

  test(`${name}: a request is flooded if the last known owner of the address does not reply`, () => {
    const { a, b, c, send } = start(protocol);
    const request = protocol.request(a.mac, 1, 2);
    assert.deepEqual(send(a, request.slice(), 2 * ARP_REPLY_TIMEOUT_MS), [2, 1]);
    assert.deepEqual(c.node.tap.frames, [request]);
    send(c, protocol.reply({ ...c, host: 2 }, a));
    // A repeated request is flooded, regardless of the cached owner.
    assert.deepEqual(send(a, request.slice()), [0, 1]);
    assert.deepEqual(send(a, request.slice()), [1, 1]);
    assert.equal(destinationOf(b.node), Buffer.from(request).readUIntBE(0, 6));
  });

  test(`${name}: duplicate address probes, announcements and requests from a changed MAC are flooded`, () => {
    const { network, a, b, send } = start(protocol);
    assert.deepEqual(send(a, protocol.request(a.mac, 0, 2)), [1, 1], 'a duplicate address probe');
    assert.deepEqual(send(a, protocol.request(a.mac, 1, 1)), [1, 1], 'an announcement');
    assert.deepEqual(send(a, protocol.request(MAC_A + 16, 1, 2)), [1, 1], 'another MAC address');
    network.run(LATER_MS);
    send(b, protocol.request(b.mac, 1, 2));
    assert.deepEqual(send(a, protocol.request(a.mac, 1, 2)), [1, 1], 'the address has moved');
  });
}

test('malformed ARP requests are flooded rather than converted to unicast', () => {
  const { a, send } = start(ARP);
  for (const [at, value] of [
    [14, 6],
    [16, 0x86dd],
    [18, 0x0806],
    [22, 0x0999],
  ] as const) {
    const frame = ARP.request(a.mac, 1, 2);
    writeU16(frame, at, value);
    assert.deepEqual(send(a, frame), [1, 1], `${at}`);
  }
  assert.deepEqual(
    send(a, ARP.request(a.mac, 1, 2).subarray(0, 40)),
    [1, 1],
    'a truncated request',
  );
});
