/**
 * Builds TCP and UDP frames for offload tests, using a simple reference implementation of the
 * Internet checksum.
 */

import { GsoFrame } from '../../../../../fastdp/packet/gso-frame.ts';
import { TCP, UDP } from '../../../../../fastdp/packet/transport-protocol.ts';

export interface IpFrameSpec {
  /** Whether to build a UDP frame instead of TCP. The TCP-specific fields are then ignored. */
  readonly udp?: boolean;
  readonly ipv6?: boolean;
  /** Number of VLAN tags before the IP header. Only supported for IPv4. */
  readonly tags?: number;
  /** Length of the TCP options in bytes. Must be a multiple of 4. */
  readonly optionBytes?: number;
  readonly sequence?: number;
  readonly id?: number;
  /** Whether to clear the IPv4 DF bit. */
  readonly fragmentable?: boolean;
  readonly flags?: number;
  readonly port?: number;
  readonly payload: Uint8Array;
}

export interface BuiltFrame {
  readonly bytes: Uint8Array;
  readonly ipAt: number;
  readonly transportAt: number;
  readonly checksumAt: number;
  readonly headerBytes: number;
}

/** Returns the ones' complement sum of the bytes, read as big-endian 16-bit words. */
export function referenceOnesComplementSum(bytes: Uint8Array): number {
  let sum = 0;
  for (let i = 0; i < bytes.length; i += 2) {
    sum += ((bytes[i] as number) << 8) | (bytes[i + 1] ?? 0);
  }
  while (sum > 0xffff) sum = (sum & 0xffff) + Math.floor(sum / 65536);
  return sum;
}

function pseudoHeader(frame: Uint8Array, ipAt: number, transportAt: number): Uint8Array {
  const isIpv6 = (frame[ipAt] as number) >>> 4 === 6;
  const from = ipAt + (isIpv6 ? 8 : 12);
  const addresses = frame.subarray(from, from + (isIpv6 ? 32 : 8));
  const protocol = frame[ipAt + (isIpv6 ? 6 : 9)] as number;
  const bytes = frame.length - transportAt;
  return Uint8Array.of(...addresses, 0, protocol, bytes >>> 8, bytes & 255);
}

/**
 * Computes the transport checksum, including the checksum field. Returns 0 if the frame's checksum
 * is valid.
 */
export function transportChecksum(frame: Uint8Array, ipAt: number, transportAt: number): number {
  const pseudo = referenceOnesComplementSum(pseudoHeader(frame, ipAt, transportAt));
  let sum = pseudo + referenceOnesComplementSum(frame.subarray(transportAt));
  if (sum > 0xffff) sum -= 0xffff;
  return ~sum & 0xffff;
}

/**
 * Returns the pseudo-header sum, which is what the checksum field holds in a frame with a partial
 * checksum.
 */
export function pseudoHeaderSum(frame: Uint8Array, ipAt: number, transportAt: number): number {
  return referenceOnesComplementSum(pseudoHeader(frame, ipAt, transportAt));
}

/** Builds a complete frame with valid checksums. */
export function buildIpFrame(spec: IpFrameSpec): BuiltFrame {
  const tags = spec.tags ?? 0;
  const isIpv6 = spec.ipv6 === true;
  const ipAt = 14 + tags * 4;
  const transportAt = ipAt + (isIpv6 ? 40 : 20);
  const isUdp = spec.udp === true;
  const protocol = isUdp ? 17 : 6;
  const headerBytes = transportAt + (isUdp ? 8 : 20 + (spec.optionBytes ?? 12));
  const bytes = new Uint8Array(headerBytes + spec.payload.length);
  const view = new DataView(bytes.buffer);
  bytes.set([2, 0, 0, 0, 0, 2, 2, 0, 0, 0, 0, 1]);
  for (let i = 0; i < tags; i++) view.setUint32(12 + i * 4, 0x8100_0005);
  view.setUint16(ipAt - 2, isIpv6 ? 0x86dd : 0x0800);
  if (isIpv6) {
    view.setUint32(ipAt, 0x6000_0000);
    view.setUint16(ipAt + 4, bytes.length - transportAt);
    view.setUint16(ipAt + 6, (protocol << 8) | 64);
    bytes.fill(0xfd, ipAt + 8, ipAt + 40);
  } else {
    view.setUint16(ipAt, 0x4500);
    view.setUint16(ipAt + 2, bytes.length - ipAt);
    view.setUint16(ipAt + 4, spec.id ?? 1);
    view.setUint16(ipAt + 6, spec.fragmentable === true ? 0 : 0x4000);
    view.setUint16(ipAt + 8, 0x4000 | protocol);
    view.setUint32(ipAt + 12, 0x0a200001);
    view.setUint32(ipAt + 16, 0x0a200002);
    view.setUint16(
      ipAt + 10,
      ~referenceOnesComplementSum(bytes.subarray(ipAt, transportAt)) & 0xffff,
    );
  }
  view.setUint16(transportAt, spec.port ?? 4000);
  view.setUint16(transportAt + 2, 5201);
  if (isUdp) {
    view.setUint16(transportAt + 4, bytes.length - transportAt);
  } else {
    view.setUint32(transportAt + 4, spec.sequence ?? 1);
    view.setUint32(transportAt + 8, 77);
    view.setUint8(transportAt + 12, ((headerBytes - transportAt) / 4) << 4);
    view.setUint8(transportAt + 13, spec.flags ?? 0x10);
    view.setUint16(transportAt + 14, 500);
    bytes.fill(1, transportAt + 20, headerBytes);
  }
  bytes.set(spec.payload, headerBytes);
  const checksumAt = transportAt + (isUdp ? 6 : 16);
  // 0x0000 and 0xffff are equivalent checksums. Both the kernel and the data plane write 0xffff.
  view.setUint16(checksumAt, transportChecksum(bytes, ipAt, transportAt) || 0xffff);
  return { bytes, ipAt, transportAt, checksumAt, headerBytes };
}

/** Parameters of a GSO frame. */
export interface GsoFrameSpec {
  readonly ipv6: boolean;
  readonly payload: Uint8Array;
  readonly segmentBytes: number;
  readonly flags?: number;
  readonly udp?: boolean;
  readonly fragmentable?: boolean;
}

export function buildGsoFrame(shape: GsoFrameSpec): GsoFrame {
  const { bytes, transportAt } = buildIpFrame({ ...shape, id: 0xfff0 });
  const lead = 10;
  const buffer = new Uint8Array(lead + bytes.length);
  buffer.set(bytes, lead);
  const view = new DataView(buffer.buffer);
  const large = new GsoFrame();
  const transport = shape.udp === true ? UDP : TCP;
  const parts = [transport, transportAt, shape.segmentBytes] as const;
  const isGood = large.parse(buffer, view, lead, bytes.length, ...parts);
  if (!isGood) throw new Error('no such frame');
  return large;
}

/** Converts frames to hex so that assertion failures are readable. */
export function hexList(frames: readonly Uint8Array[]): string[] {
  return frames.map((frame) => frame.toHex());
}
