/**
 * Frames that the kernel's own forwarding leaves to the router (see ../../kernel/map-layout.ts):
 * they have a header before them that says from where they came.
 */
import { HANDED_UP_BYTES } from '../../kernel/map-layout.js';
import { VNET_HEADER_BYTES, VnetField } from './vnet-header.js';

const VNI_AT = 10;

/** @param vni names the peers that it came from and is for. */
export type HandedUpSink = (
  vni: number,
  buffer: Uint8Array,
  offset: number,
  frameBytes: number,
) => void;

/**
 * Takes the header off, so that vnet header and frame lie as those of other frames do.
 * @param bytes vnet header and frame, at the start of the buffer.
 * @returns the VNI, or −1 if it is another frame: nothing was changed then.
 */
export function takeOrigin(buffer: Uint8Array, view: DataView, bytes: number): number {
  const at = VNET_HEADER_BYTES;
  if (bytes < at + HANDED_UP_BYTES) return -1;
  // No other frame has a zero destination: the kernel's program drops those of workloads.
  if (view.getUint32(at) !== 0 || view.getUint16(at + 4) !== 0) return -1;
  const vni = view.getUint32(at + VNI_AT, true);
  buffer.copyWithin(at, at + HANDED_UP_BYTES, bytes);
  for (const field of [VnetField.headerBytes, VnetField.checksumStart]) {
    const value = view.getUint16(field, true);
    if (value >= HANDED_UP_BYTES) view.setUint16(field, value - HANDED_UP_BYTES, true);
  }
  return vni;
}
