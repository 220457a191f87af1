/** Computes the Internet checksum. Source: RFC 1071. */
import { readU16 } from './datagram-layout.ts';

/**
 * Adds 16-bit words to a running sum. A trailing odd byte is treated as the high half of a word.
 */
export function checksumAdd(
  sum: number,
  buffer: Uint8Array,
  offset: number,
  bytes: number,
): number {
  let total = sum;
  const even = offset + (bytes & ~1);
  for (let at = offset; at < even; at += 2) total += readU16(buffer, at);
  if ((bytes & 1) === 1) total += (buffer[even] as number) << 8;
  return total;
}

/** Folds and complements a running sum to produce the value of the checksum field. */
export function checksumFinish(sum: number): number {
  return ~foldChecksum(sum) & 0xffff;
}

/**
 * Folds a running checksum into 16 bits by adding the carries, without complementing the result.
 * `sum` must be less than 2^48.
 */
export function foldChecksum(sum: number): number {
  let folded = sum;
  if (folded > 0xffff_ffff) folded = (folded % 0x1_0000) + Math.floor(folded / 0x1_0000);
  while (folded > 0xffff) folded = (folded & 0xffff) + (folded >>> 16);
  return folded;
}

/**
 * Returns the ones' complement sum of 16-bit big-endian words, folded to 16 bits. For speed, it
 * reads eight bytes at a time in little-endian order and swaps the result (RFC 1071 section 2B). A
 * trailing odd byte is treated as the high half of a word.
 */
export function onesComplementSum(view: DataView, offset: number, bytes: number): number {
  let low = 0;
  let high = 0;
  let at = offset;
  const end = offset + bytes;
  // Each iteration adds at most 2^17 to each sum, so the sums cannot overflow for inputs below 128
  // KiB. No frame is larger than 64 KiB.
  for (const last = end - 8; at <= last; at += 8) {
    const a = view.getInt32(at, true);
    const b = view.getInt32(at + 4, true);
    low = (low + (a & 0xffff) + (b & 0xffff)) | 0;
    high = (high + (a >>> 16) + (b >>> 16)) | 0;
  }
  let sum = low + high;
  for (; at + 1 < end; at += 2) sum += view.getUint16(at, true);
  if (at < end) sum += view.getUint8(at);
  const folded = foldChecksum(sum);
  return ((folded & 0xff) << 8) | (folded >>> 8);
}

/**
 * Completes a partial TCP or UDP checksum. On entry, the checksum field must hold the pseudo-header
 * sum.
 * @param offset Start of the transport header.
 * @param bytes Length of the transport header and payload.
 */
export function completeChecksum(
  view: DataView,
  offset: number,
  bytes: number,
  fieldOffset: number,
): void {
  const sum = onesComplementSum(view, offset, bytes);
  // Zero means "no checksum" in UDP, so write the equivalent value 0xffff instead.
  view.setUint16(offset + fieldOffset, ~sum & 0xffff || 0xffff);
}

/** Caches a DataView for each buffer, with a fast path for the most recently used buffer. */
export class DataViewCache {
  readonly #views = new WeakMap<Uint8Array, DataView>();
  #lastBuffer: Uint8Array | null = null;
  #lastView: DataView = new DataView(new ArrayBuffer(0));

  viewOf(buffer: Uint8Array): DataView {
    if (buffer === this.#lastBuffer) return this.#lastView;
    let view = this.#views.get(buffer);
    if (view === undefined) {
      view = new DataView(buffer.buffer, buffer.byteOffset, buffer.byteLength);
      this.#views.set(buffer, view);
    }
    this.#lastBuffer = buffer;
    this.#lastView = view;
    return view;
  }
}
