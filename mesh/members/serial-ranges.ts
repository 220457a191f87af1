/**
 * Represents a set of certificate serials as ranges. An admin numbers its ephemeral certificates
 * consecutively, so the serials of any number of expired hosts need only one range per series, plus
 * one for each host in between that is still a member.
 */

/** The serial of an ephemeral certificate. */
export interface CertificateSerial {
  /**
   * Eight random bytes, in hex. An admin starts a new series whenever its router starts, so that it
   * cannot use a serial twice even if it has been restored from a backup.
   */
  readonly series: string;
  readonly number: number;
}

/** The serials of one series from `first` to `last`, inclusive. */
export interface SerialRange {
  readonly series: string;
  readonly first: number;
  readonly last: number;
}

export const toSerialRange = ({ series, number }: CertificateSerial): SerialRange => ({
  series,
  first: number,
  last: number,
});

const compareStarts = (a: SerialRange, b: SerialRange): number =>
  a.series === b.series ? a.first - b.first : a.series < b.series ? -1 : 1;

/** An immutable set of serials. */
export class SerialRanges {
  /** The ranges in ascending order. No two of them overlap or are adjacent. */
  readonly ranges: readonly SerialRange[];

  constructor(ranges: readonly SerialRange[] = []) {
    const merged: SerialRange[] = [];
    for (const { series, first, last } of ranges.toSorted(compareStarts)) {
      const previous = merged.at(-1);
      if (previous?.series !== series || first > previous.last + 1) {
        merged.push({ series, first, last });
      } else if (last > previous.last) merged[merged.length - 1] = { ...previous, last };
    }
    this.ranges = merged;
  }

  has(serial: CertificateSerial | undefined): boolean {
    return serial !== undefined && this.#hasRange(toSerialRange(serial));
  }

  covers(other: SerialRanges): boolean {
    return other.ranges.every((range) => this.#hasRange(range));
  }

  #hasRange(range: SerialRange): boolean {
    let low = 0;
    let high = this.ranges.length;
    while (low < high) {
      const middle = (low + high) >>> 1;
      if (compareStarts(this.ranges[middle] as SerialRange, range) <= 0) low = middle + 1;
      else high = middle;
    }
    const candidate = this.ranges[low - 1];
    return candidate?.series === range.series && range.last <= candidate.last;
  }
}
