/**
 * Tests GSO frames that are sealed once and sent in pieces. The right answer is always the list of
 * segments that a NIC would have made of the frame.
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { LinkControlMessageType } from '../../../fastdp/link/reachability-monitor.ts';
import { Ecn, readEcn } from '../../../fastdp/packet/ecn.ts';
import { GsoFrame } from '../../../fastdp/packet/gso-frame.ts';
import { PartialChecksum } from '../../../fastdp/packet/partial-checksum.ts';
import {
  cutIntoPieces,
  DATAGRAM_NUMBERS,
  joinPieces,
  maxCuttableBytes,
  pieceOverheadBytes,
} from '../../../fastdp/packet/pieces.ts';
import { TCP } from '../../../fastdp/packet/transport-protocol.ts';
import { parseCidr } from '../../../lib/core/ip.ts';
import type { DataCipher } from '../../../mesh/transport/overlay-transport.ts';
import { DataPlaneNetwork, type DataPlaneNode, setRoutes } from '../../sim/world/data-planes.ts';
import { type DataPlanePair, exchangeArp, KEY, NAME_A, pair } from '../../sim/world/two-planes.ts';
import { fc } from '../../support/fast-check.ts';
import { buildGsoFrame, buildIpFrame, type GsoFrameSpec } from './io/offload/frames.ts';

const payloadOf = (bytes: number, seed = 0): Uint8Array =>
  Uint8Array.from({ length: bytes }, (_, i) => ((i * 31) >>> 3) + seed);
const BULK = { ipv6: false, payload: payloadOf(49 * 1324), segmentBytes: 1324 };
const bulk = (seed: number): GsoFrameSpec => ({ ...BULK, payload: payloadOf(40_000, seed) });

function expectedSegments({ payload, segmentBytes, ...spec }: GsoFrameSpec): Uint8Array[] {
  return Array.from({ length: Math.ceil(payload.length / segmentBytes) }, (_, i) => {
    const part = payload.subarray(i * segmentBytes, (i + 1) * segmentBytes);
    const id = (0xfff0 + i) & 0xffff;
    return buildIpFrame({ ...spec, payload: part, sequence: 1 + i * segmentBytes, id }).bytes;
  });
}

/** Empties a node's TAP device, and returns the segments that its kernel would have seen. */
function takeSegments({ tap }: DataPlaneNode): Uint8Array[] {
  const segments = tap.frames.splice(0).flatMap((frame) => {
    const segmentBytes = tap.segmentSizes.get(frame);
    if (segmentBytes === undefined) return [frame];
    const start = frame[12] === 0x08 ? 34 : 54;
    const gso = new GsoFrame();
    const view = new DataView(frame.buffer);
    assert.ok(gso.parse(frame, view, 0, frame.length, TCP, start, segmentBytes));
    assert.ok(new PartialChecksum().detect(frame, 0, frame.length), 'a wrong length or checksum');
    return Array.from({ length: gso.segmentCount }, (_, i) => {
      const [from, bytes] = [gso.payloadOffsetOf(i), gso.payloadBytesOf(i)];
      const segment = new Uint8Array(gso.headerBytes + bytes);
      gso.writeHeader(new DataView(segment.buffer), 0, i, bytes);
      segment.set(frame.subarray(from, from + bytes), gso.headerBytes);
      return segment;
    });
  });
  for (const segment of segments) new PartialChecksum().complete(segment, 0, segment.length);
  tap.segmentSizes.clear();
  return segments;
}

const assertSegments = (node: DataPlaneNode, ...specs: GsoFrameSpec[]): void =>
  assert.ok(
    Buffer.concat(takeSegments(node)).equals(Buffer.concat(specs.flatMap(expectedSegments))),
    'the segments differ',
  );

