/**
 * Defines the format of a sealed frame. To a relay it looks like an ordinary Ethernet frame, so
 * Weave Net 2 peers can forward it too.
 *
 *   offset  bytes  field
 *   0       6      fixed destination address 02:57:4e:00:00:00
 *   6       6      fixed source address 02:57:4e:00:01:00
 *   12      2      EtherType 0x88b5
 *   14      1      key generation (epoch)
 *   15      5      nonce counter, big-endian
 *   20      N      the encrypted inner Ethernet frame
 *   20 + N  16     authentication tag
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
export const SEALED_FRAME_HEADER_BYTES = 20;
export const SEALED_FRAME_OVERHEAD_BYTES = SEALED_FRAME_HEADER_BYTES + AEAD_TAG_BYTES;
/**
 * Offset at which the cipher expects its 8-byte nonce counter. The top three bytes of the counter
 * are always zero. After encryption, those bytes are reused for the EtherType and the key number.
 */
export const SEALED_FRAME_COUNTER_OFFSET = 12;

/**
 * Writes the outer Ethernet header and the key epoch of a sealed frame. Call this after encryption,
 * because it overwrites the unused top three bytes of the nonce counter.
 */
export function writeSealedFrameHeader(buffer: Uint8Array, offset: number, epoch: number): void {
  writeU48(buffer, offset, DESTINATION);
  writeU48(buffer, offset + 6, SOURCE);
  writeU16(buffer, offset + TYPE_OFFSET, ETHERTYPE);
  buffer[offset + SEALED_FRAME_KEY_EPOCH_OFFSET] = epoch;
}

export function isSealedFrame(buffer: Uint8Array, offset: number, frameBytes: number): boolean {
  return (
    frameBytes >= SEALED_FRAME_OVERHEAD_BYTES &&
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
