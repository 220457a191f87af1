/**
 * Tests end-to-end encryption between two hosts that are connected only through a relay. Hop-by-hop
 * encryption is disabled by default, so the captured datagrams show exactly what the relay can see.
 *
 *   workload a ── [a] ── [relay] ── [b] ── [c]
 *                                    └── workload b
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { makeVni } from '../../../fastdp/kernel/bpf-map-layout.ts';
import { END_TO_END_REKEY_INTERVAL_MS } from '../../../fastdp/keys/peer-pair-keyring.ts';
import { concatBytes, encodeUtf8 } from '../../../lib/core/bytes.ts';
import { frameRecord } from '../../fuzz/data-plane-rig.ts';
import { DataPlaneNetwork, type DataPlaneNode, setRoutes } from '../../sim/world/data-planes.ts';
import {
  ethernet,
  ipv4Packet,
  ipv6Packet,
  MAC_A,
  MAC_B,
  MAC_BROADCAST,
} from '../../sim/world/frames.ts';
import { arp, KEY, NAME_A, NAME_B, NAME_C, udp } from '../../sim/world/two-planes.ts';
import { buildIpFrame } from './io/offload/frames.ts';

const MARKER = 'a marker that both workloads send';
const MINUTE = 60_000;
const SEALED_TYPE = 0x88b5;

interface Chain {
  readonly network: DataPlaneNetwork;
  readonly a: DataPlaneNode;
  readonly relay: DataPlaneNode;
  readonly b: DataPlaneNode;
  readonly c: DataPlaneNode;
  /** Number of key requests made by each node. */
  readonly keyRequests: Map<DataPlaneNode, number>;
}

interface ChainOptions {
  /** Underlay MTU between the relay and host b. */
  readonly farMtu?: number;
  /** Whether the hosts support end-to-end encryption. Legacy peers do not. */
  readonly seals?: boolean;
  /** Whether key exchanges complete. */
  readonly agrees?: boolean;
  readonly encryptsHops?: boolean;
}

/** Builds the chain of hosts. Both ends have learnt both MAC addresses but have no pair key yet. */
function chain(options: ChainOptions = {}): Chain {
  const { farMtu = 1500, seals = true, agrees = true, encryptsHops = false } = options;
  const [key, cipher] = encryptsHops ? ([KEY, 'aes-256-gcm'] as const) : [null];
  const network = new DataPlaneNetwork();
  const names = [NAME_A, NAME_B, NAME_C, NAME_C + 1];
  const [a, b, relay, c] = names.map((name) => network.addNode(name)) as [
    DataPlaneNode,
    DataPlaneNode,
    DataPlaneNode,
    DataPlaneNode,
  ];
  setRoutes(
    network,
    [
      [a, relay],
      [relay, b],
      [b, c],
    ],
    seals ? network.nodes : [],
  );
  const keyRequests = new Map<DataPlaneNode, number>();
  let epoch = 254;
  let agreedMs = 0;
  network.onPairWanted = (node, peer) => {
    keyRequests.set(node, (keyRequests.get(node) ?? 0) + 1);
    const other = network.nodes.find(({ name }) => name === peer) as DataPlaneNode;
    // If both ends request a key at the same time, a single exchange serves both.
    if (!agrees || network.nowMs - agreedMs < 5) return;
    agreedMs = network.nowMs;
    epoch = (epoch + 1) & 0xff;
    network.agree(node, other, new Uint8Array(32).fill(epoch), epoch);
  };
  network.connect(a, relay, key, cipher);
  network.run(400);
  network.underlay.systemMtu = farMtu;
  network.connect(relay, b, key, cipher);
  network.run(400);
  network.underlay.systemMtu = 1500;
  network.connect(b, c, key, cipher);
  network.run(400);
  network.capture(a, arp(MAC_A));
  network.run(5);
  network.capture(b, arp(MAC_B));
  network.run(5);
  for (const node of network.nodes) node.tap.frames.length = 0;
  return { network, a, relay, b, c, keyRequests };
}

function marked(source = MAC_A, destination = MAC_B): Uint8Array {
  const frame = udp(200, true, source, destination);
  frame.set(encodeUtf8(MARKER), 60);
  return frame;
}