/** Sends a GSO frame from a to b. Returns whether it was sealed whole. */
function send({ network, a }: DataPlanePair, frame: GsoFrameSpec | GsoFrame = BULK): boolean {
  const gso = frame instanceof GsoFrame ? frame : buildGsoFrame(frame);
  const sealed = (): number => a.plane.status(network.nowMs).datagramsSealed;
  const before = sealed();
  const isTaken = a.plane.handleGsoFrame(gso, network.nowMs) > 0;
  const isWhole = isTaken && sealed() - before < gso.segmentCount;
  network.capture(a);
  network.run(3);
  network.journal.length = a.datagrams.sent.length = 0;
  return isWhole;
}

/** Sends GSO frames, and returns the share of them that was sealed whole. */
function transfer(here: DataPlanePair, frames: number, spec: GsoFrameSpec = BULK): number {
  const frame = buildGsoFrame(spec);
  let whole = 0;
  for (let i = 0; i < frames; i++) {
    if (send(here, frame)) whole++;
    here.b.tap.frames.length = 0;
    here.b.tap.segmentSizes.clear();
  }
  return whole / frames;
}

function connect(
  cipher: DataCipher = 'aes-256-gcm',
  change: (network: DataPlaneNetwork) => void = () => {},
): DataPlanePair {
  const here = pair(cipher, (network) => {
    network.takesGsoFrames = true;
    change(network);
  });
  here.network.run(4000);
  exchangeArp(here);
  return here;
}

/** Connects two nodes, and sends enough for b to allow pieces. */
function warmUp(change?: (network: DataPlaneNetwork) => void): DataPlanePair {
  const here = connect('aes-256-gcm', change);
  for (let i = 0; i < 20 && transfer(here, 50) < 1; i++);
  assert.equal(transfer(here, 1), 1);
  return here;
}

/** Returns the pieces of a GSO frame instead of sending them. */
function intercept({ network, a }: DataPlanePair, frame: GsoFrame): Uint8Array[] {
  const pieces: Uint8Array[] = [];
  const { onFlush } = a.datagrams;
  a.datagrams.onFlush = ({ bytes }) => {
    pieces.push(bytes);
    return null;
  };
  a.plane.handleGsoFrame(frame, network.nowMs);
  a.datagrams.flush();
  a.datagrams.onFlush = onFlush;
  return pieces;
}

test('joining reverses cutting, for every position of the last byte', () => {
  for (const pieceBytes of [17, 24, 100]) {
    for (let bytes = 1; bytes <= maxCuttableBytes(pieceBytes); bytes++) {
      const total = bytes + pieceOverheadBytes(bytes, pieceBytes);
      const buffer = new Uint8Array(3 + total);
      buffer.set(payloadOf(bytes, 1), 3 + 8);
      cutIntoPieces(buffer, 3, bytes, pieceBytes, new Uint8Array(6), 511);
      assert.equal(joinPieces(buffer, 3, total, pieceBytes), bytes);
      assert.deepEqual(buffer.subarray(11, 11 + bytes), payloadOf(bytes, 1));
    }
  }
});

for (const [family, mtu] of [
  [4, 1500],
  [6, 1500],
  [4, 1000],
  [4, 9000],
] as const) {
  test(`whole frames equal their segments over IPv${family} with an MTU of ${mtu}`, async () => {
    const maxSegmentBytes = Math.min(mtu - 200, 1324);
    const here = connect('aes-256-gcm', (network) => {
      network.family = family;
      network.underlay.systemMtu = network.underlay.realMtu = mtu;
    });
    const { network, a, b, aId } = here;
    const specs = fc.record({
      ipv6: fc.boolean(),
      fragmentable: fc.boolean(),
      payload: fc
        .oneof(fc.integer({ min: 22_000, max: 65_400 }), fc.constant(65_400))
        .map(payloadOf),
      segmentBytes: fc.integer({ min: 496, max: maxSegmentBytes }),
    });
    const property = fc.property(specs, (spec) => {
      a.plane.handleControl(aId, LinkControlMessageType.pieces, Uint8Array.of(1), network.nowMs);
      assert.ok(send(here, spec));
      assertSegments(b, spec);
    });
    await fc.assert(property, { numRuns: 25 });
    const [sent, received] = [a, b].map(({ plane }) => plane.status(network.nowMs).traffic[0]);
    assert.equal(sent?.framesSent, received?.framesReceived);
    assert.equal(sent?.bytesSent, received?.bytesReceived);
  });
}

