/**
 * Generates and verifies the traffic for the offload self-test. Every frame and datagram must
 * arrive byte for byte as it would without offloads.
 */
import { checksumAdd, checksumFinish, foldChecksum } from '../packet/checksum.ts';
import { writeU16, writeU32 } from '../packet/datagram-layout.ts';
import { TCP, type TransportProtocol, UDP } from '../packet/transport-protocol.ts';
import type { OffloadStateTracker } from './offload-state-tracker.ts';

const TCP_ACK = 0x10;
const TCP_PSH = 0x08;
/**
 * Increment between consecutive bytes of the test payload. The varying pattern lets the test detect
 * shifted or repeated data.
 */
const PATTERN_STEP = 7;
/** Initial TCP sequence number, chosen so that it wraps during the test. */
const FIRST_SEQUENCE = 0xffff_f000;
const SEGMENTS = 20;
const SEGMENT_BYTES = 1201;
const LAST_SEGMENT_BYTES = 333;

/**
 * Source MAC address of the test frames. Other frames, such as the kernel's MLD reports, are
 * ignored.
 */
export const TEST_MAC: readonly number[] = [0x02, 0x77, 0x65, 0x61, 0x76, 0x65];

/** A complete test frame or datagram. */
export type TestPacket = Uint8Array;

/** Sends packets and returns the packets that arrived. */
type TestPacketSender = (sent: readonly TestPacket[]) => readonly TestPacket[];

export interface UdpOffloadSelfTestIo {
  /** Sends with UDP GSO to a socket without GRO, so the kernel segments the batch. */
  readonly sendWithoutGro: TestPacketSender;
  /**
   * Sends datagrams to a socket that has UDP GRO enabled. If `grouped` is true, they are sent as
   * one UDP GSO batch.
   */
  readonly sendWithGro: (sent: readonly TestPacket[], grouped: boolean) => readonly TestPacket[];
}

/**
 * Functions that write test frames to one TAP device and read them back from another. Both
 * functions coalesce the segments into a single GSO frame before writing.
 */
export interface TapOffloadSelfTestIo {
  /**
   * Sends to a device without offloads, so the kernel segments the frame and completes the
   * checksums.
   */
  readonly sendToPlainTap: TestPacketSender;
  /**
   * Sends to a device with offloads, so the data plane segments the frame and completes the
   * checksums.
   */
  readonly sendToOffloadingTap: TestPacketSender;
}

export function verifyUdpOffloads(
  offloads: OffloadStateTracker,
  exchanges: UdpOffloadSelfTestIo,
): void {
  const sent = makeDatagrams();
  if (offloads.isEnabled('udp-segment')) {
    const mismatch = findPacketMismatch(sent, exchanges.sendWithoutGro(sent));
    if (mismatch === null) offloads.markPassed('udp-segment');
    else offloads.markFailed('udp-segment', `self-test failed: ${mismatch}`);
  }
  if (offloads.isEnabled('udp-gro')) {
    const mismatch = findPacketMismatch(
      sent,
      exchanges.sendWithGro(sent, offloads.isEnabled('udp-segment')),
    );
    if (mismatch === null) offloads.markPassed('udp-gro');
    else offloads.markFailed('udp-gro', `self-test failed: ${mismatch}`);
  }
}

export function verifyTapOffloads(
  offloads: OffloadStateTracker,
  exchanges: TapOffloadSelfTestIo,
): void {
  if (!offloads.isEnabled('tap-checksum')) return;
  let isSegmentationTested = true;
  for (const isIpv6 of [false, true]) {
    const family = isIpv6 ? 'IPv6' : 'IPv4';
    const open = [makeTestFrame(isIpv6, UDP, 1, true)];
    const mismatch = findPacketMismatch(
      [makeTestFrame(isIpv6, UDP, 1)],
      exchanges.sendToPlainTap(open),
    );
    if (mismatch !== null)
      offloads.markFailed('tap-checksum', `self-test failed over ${family}: ${mismatch}`);
    if (!offloads.isEnabled('tap-checksum')) return;
    const datagrams = makeTestSegments(isIpv6, UDP);
    const udpMismatch =
      findPacketMismatch(datagrams, exchanges.sendToPlainTap(datagrams)) ??
      findPacketMismatch(datagrams, exchanges.sendToOffloadingTap(datagrams));
    if (udpMismatch !== null)
      offloads.markFailed('tap-udp', `self-test failed over ${family}: ${udpMismatch}`);
    const segments = makeTestSegments(isIpv6, TCP);
    const coalescingMismatch = findPacketMismatch(segments, exchanges.sendToPlainTap(segments));
    if (coalescingMismatch !== null) {
      offloads.markFailed('tap-join', `self-test failed over ${family}: ${coalescingMismatch}`);
      // Segmentation cannot be tested if coalescing is broken, because there are no valid GSO
      // frames to read.
      isSegmentationTested = false;
      continue;
    }
    if (!offloads.isEnabled('tap-segmentation')) continue;
    const segmentationMismatch = findPacketMismatch(
      segments,
      exchanges.sendToOffloadingTap(segments),
    );
    if (segmentationMismatch !== null)
      offloads.markFailed(
        'tap-segmentation',
        `self-test failed over ${family}: ${segmentationMismatch}`,
      );
  }
  for (const name of ['tap-checksum', 'tap-join', 'tap-udp'] as const) offloads.markPassed(name);
  if (isSegmentationTested) offloads.markPassed('tap-segmentation');
}