const sentBy = (...nodes: readonly DataPlaneNode[]): Buffer =>
  Buffer.from(concatBytes(...nodes.flatMap((node) => node.datagrams.sent.map((d) => d.bytes))));

/** Returns the end-to-end encrypted frames that a node has sent, without their record headers. */
const sealedBy = (node: DataPlaneNode): Uint8Array[] =>
  node.datagrams.sent
    .map(({ bytes }) => bytes.subarray(20))
    .filter((frame) => ((frame[12] ?? 0) << 8) + (frame[13] ?? 0) === SEALED_TYPE);

test('a relay cannot read the traffic between two workloads', () => {
  const { network, a, relay, b } = chain();
  for (let i = 0; i < 20; i++) {
    network.capture(a, marked());
    network.run(10);
    network.capture(b, marked(MAC_B, MAC_A));
    network.run(10);
  }
  assert.deepEqual(b.tap.frames, new Array(20).fill(marked()));
  assert.deepEqual(a.tap.frames, new Array(20).fill(marked(MAC_B, MAC_A)));
  assert.equal(relay.tap.frames.length, 0);
  assert.equal(sentBy(a, relay, b).indexOf(MARKER), -1);
});

test('a relay can read the traffic between hosts that lack end-to-end encryption', () => {
  const { network, a, relay, b } = chain({ seals: false });
  network.capture(a, marked());
  network.run(10);
  assert.deepEqual(b.tap.frames, [marked()]);
  assert.notEqual(sentBy(relay).indexOf(MARKER), -1);
});

test('frames for a peer without an end-to-end key are queued briefly and never sent in plaintext', () => {
  const { network, a, relay, b, keyRequests } = chain({ agrees: false });
  const before = a.datagrams.sent.length;
  network.capture(a, ...new Array(70).fill(marked()));
  assert.equal(network.drops(a)['no-pair-key'], 6);
  network.run(2_999);
  assert.equal(network.drops(a)['no-pair-key'], 6);
  network.run(1);
  assert.equal(network.drops(a)['no-pair-key'], 70);
  assert.equal(keyRequests.get(a), 1);
  network.capture(a, marked());
  assert.equal(keyRequests.get(a), 2, 'the next frame requests the key again');
  network.run(10_000);
  assert.equal(b.tap.frames.length, 0);
  assert.equal(sentBy(a, relay).indexOf(MARKER), -1);
  assert.ok(a.datagrams.sent.length > before, 'heartbeats and probes continue');
});

test('queued frames are sent in order once the end-to-end key is installed', () => {
  const { network, a, b } = chain();
  const frames = Array.from({ length: 64 }, (_, i) => udp(100 + i, true));
  assert.deepEqual(network.capture(a, ...frames), new Array(64).fill(0));
  network.run(10);
  assert.deepEqual(b.tap.frames, frames);
  // The responder can now send too.
  network.capture(b, marked(MAC_B, MAC_A));
  network.run(5);
  assert.deepEqual(a.tap.frames, [marked(MAC_B, MAC_A)]);
});

test('queued frames are sent without an end-to-end key only if the route becomes direct', () => {
  const { network, a, relay, b } = chain({ agrees: false });
  network.capture(a, marked());
  network.connect(a, b, null);
  network.run(400);
  for (const hop of [relay, b]) {
    const unicast = new Map([[b.name, hop.name]]);
    a.plane.setForwarding({ peers: new Set([relay.name, b.name]), unicast, broadcast: new Map() });
    network.capture(a);
    network.run(10);
    assert.deepEqual(b.tap.frames, hop === b ? [marked()] : []);
  }
});

test('of two peers, the one with the lower peer name rotates their end-to-end key every three minutes without losing frames', () => {
  const { network, a, b, keyRequests } = chain();
  const epochs = new Set<number>();
  for (let second = 0; second < 10 * 60; second++) {
    network.capture(a, marked());
    network.capture(b, marked(MAC_B, MAC_A));
    network.run(1_000);
    for (const frame of sealedBy(a)) epochs.add(frame[14] as number);
    a.datagrams.sent.length = 0;
  }
  assert.equal(a.tap.frames.length, 600);
  assert.equal(b.tap.frames.length, 600);
  assert.deepEqual([...epochs], [255, 0, 1, 2]);
  assert.deepEqual([keyRequests.get(a), keyRequests.get(b)], [4, 1]);
});