test('pieces may arrive in any order, singly or in batches that end anywhere', async () => {
  const here = warmUp();
  const { network, a, b, aId } = here;
  const cuts = fc.array(fc.nat(32), { maxLength: 32 });
  const property = fc.property(
    cuts,
    fc.iterator(fc.nat(), { minLength: Infinity }),
    (ends, order) => {
      const specs = [1, 2, 3].map(bulk);
      a.plane.handleControl(aId, LinkControlMessageType.pieces, Uint8Array.of(1), network.nowMs);
      const batches = specs.flatMap((spec) => {
        const pieces = intercept(here, buildGsoFrame(spec));
        const bounds = [...new Set([0, ...ends, 99])].sort((x, y) => x - y);
        return bounds.map((start, i) => pieces.slice(start, bounds[i + 1]));
      });
      const shuffled = batches
        .filter((batch) => batch.length > 0)
        .map((batch) => ({ batch, rank: order.next().value as number }))
        .sort((x, y) => x.rank - y.rank);
      for (const { batch } of shuffled) network.injectBatch(b, batch, a.ip);
      // The frames differ in their first payload byte.
      b.tap.frames.sort((x, y) => (x.at(-40_000) as number) - (y.at(-40_000) as number));
      assertSegments(b, ...specs);
    },
  );
  await fc.assert(property, { numRuns: 40 });
});

test('a batch may mix the pieces of several frames, and repeat some', () => {
  const here = warmUp();
  const { network, a, b } = here;
  const [one, two] = [1, 2].map((seed) => intercept(here, buildGsoFrame(bulk(seed))));
  const lasts = [one!.pop()!, two!.pop()!];
  network.injectBatch(b, [one![3]!, ...one!.flatMap((piece, i) => [piece, two![i]!])], a.ip);
  for (const last of lasts) network.injectBatch(b, [last], a.ip);
  assertSegments(b, bulk(1), bulk(2));
});

test('an attacker who has not seen the alias cannot spoil a frame', () => {
  const here = warmUp();
  const { network, a, b } = here;
  const pieces = intercept(here, buildGsoFrame(BULK));
  network.injectBatch(b, pieces.slice(0, 10), a.ip);
  const name = Buffer.alloc(6);
  name.writeUIntBE(NAME_A, 0, 6);
  const nearAlias = pieces[0]!.slice(0, 6).map((byte, i) => (i === 5 ? byte ^ 1 : byte));
  const forge = (guess: Uint8Array, position: number): Uint8Array =>
    Buffer.concat([guess, Uint8Array.of(position >> 8, position)], pieces[0]!.length);
  for (const guess of [name, nearAlias])
    for (let position = 0; position < 65_536; position += 37)
      network.inject(b, forge(guess, position), a.ip);
  const next = Buffer.from(pieces[11]!).readUInt16BE(6);
  network.injectBatch(b, [pieces[10]!, forge(nearAlias, next)], a.ip);
  network.injectBatch(b, pieces.slice(11), a.ip);
  assertSegments(b, BULK);
});

test('a changed, replayed or incomplete frame is never delivered', () => {
  const here = warmUp();
  const { network, a, b } = here;
  const [changed, replayed, incomplete] = [1, 2, 3].map((seed) =>
    intercept(here, buildGsoFrame(bulk(seed))),
  ) as [Uint8Array[], Uint8Array[], Uint8Array[]];
  changed[7]![100]! ^= 1;
  for (const pieces of [changed, replayed, replayed, incomplete.slice(1)])
    network.injectBatch(b, pieces, a.ip);
  network.run(1100);
  network.injectBatch(b, incomplete.slice(0, 1), a.ip);
  assertSegments(b, bulk(2));
  const { forged, replayed: replays, 'pieces-missing': missing } = network.drops(b);
  assert.deepEqual([forged, replays, missing], [1, 1, 1]);
});

