/**
 * Byte layouts of datagrams. The unencrypted and NaCl layouts come from Weave Net 2's sleeve
 * overlay, and the AEAD layout is new in v3.
 * Source: spec/weave-net-2/wire-protocol.md 10.2 to 10.4; spec/protocol.md 9.1.
 *
 *   offset  unencrypted             offset  NaCl
 *   0       sender name (6)         0       sender name (6)
 *   6       record, record, ...     6       sequence u64be: bit 63 DF class, 0..62 counter
 *                                   14      Poly1305 tag (16)    \ secretbox of the
 *                                   30      record, record, ...  / records
 *
 *   offset  AES-256-GCM, AEGIS-256 and ChaCha20-Poly1305
 *   0       sender name (6)          authenticated
 *   6       epoch u16be              bits 14..0 which key, authenticated; bit 15 header-only
 *   8       counter u64be            in the nonce; from 0 under each key
 *   16      record, record, ...      encrypted; if header-only, just the first 34 bytes
 *   end-16  tag (16)
 *
 *   record: 0 source name (6) | 6 destination name (6) | 12 length u16be | 14 Ethernet frame
 *
 * The sender is the previous hop, and the receiver uses its name to select the decryption key. The
 * source is the peer that captured the frame, and the destination is the peer that will deliver it.
 * Peer names are 48-bit numbers. Each is read as a 16-bit and a 32-bit integer, to avoid using
 * BigInt on the hot path.
 */
import type { Family } from '../../lib/core/ip.ts';
import { ETHERNET_HEADER_BYTES } from '../../lib/core/limits.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { DataCipher } from '../../mesh/transport/overlay-transport.ts';
import { DropReason } from '../drop-reason.ts';

export const WIRE_PEER_NAME_BYTES = 6;
export const NACL_SEQUENCE_NUMBER_OFFSET = 6;
export const NACL_SECRETBOX_OFFSET = 14;
export const ENCAPSULATION_HEADER_BYTES = 14;
/** A record of this length holds a segment size, and marks the next record as a GSO frame. */
export const SEGMENT_SIZE_BYTES = 2;
export const AEAD_KEY_EPOCH_OFFSET = 6;
export const AEAD_KEY_EPOCH_MASK = 0x7fff;
export const AEAD_NONCE_COUNTER_OFFSET = 8;
export const AEAD_TAG_BYTES = 16;
const AEAD_LAYOUT = { headerBytes: 16, trailerBytes: AEAD_TAG_BYTES };
/** Sizes of the datagram header and trailer for each cipher. */
export const DATAGRAM_LAYOUTS = {
  none: { headerBytes: 6, trailerBytes: 0 },
  nacl: { headerBytes: 30, trailerBytes: 0 },
  'aes-256-gcm': AEAD_LAYOUT,
  'aegis-256': AEAD_LAYOUT,
  'chacha20-poly1305': AEAD_LAYOUT,
} as const satisfies Record<DataCipher, { headerBytes: number; trailerBytes: number }>;
/** Combined size of the underlay IP and UDP headers, by address family. */
export const OUTER_HEADER_BYTES = { 4: 28, 6: 48 } as const;
/**
 * Maximum frame size. The limit comes from the 16-bit length field that precedes each frame in a
 * datagram.
 */
export const MAX_FRAME_BYTES = 65535;

/**
 * Identifies a probe that tests whether IP fragments get through. The marker consists of the ASCII
 * letters `WNF` and a version byte. Weave Net 2 does not use the marker, and recognises the probe
 * by its length (FRAGMENTATION_TEST_FRAME_BYTES).
 */
export const FRAGMENTATION_PROBE_MARKER = 0x574e_4601;
export const FRAGMENTATION_TEST_FRAME_BYTES = 60001;
/**
 * Size of the first MTU probe, which is deliberately too large so that the kernel reports its path
 * MTU.
 */
export const OVERSIZED_MTU_PROBE_FRAME_BYTES = 60000;

const TWO_32 = 0x1_0000_0000;

/**
 * Returns the encapsulation overhead: the underlay packet size minus the overlay packet size, for a
 * datagram with one frame.
 */
export function tunnelOverheadBytes(cipher: DataCipher, family: Family): number {
  const { headerBytes, trailerBytes } = DATAGRAM_LAYOUTS[cipher];
  const inner = ENCAPSULATION_HEADER_BYTES + ETHERNET_HEADER_BYTES;
  return OUTER_HEADER_BYTES[family] + headerBytes + trailerBytes + inner;
}

