/** A set of addresses, stored as sorted ranges that neither overlap nor touch. */
import type { AddressRange } from './address-range.ts';

export class RangeSet {
  /** Builds a set from ranges that may be unsorted or overlapping. */
  static of(ranges: readonly AddressRange[]): RangeSet {
    const set = new RangeSet();
    // Sort first, so that each insertion is a cheap append.
    for (const range of ranges.toSorted((a, b) => a.start - b.start)) set.add(range);
    return set;
  }

  /**
   * The ranges in ascending order. Any two ranges are separated by at least one address, so the
   * length of this array is bounded by the number of allocated addresses.
   */
  #ranges: AddressRange[] = [];
  #addressCount = 0;

  /** Number of addresses in the set. */
  get size(): number {
    return this.#addressCount;
  }

  get ranges(): readonly AddressRange[] {
    return this.#ranges;
  }

  has(address: number): boolean {
    const range = this.#ranges[this.#indexFor(address)];
    return range !== undefined && range.start <= address;
  }

  add({ start, end }: AddressRange): void {
    if (start >= end) return;
    // Merge all ranges that overlap or touch the new range.
    let first = this.#indexFor(start);
    if (first > 0 && this.#ranges[first - 1]?.end === start) first--;
    let last = first;
    let merged = { start, end };
    for (; last < this.#ranges.length; last++) {
      const range = this.#ranges[last] as AddressRange;
      if (range.start > end) break;
      merged = { start: Math.min(merged.start, range.start), end: Math.max(merged.end, range.end) };
      this.#addressCount -= range.end - range.start;
    }
    this.#ranges.splice(first, last - first, merged);
    this.#addressCount += merged.end - merged.start;
  }

  remove({ start, end }: AddressRange): void {
    if (start >= end) return;
    const first = this.#indexFor(start);
    const rest: AddressRange[] = [];
    let last = first;
    for (; last < this.#ranges.length; last++) {
      const range = this.#ranges[last] as AddressRange;
      if (range.start >= end) break;
      this.#addressCount -= range.end - range.start;
      if (range.start < start) rest.push({ start: range.start, end: start });
      if (range.end > end) rest.push({ start: end, end: range.end });
    }
    if (last === first) return;
    this.#ranges.splice(first, last - first, ...rest);
    for (const range of rest) this.#addressCount += range.end - range.start;
  }

  /** Yields the parts of the set within a range, in ascending order. */
  *within(range: AddressRange): Iterable<AddressRange> {
    for (let i = this.#indexFor(range.start); i < this.#ranges.length; i++) {
      const part = this.#ranges[i] as AddressRange;
      const start = Math.max(part.start, range.start);
      const end = Math.min(part.end, range.end);
      if (start >= end) return;
      yield { start, end };
    }
  }

  countWithin(range: AddressRange): number {
    let count = 0;
    for (const { start, end } of this.within(range)) count += end - start;
    return count;
  }

  /** Returns the index of the first range that ends after the address. */
  #indexFor(address: number): number {
    let low = 0;
    let high = this.#ranges.length;
    while (low < high) {
      const middle = (low + high) >> 1;
      if ((this.#ranges[middle] as AddressRange).end <= address) low = middle + 1;
      else high = middle;
    }
    return low;
  }
}
