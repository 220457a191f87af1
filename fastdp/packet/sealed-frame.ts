/**
 * The format of an end-to-end encrypted frame. To a relay it looks like an ordinary Ethernet frame,
 * so Weave Net 2 peers can forward it too:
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
/** The IEEE 802 local experimental EtherType. */
const ETHERTYPE = 0x88b5;
const TYPE_OFFSET = 12;
export const SEALED_FRAME_KEY_EPOCH_OFFSET = 14;
/** Offset of the encrypted inner frame. */
export const SEALED_HEADER_BYTES = 20;
export const SEALED_OVERHEAD_BYTES = SEALED_HEADER_BYTES + AEAD_TAG_BYTES;
/**
 * Offset of the cipher's 8-byte counter during encryption and decryption. It overlaps the EtherType
 * and epoch.
 */
export const SEALED_FRAME_COUNTER_OFFSET = 12;

/**
 * Writes the outer header. The EtherType and epoch overwrite the counter's upper bytes, which are
 * always 0.
 */
export function writeSealedHeader(buffer: Uint8Array, offset: number, epoch: number): void {
  writeU48(buffer, offset, DESTINATION);
  writeU48(buffer, offset + 6, SOURCE);
  writeU16(buffer, offset + TYPE_OFFSET, ETHERTYPE);
  buffer[offset + SEALED_FRAME_KEY_EPOCH_OFFSET] = epoch;
}

export function isSealedFrame(buffer: Uint8Array, offset: number, frameBytes: number): boolean {
  return (
    frameBytes >= SEALED_OVERHEAD_BYTES &&
    readU16(buffer, offset + TYPE_OFFSET) === ETHERTYPE &&
    readU48(buffer, offset) === DESTINATION &&
    readU48(buffer, offset + 6) === SOURCE
  );
}

/**
 * Returns the frame's nonce counter, or −1 if the counter is invalid because it exceeds 32 bits.
 */
export function readSealedFrameCounter(buffer: Uint8Array, offset: number): number {
  return buffer[offset + 15] === 0 ? readU32(buffer, offset + 16) : -1;
}