test('incomplete frames neither fill the memory nor spoil later frames with the same number', () => {
  const here = warmUp();
  const { network, a, b } = here;
  const frame = buildGsoFrame({ ...BULK, payload: payloadOf(22_000) });
  // No time passes, so b's request to stop sending pieces is not delivered.
  for (let i = 0; i < 1200; i++) {
    const pieces = intercept(here, frame);
    const isComplete = i > 200 && i % 5 !== 0;
    network.injectBatch(b, pieces.slice(0, 9), a.ip);
    network.injectBatch(b, pieces.slice(isComplete ? 9 : 10), a.ip);
    assert.equal(b.tap.frames.splice(0).length, isComplete ? 1 : 0, `frame ${i}`);
    network.journal.length = 0;
  }
});

test('an incomplete frame is discarded even if no other frame is split, or none follows', () => {
  const here = warmUp();
  const { network, a, b } = here;
  const frame = buildGsoFrame({ ...BULK, payload: payloadOf(22_000) });
  const missing = (): number | undefined => b.plane.status(network.nowMs).drops['pieces-missing'];
  network.injectBatch(b, intercept(here, frame).slice(1), a.ip);
  for (let i = 1; i < DATAGRAM_NUMBERS; i++) {
    network.injectBatch(b, intercept(here, frame), a.ip);
    network.journal.length = b.tap.frames.length = 0;
  }
  const namesake = intercept(here, frame);
  network.injectBatch(b, namesake.slice(0, 9), a.ip);
  network.injectBatch(b, namesake.slice(9), a.ip);
  assert.deepEqual([b.tap.frames.length, missing()], [1, 1]);
  network.injectBatch(b, intercept(here, frame).slice(1), a.ip);
  network.run(15_000);
  assert.equal(missing(), 2);
});

test('a congestion mark on one piece marks the frame', () => {
  const here = warmUp();
  const { network, a, b } = here;
  const frame = buildGsoFrame(BULK);
  frame.buffer[frame.offset + 15] = Ecn.ect0;
  const { buffer, offset, headerBytes, payloadBytes } = frame;
  const view = new DataView(buffer.buffer);
  frame.parse(buffer, view, offset, headerBytes + payloadBytes, TCP, 34, BULK.segmentBytes);
  for (const ecn of [Ecn.ect0, Ecn.ce]) {
    const pieces = intercept(here, frame);
    network.injectBatch(b, pieces.slice(0, 1), a.ip, ecn);
    network.injectBatch(b, pieces.slice(1), a.ip, Ecn.ect0);
    const [delivered] = b.tap.frames.splice(0);
    assert.equal(readEcn(delivered!, 0, delivered!.length), ecn);
  }
});

test('pieces stop soon after loss starts, and return after it has ended', () => {
  const here = warmUp();
  const { underlay } = here.network;
  underlay.loss = 0.0001;
  assert.equal(transfer(here, 600), 1);
  underlay.loss = 0.01;
  assert.ok(transfer(here, 300) < 0.1);
  underlay.loss = 0;
  here.network.run(61_000);
  exchangeArp(here);
  assert.ok(transfer(here, 100) > 0.5);
});

test('a lost request to stop sending pieces is repeated', () => {
  const here = warmUp();
  here.network.isTcpBroken = true;
  here.network.underlay.loss = 0.01;
  assert.equal(transfer(here, 50), 1);
  here.network.isTcpBroken = false;
  here.network.run(1000);
  assert.ok(transfer(here, 50) < 0.2);
});

test('pieces are not used for UDP, to Weave Net 2, or to a host without the offload', () => {
  assert.equal(transfer(warmUp(), 5, { ...BULK, udp: true }), 0);
  const lacking = connect('aes-256-gcm', (network) => {
    network.takesGsoFrames = false;
  });
  assert.equal(transfer(lacking, 250), 0);
  const legacy = connect('nacl');
  legacy.a.plane.handleControl(
    legacy.aId,
    LinkControlMessageType.pieces,
    Uint8Array.of(1),
    legacy.network.nowMs,
  );
  assert.equal(transfer(legacy, 2), 0);
});

