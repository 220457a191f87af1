/**
 * Tests that multicast goes only to subscribed hosts, and is flooded when subscriptions are
 * unknown.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ActivePeerTracker } from '../../../../fastdp/active-peer-tracker.ts';
import type { ForwardingTable } from '../../../../fastdp/forwarding-table.ts';
import { MulticastLinkSelector } from '../../../../fastdp/outbound/multicast-link-selector.ts';
import { Frame, parseFrame } from '../../../../fastdp/packet/frame.ts';
import type { Mac } from '../../../../lib/core/mac.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { DataPlaneNetwork, type DataPlaneNode, setRoutes } from '../../../sim/world/data-planes.ts';
import { ethernet, ipv4Packet, MAC_A, MAC_B } from '../../../sim/world/frames.ts';

const GROUP = 0x0100_5e01_0203;
const OTHER = 0x0100_5e01_0204;

function packet(protocol: number, last: number, first = 239): Uint8Array {
  const bytes = ipv4Packet({ payloadBytes: 20, df: false });
  bytes[9] = protocol;
  bytes.set([first, first === 224 ? 0 : 1, first === 224 ? 0 : 2, last], 16);
  return bytes;
}
const stream = (last = 3): Uint8Array =>
  ethernet(0x0800, packet(17, last), MAC_A, 0x0100_5e01_0200 + last);
const igmp = (type: number, last = 3, source = MAC_A): Uint8Array => {
  const bytes = packet(2, last);
  bytes.set([type, 0, 0, 0, 239, 1, 2, last], 20);
  return ethernet(0x0800, bytes, source, 0x0100_5e01_0200 + last);
};
const REPORT = 0x16;
const QUERY = 0x11;

interface Mesh {
  readonly network: DataPlaneNetwork;
  readonly nodes: readonly DataPlaneNode[];
  /** Sends a frame from the first node and returns the letters of the nodes that deliver it. */
  readonly reached: (frame: Uint8Array) => string;
}

/** Builds a mesh of `count` nodes. Each link is a pair of node indices. */
function meshOf(count: number, links: readonly (readonly [number, number])[]): Mesh {
  const network = new DataPlaneNetwork();
  const nodes = Array.from({ length: count }, (_, i) => network.addNode(0x8200_0000_0001 + i));
  const pairs = links.map(([a, b]) => [nodes[a], nodes[b]] as [DataPlaneNode, DataPlaneNode]);
  setRoutes(network, pairs);
  for (const [a, b] of pairs) network.connect(a, b, null);
  network.run(400);
  const reached = (frame: Uint8Array): string => {
    for (const { tap } of nodes) tap.frames.length = 0;
    network.capture(nodes[0] as DataPlaneNode, frame);
    network.run(5);
    return nodes.map(({ tap }, i) => ('abcdefgh'[i] as string).repeat(tap.frames.length)).join('');
  };
  return { network, nodes, reached };
}

const star = (): Mesh =>
  meshOf(4, [
    [0, 1],
    [0, 2],
    [0, 3],
    [1, 2],
    [1, 3],
    [2, 3],
  ]);

test('multicast goes to subscribed hosts and to hosts whose subscriptions are unknown', () => {
  const { nodes, reached } = star();
  const [a, b, c, d] = nodes as [DataPlaneNode, DataPlaneNode, DataPlaneNode, DataPlaneNode];
  assert.equal(reached(stream()), 'bcd');
  a.plane.setMulticastSubscriptions(b.name, [GROUP as Mac]);
  a.plane.setMulticastSubscriptions(c.name, []);
  assert.equal(reached(stream()), 'bd');
  a.plane.setMulticastSubscriptions(d.name, [OTHER as Mac]);
  assert.equal(reached(stream()), 'b');
  assert.equal(reached(stream(4)), 'd');
  assert.equal(reached(stream(5)), '');
  a.plane.setMulticastSubscriptions(d.name, [OTHER as Mac, GROUP as Mac]);
  assert.equal(reached(stream()), 'bd');
  a.plane.setMulticastSubscriptions(b.name, null);
  assert.equal(reached(stream(5)), 'b');
});

test('link-local multicast, broadcast and non-IP multicast reach every host regardless of subscriptions', () => {
  const { nodes, reached } = star();
  for (const { name } of nodes) nodes[0]?.plane.setMulticastSubscriptions(name, []);
  const all: readonly Uint8Array[] = [
    ethernet(0x0800, packet(17, 251, 224), MAC_A, 0x0100_5e00_00fb),
    ethernet(0x0806, new Uint8Array(28), MAC_A, 0xffff_ffff_ffff),
    ethernet(0x88f7, new Uint8Array(50), MAC_A, 0x011b_1900_0000),
    ethernet(0x0800, packet(17, 3), MAC_A, MAC_B),
  ];
  assert.deepEqual(all.map(reached), ['bcd', 'bcd', 'bcd', 'bcd']);
});

