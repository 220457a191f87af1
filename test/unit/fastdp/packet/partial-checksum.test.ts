/**
 * Tests detection and completion of partial checksums, and that other frames are left unchanged.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { PartialChecksum } from '../../../../fastdp/packet/partial-checksum.ts';
import { ethernet, ipv4Packet, ipv6Packet } from '../../../sim/world/frames.ts';
import { fc } from '../../../support/fast-check.ts';
import { buildIpFrame, pseudoHeaderSum } from '../io/offload/frames.ts';

const shape = fc.record({
  ipv6: fc.boolean(),
  tags: fc.nat(2),
  optionBytes: fc.constantFrom(0, 12, 40),
  sequence: fc.nat(0xffff_ffff),
  payload: fc.uint8Array({ maxLength: 1500 }),
});

test('a partial TCP checksum is detected and completed at any buffer offset', async () => {
  await fc.assert(
    fc.property(shape, fc.nat(9), (spec, lead) => {
      const { bytes, ipAt, transportAt } = buildIpFrame(spec);
      const buffer = new Uint8Array(lead + bytes.length + 3).fill(0xee);
      buffer.set(bytes, lead);
      new DataView(buffer.buffer).setUint16(
        lead + transportAt + 16,
        pseudoHeaderSum(bytes, ipAt, transportAt),
      );
      const open = new PartialChecksum();
      assert.ok(open.detect(buffer, lead, bytes.length));
      assert.deepEqual([open.transportOffset, open.checksumFieldOffset], [transportAt, 16]);
      open.complete(buffer, lead, bytes.length);
      assert.deepEqual(buffer.subarray(lead, lead + bytes.length), bytes);
      assert.ok(buffer.subarray(0, lead).every((byte) => byte === 0xee));
      assert.ok(buffer.subarray(lead + bytes.length).every((byte) => byte === 0xee));
    }),
  );
});

test('completes a partial UDP checksum and writes zero as 0xffff', () => {
  for (const packet of [ipv4Packet({ payloadBytes: 8, df: true }), ipv6Packet(8)]) {
    const frame = ethernet(packet.length === 28 ? 0x0800 : 0x86dd, packet);
    const at = frame.length - 8;
    const view = new DataView(frame.buffer);
    const ipAt = 14;
    const isIpv6 = packet.length !== 28;
    let pseudo = 17 + 8;
    for (let i = ipAt + (isIpv6 ? 8 : 12); i < ipAt + (isIpv6 ? 40 : 20); i += 2) {
      pseudo += view.getUint16(i);
    }
    pseudo = (pseudo & 0xffff) + (pseudo >>> 16);
    // Choose the ports and length so that the checksum computes to zero.
    view.setUint16(at, 0xffff - pseudo - 8);
    view.setUint16(at + 2, 0);
    view.setUint16(at + 4, 8);
    view.setUint16(at + 6, pseudo);
    new PartialChecksum().complete(frame, 0, frame.length);
    assert.equal(view.getUint16(at + 6), 0xffff);
  }
});

test('no partial checksum is detected in frames that are fully checksummed, fragmented, padded or truncated', () => {
  const open = new PartialChecksum();
  const built = buildIpFrame({ payload: Uint8Array.of(1, 2, 3, 4) });
  assert.equal(open.detect(built.bytes, 0, built.bytes.length), false);
  const frame = built.bytes.slice();
  const view = new DataView(frame.buffer);
  view.setUint16(built.transportAt + 16, pseudoHeaderSum(frame, built.ipAt, built.transportAt));
  assert.ok(open.detect(frame, 0, frame.length));
  assert.equal(open.detect(frame, 0, frame.length - 1), false);
  const padded = new Uint8Array([...frame, 0]);
  assert.equal(open.detect(padded, 0, padded.length), false);
  for (const fragment of [0x2000, 0x0001]) {
    view.setUint16(built.ipAt + 6, fragment);
    assert.equal(open.detect(frame, 0, frame.length), false);
  }
});

test('checksum completion never throws on random input and changes only the checksum field', async () => {
  const open = new PartialChecksum();
  const any = fc.oneof(
    fc.uint8Array({ maxLength: 100 }),
    fc.tuple(shape, fc.nat(120), fc.nat(255)).map(([spec, at, value]) => {
      const { bytes } = buildIpFrame(spec);
      if (at < bytes.length) bytes[at] = value;
      return bytes;
    }),
  );
  await fc.assert(
    fc.property(any, (bytes) => {
      const frame = bytes.slice();
      const found = open.detect(frame, 0, frame.length);
      open.complete(frame, 0, frame.length);
      const changed = frame.filter((byte, i) => byte !== bytes[i]).length;
      assert.ok(changed <= (found ? 2 : 0));
    }),
    { numRuns: 500 },
  );
});
