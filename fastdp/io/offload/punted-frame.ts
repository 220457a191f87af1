/**
 * Parses frames that the kernel fast path passes ("punts") to user space. Each frame is prefixed
 * with a header that contains its VXLAN network identifier (VNI). See
 * ../../kernel/bpf-map-layout.ts.
 */
import { PUNT_HEADER_BYTES } from '../../kernel/bpf-map-layout.ts';
import { VNET_HEADER_BYTES, VnetHeaderOffset } from './vnet-header.ts';

const VNI_AT = 10;

/**
 * A callback for frames that the eBPF program passes to user space. The VXLAN network identifier
 * (`vni`) encodes the source and destination peers.
 */
export type PuntedFrameSink = (
  vni: number,
  buffer: Uint8Array,
  offset: number,
  frameBytes: number,
) => void;

/**
 * Strips the punt header in place and returns the VNI. Returns −1 and leaves the buffer unchanged
 * if the frame has no punt header.
 * @param bytes Length of the vnet header plus the frame, starting at `offset`.
 */
export function stripPuntHeader(
  buffer: Uint8Array,
  view: DataView,
  offset: number,
  bytes: number,
): number {
  const at = offset + VNET_HEADER_BYTES;
  if (bytes < VNET_HEADER_BYTES + PUNT_HEADER_BYTES) return -1;
  // The punt header starts with an all-zero destination MAC address. A workload cannot forge that
  // header, because the eBPF program drops any workload frame with an all-zero destination.
  if (view.getUint32(at) !== 0 || view.getUint16(at + 4) !== 0) return -1;
  const vni = view.getUint32(at + VNI_AT, true);
  buffer.copyWithin(at, at + PUNT_HEADER_BYTES, offset + bytes);
  for (const field of [VnetHeaderOffset.headerBytes, VnetHeaderOffset.checksumStart]) {
    const value = view.getUint16(offset + field, true);
    if (value >= PUNT_HEADER_BYTES) view.setUint16(offset + field, value - PUNT_HEADER_BYTES, true);
  }
  return vni;
}
