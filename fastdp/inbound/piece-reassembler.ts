/**
 * Joins the pieces of a datagram (packet/pieces.ts), which may arrive in any order. Nothing here is
 * authenticated yet, so all links share a fixed amount of memory, and wrong pieces can only produce
 * a datagram that fails authentication.
 */
import type { DataPlaneCounters } from '../counters.ts';
import { DropReason } from '../drop-reason.ts';
import { BufferCopier } from '../packet/buffer-copier.ts';
import { readU16 } from '../packet/datagram-layout.ts';
import { Ecn } from '../packet/ecn.ts';
import {
  DATAGRAM_NUMBER_SHIFT,
  DATAGRAM_NUMBERS,
  joinPieces,
  LAST_PIECE_FLAG,
  lastPieceOffset,
  MAX_PIECES,
  PIECE_HEADER_BYTES,
  PIECE_POSITION_OFFSET,
} from '../packet/pieces.ts';
import type { ReceivedDatagram } from './received-datagram.ts';

const SLOT_COUNT = 64;
const SLOT_BYTES = 65536;
/** The size of the reassembly buffer. A slot uses memory only once it has been needed. */
export const REASSEMBLY_BYTES = SLOT_COUNT * SLOT_BYTES;
const MAX_AGE_MS = 1000;
/** A datagram is abandoned after this many later ones, well before its number is used again. */
const MAX_AGE_DATAGRAMS = DATAGRAM_NUMBERS / 4;

/** An incomplete datagram. */
class Slot {
  readonly offset: number;
  /** Whether each piece has arrived, by index. */
  readonly hasPiece = new Uint8Array(MAX_PIECES);
  /** The link's ID, or null while the slot is free. */
  connId: number | null = null;
  datagramNumber = 0;
  startedAtMs = 0;
  receivedCount = 0;
  /** The number of pieces, or 0 until the last piece has arrived. */
  totalCount = 0;
  /** The size of every piece but the last, or 0 until such a piece has arrived. */
  pieceBytes = 0;
  lastPieceBytes = 0;
  isMarked = false;

  constructor(offset: number) {
    this.offset = offset;
  }
}

export class PieceReassembler {
  readonly #buffer: Uint8Array;
  readonly #copier: BufferCopier;
  readonly #counters: DataPlaneCounters;
  readonly #slots = Array.from({ length: SLOT_COUNT }, (_, i) => new Slot(i * SLOT_BYTES));
  #recentSlot = this.#slots[0] as Slot;

  constructor(counters: DataPlaneCounters, buffer: Uint8Array = new Uint8Array(REASSEMBLY_BYTES)) {
    this.#buffer = buffer;
    this.#copier = new BufferCopier(buffer);
    this.#counters = counters;
  }

  /**
   * Takes one piece, or a run of consecutive pieces. If that completes a datagram, changes `run` to
   * describe the datagram, and returns its number of pieces. The datagram is valid until the next
   * call. Otherwise returns 0.
   */
  add(connId: number, run: ReceivedDatagram): number {
    const { buffer, offset, bytes, pieceBytes } = run;
    const lastAt = lastPieceOffset(bytes, pieceBytes);
    if (bytes - lastAt <= PIECE_HEADER_BYTES) return this.#drop(DropReason.datagramTooShort);
    const position = readU16(buffer, offset + PIECE_POSITION_OFFSET);
    const first = position % MAX_PIECES;
    const end = first + lastAt / pieceBytes + 1;
    const hasLast =
      (readU16(buffer, offset + lastAt + PIECE_POSITION_OFFSET) & LAST_PIECE_FLAG) > 0;
    if (end > MAX_PIECES) return this.#drop(DropReason.forged);
    const datagramNumber = position >> DATAGRAM_NUMBER_SHIFT;
    if (first === 0 && hasLast) {
      this.#abandonOvertaken(connId, datagramNumber);
      return join(run);
    }
    const slot = this.#findSlot(connId, datagramNumber, run.nowMs);
    for (let index = first; index < end; index++) {
      if (slot.hasPiece[index] === 0) slot.receivedCount += 1;
      slot.hasPiece[index] = 1;
    }
    // A congestion mark on any piece applies to the whole datagram (RFC 3168 section 5.3).
    slot.isMarked ||= run.ecn === Ecn.ce;
    const fullBytes = hasLast ? lastAt : bytes;
    if (fullBytes > 0) {
      if (first * pieceBytes + fullBytes > SLOT_BYTES) return this.#drop(DropReason.forged);
      slot.pieceBytes = pieceBytes;
      this.#copier.copy(buffer, offset, this.#buffer, slot.offset + first * pieceBytes, fullBytes);
    }
    if (hasLast) {
      slot.totalCount = end;
      slot.lastPieceBytes = bytes - lastAt;
      // The last piece waits at the end of the slot, because its size does not reveal its position.
      const at = slot.offset + SLOT_BYTES - slot.lastPieceBytes;
      this.#copier.copy(buffer, offset + lastAt, this.#buffer, at, slot.lastPieceBytes);
    }
    return slot.receivedCount === slot.totalCount ? this.#complete(slot, run) : 0;
  }