export function readU16(buffer: Uint8Array, offset: number): number {
  return ((buffer[offset] as number) << 8) | (buffer[offset + 1] as number);
}

export function readU32(buffer: Uint8Array, offset: number): number {
  return (
    (((buffer[offset] as number) << 24) |
      ((buffer[offset + 1] as number) << 16) |
      ((buffer[offset + 2] as number) << 8) |
      (buffer[offset + 3] as number)) >>>
    0
  );
}

/** Reads a 48-bit big-endian number, such as a peer name or a MAC address. */
export function readU48(buffer: Uint8Array, offset: number): number {
  return readU16(buffer, offset) * TWO_32 + readU32(buffer, offset + 2);
}

export function writeU16(buffer: Uint8Array, offset: number, value: number): void {
  buffer[offset] = value >>> 8;
  buffer[offset + 1] = value;
}

export function writeU32(buffer: Uint8Array, offset: number, value: number): void {
  buffer[offset] = value >>> 24;
  buffer[offset + 1] = value >>> 16;
  buffer[offset + 2] = value >>> 8;
  buffer[offset + 3] = value;
}

export function writeU48(buffer: Uint8Array, offset: number, value: number): void {
  writeU16(buffer, offset, Math.floor(value / TWO_32));
  writeU32(buffer, offset + 2, value >>> 0);
}

/** Copies bytes between buffers. Short copies use a loop, which is cheaper than creating a view. */
export function copyBytes(
  from: Uint8Array,
  fromOffset: number,
  to: Uint8Array,
  toOffset: number,
  count: number,
): void {
  if (count <= 32) {
    for (let i = 0; i < count; i++) to[toOffset + i] = from[fromOffset + i] as number;
    return;
  }
  to.set(from.subarray(fromOffset, fromOffset + count), toOffset);
}

/**
 * Writes the header that precedes each frame in a datagram: the source peer, the destination peer
 * and the frame length. Returns the offset at which the frame starts.
 */
export function writeEncapsulationHeader(
  buffer: Uint8Array,
  offset: number,
  source: PeerName,
  destination: PeerName,
  frameBytes: number,
): number {
  writeU48(buffer, offset, source);
  writeU48(buffer, offset + 6, destination);
  writeU16(buffer, offset + 12, frameBytes);
  return offset + ENCAPSULATION_HEADER_BYTES;
}

/** Returns the source peer from the record header that precedes the frame at `frameOffset`. */
export function readFrameSourcePeer(buffer: Uint8Array, frameOffset: number): PeerName {
  return readU48(buffer, frameOffset - ENCAPSULATION_HEADER_BYTES) as PeerName;
}

export function readFrameDestinationPeer(buffer: Uint8Array, frameOffset: number): PeerName {
  return readU48(
    buffer,
    frameOffset - ENCAPSULATION_HEADER_BYTES + WIRE_PEER_NAME_BYTES,
  ) as PeerName;
}

/**
 * Receives each Ethernet frame in a datagram. The frame's bytes are valid only during the call. To
 * get the frame's source and destination peers, use `readFrameSourcePeer` and
 * `readFrameDestinationPeer`.
 */
export interface EncapsulatedFrameSink {
  handleRecord(buffer: Uint8Array, frameOffset: number, frameBytes: number): void;
}

/**
 * Passes each frame in a decrypted datagram to `sink`. Frames may have any length, including 0.
 * Returns `DropReason.none`, or `recordTruncated` or `trailingBytes` if the datagram is malformed.
 * Frames before the malformed part are still delivered, as in Weave Net 2.
 */
export function forEachEncapsulatedFrame(
  buffer: Uint8Array,
  offset: number,
  bytes: number,
  sink: EncapsulatedFrameSink,
): DropReason {
  let at = offset;
  const end = offset + bytes;
  while (end - at >= ENCAPSULATION_HEADER_BYTES) {
    const frameBytes = readU16(buffer, at + 12);
    const frameOffset = at + ENCAPSULATION_HEADER_BYTES;
    if (frameBytes > end - frameOffset) return DropReason.recordTruncated;
    sink.handleRecord(buffer, frameOffset, frameBytes);
    at = frameOffset + frameBytes;
  }
  return at === end ? DropReason.none : DropReason.trailingBytes;
}
