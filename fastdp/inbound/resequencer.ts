/**
 * Puts the authenticated datagrams of a link that reorders back into the order of their counters.
 * A workload's TCP takes reordering for loss, and every gap also ends a run of segments that could
 * have been coalesced. A datagram waits only while its link is seen to reorder, and never longer
 * than that link's late datagrams need (link/reorder-detector.ts). A datagram that arrives after
 * the wait has ended is still delivered.
 */
import type { TapPort } from '../datagram-and-tap-ports.ts';
import type { DatagramSequence } from '../link/datagram-sequence.ts';
import type { Link } from '../link/link.ts';
import { BufferCopier } from '../packet/buffer-copier.ts';
import { readU16, writeU16 } from '../packet/datagram-layout.ts';
import { FrameRing, NO_ENTRY } from '../queue/frame-ring.ts';
import { ReceivedDatagram } from './received-datagram.ts';

/** The memory for waiting datagrams, which all links share. It holds 8 ms at 4 Gbit/s. */
export const RESEQUENCER_BYTES = 4 << 20;
/** The number of counters that a sequence can span while it waits. It must be a power of two. */
export const WINDOW_DATAGRAMS = 4096;

/** The fields of `ReceivedDatagram` that precede the bytes of a waiting datagram. */
const Prefix = { ecn: 0, pieceCount: 1, waitedMs: 2, bytes: 4 } as const;

export type DatagramSink = (datagram: ReceivedDatagram) => void;

export class Resequencer {
  readonly #buffer: Uint8Array;
  readonly #ring: FrameRing;
  readonly #copier: BufferCopier;
  readonly #tap: TapPort;
  readonly #deliver: DatagramSink;
  readonly #released = new ReceivedDatagram();
  /** The sequences that have waiting datagrams, with their links. */
  readonly #waiting = new Map<DatagramSequence, Link>();
  #nextTimeoutMs = Number.POSITIVE_INFINITY;

  constructor(
    tap: TapPort,
    deliver: DatagramSink,
    buffer: Uint8Array = new Uint8Array(RESEQUENCER_BYTES),
  ) {
    this.#buffer = buffer;
    this.#ring = new FrameRing(buffer);
    this.#copier = new BufferCopier(buffer);
    this.#tap = tap;
    this.#deliver = deliver;
  }

