/** Tests GSO frames and partial checksums between data planes. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { GsoFrameSegmenter } from '../../../fastdp/io/offload/gso-frame-segmenter.ts';
import { PartialChecksum } from '../../../fastdp/packet/partial-checksum.ts';
import { DataPlaneNetwork, setRoutes } from '../../sim/world/data-planes.ts';
import { MAC_B } from '../../sim/world/frames.ts';
import {
  ALL_CIPHERS,
  arp,
  exchangeArp,
  KEY,
  NAME_A,
  NAME_B,
  NAME_C,
  pair,
} from '../../sim/world/two-planes.ts';
import { fc } from '../../support/fast-check.ts';
import {
  buildGsoFrame,
  buildIpFrame,
  type GsoFrameSpec,
  hexList,
  pseudoHeaderSum,
} from './io/offload/frames.ts';

/** Builds the expected segments of a GSO frame independently, with complete checksums. */
function segmentsOf({ payload, segmentBytes, ...spec }: GsoFrameSpec): Uint8Array[] {
  const out: Uint8Array[] = [];
  for (let at = 0; at < payload.length; at += segmentBytes) {
    const part = payload.subarray(at, at + segmentBytes);
    const id = (0xfff0 + out.length) & 0xffff;
    out.push(buildIpFrame({ ...spec, payload: part, sequence: 1 + at, id }).bytes);
  }
  return out;
}

const payloadOf = (bytes: number): Uint8Array =>
  Uint8Array.from({ length: bytes }, (_, i) => (i * 31) >>> 3);

function completed(frame: Uint8Array): Uint8Array {
  const copy = frame.slice();
  new PartialChecksum().complete(copy, 0, copy.length);
  return copy;
}

test('a GSO frame arrives as correctly formed segments with every cipher', async () => {
  for (const cipher of ALL_CIPHERS) {
    const here = pair(cipher);
    exchangeArp(here);
    const { network, a, b } = here;
    const spec = fc.record({
      udp: fc.boolean(),
      ipv6: fc.boolean(),
      fragmentable: fc.boolean(),
      payload: fc.integer({ min: 1, max: 30_000 }).map(payloadOf),
      segmentBytes: fc.integer({ min: 800, max: 1280 }),
    });
    await fc.assert(
      fc.property(spec, (shape) => {
        b.tap.frames.length = 0;
        // A small frame that is still waiting to be batched must be sent before the GSO frame.
        const first = buildIpFrame({ ...shape, payload: payloadOf(100) }).bytes;
        network.capture(a);
        a.plane.handleFrame(first, 0, first.length, network.nowMs);
        assert.ok(a.plane.handleGsoFrame(buildGsoFrame(shape), network.nowMs));
        network.capture(a);
        network.run(5);
        const expected = [first, ...segmentsOf(shape)];
        const isOpen = cipher === 'aes-256-gcm';
        const frames = isOpen ? b.tap.frames.map(completed) : b.tap.frames;
        assert.deepEqual(hexList(frames), hexList(expected));
      }),
      { numRuns: 60 },
    );
    const { framesSent, bytesSent } = a.plane.status(network.nowMs).traffic[0] ?? {};
    const received = b.plane.status(network.nowMs).traffic[0];
    assert.deepEqual([framesSent, bytesSent], [received?.framesReceived, received?.bytesReceived]);
  }
});

test('a GSO frame falls back to software segmentation if its destination is unknown or its segments are too large or too small', () => {
  const here = pair('aes-256-gcm');
  const { network, a, b } = here;
  const shape = { ipv6: false, payload: payloadOf(5000), segmentBytes: 1200 };
  const take = (change: Partial<GsoFrameSpec> = {}): boolean =>
    a.plane.handleGsoFrame(buildGsoFrame({ ...shape, ...change }), network.nowMs) > 0;
  assert.equal(take(), false, 'an unknown destination');
  exchangeArp(here);
  assert.equal(take({ segmentBytes: 1450 }), false, 'segments above the path MTU');
  assert.equal(take({ segmentBytes: 400 }), false, 'several fit one datagram');
  assert.ok(take());
  network.capture(a, arp(MAC_B));
  network.run(3000);
  assert.equal(b.tap.frames.length, 5);
});

test('the data plane completes partial checksums before sending to a neighbour without checksum offload', () => {
  const network = new DataPlaneNetwork();
  const [a, b, c] = [NAME_A, NAME_B, NAME_C].map((name) => network.addNode(name));
  assert.ok(a !== undefined && b !== undefined && c !== undefined);
  setRoutes(network, [
    [a, b],
    [b, c],
  ]);
  network.connect(a, b, KEY, 'aes-256-gcm');
  network.connect(b, c, KEY, 'nacl');
  network.run(400);
  const [whole] = segmentsOf({ ipv6: false, payload: payloadOf(900), segmentBytes: 1200 });
  assert.ok(whole !== undefined);
  const open = whole.slice();
  new DataView(open.buffer).setUint16(34 + 16, pseudoHeaderSum(open, 14, 34));
  // The destination MAC is unknown, so the checksum is completed and the frame is flooded to both
  // peers.
  network.capture(a, open.slice());
  network.run(5);
  assert.deepEqual(hexList(b.tap.frames), hexList([whole]));
  assert.deepEqual(hexList(c.tap.frames), hexList([whole]));
  network.capture(c, arp(MAC_B));
  network.run(5);
  network.capture(a, open.slice());
  network.run(5);
  assert.deepEqual(hexList(c.tap.frames.slice(1)), hexList([whole]));
});