test('an end-to-end key is wiped after five minutes without traffic', () => {
  const { network, a, keyRequests } = chain();
  network.capture(a, marked());
  network.run(END_TO_END_REKEY_INTERVAL_MS - MINUTE);
  network.capture(a, marked());
  assert.equal(keyRequests.get(a), 1);
  network.run(5 * MINUTE + 30_000);
  network.capture(a, marked());
  network.run(10);
  assert.equal(keyRequests.get(a), 2);
  assert.equal(network.drops(a)['no-pair-key'], undefined);
});

test('a peer that lost its end-to-end key requests a new one when the next frame arrives', () => {
  const { network, a, b, keyRequests } = chain();
  network.capture(a, marked());
  network.run(1_000);
  b.plane.forgetPeer(a.name);
  network.capture(a, marked());
  network.run(10);
  assert.deepEqual([keyRequests.get(a), keyRequests.get(b)], [1, 1]);
  assert.equal(network.drops(b)['epoch-unknown'], 1);
  network.capture(a, marked());
  network.run(10);
  assert.equal(b.tap.frames.length, 2);
});

test('a malicious relay cannot modify frames, replay frames or replay key requests', () => {
  const { network, a, relay, b } = chain();
  network.capture(a, marked());
  network.run(10);
  network.capture(a, marked());
  network.run(10);
  const { bytes } = relay.datagrams.sent.filter(({ bytes }) => bytes.length > 200).at(-1) as {
    bytes: Uint8Array;
  };
  network.inject(b, bytes, relay.ip);
  assert.equal(network.drops(b)['replayed'], 1);
  const changed = bytes.slice();
  // Use a fresh counter value and flip one ciphertext bit.
  changed[20 + 19] = 99;
  changed[100] = (changed[100] as number) ^ 1;
  network.inject(b, changed, relay.ip);
  assert.equal(network.drops(b)['forged'], 1);
  const other = { cipher: 'aes-256-gcm', key: new Uint8Array(32), epoch: 77 } as const;
  b.plane.setPairKey(a.name, { ...other, isReady: false }, network.nowMs);
  network.capture(a, marked());
  network.capture(b, marked(MAC_B, MAC_A));
  network.run(10);
  assert.equal(b.tap.frames.length, 3);
  assert.equal(a.tap.frames.length, 1);
});

test('a relayed frame for an unknown MAC is not flooded to other hosts after decryption', () => {
  const { network, a, b, c } = chain();
  b.plane.forgetPeer(b.name);
  network.capture(a, marked());
  network.run(10);
  assert.deepEqual(b.tap.frames, [marked()]);
  assert.deepEqual(c.tap.frames, []);
});

test('a relayed packet at the default MTU fits a 1,500-byte underlay without fragmentation', () => {
  const { network, a, relay, b } = chain();
  const full = udp(1376, true);
  network.capture(a, full);
  network.run(10);
  assert.deepEqual(b.tap.frames, [full]);
  const largest = Math.max(...relay.datagrams.sent.slice(-1).map(({ bytes }) => bytes.length));
  assert.ok(largest + 28 <= 1500, `${largest}`);
});

