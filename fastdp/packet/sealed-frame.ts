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
 *
 * The inner frame may be a special frame that wraps a whole GSO frame:
 *
 *   zeros (14) | marker (4) | segment size u16be | GSO frame
 */
import { ETHERNET_HEADER_BYTES } from '../../lib/core/limits.ts';
import {
  AEAD_TAG_BYTES,
  ENCAPSULATION_HEADER_BYTES,
  readU16,
  readU32,
  readU48,
  writeU16,
  writeU32,
  writeU48,
} from './datagram-layout.ts';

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
/** The record header and the sealed frame's header, which are all that a hop encrypts. */
export const SEALED_RECORD_HEADER_BYTES = ENCAPSULATION_HEADER_BYTES + SEALED_FRAME_HEADER_BYTES;
/** The ASCII letters `WNG` and a version byte. */
const GSO_MARKER = 0x574e_4701;
export const GSO_WRAPPER_BYTES = 20;
/**
 * The sizes of sealed frames that relays pass on in pieces. A relay cannot see whether such a frame
 * holds a GSO frame. The largest fits a TCP session, and 64 pieces on a path with an MTU of 1,280.
 */
export const MIN_WHOLE_SEALED_BYTES = 4096;
export const MAX_WHOLE_SEALED_BYTES = 65_000;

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

/** Returns whether the records of a datagram consist of exactly one sealed frame. */
export function isLoneSealedRecord(buffer: Uint8Array, offset: number, bytes: number): boolean {
  const frameAt = offset + ENCAPSULATION_HEADER_BYTES;
  const frameBytes = bytes - ENCAPSULATION_HEADER_BYTES;
  return isSealedFrame(buffer, frameAt, frameBytes) && readU16(buffer, frameAt - 2) === frameBytes;
}

/** Writes the start of the special frame that wraps a GSO frame. */
export function writeGsoWrapper(buffer: Uint8Array, offset: number, segmentBytes: number): void {
  buffer.fill(0, offset, offset + ETHERNET_HEADER_BYTES);
  writeU32(buffer, offset + ETHERNET_HEADER_BYTES, GSO_MARKER);
  writeU16(buffer, offset + GSO_WRAPPER_BYTES - 2, segmentBytes);
}

/** Returns the segment size of the GSO frame in a special frame, or −1 if it wraps none. */
export function readGsoWrapper(buffer: Uint8Array, offset: number, bytes: number): number {
  if (bytes < GSO_WRAPPER_BYTES) return -1;
  if (readU32(buffer, offset + ETHERNET_HEADER_BYTES) !== GSO_MARKER) return -1;
  return readU16(buffer, offset + GSO_WRAPPER_BYTES - 2);
}

/**
 * Returns the frame's nonce counter, or −1 if the counter is invalid because it exceeds 32 bits.
 */
export function readSealedFrameCounter(buffer: Uint8Array, offset: number): number {
  return buffer[offset + 15] === 0 ? readU32(buffer, offset + 16) : -1;
}
