/** Computes medians and percentiles. An empty sample gives null, never NaN. */

/** Returns the median. For an even count, this is the lower of the two middle values. */
export function median(values: readonly number[]): number | null {
  return percentile(values, 50);
}

/** Returns the nearest-rank percentile for `percent` between 0 and 100. */
export function percentile(values: readonly number[], percent: number): number | null {
  if (values.length === 0) return null;
  const sorted = [...values].sort((a, b) => a - b);
  const rank = Math.ceil((percent / 100) * sorted.length);
  return sorted[Math.max(0, rank - 1)] as number;
}

/** Returns the finite values, dropping nulls and NaNs. */
export function finiteValues(values: readonly (number | null)[]): number[] {
  return values.filter((value): value is number => value !== null && Number.isFinite(value));
}