for (const takesGsoFrames of [true, false]) {
  test(`frames go whole over TCP, to a host ${takesGsoFrames ? 'with' : 'without'} the offload`, () => {
    const here = connect('aes-256-gcm', (network) => {
      Object.assign(network, { takesGsoFrames, hasTcpFallback: true });
      network.underlay.loss = 1;
    });
    assert.ok(send(here));
    assert.equal(here.b.tap.frames.length, takesGsoFrames ? 1 : 49);
    assertSegments(here.b, BULK);
  });
}

test('NaCl frames go whole between v3 peers, and in segments again once the path loses some', () => {
  const here = connect('nacl', (network) => {
    network.areV3Peers = true;
  });
  for (let i = 0; i < 20 && transfer(here, 50) < 1; i++);
  assert.ok(send(here));
  assertSegments(here.b, BULK);
  here.network.underlay.loss = 0.02;
  transfer(here, 50);
  assert.equal(transfer(here, 50), 0);
});

test('a NaCl peer that has never mentioned pieces gets no whole frame, even over TCP', () => {
  const here = connect('nacl', (network) => {
    Object.assign(network, { areV3Peers: true, hasTcpFallback: true });
    network.underlay.loss = 1;
  });
  assert.ok(!send(here));
  here.a.plane.handleControl(
    here.aId,
    LinkControlMessageType.pieces,
    Uint8Array.of(0),
    here.network.nowMs,
  );
  takeSegments(here.b);
  assert.ok(send(here));
  assertSegments(here.b, BULK);
});

interface RelayedPath extends DataPlanePair {
  /** Allows or forbids pieces on a hop, as the host at its end would. */
  allowPieces(hop: number, isAllowed: boolean): void;
}

/** Sends enough single segments for every hop to allow pieces. */
function sendSegments({ network, a, b }: DataPlanePair): void {
  const [segment] = expectedSegments({ ...BULK, segmentBytes: 1300 });
  for (let round = 0; round < 10; round++) {
    network.capture(a, ...new Array(1000).fill(segment));
    network.run(10);
    network.journal.length = b.tap.frames.length = 0;
  }
}

/**
 * Connects a to b through relays, and gives them a pair key.
 * @param isWarm Whether to send enough for every hop to allow pieces.
 */
function connectRelayed(
  hops: readonly (DataCipher | 'tcp')[],
  change: (network: DataPlaneNetwork) => void = () => {},
  isWarm = true,
): RelayedPath {
  const network = new DataPlaneNetwork();
  Object.assign(network, { takesGsoFrames: true, hasTcpFallback: true });
  change(network);
  const nodes = [0, ...hops].map((_, i) => network.addNode(NAME_A + i));
  const links = hops.map((_, i) => [nodes[i]!, nodes[i + 1]!] as const);
  setRoutes(network, links, nodes);
  const ids = hops.map((hop, i) => {
    const ends = network.connect(...links[i]!, KEY, hop === 'tcp' ? 'aes-256-gcm' : hop);
    if (hop === 'tcp')
      for (const j of [0, 1]) nodes[i + j]!.plane.forceTcp(ends[j]!, network.nowMs);
    return ends[0];
  });
  const allowPieces = (hop: number, isAllowed: boolean): void => {
    const data = Uint8Array.of(Number(isAllowed));
    nodes[hop]!.plane.handleControl(ids[hop]!, LinkControlMessageType.pieces, data, network.nowMs);
  };
  const here = { network, a: nodes[0]!, b: nodes.at(-1)!, aId: 0, bId: 0, allowPieces };
  network.agree(here.a, here.b, KEY, 1);
  network.run(4000);
  exchangeArp(here);
  if (isWarm) sendSegments(here);
  return here;
}

const AES = 'aes-256-gcm';