/**
 * Returns a description of the first difference between sent and received packets, or null if they
 * match.
 */
export function findPacketMismatch(
  sent: readonly TestPacket[],
  arrived: readonly TestPacket[],
): string | null {
  if (arrived.length !== sent.length)
    return `${arrived.length} of ${sent.length} test packets arrived`;
  for (const [i, expected] of sent.entries()) {
    const got = arrived[i] as TestPacket;
    if (got.length !== expected.length) {
      return `test packet ${i} arrived with ${got.length} bytes instead of ${expected.length}`;
    }
    const at = expected.findIndex((byte, offset) => byte !== got[offset]);
    if (at >= 0) return `test packet ${i} was corrupted at byte ${at}`;
  }
  return null;
}

function makeDatagrams(): TestPacket[] {
  return Array.from({ length: SEGMENTS }, (_, i) =>
    pattern(i, i === SEGMENTS - 1 ? LAST_SEGMENT_BYTES : SEGMENT_BYTES),
  );
}

/**
 * Builds a flow of full-size segments with complete checksums. The last segment is shorter and, for
 * TCP, has PSH set.
 */
export function makeTestSegments(isIpv6: boolean, transport: TransportProtocol): TestPacket[] {
  return Array.from({ length: SEGMENTS }, (_, i) => makeTestFrame(isIpv6, transport, i));
}

function pattern(seed: number, bytes: number): TestPacket {
  const out = new Uint8Array(bytes);
  for (let i = 0; i < bytes; i++) out[i] = (seed * 31 + i * PATTERN_STEP + (i >> 8)) & 0xff;
  return out;
}

function makeSegment(transport: TransportProtocol, index: number): TestPacket {
  const isLast = index === SEGMENTS - 1;
  const payload = pattern(index, isLast ? LAST_SEGMENT_BYTES : SEGMENT_BYTES);
  const segment = new Uint8Array(transport.minHeaderBytes + payload.length);
  segment.set(payload, transport.minHeaderBytes);
  writeU16(segment, 0, 4001);
  writeU16(segment, 2, 4002);
  if (transport === UDP) {
    writeU16(segment, 4, segment.length);
    return segment;
  }
  writeU32(segment, 4, (FIRST_SEQUENCE + index * SEGMENT_BYTES) >>> 0);
  writeU32(segment, 8, 99);
  segment[12] = 5 << 4;
  segment[13] = isLast ? TCP_ACK | TCP_PSH : TCP_ACK;
  writeU16(segment, 14, 1000);
  return segment;
}

/**
 * Builds one segment of the test flow, with the DF bit set. The checksum is partial if `isPartial`
 * is true, and complete otherwise.
 */
export function makeTestFrame(
  isIpv6: boolean,
  transport: TransportProtocol,
  index: number,
  isPartial = false,
): TestPacket {
  const segment = makeSegment(transport, index);
  const ip = 14;
  const at = ip + (isIpv6 ? 40 : 20);
  const frame = new Uint8Array(at + segment.length);
  frame.set([0x02, 0x77, 0x65, 0x61, 0x76, 0x66, ...TEST_MAC]);
  frame.set(segment, at);
  if (isIpv6) {
    writeU16(frame, 12, 0x86dd);
    writeU32(frame, ip, 0x6000_0000);
    writeU16(frame, ip + 4, segment.length);
    frame[ip + 6] = transport.protocol;
    frame[ip + 7] = 64;
    // Use the test addresses fd00::1 and fd00::2.
    frame[ip + 8] = frame[ip + 24] = 0xfd;
    frame[ip + 23] = 1;
    frame[ip + 39] = 2;
  } else {
    writeU16(frame, 12, 0x0800);
    frame[ip] = 0x45;
    writeU16(frame, ip + 2, frame.length - ip);
    writeU16(frame, ip + 4, 0x1000 + index);
    writeU16(frame, ip + 6, 0x4000);
    frame[ip + 8] = 64;
    frame[ip + 9] = transport.protocol;
    frame.set([192, 0, 2, 1, 192, 0, 2, 2], ip + 12);
    writeU16(frame, ip + 10, checksumFinish(checksumAdd(0, frame, ip, 20)));
  }
  const addresses = isIpv6 ? checksumAdd(0, frame, ip + 8, 32) : checksumAdd(0, frame, ip + 12, 8);
  const pseudo = addresses + transport.protocol + segment.length;
  const sum = isPartial ? foldChecksum(pseudo) : checksumAdd(pseudo, frame, at, segment.length);
  writeU16(frame, at + transport.checksumFieldOffset, isPartial ? sum : checksumFinish(sum));
  return frame;
}
