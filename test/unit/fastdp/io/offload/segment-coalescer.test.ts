/**
 * Tests segment coalescing. Segmenting the coalesced output again must yield the original frames in
 * the original order.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { GsoFrameSegmenter } from '../../../../../fastdp/io/offload/gso-frame-segmenter.ts';
import {
  type CoalescedFrame,
  type CoalescedFrameSink,
  SegmentCoalescer,
} from '../../../../../fastdp/io/offload/segment-coalescer.ts';
import { PartialChecksum } from '../../../../../fastdp/packet/partial-checksum.ts';
import { fc } from '../../../../support/fast-check.ts';
import { buildIpFrame, hexList, type IpFrameSpec, transportChecksum } from './frames.ts';

interface Result {
  /** The output frames, after coalesced frames have been segmented again. */
  readonly frames: Uint8Array[];
  /** Number of segments in each write. */
  readonly writes: number[];
}

interface Setting {
  /** Whether the input frames are in the coalescer's stable buffer. */
  readonly stable?: boolean;
  readonly mayBePartial?: boolean;
  readonly joinsUdp?: boolean;
}

function join(
  inputs: readonly Uint8Array[],
  { stable = true, mayBePartial = false, joinsUdp = true }: Setting = {},
): Result {
  const buffer = new Uint8Array(inputs.reduce((sum, frame) => sum + frame.length + 7, 0));
  const frames: Uint8Array[] = [];
  const writes: number[] = [];
  const sink: CoalescedFrameSink = {
    writeSingle(from, offset, bytes) {
      frames.push(from.slice(offset, offset + bytes));
      writes.push(1);
      return true;
    },
    writeCoalesced(from, joined) {
      writes.push(resegment(from, joined, frames));
      return true;
    },
  };
  const joiner = new SegmentCoalescer(sink, joinsUdp);
  if (stable) joiner.setStableBuffer(buffer);
  let at = 0;
  for (const frame of inputs) {
    buffer.set(frame, at);
    assert.ok(joiner.write(buffer, at, frame.length, mayBePartial));
    at += frame.length + 7;
  }
  joiner.flush();
  joiner.flush();
  return { frames, writes };
}

function resegment(from: Uint8Array, joined: CoalescedFrame, frames: Uint8Array[]): number {
  const parts: Uint8Array[] = [joined.header.slice(0, joined.headerBytes)];
  for (let i = 0; i < joined.segmentCount; i++) {
    const offset = joined.payloadOffsets[i] as number;
    parts.push(from.slice(offset, offset + (joined.payloadBytes[i] as number)));
  }
  const whole = new Uint8Array(Buffer.concat(parts));
  const view = new DataView(whole.buffer);
  const count = new GsoFrameSegmenter().split(
    whole,
    view,
    0,
    whole.length,
    (buffer, offset, bytes) => {
      const frame = buffer.slice(offset, offset + bytes);
      new PartialChecksum().complete(frame, 0, bytes);
      frames.push(frame);
      return true;
    },
  );
  assert.equal(count, joined.segmentCount);
  return count;
}

/** Builds consecutive segments of one flow with the given payload sizes. */
function flow(sizes: readonly number[], spec: Partial<IpFrameSpec> = {}): Uint8Array[] {
  let sequence = spec.sequence ?? 0xffff_f000;
  return sizes.map((size, index) => {
    const payload = Uint8Array.from({ length: size }, (_, i) => i * 7 + index);
    const frame = buildIpFrame({ ...spec, payload, sequence, id: (spec.id ?? 65530) + index });
    sequence = (sequence + size) >>> 0;
    return frame.bytes;
  });
}

test('consecutive segments of a flow are coalesced into one frame, including a short final segment', () => {
  const specs = [{}, { ipv6: true }, { optionBytes: 0 }, { udp: true }, { udp: true, ipv6: true }];
  for (const spec of [...specs, { fragmentable: true }, { udp: true, fragmentable: true }]) {
    const inputs = flow([1000, 1000, 1000, 401], spec);
    const { frames, writes } = join(inputs);
    assert.deepEqual(writes, [4]);
    assert.deepEqual(hexList(frames), hexList(inputs));
  }
});

test('coalescing stops at a PSH flag, a short segment, the segment limit or the size limit', () => {
  const pushed = flow([800, 800, 800, 800]);
  const again = buildIpFrame({
    payload: pushed[1]?.slice(-800) as Uint8Array,
    sequence: (0xffff_f000 + 800) >>> 0,
    id: 65531,
    flags: 0x18,
  });
  pushed[1] = again.bytes;
  assert.deepEqual(join(pushed).writes, [2, 2]);
  assert.deepEqual(join(flow([800, 300, 800])).writes, [2, 1]);
  assert.deepEqual(join(flow(new Array<number>(70).fill(100))).writes, [64, 6]);
  assert.deepEqual(join(flow(new Array<number>(50).fill(1400))).writes, [46, 4]);
});

test('a segment with a bad checksum is passed through unchanged and not coalesced', () => {
  for (const wrong of [0, 1, 2]) {
    const inputs = flow([500, 500, 500]);
    const frame = inputs[wrong] as Uint8Array;
    frame[frame.length - 1] = (frame.at(-1) as number) ^ 1;
    const { frames } = join(inputs);
    assert.deepEqual(hexList(frames), hexList(inputs));
  }
  const badIp = flow([500, 500]);
  badIp[1]![24]! ^= 0x55;
  assert.deepEqual(join(badIp).writes, [1, 1]);
});