for (const [hops, family, takesGsoFrames] of [
  [[AES, AES], 4, true],
  [[AES, AES, AES], 6, true],
  [['tcp', AES, 'tcp'], 4, true],
  [[AES, AES], 4, false],
] as const) {
  const receiver = `a host ${takesGsoFrames ? 'with' : 'without'} the offload`;
  test(`whole frames are relayed in order over ${hops} and IPv${family}, to ${receiver}`, async () => {
    const here = connectRelayed(hops, (network) => {
      network.family = family;
    });
    if (!takesGsoFrames) Object.assign(here.b.tap, { writeGsoFrame: undefined });
    const { network, a, b } = here;
    const specs = fc.record({
      ipv6: fc.boolean(),
      payload: fc.integer({ min: 22_000, max: 65_400 }).map(payloadOf),
      segmentBytes: fc.integer({ min: 496, max: 1280 }),
    });
    const property = fc.property(specs, (spec) => {
      const short = { ...spec, payload: payloadOf(100) };
      const [before] = expectedSegments(short) as [Uint8Array];
      const { sent } = network.nodes[1]!.datagrams;
      sent.length = 0;
      a.plane.handleFrame(before, 0, before.length, network.nowMs);
      assert.ok(send(here, spec));
      if (takesGsoFrames) assert.ok(b.tap.frames.length <= 3);
      assertSegments(b, short, spec);
      assert.equal(sent[0]?.df, sent[1]?.df, 'the two sockets of the relay would reorder the flow');
    });
    const largest = { ipv6: false, payload: payloadOf(65_400), segmentBytes: 1280 };
    await fc.assert(property, { numRuns: 15, examples: [[largest]] });
  });
}

test('a relayed frame is not sealed whole if the first hop forbids it or a segment is too big', () => {
  const here = connectRelayed([AES, AES]);
  assert.ok(!send(here, { ...BULK, segmentBytes: 1350 }));
  here.allowPieces(0, false);
  assert.ok(!send(here));
});

for (const hop of [AES, 'nacl'] as const) {
  test(`a relay pauses whole frames with backoff if its ${hop} hop does not allow pieces`, () => {
    const here = connectRelayed([AES, hop]);
    here.allowPieces(1, false);
    for (const pauseMs of [1000, 2000, 4000]) {
      assert.ok(send(here));
      assertSegments(here.b, BULK);
      here.network.run(pauseMs - 10);
      assert.ok(!send(here));
      here.network.run(10);
    }
    here.allowPieces(1, true);
    assert.equal(transfer(here, 4), hop === AES ? 1 : 0.25);
  });
}

test('pieces that a relay forwards before they are allowed do not delay the permission', () => {
  const here = connectRelayed([AES, AES], () => {}, false);
  here.allowPieces(0, true);
  assert.ok(send(here));
  sendSegments(here);
  here.network.run(1000);
  assert.equal(transfer(here, 4), 1);
});

test('a whole sealed frame is checked against the grants at both ends', () => {
  const here = connectRelayed([AES, AES]);
  const { network, a, b } = here;
  const groups = [{ cidrs: [parseCidr('0.0.0.0/0')], workers: [] }];
  // The relay needs no grant.
  for (const { plane } of [a, b])
    plane.setAddressGuard({ admins: new Set([a.name, b.name]), groups });
  assert.ok(send(here));
  assertSegments(b, BULK);
  const table = { admins: new Set([network.nodes[1]!.name]), groups };
  b.plane.setAddressGuard(table);
  assert.ok(send(here));
  assert.deepEqual([b.tap.frames, network.drops(b)['not-granted']], [[], 1]);
  a.plane.setAddressGuard(table);
  assert.ok(!send(here));
});

test('the segments of a whole sealed frame for an unknown MAC address are not flooded', () => {
  const here = connectRelayed([AES, AES]);
  const { network, a, b } = here;
  const [relay, c] = [network.nodes[1]!, network.addNode(NAME_A + 9)];
  network.connect(b, c, KEY, AES);
  network.run(400);
  const links = [
    [a, relay],
    [relay, b],
    [b, c],
  ] as const;
  setRoutes(network, links, network.nodes);
  b.plane.forgetPeer(b.name);
  const sentBefore = b.plane.status(network.nowMs).traffic.map(({ framesSent }) => framesSent);
  assert.ok(send(here));
  assertSegments(b, BULK);
  assert.deepEqual(
    b.plane.status(network.nowMs).traffic.map(({ framesSent }) => framesSent),
    sentBefore,
  );
});