test('TCP GSO frames with small segments are rate-limited, and those with segments under 48 bytes are dropped', () => {
  const here = pair('aes-256-gcm');
  exchangeArp(here);
  const { network, a, b } = here;
  const take = (segmentBytes: number, payloadBytes: number): number => {
    const shape = { ipv6: false, payload: payloadOf(payloadBytes), segmentBytes };
    return a.plane.handleGsoFrame(buildGsoFrame(shape), network.nowMs);
  };
  for (const segmentBytes of [1, 47]) assert.equal(take(segmentBytes, 60_000), 1);
  assert.equal(network.drops(a)['segments-too-small'], 2);
  assert.equal(take(47, 47), 0, 'a single segment needs no segmentation');
  // The rate limit allows a burst of ten frames of 1,000 segments each, then one such frame every
  // 20 ms.
  for (let i = 0; i < 10; i++) assert.equal(take(48, 48_000), 0);
  assert.equal(take(48, 48_000), 1);
  assert.equal(network.drops(a)['segment-flood'], 1);
  assert.equal(take(1200, 48_000), 40, 'ordinary segments are not limited');
  network.capture(a);
  network.run(20);
  assert.equal(take(48, 48_000), 0);
  assert.equal(take(48, 48_000), 1);
  assert.equal(b.tap.frames.length, 40);
});

test('UDP GSO frames with tiny segments are forwarded at a limited segment rate', () => {
  const here = pair('aes-256-gcm');
  exchangeArp(here);
  const { network, a } = here;
  const take = (segmentBytes: number, count: number): number => {
    const shape = {
      udp: true,
      ipv6: false,
      payload: payloadOf(segmentBytes * count),
      segmentBytes,
    };
    return a.plane.handleGsoFrame(buildGsoFrame(shape), network.nowMs);
  };
  assert.equal(take(1, 64), 0, 'tiny segments are left to be batched');
  assert.equal(take(1, 60_000), 1);
  assert.equal(network.drops(a)['segment-flood'], 1);
});

test('the data plane completes a partial checksum before fragmenting the packet', () => {
  const here = pair('aes-256-gcm', ({ underlay }) => {
    underlay.dropsFragments = true;
  });
  exchangeArp(here);
  const { network, a, b } = here;
  const fragmentsOf = (frame: Uint8Array): string[] => {
    network.capture(a, frame);
    network.run(5);
    return hexList(b.tap.frames.splice(0));
  };
  const whole = buildIpFrame({ payload: payloadOf(3000), fragmentable: true }).bytes;
  const open = whole.slice();
  new DataView(open.buffer).setUint16(34 + 16, pseudoHeaderSum(open, 14, 34));
  const expected = fragmentsOf(whole);
  assert.equal(expected.length, 3);
  assert.deepEqual(fragmentsOf(open), expected);
});

test('segments with an IPv6 extension header get complete checksums, because receivers cannot complete them', () => {
  const shape = { ipv6: true, payload: payloadOf(3_000), segmentBytes: 1_000 };
  const withOptions = (frame: Uint8Array): Uint8Array => {
    const options = [6, 0, 1, 4, 0, 0, 0, 0];
    const out = Uint8Array.of(...frame.subarray(0, 54), ...options, ...frame.subarray(54));
    new DataView(out.buffer).setUint16(18, out.length - 54);
    out[20] = 60;
    return out;
  };
  const expected = hexList(segmentsOf(shape).map(withOptions));
  // The vnet header describes TCP over IPv6, with 1,000-byte segments and the TCP header at 62.
  const vnet = [1, 4, 0, 0, 0xe8, 3, 62, 0, 16, 0];
  for (const isSentWhole of [true, false]) {
    const here = pair('aes-256-gcm');
    exchangeArp(here);
    const { network, a, b } = here;
    b.tap.frames.length = 0;
    const input = Uint8Array.of(...vnet, ...withOptions(buildIpFrame(shape).bytes));
    new GsoFrameSegmenter().split(
      input,
      new DataView(input.buffer),
      0,
      input.length,
      (buffer, offset, bytes) => a.plane.handleFrame(buffer, offset, bytes, network.nowMs) === 0,
      (frame) => (isSentWhole ? a.plane.handleGsoFrame(frame, network.nowMs) : 0),
    );
    network.capture(a);
    network.run(5);
    assert.deepEqual(hexList(b.tap.frames.map(completed)), expected);
  }
});