test('a UDP datagram is not coalesced if it is empty, has no checksum or is larger than the preceding datagram', () => {
  const udp = { udp: true };
  assert.deepEqual(join(flow([700, 701, 701, 699, 699], udp)).writes, [1, 3, 1]);
  assert.deepEqual(join(flow([5, 0, 5, 5], udp)).writes, [1, 1, 2]);
  assert.deepEqual(join(flow(new Array<number>(70).fill(1), udp)).writes, [64, 6]);
  for (const without of [0, 1, 2]) {
    const inputs = flow([500, 500, 500], udp);
    (inputs[without] as Uint8Array).fill(0, 40, 42);
    const { frames, writes } = join(inputs);
    assert.deepEqual(
      writes,
      [
        [1, 2],
        [1, 1, 1],
        [2, 1],
      ][without],
    );
    assert.deepEqual(hexList(frames), hexList(inputs));
  }
  const zeros = buildIpFrame({ udp: true, payload: Uint8Array.of(0, 0) });
  // Choose the payload so that the sum is 0xffff, which makes the zero checksum field look valid.
  const { bytes, ipAt, transportAt, checksumAt, headerBytes } = zeros;
  bytes.fill(0, checksumAt, checksumAt + 2);
  const rest = transportChecksum(bytes, ipAt, transportAt);
  bytes.set([rest >>> 8, rest & 255], headerBytes);
  assert.equal(transportChecksum(bytes, ipAt, transportAt), 0);
  assert.deepEqual(join([bytes, bytes]).writes, [1, 1]);
  assert.deepEqual(join(flow([500, 500], udp), { joinsUdp: false }).writes, [1, 1]);
  const [other] = flow([500], { udp: true, port: 9 }) as [Uint8Array];
  const [first, second] = flow([500, 500], udp) as [Uint8Array, Uint8Array];
  assert.deepEqual(join([first, other, second]).writes, [1, 1, 1]);
});

test('packets without the DF flag are coalesced only if their IP IDs are consecutive', () => {
  for (const udp of [false, true]) {
    const inputs = flow([500, 500, 500, 500], { udp, fragmentable: true, id: 65533 });
    assert.deepEqual(join(inputs).writes, [4]);
    const [a, b, c] = inputs as [Uint8Array, Uint8Array, Uint8Array];
    assert.deepEqual(join([a, c]).writes, [1, 1]);
    assert.deepEqual(join([b, a]).writes, [1, 1]);
    // Turn the packets into non-first fragments with valid IP header checksums.
    for (const frame of inputs) {
      const view = new DataView(frame.buffer);
      view.setUint16(20, 1);
      view.setUint16(24, view.getUint16(24) - 1);
    }
    assert.deepEqual(join(inputs).writes, [1, 1, 1, 1]);
  }
});

test('segments are not coalesced if they have mismatched headers, padding or a sequence gap', () => {
  const [a, b] = flow([300, 300]) as [Uint8Array, Uint8Array];
  const change = (at: number, value: number): Uint8Array => {
    const out = b.slice();
    out[at] = value;
    return out;
  };
  const others = {
    'another destination MAC': change(5, 9),
    'another TOS': change(15, 8),
    'fragments allowed': change(20, 0),
    'another TTL': change(22, 3),
    'another source': change(29, 3),
    'another port': change(35, 3),
    'another acknowledgement': change(45, 3),
    'flag FIN': change(47, 0x11),
    'flag URG': change(47, 0x30),
    'another window': change(49, 3),
    'other options': change(54, 3),
    padding: new Uint8Array([...b, 0]),
    truncated: b.slice(0, -1),
    'a gap in sequence': flow([300], { sequence: 5 })[0] as Uint8Array,
    'a VLAN tag': flow([300], { tags: 1 })[0] as Uint8Array,
  };
  for (const [what, frame] of Object.entries(others)) {
    const { frames, writes } = join([a, frame]);
    assert.deepEqual(writes, [1, 1], what);
    assert.deepEqual(hexList(frames), hexList([a, frame]), what);
  }
  assert.deepEqual(join([a, b], { stable: false }).writes, [1, 1], 'a buffer that is not stable');
});

/** Zeroes the IP ID and header checksum of a DF packet, because coalescing may change them. */
function withoutId(frame: Uint8Array): Uint8Array {
  const out = frame.slice();
  if (out.length >= 34 && out[12] === 8 && out[20] === 0x40) {
    out.fill(0, 18, 20);
    out.fill(0, 24, 26);
  }
  return out;
}

test('segment coalescing preserves packet content and order for any mix of flows and random input', async () => {
  const chunk = fc.oneof(
    fc.uint8Array({ maxLength: 100 }).map((bytes) => [bytes]),
    fc
      .record({
        sizes: fc.array(fc.integer({ min: 0, max: 600 }), { minLength: 1, maxLength: 12 }),
        port: fc.nat(2),
        ipv6: fc.boolean(),
        udp: fc.boolean(),
        fragmentable: fc.boolean(),
        flags: fc.constantFrom(0x10, 0x10, 0x18, 0x11),
      })
      .map(({ sizes, ...spec }) => flow(sizes, spec)),
    fc
      .record({
        size: fc.integer({ min: 1, max: 600 }),
        count: fc.nat(20),
        id: fc.nat(65000),
        udp: fc.boolean(),
      })
      .map(({ size, count, ...spec }) => flow(new Array<number>(count).fill(size), spec)),
  );
  await fc.assert(
    fc.property(fc.array(chunk, { maxLength: 8 }), (chunks) => {
      const inputs = chunks.flat();
      const { frames, writes } = join(inputs);
      assert.equal(
        writes.reduce((sum, count) => sum + count, 0),
        inputs.length,
      );
      assert.deepEqual(hexList(frames.map(withoutId)), hexList(inputs.map(withoutId)));
    }),
    { numRuns: 300 },
  );
});