test('IGMP reports are forwarded only to hosts that have asked for all multicast traffic', () => {
  const { nodes, reached } = star();
  const [a, b] = nodes as [DataPlaneNode, DataPlaneNode];
  assert.equal(reached(igmp(REPORT)), 'bcd');
  b.plane.setIgmpReportDelivery(false);
  assert.equal(reached(igmp(REPORT)), 'cd');
  b.plane.setIgmpReportDelivery(true);
  a.plane.setMulticastSubscriptions(b.name, [GROUP as Mac]);
  assert.equal(reached(igmp(REPORT)), 'cd');
  assert.equal(reached(igmp(QUERY)), 'bcd');
  // The destination MAC is rewritten to broadcast so that the bridge does not treat the sender as
  // its querier.
  const [query = new Uint8Array(0)] = b.tap.frames;
  assert.deepEqual(query, Uint8Array.from([...Array(6).fill(0xff), ...igmp(QUERY).slice(6)]));
});

test('snooped IGMP messages are passed to the control plane through a bounded queue', () => {
  const { network, nodes, reached } = star();
  const { plane } = nodes[0] as DataPlaneNode;
  const drainMessages = (): unknown[] => {
    const messages: unknown[] = [];
    for (let next = plane.pollSnoopingEvent(); next !== null; next = plane.pollSnoopingEvent()) {
      messages.push(next);
    }
    return messages;
  };
  reached(igmp(REPORT));
  reached(igmp(0x17));
  reached(igmp(QUERY, 3, MAC_B));
  const group = String.fromCharCode(239, 1, 2, 3);
  assert.deepEqual(drainMessages(), [
    { type: 'arrived', mac: MAC_A },
    { type: 'report', mac: MAC_A, reports: [{ group, isLeaving: false }] },
    { type: 'report', mac: MAC_A, reports: [{ group, isLeaving: true }] },
    { type: 'arrived', mac: MAC_B },
    { type: 'router', mac: MAC_B },
  ]);
  for (let i = 0; i < 5_000; i++) network.capture(nodes[0] as DataPlaneNode, igmp(REPORT));
  const many = drainMessages();
  assert.ok(many.length < 2_100, `${many.length} messages`);
  assert.deepEqual(many.at(-1), { type: 'missed' });
});

test('the data plane counts multicast traffic per workload and group', () => {
  const { network, nodes, reached } = star();
  const [a, b, c] = nodes as [DataPlaneNode, DataPlaneNode, DataPlaneNode];
  a.plane.setMulticastSubscriptions(b.name, [GROUP as Mac]);
  a.plane.setMulticastSubscriptions(c.name, []);
  for (let i = 0; i < 300; i++) reached(stream());
  const [first, ...more] = a.plane.status(network.nowMs).streams;
  assert.deepEqual(more, []);
  assert.deepEqual(first, {
    mac: MAC_A,
    group: '239.1.2.3',
    framesPerSecond: 200,
    frames: 300,
    copies: 600,
    droppedCopies: 0,
  });
  // Multicast traffic marks the subscriber as active, which keeps its direct connection open.
  assert.deepEqual([...a.active], [b.name]);
  network.run(6_000);
  assert.equal(a.plane.status(network.nowMs).streams[0]?.framesPerSecond, 0);
});

test('heavy multicast traffic is rate-limited only towards hosts that have not subscribed to the group', () => {
  const [here, listener, ...others] = [1, 2, 3, 4] as PeerName[];
  const links = [listener, ...others].map((remotePeer) => ({ remotePeer }));
  const routes = {
    version: 1,
    ownBranches: new Map(links.map(({ remotePeer }) => [remotePeer, remotePeer])),
    broadcastLinks: () => links,
  } as unknown as ForwardingTable;
  const localPeer = here as PeerName;
  const groups = new MulticastLinkSelector(
    { localPeer },
    { routes, activePeers: new ActivePeerTracker(() => {}) },
  );
  groups.setSubscriptions(listener as PeerName, [GROUP as Mac]);
  const bytes = stream();
  const frame = parseFrame(new Frame(), bytes, 0, bytes.length);
  const copies = (nowMs: number) => groups.selectLinks(frame, localPeer, nowMs)?.length;
  // Two of the three copies go to hosts that have not subscribed. The limit for those is 200,000
  // per second.
  for (let i = 0; i < 100_000; i++) assert.equal(copies(0), 3);
  assert.equal(copies(0), 1);
  assert.equal(copies(1), 3);
  const [counted] = groups.counters.status(1);
  assert.deepEqual([counted?.copies, counted?.droppedCopies], [100_002 + 200_002, 2]);
});
