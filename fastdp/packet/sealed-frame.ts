/**
 * A frame that relays can't read. To them it is an ordinary Ethernet frame of one flow, so routers
 * of Weave Net 2 pass it on as well:
 *
 *   0   02 57 4e 00 00 00 ‖ 02 57 4e 00 01 00 ‖ 88 b5     addresses and type
 *   14  epoch u8 ‖ counter u40
 *   20  whole Ethernet frame, sealed ‖ GCM tag (16)
 */
import {
  AEAD_TAG_BYTES,
  readU16,
  readU32,
  readU48,
  writeU16,
  writeU48,
} from './datagram-layout.js';

const DESTINATION = 0x0257_4e00_0000;
const SOURCE = 0x0257_4e00_0100;
/** For local experiments (IEEE 802). */
const ETHERTYPE = 0x88b5;
const TYPE_OFFSET = 12;
export const SEALED_EPOCH_OFFSET = 14;
/** Where the frame inside begins. */
export const SEALED_HEADER_BYTES = 20;
export const SEALED_OVERHEAD_BYTES = SEALED_HEADER_BYTES + AEAD_TAG_BYTES;
/** The cipher's counter of eight bytes lies here before it is opened, and after it was sealed. */
export const CIPHER_OFFSET = 12;

/** Type and epoch take the place of the counter's upper bytes, which are always 0. */
export function writeSealedHeader(buffer: Uint8Array, offset: number, epoch: number): void {
  writeU48(buffer, offset, DESTINATION);
  writeU48(buffer, offset + 6, SOURCE);
  writeU16(buffer, offset + TYPE_OFFSET, ETHERTYPE);
  buffer[offset + SEALED_EPOCH_OFFSET] = epoch;
}

export function isSealedFrame(buffer: Uint8Array, offset: number, frameBytes: number): boolean {
  return (
    frameBytes >= SEALED_OVERHEAD_BYTES &&
    readU16(buffer, offset + TYPE_OFFSET) === ETHERTYPE &&
    readU48(buffer, offset) === DESTINATION &&
    readU48(buffer, offset + 6) === SOURCE
  );
}

/** @returns −1: no sender counts that far with one key. */
export function sealedCounter(buffer: Uint8Array, offset: number): number {
  return buffer[offset + 15] === 0 ? readU32(buffer, offset + 16) : -1;
}
