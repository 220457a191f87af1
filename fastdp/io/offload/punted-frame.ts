/**
 * Parses frames that the kernel fast path punts to user space. Each is prefixed with a header that
 * holds its VNI (see ../../kernel/map-layout.ts).
 */
import { PUNT_HEADER_BYTES } from '../../kernel/map-layout.js';
import { VNET_HEADER_BYTES, VnetHeaderOffset } from './vnet-header.js';

const VNI_AT = 10;

/** Receives a punted frame. The VNI encodes the source and destination peers. */
export type PuntedFrameSink = (
  vni: number,
  buffer: Uint8Array,
  offset: number,
  frameBytes: number,
) => void;

/**
 * Strips the punt header in place and returns the VNI. Returns −1 and leaves the buffer unchanged
 * if the frame has no punt header.
 * @param bytes Length of the vnet header plus the frame, starting at offset 0.
 */
export function stripPuntHeader(buffer: Uint8Array, view: DataView, bytes: number): number {
  const at = VNET_HEADER_BYTES;
  if (bytes < at + PUNT_HEADER_BYTES) return -1;
  // Only punted frames have an all-zero destination, because the eBPF program drops such frames
  // from workloads.
  if (view.getUint32(at) !== 0 || view.getUint16(at + 4) !== 0) return -1;
  const vni = view.getUint32(at + VNI_AT, true);
  buffer.copyWithin(at, at + PUNT_HEADER_BYTES, bytes);
  for (const field of [VnetHeaderOffset.headerBytes, VnetHeaderOffset.checksumStart]) {
    const value = view.getUint16(field, true);
    if (value >= PUNT_HEADER_BYTES) view.setUint16(field, value - PUNT_HEADER_BYTES, true);
  }
  return vni;
}