test('the sender handles oversized relayed packets with ICMP errors, fragmentation or MSS clamping', () => {
  const { network, a, b } = chain();
  // The unencrypted link MTU of 1,438, minus 36 bytes of end-to-end overhead.
  const mtu = 1402;
  network.capture(a, udp(mtu, true));
  network.run(10);
  assert.deepEqual(b.tap.frames, [udp(mtu, true)]);
  network.capture(a, udp(mtu + 1, true));
  const [icmp] = a.tap.frames as [Uint8Array];
  assert.deepEqual([...icmp.subarray(34, 36)], [3, 4]);
  assert.equal(((icmp[40] as number) << 8) + (icmp[41] as number), mtu);
  network.capture(a, ethernet(0x86dd, ipv6Packet(mtu + 1)));
  assert.equal(a.tap.frames[1]?.[54], 2);
  b.tap.frames.length = 0;
  network.capture(a, ethernet(0x0800, ipv4Packet({ payloadBytes: 3_000, df: false })));
  network.run(10);
  const payload = b.tap.frames.reduce((sum, frame) => sum + frame.length - 34, 0);
  assert.equal(payload, 3_000);
  const syn = buildIpFrame({ payload: new Uint8Array(0), flags: 2, optionBytes: 4 }).bytes;
  syn.set([2, 4, 0x05, 0xb4], 54);
  b.tap.frames.length = 0;
  network.capture(a, syn);
  network.run(10);
  const [clamped] = b.tap.frames as [Uint8Array];
  assert.equal(((clamped[56] as number) << 8) + (clamped[57] as number), mtu - 40);
});

/** Returns a datagram from a that has not reached the relay, on a chain with encrypted hops. */
function interceptOnEncryptedHop(...frames: Uint8Array[]): Chain & { datagram: Uint8Array } {
  const here = chain({ encryptsHops: true });
  const { network, a, b } = here;
  network.capture(a, marked());
  network.run(10);
  b.tap.frames.length = 0;
  network.underlay.loss = 1;
  network.capture(a, ...frames);
  network.underlay.loss = 0;
  return { ...here, datagram: a.datagrams.sent.at(-1)!.bytes };
}

test('a relay passes on the ciphertext of a sealed frame, once, under new headers', () => {
  const { network, a, relay, b, datagram } = interceptOnEncryptedHop(marked());
  network.injectBatch(relay, [datagram, datagram], a.ip);
  const forwarded = relay.datagrams.sent.at(-1)!.bytes;
  network.run(10);
  assert.deepEqual(forwarded.subarray(50, -16), datagram.subarray(50, -16));
  assert.notDeepEqual(forwarded.subarray(16, 50), datagram.subarray(16, 50));
  assert.deepEqual([b.tap.frames, network.drops(relay)['replayed']], [[marked()], 1]);
  assert.equal(sentBy(a, relay).indexOf(MARKER), -1);
});

test('an outsider cannot change the headers or the length of a sealed frame on a hop', () => {
  const { network, a, relay, b, c, datagram } = interceptOnEncryptedHop(marked());
  const [start, tag] = [datagram.subarray(0, -16), datagram.subarray(-16)];
  const record = frameRecord(a.name, relay.name, udp(100, true));
  const forgeries = [concatBytes(start, record, tag)];
  for (let bytes = 0; bytes < start.length; bytes++)
    forgeries.push(concatBytes(start.subarray(0, bytes), tag));
  for (let at = -16; at < 50; at++) {
    for (let bit = 1; bit < 256; bit *= 2)
      forgeries.push(datagram.with(at, datagram.at(at)! ^ bit));
  }
  const before = relay.datagrams.sent.length;
  for (const forgery of forgeries) network.inject(relay, forgery, c.ip);
  assert.deepEqual([relay.datagrams.sent.length, relay.tap.frames], [before, []]);
  network.inject(relay, datagram, a.ip);
  network.run(10);
  assert.deepEqual(b.tap.frames, [marked()]);
});

test('an outsider cannot append a frame to an ordinary datagram by calling it header-only', () => {
  // Records of this size have a valid tag in both forms.
  const short = arp(MAC_A).subarray(0, 20);
  const { network, a, relay, datagram } = interceptOnEncryptedHop(short);
  const record = frameRecord(a.name, relay.name, udp(100, true));
  const forgery = concatBytes(datagram.subarray(0, 50), record, datagram.subarray(50));
  forgery[6]! |= 0x80;
  network.inject(relay, forgery, a.ip);
  assert.deepEqual([relay.tap.frames, network.drops(relay)['forged']], [[], 1]);
});

test('the destination drops a sealed frame whose ciphertext was changed on a hop', () => {
  const { network, a, relay, b, datagram } = interceptOnEncryptedHop(marked());
  network.inject(relay, datagram.with(100, datagram[100]! ^ 1), a.ip);
  network.run(10);
  assert.deepEqual([b.tap.frames, network.drops(b)['forged']], [[], 1]);
});