  /**
   * Delivers a datagram and any that were waiting for it, or keeps a copy until it is its turn.
   * @param counter The low 32 bits of its counter, as a signed integer.
   */
  add(sequence: DatagramSequence, counter: number, datagram: ReceivedDatagram): void {
    const { nowMs } = datagram;
    sequence.reordering.handleDatagram(counter, nowMs - datagram.waitedMs);
    const ahead = (counter - sequence.nextCounter) | 0;
    // A new key starts the counter again.
    const isLate = ahead < 0 && ahead > -WINDOW_DATAGRAMS && counter !== 0;
    if (ahead !== 0 && !isLate) {
      if (ahead > 0 && ahead < WINDOW_DATAGRAMS && this.#hold(sequence, counter, datagram)) return;
      this.#release(sequence, Number.POSITIVE_INFINITY, nowMs);
    }
    this.#deliver(datagram);
    if (isLate) return;
    sequence.nextCounter = (counter + 1) | 0;
    if (sequence.waitingCount > 0) this.#release(sequence, Number.NEGATIVE_INFINITY, nowMs);
  }

  nextTimeoutMs(): number {
    return this.#nextTimeoutMs;
  }

  /** Gives up on the missing datagrams whose time has run out. */
  handleTimeout(nowMs: number): void {
    if (nowMs < this.#nextTimeoutMs) return;
    this.#nextTimeoutMs = Number.POSITIVE_INFINITY;
    for (const sequence of this.#waiting.keys()) {
      const { waitMs } = sequence.reordering;
      const sinceMs = this.#release(sequence, nowMs - waitMs, nowMs);
      this.#nextTimeoutMs = Math.min(this.#nextTimeoutMs, sinceMs + waitMs);
    }
  }

  /** Stores a copy of a datagram. Returns false if it cannot or need not wait. */
  #hold(sequence: DatagramSequence, counter: number, datagram: ReceivedDatagram): boolean {
    const { waitMs } = sequence.reordering;
    const { bytes, from, nowMs } = datagram;
    if (waitMs === 0 || (sequence.waitingCount > 0 && from !== sequence.waitingFrom)) return false;
    sequence.entries ??= new Int32Array(WINDOW_DATAGRAMS).fill(NO_ENTRY);
    const slot = counter & (WINDOW_DATAGRAMS - 1);
    // The replay window rejects duplicates, but the previous key may have used the same counter.
    if (sequence.entries[slot] !== NO_ENTRY) return false;
    const entry = this.#ring.reserve(Prefix.bytes + bytes);
    if (entry === NO_ENTRY) return false;
    const buffer = this.#buffer;
    buffer[entry + Prefix.ecn] = datagram.ecn;
    buffer[entry + Prefix.pieceCount] = datagram.pieceCount;
    writeU16(buffer, entry + Prefix.waitedMs, Math.min(datagram.waitedMs, 0xffff));
    this.#copier.copy(datagram.buffer, datagram.offset, buffer, entry + Prefix.bytes, bytes);
    sequence.entries[slot] = this.#ring.commit(Prefix.bytes + bytes, 0, nowMs);
    if (sequence.waitingCount++ === 0) this.#waiting.set(sequence, datagram.link as Link);
    sequence.waitingFrom = from;
    this.#nextTimeoutMs = Math.min(this.#nextTimeoutMs, nowMs + waitMs);
    return true;
  }

  /**
   * Delivers waiting datagrams in order, and skips a gap if the datagram after it arrived by
   * `expiredAtMs`. Returns when the datagram after the remaining gap arrived, or infinity.
   */
  #release(sequence: DatagramSequence, expiredAtMs: number, nowMs: number): number {
    if (sequence.waitingCount === 0) return Number.POSITIVE_INFINITY;
    const entries = sequence.entries as Int32Array;
    const link = this.#waiting.get(sequence) as Link;
    this.#tap.coalesceFrom?.(this.#buffer);
    try {
      for (let counter = sequence.nextCounter; ; counter = (counter + 1) | 0) {
        const entry = entries[counter & (WINDOW_DATAGRAMS - 1)] as number;
        if (entry === NO_ENTRY) continue;
        const arrivedAtMs = nowMs - this.#ring.waitedMs(entry, nowMs);
        if (counter !== sequence.nextCounter && arrivedAtMs > expiredAtMs) return arrivedAtMs;
        entries[counter & (WINDOW_DATAGRAMS - 1)] = NO_ENTRY;
        sequence.nextCounter = (counter + 1) | 0;
        this.#ring.release(entry);
        if (--sequence.waitingCount === 0) this.#waiting.delete(sequence);
        if (link.isActive) this.#deliver(this.#restore(entry, sequence, link, nowMs));
        if (sequence.waitingCount === 0) return Number.POSITIVE_INFINITY;
      }
    } finally {
      this.#tap.coalesceFrom?.(null);
    }
  }

  #restore(entry: number, sequence: DatagramSequence, link: Link, nowMs: number): ReceivedDatagram {
    const buffer = this.#buffer;
    const datagram = this.#released;
    datagram.buffer = buffer;
    datagram.offset = entry + Prefix.bytes;
    datagram.bytes = this.#ring.bytesOf(entry) - Prefix.bytes;
    datagram.ecn = buffer[entry + Prefix.ecn] as number;
    datagram.pieceCount = buffer[entry + Prefix.pieceCount] as number;
    datagram.waitedMs = readU16(buffer, entry + Prefix.waitedMs);
    datagram.from = sequence.waitingFrom as ReceivedDatagram['from'];
    datagram.link = link;
    datagram.nowMs = nowMs;
    return datagram;
  }
}
