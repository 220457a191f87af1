/**
 * The data that the self-test sends, and the comparison of what arrives: every frame and datagram
 * must be the same as without any offload, byte for byte.
 */
import { checksumAdd, checksumFinish, foldSum } from '../packet/checksum.js';
import { writeU16, writeU32 } from '../packet/datagram-layout.js';
import { TCP, type Transport, UDP } from '../packet/transport.js';
import { type Offloads, PASSED } from './offloads.js';

const TCP_ACK = 0x10;
const TCP_PSH = 0x08;
/** No multiple of anything, so that shifted or repeated bytes differ. */
const PATTERN_STEP = 7;
/** Passes zero on the way. */
const FIRST_SEQUENCE = 0xffff_f000;
const SEGMENTS = 20;
const SEGMENT_BYTES = 1201;
const LAST_SEGMENT_BYTES = 333;

/** Source of all frames of the test; others, such as the kernel's own reports, do not count. */
export const TEST_MAC: readonly number[] = [0x02, 0x77, 0x65, 0x61, 0x76, 0x65];

/** One thing to be sent, complete as it must arrive. */
export type Bytes = Uint8Array;

/** @returns what arrived for what was sent. */
export type Exchange = (sent: readonly Bytes[]) => readonly Bytes[];

export interface UdpExchanges {
  /** Sent in groups, to a socket that wants each datagram by itself: the kernel cuts. */
  readonly cut: Exchange;
  /** To a socket that wants them joined. @param grouped sent in groups. */
  readonly joined: (sent: readonly Bytes[], grouped: boolean) => readonly Bytes[];
}

/** Segments are joined by us before they are written. */
export interface TapExchanges {
  /** To a device without offloads: the kernel cuts and completes. */
  readonly toPlain: Exchange;
  /** To a device with offloads, where we do. */
  readonly toCutting: Exchange;
}

export function judgeUdp(offloads: Offloads, exchanges: UdpExchanges): void {
  const sent = makeDatagrams();
  if (offloads.enabled('udp-segment')) {
    const fault = compare(sent, exchanges.cut(sent));
    if (fault === null) offloads.confirm('udp-segment', PASSED);
    else offloads.fail('udp-segment', `at start, ${fault}`);
  }
  if (offloads.enabled('udp-gro')) {
    const fault = compare(sent, exchanges.joined(sent, offloads.enabled('udp-segment')));
    if (fault === null) offloads.confirm('udp-gro', PASSED);
    else offloads.fail('udp-gro', `at start, ${fault}`);
  }
}

export function judgeTap(offloads: Offloads, exchanges: TapExchanges): void {
  if (!offloads.enabled('tap-checksum')) return;
  for (const isIpv6 of [false, true]) {
    const family = isIpv6 ? 'IPv6' : 'IPv4';
    const open = [makeFrame(isIpv6, UDP, 1, true)];
    const fault = compare([makeFrame(isIpv6, UDP, 1)], exchanges.toPlain(open));
    if (fault !== null) offloads.fail('tap-checksum', `at start over ${family}, ${fault}`);
    if (!offloads.enabled('tap-checksum')) return;
    const datagrams = makeSegments(isIpv6, UDP);
    const udpFault =
      compare(datagrams, exchanges.toPlain(datagrams)) ??
      compare(datagrams, exchanges.toCutting(datagrams));
    if (udpFault !== null) offloads.fail('tap-udp', `at start over ${family}, ${udpFault}`);
    const segments = makeSegments(isIpv6, TCP);
    const joinFault = compare(segments, exchanges.toPlain(segments));
    if (joinFault !== null) {
      offloads.fail('tap-join', `at start over ${family}, ${joinFault}`);
      // Without large frames to read there is nothing to be said about cutting them.
      continue;
    }
    if (!offloads.enabled('tap-segmentation')) continue;
    const cutFault = compare(segments, exchanges.toCutting(segments));
    if (cutFault !== null)
      offloads.fail('tap-segmentation', `at start over ${family}, ${cutFault}`);
  }
  for (const name of ['tap-checksum', 'tap-join', 'tap-segmentation', 'tap-udp'] as const) {
    offloads.confirm(name, PASSED);
  }
}

/** @returns the first difference in words, or null. */
export function compare(sent: readonly Bytes[], arrived: readonly Bytes[]): string | null {
  if (arrived.length !== sent.length) return `${arrived.length} of ${sent.length} arrived`;
  for (const [i, expected] of sent.entries()) {
    const got = arrived[i] as Bytes;
    if (got.length !== expected.length) {
      return `number ${i} arrived with ${got.length} of ${expected.length} bytes`;
    }
    const at = expected.findIndex((byte, offset) => byte !== got[offset]);
    if (at >= 0) return `number ${i} arrived changed at byte ${at}`;
  }
  return null;
}

function makeDatagrams(): Bytes[] {
  return Array.from({ length: SEGMENTS }, (_, i) =>
    pattern(i, i === SEGMENTS - 1 ? LAST_SEGMENT_BYTES : SEGMENT_BYTES),
  );
}

/** One flow of full segments and a short last one, that of TCP with PSH; checksums complete. */
export function makeSegments(isIpv6: boolean, transport: Transport): Bytes[] {
  return Array.from({ length: SEGMENTS }, (_, i) => makeFrame(isIpv6, transport, i));
}

function pattern(seed: number, bytes: number): Bytes {
  const out = new Uint8Array(bytes);
  for (let i = 0; i < bytes; i++) out[i] = (seed * 31 + i * PATTERN_STEP + (i >> 8)) & 0xff;
  return out;
}

function makeSegment(transport: Transport, index: number): Bytes {
  const isLast = index === SEGMENTS - 1;
  const payload = pattern(index, isLast ? LAST_SEGMENT_BYTES : SEGMENT_BYTES);
  const segment = new Uint8Array(transport.headerBytes + payload.length);
  segment.set(payload, transport.headerBytes);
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
 * One segment of a flow, with the don't-fragment bit and a complete checksum.
 * @param isOpen the checksum covers the pseudo header alone.
 */
export function makeFrame(
  isIpv6: boolean,
  transport: Transport,
  index: number,
  isOpen = false,
): Bytes {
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
    // fd00::1 and fd00::2, which nobody has.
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
  const sum = isOpen ? foldSum(pseudo) : checksumAdd(pseudo, frame, at, segment.length);
  writeU16(frame, at + transport.checksumField, isOpen ? sum : checksumFinish(sum));
  return frame;
}