test('floods and the frames of legacy peers stay encrypted on each hop', () => {
  for (const seals of [true, false]) {
    const { network, a, relay, b } = chain({ encryptsHops: true, seals });
    const frames = [marked(), marked(MAC_A, MAC_BROADCAST)];
    // Each frame goes alone, and then shares a datagram.
    for (const batch of [...frames.map((frame) => [frame]), frames]) {
      network.capture(a, ...batch);
      network.run(10);
    }
    assert.deepEqual(b.tap.frames, [...frames, ...frames]);
    assert.equal(sentBy(a, relay, b).indexOf(MARKER), -1);
  }
});

test('the sender lowers its MTU when a relay reports a smaller MTU on the next hop', () => {
  const { network, a, relay, b } = chain({ farMtu: 1400 });
  network.capture(a, marked());
  network.run(10);
  b.tap.frames.length = 0;
  network.capture(a, udp(1376, true));
  network.run(10);
  assert.deepEqual(b.tap.frames, [udp(1376, true)], 'the frame is fragmented in the meantime');
  network.capture(a, udp(1376, true));
  const [icmp] = a.tap.frames as [Uint8Array];
  // The downstream link is 100 bytes smaller than usual: 1,402 − 100.
  assert.equal(((icmp[40] as number) << 8) + (icmp[41] as number), 1302);
  const before = relay.datagrams.sent.length;
  network.capture(a, udp(1302, true));
  network.run(10);
  assert.deepEqual(b.tap.frames.at(-1), udp(1302, true));
  for (const { bytes } of relay.datagrams.sent.slice(before)) assert.ok(bytes.length <= 1372);
});

test('a flooded frame reaches a silent workload once, and later frames are encrypted end to end', () => {
  const { network, a, relay, b } = chain();
  a.plane.forgetPeer(b.name);
  const frames = [udp(100, true), udp(100, true), udp(300, false)];
  network.capture(a, ...frames);
  network.run(20);
  network.capture(a, marked());
  network.run(20);
  assert.deepEqual(b.tap.frames, [...frames, marked()]);
  assert.equal(sentBy(a, relay).indexOf(MARKER), -1);
});

test('in a large network, a frame for an unknown MAC address starts no key exchanges', () => {
  const { network, a, relay, b, c, keyRequests } = chain();
  const links = [
    [a, relay],
    [relay, b],
    [b, c],
  ] as const;
  setRoutes(network, links, network.nodes, { exemptsUnknownMacs: true });
  for (const node of network.nodes) node.plane.forgetPeer(b.name);
  network.capture(a, marked());
  network.run(20);
  assert.deepEqual([b.tap.frames, c.tap.frames, keyRequests.size], [[marked()], [marked()], 0]);
});

test('a VXLAN frame must be encrypted end to end if it was relayed, unless its source is a legacy peer', () => {
  const { network, a, b, c } = chain();
  const shortIds = new Map([a, b, c].map(({ name }, i) => [name, i + 1]));
  b.plane.setForwarding({
    peers: new Set(shortIds.keys()),
    unicast: new Map(),
    broadcast: new Map(),
    shortIds,
    sealingPolicy: { legacyPeers: new Set([c.name]), exemptsUnknownMacs: true },
  });
  const relayed = 0xff00_0000;
  const delivered = [makeVni(1, 2), relayed + makeVni(1, 2), relayed + makeVni(3, 2)].map((vni) => {
    b.plane.handlePuntedFrame(vni, marked(), 0, marked().length, network.nowMs);
    return b.tap.frames.splice(0).length;
  });
  assert.deepEqual(delivered, [1, 0, 1]);
});

test('a workload cannot send an imitation of an end-to-end encrypted frame', () => {
  const { network, a, c, keyRequests } = chain();
  network.capture(a, marked());
  network.run(10);
  network.capture(c, sealedBy(a).at(-1) as Uint8Array);
  network.run(2_000);
  assert.deepEqual([...keyRequests.values()], [1]);
  assert.equal(network.drops(c)['special-misdirected'], 1);
});
