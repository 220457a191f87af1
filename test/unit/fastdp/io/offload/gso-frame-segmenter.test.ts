/** Tests software segmentation of GSO frames and completion of partial checksums. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { GsoFrameSegmenter } from '../../../../../fastdp/io/offload/gso-frame-segmenter.ts';
import { onesComplementSum } from '../../../../../fastdp/packet/checksum.ts';
import { PartialChecksum } from '../../../../../fastdp/packet/partial-checksum.ts';
import { fc } from '../../../../support/fast-check.ts';
import { listOffloadRequests } from '../../../../support/traffic/offload-requests.ts';
import {
  buildIpFrame,
  pseudoHeaderSum,
  referenceOnesComplementSum,
  transportChecksum,
} from './frames.ts';

interface Vnet {
  readonly flags: number;
  readonly gsoType: number;
  readonly gsoSize: number;
  readonly start: number;
  readonly offset: number;
}

function withHeader(vnet: Vnet, frame: Uint8Array): Uint8Array {
  const out = new Uint8Array(10 + frame.length);
  const view = new DataView(out.buffer);
  view.setUint8(0, vnet.flags);
  view.setUint8(1, vnet.gsoType);
  view.setUint16(4, vnet.gsoSize, true);
  view.setUint16(6, vnet.start, true);
  view.setUint16(8, vnet.offset, true);
  out.set(frame, 10);
  return out;
}

function split(input: Uint8Array, wanted = Number.POSITIVE_INFINITY) {
  const frames: Uint8Array[] = [];
  const view = new DataView(input.buffer, input.byteOffset, input.byteLength);
  const count = new GsoFrameSegmenter().split(
    input,
    view,
    0,
    input.length,
    (buffer, offset, bytes) => {
      const frame = buffer.slice(offset, offset + bytes);
      // Complete the checksum, as the data plane does for a peer or device without checksum
      // offload.
      new PartialChecksum().complete(frame, 0, bytes);
      frames.push(frame);
      return frames.length < wanted;
    },
  );
  return { count, frames };
}

const plain: Vnet = { flags: 0, gsoType: 0, gsoSize: 0, start: 0, offset: 0 };

test('onesComplementSum matches the reference checksum for any alignment and length', async () => {
  await fc.assert(
    fc.property(fc.uint8Array({ maxLength: 200 }), fc.nat(9), (bytes, lead) => {
      const buffer = new Uint8Array(lead + bytes.length + 3).fill(0xee);
      buffer.set(bytes, lead);
      const sum = onesComplementSum(new DataView(buffer.buffer), lead, bytes.length);
      assert.equal(sum, referenceOnesComplementSum(bytes));
    }),
  );
  const full = new Uint8Array(65536).fill(0xff);
  assert.equal(onesComplementSum(new DataView(full.buffer), 0, 65536), 0xffff);
});

test('segments of a GSO frame have correct lengths, IDs, sequence numbers, flags and checksums', async () => {
  const spec = fc.record({
    udp: fc.boolean(),
    ipv6: fc.boolean(),
    tags: fc.nat(2),
    optionBytes: fc.constantFrom(0, 12, 40),
    payloadBytes: fc.integer({ min: 1, max: 20000 }),
    segmentBytes: fc.integer({ min: 24, max: 3000 }),
    fragmentable: fc.boolean(),
    sequence: fc.nat(0xffff_ffff),
    flags: fc.constantFrom(0x10, 0x18, 0x19, 0x90, 0xd9),
    ecn: fc.boolean(),
  });
  await fc.assert(
    fc.property(spec, (s) => {
      const payload = Uint8Array.from({ length: s.payloadBytes }, (_, i) => (i * 31) >>> 3);
      const built = buildIpFrame({ ...s, payload, id: 0xfffe });
      const { ipAt, transportAt, checksumAt, headerBytes } = built;
      const view = new DataView(built.bytes.buffer);
      view.setUint16(checksumAt, pseudoHeaderSum(built.bytes, ipAt, transportAt));
      const gsoType = s.udp ? 5 : (s.ipv6 ? 4 : 1) | (s.ecn ? 0x80 : 0);
      const offset = checksumAt - transportAt;
      const vnet = { flags: 1, gsoType, gsoSize: s.segmentBytes, start: transportAt, offset };
      const { count, frames } = split(withHeader(vnet, built.bytes));
      assert.equal(count, Math.ceil(s.payloadBytes / s.segmentBytes));
      assert.equal(frames.length, count);
      let done = 0;
      for (const [index, frame] of frames.entries()) {
        const isLast = index === count - 1;
        const part = payload.subarray(done, done + s.segmentBytes);
        const flags = s.flags & (index === 0 ? 0xff : ~0x80) & (isLast ? 0xff : ~(0x01 | 0x08));
        const sequence = (s.sequence + done) >>> 0;
        const id = (0xfffe + index) & 0xffff;
        // Build the expected segment independently, including its checksums.
        const expected = buildIpFrame({ ...s, payload: part, sequence, flags, id });
        assert.deepEqual(frame, expected.bytes);
        assert.equal(transportChecksum(frame, ipAt, transportAt), 0);
        assert.equal(frame.length - headerBytes, part.length);
        done += part.length;
      }
    }),
    {
      numRuns: 100,
      // Regression case: the checksum of one segment computes to zero.
      examples: [
        [
          {
            udp: false,
            fragmentable: false,
            ipv6: false,
            tags: 0,
            optionBytes: 0,
            payloadBytes: 2808,
            segmentBytes: 26,
            sequence: 403539807,
            flags: 16,
            ecn: false,
          },
        ],
      ],
    },
  );
});

test('completes a partial checksum and writes a zero UDP checksum as 0xffff', () => {
  const built = buildIpFrame({ payload: Uint8Array.of(1, 2, 3) });
  const right = built.bytes.slice();
  const view = new DataView(built.bytes.buffer);
  view.setUint16(
    built.transportAt + 16,
    pseudoHeaderSum(built.bytes, built.ipAt, built.transportAt),
  );
  const vnet = { ...plain, flags: 1, start: built.transportAt, offset: 16 };
  assert.deepEqual(split(withHeader(vnet, built.bytes)).frames, [right]);

  // The tunnelled UDP header sums to 0xffff, so its checksum (at offset 6) computes to zero.
  const tunnel = buildIpFrame({ udp: true, payload: Uint8Array.of(0xff, 0xff, 0, 0, 0, 0, 0, 0) });
  const inner = { ...plain, flags: 1, start: tunnel.headerBytes, offset: 6 };
  const { frames } = split(withHeader(inner, tunnel.bytes));
  assert.deepEqual([...(frames[0] as Uint8Array).subarray(-2)], [0xff, 0xff]);
});

test('accepts ordinary offload requests, and rejects those that would change a filtered field', () => {
  const from = { mac: '02:00:00:00:00:01', ip: '10.32.0.1', ipv6: 'fe80::1' };
  const to = { mac: '02:00:00:00:00:02', ip: '10.32.0.2', ipv6: 'fe80::2' };
  const wrong = listOffloadRequests(from, to).filter(({ bytes, isHarmless }) => {
    const isForwarded = split(Uint8Array.from(bytes)).count > 0;
    return isForwarded !== isHarmless;
  });
  assert.deepEqual(
    wrong.map(({ label }) => label),
    [],
  );
});

test('GSO segmentation leaves a frame without offload flags unchanged', () => {
  const frame = Uint8Array.from({ length: 60 }, (_, i) => i);
  assert.deepEqual(split(withHeader(plain, frame)), { count: 1, frames: [frame] });
});

test('GSO segmentation stops when the per-segment callback returns false', () => {
  const built = buildIpFrame({ payload: new Uint8Array(5000) });
  const vnet = { flags: 1, gsoType: 1, gsoSize: 1000, start: built.transportAt, offset: 16 };
  assert.deepEqual(split(withHeader(vnet, built.bytes), 2).frames.length, 2);
});

test('a virtio-net header that does not match its frame is rejected without an exception', async () => {
  const built = buildIpFrame({ payload: new Uint8Array(500) });
  const good = { flags: 1, gsoType: 1, gsoSize: 100, start: built.transportAt, offset: 16 };
  const bad: Vnet[] = [
    { ...good, gsoType: 3 },
    { ...good, gsoType: 4 },
    { ...good, gsoType: 5, offset: 6 },
    { ...good, flags: 0 },
    { ...good, offset: 2 },
    { ...good, gsoSize: 0 },
    { ...good, start: 10 },
    { ...good, start: 60000 },
    { ...plain, flags: 1, start: built.bytes.length - 4, offset: 16 },
  ];
  for (const vnet of bad) {
    assert.deepEqual(split(withHeader(vnet, built.bytes)), { count: -1, frames: [] });
  }
  assert.equal(split(new Uint8Array(23)).count, -1);
  await fc.assert(
    fc.property(
      fc.uint8Array({ maxLength: 300 }),
      fc.constantFrom(0, 1, 4, 5),
      (bytes, gsoType) => {
        if (bytes.length > 1) bytes[1] = gsoType;
        split(bytes);
      },
    ),
    { numRuns: 500 },
  );
});