  /** Abandons the datagrams that have waited too long. It needs no timer of its own. */
  handleTimeout(nowMs: number): void {
    for (const slot of this.#slots) if (nowMs - slot.startedAtMs > MAX_AGE_MS) this.#abandon(slot);
  }

  #complete(slot: Slot, run: ReceivedDatagram): number {
    const { offset, pieceBytes, lastPieceBytes } = slot;
    slot.connId = null;
    const lastAt = (slot.totalCount - 1) * pieceBytes;
    if (lastPieceBytes > pieceBytes || lastAt + lastPieceBytes > SLOT_BYTES)
      return this.#drop(DropReason.forged);
    const end = offset + SLOT_BYTES;
    this.#buffer.copyWithin(offset + lastAt, end - lastPieceBytes, end);
    run.buffer = this.#buffer;
    run.offset = offset;
    run.bytes = lastAt + lastPieceBytes;
    run.pieceBytes = pieceBytes;
    if (slot.isMarked) run.ecn = Ecn.ce;
    return join(run);
  }

  /** Returns the slot of a datagram. A new one gets the first free slot, or else the oldest. */
  #findSlot(connId: number, datagramNumber: number, nowMs: number): Slot {
    let found = this.#recentSlot;
    const isRecent = found.connId === connId && found.datagramNumber === datagramNumber;
    if (isRecent && nowMs - found.startedAtMs <= MAX_AGE_MS) return found;
    this.handleTimeout(nowMs);
    this.#abandonOvertaken(connId, datagramNumber);
    for (let i = SLOT_COUNT - 1; i >= 0; i--) {
      const slot = this.#slots[i] as Slot;
      if (slot.connId === connId && slot.datagramNumber === datagramNumber) {
        this.#recentSlot = slot;
        return slot;
      }
      if (slot.connId === null || (found.connId !== null && slot.startedAtMs < found.startedAtMs))
        found = slot;
    }
    this.#abandon(found);
    found.connId = connId;
    found.datagramNumber = datagramNumber;
    found.startedAtMs = nowMs;
    found.hasPiece.fill(0);
    found.receivedCount = found.totalCount = found.pieceBytes = 0;
    found.isMarked = false;
    this.#recentSlot = found;
    return found;
  }

  #abandonOvertaken(connId: number, datagramNumber: number): void {
    for (const slot of this.#slots) {
      if (slot.connId !== connId) continue;
      const age = (datagramNumber - slot.datagramNumber + DATAGRAM_NUMBERS) % DATAGRAM_NUMBERS;
      if (age >= MAX_AGE_DATAGRAMS && age < DATAGRAM_NUMBERS / 2) this.#abandon(slot);
    }
  }

  #abandon(slot: Slot): void {
    if (slot.connId !== null) this.#drop(DropReason.piecesMissing);
    slot.connId = null;
  }

  #drop(reason: DropReason): 0 {
    this.#counters.countDrop(reason);
    return 0;
  }
}

/** Turns a complete run of pieces into its datagram, and returns the number of pieces. */
function join(run: ReceivedDatagram): number {
  const count = Math.ceil(run.bytes / run.pieceBytes);
  run.bytes = joinPieces(run.buffer, run.offset, run.bytes, run.pieceBytes);
  run.offset += PIECE_HEADER_BYTES;
  return count;
}
