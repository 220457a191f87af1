/**
 * Cuts a sealed datagram that exceeds the path MTU into pieces, each of which is one UDP datagram.
 * Source: spec/protocol.md 9.9.
 *
 *   offset  piece
 *   0       sender's alias (6)    a secret of the connection, which off-path attackers cannot know
 *   6       position u16be        bits 15..7 datagram number, bit 6 last piece, bits 5..0 index
 *   8       bytes of the sealed datagram
 *
 * The first header precedes the datagram. Each further header overwrites eight of its bytes, which
 * move to the end. The rest stays in place, so neither router has to copy it.
 *
 *   sealed datagram       AAAAAAbBBBBBBcCC
 *   pieces               hAAAAAA hBBBBBB hCCbc
 */
import { MAX_DATAGRAM_BYTES } from '../../lib/core/limits.ts';
import { copyBytes, readU16, writeU16 } from './datagram-layout.ts';

export const PIECE_POSITION_OFFSET = 6;
export const PIECE_HEADER_BYTES = 8;
export const MAX_PIECES = 64;
export const LAST_PIECE_FLAG = 0x40;
export const DATAGRAM_NUMBER_SHIFT = 7;
/** Datagram numbers wrap at this value. */
export const DATAGRAM_NUMBERS = 512;

/**
 * Returns the size of the largest datagram whose pieces fit in one UDP GSO batch.
 * @param pieceBytes The size of every piece but the last, including its header.
 */
export function maxCuttableBytes(pieceBytes: number): number {
  const headerBytes = Math.ceil(MAX_DATAGRAM_BYTES / pieceBytes) * PIECE_HEADER_BYTES;
  return Math.min(MAX_DATAGRAM_BYTES - headerBytes, MAX_PIECES * (pieceBytes - PIECE_HEADER_BYTES));
}

/** Returns the total size of the piece headers that a datagram needs. */
export function pieceOverheadBytes(datagramBytes: number, pieceBytes: number): number {
  return Math.ceil(datagramBytes / (pieceBytes - PIECE_HEADER_BYTES)) * PIECE_HEADER_BYTES;
}

/**
 * Cuts a datagram in place, into adjacent pieces that begin at `start`. The datagram must begin
 * PIECE_HEADER_BYTES after `start`, and there must be room for the other headers after it.
 */
export function cutIntoPieces(
  buffer: Uint8Array,
  start: number,
  datagramBytes: number,
  pieceBytes: number,
  alias: Uint8Array,
  datagramNumber: number,
): void {
  let end = start + PIECE_HEADER_BYTES + datagramBytes;
  for (let index = 0, at = start; at < end; index++, at += pieceBytes) {
    if (index > 0) {
      const moved = Math.min(PIECE_HEADER_BYTES, end - at);
      end += PIECE_HEADER_BYTES;
      copyBytes(buffer, at, buffer, end - moved, moved);
    }
    copyBytes(alias, 0, buffer, at, PIECE_POSITION_OFFSET);
    const flag = at + pieceBytes < end ? 0 : LAST_PIECE_FLAG;
    const position = (datagramNumber << DATAGRAM_NUMBER_SHIFT) | flag | index;
    writeU16(buffer, at + PIECE_POSITION_OFFSET, position);
  }
}

/**
 * Reverses `cutIntoPieces`, and returns the size of the datagram. Each piece must be longer than
 * its header.
 */
export function joinPieces(
  buffer: Uint8Array,
  start: number,
  bytes: number,
  pieceBytes: number,
): number {
  let end = start + bytes;
  for (let at = start + lastPieceOffset(bytes, pieceBytes); at > start; at -= pieceBytes) {
    const moved = Math.min(PIECE_HEADER_BYTES, end - at - PIECE_HEADER_BYTES);
    copyBytes(buffer, end - moved, buffer, at, moved);
    end -= PIECE_HEADER_BYTES;
  }
  return end - start - PIECE_HEADER_BYTES;
}

/** Returns where the last of some adjacent pieces begins, given their total size. */
export const lastPieceOffset = (bytes: number, pieceBytes: number): number =>
  bytes - 1 - ((bytes - 1) % pieceBytes);

/** Returns whether a UDP GRO batch consists of consecutive pieces of one datagram. */
export function isRunOfPieces(
  buffer: Uint8Array,
  start: number,
  bytes: number,
  pieceBytes: number,
): boolean {
  const last = start + lastPieceOffset(bytes, pieceBytes);
  if (start + bytes - last <= PIECE_HEADER_BYTES) return false;
  let expected = readU16(buffer, start + PIECE_POSITION_OFFSET);
  for (let at = start + pieceBytes; at <= last; at += pieceBytes) {
    for (let i = 0; i < PIECE_POSITION_OFFSET; i++)
      if (buffer[at + i] !== buffer[start + i]) return false;
    const position = readU16(buffer, at + PIECE_POSITION_OFFSET);
    if ((position & ~LAST_PIECE_FLAG) !== ++expected) return false;
  }
  return true;
}
