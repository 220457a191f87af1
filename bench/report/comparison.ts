/** Compares the paired results of two builds. */
import { finiteValues, median } from './statistics.ts';
import { alignColumns, formatValue } from './table.ts';

export interface ComparedResult {
  readonly name: string;
  readonly value: number;
  readonly digits: number;
  readonly better: 'more' | 'less';
}

export interface ComparisonRow extends ComparedResult {
  /** The other build's median. `value` is this build's. */
  readonly otherValue: number;
  /** This build's result divided by the other's, for each round in which that is defined. */
  readonly ratios: readonly number[];
  readonly verdict: 'better' | 'REGRESSION' | '';
}

/** A difference counts if it has the same sign in every round, and its median exceeds this. */
const TOLERANCE = 0.1;

/** @param rounds For each round, the results of this build and of the other. */
export function compareBuilds(
  rounds: readonly (readonly [readonly ComparedResult[], readonly ComparedResult[]])[],
): ComparisonRow[] {
  return (rounds[0]?.[0] ?? []).map((first) => {
    const valuesOf = (build: 0 | 1): number[] =>
      rounds.map((round) => round[build].find(({ name }) => name === first.name)?.value ?? NaN);
    const [values, others] = [valuesOf(0), valuesOf(1)];
    const ratios = finiteValues(values.map((value, i) => value / (others[i] as number)));
    const gains = ratios.map((ratio) => (first.better === 'more' ? ratio - 1 : 1 - ratio));
    const gain = ratios.length === rounds.length ? (median(gains) ?? 0) : 0;
    const isClear = Math.abs(gain) > TOLERANCE && gains.every((each) => each * gain > 0);
    const verdict = gain > 0 ? 'better' : 'REGRESSION';
    return {
      ...first,
      value: median(values) ?? NaN,
      otherValue: median(others) ?? NaN,
      ratios,
      verdict: isClear ? verdict : '',
    };
  });
}

export function formatComparison(
  title: string,
  commit: string,
  rows: readonly ComparisonRow[],
): string {
  const cells = rows.map(({ name, value, otherValue, digits, ratios, verdict }) => [
    name,
    formatValue(value, digits),
    formatValue(otherValue, digits),
    formatValue(median(ratios), 2),
    ratios.length === 0
      ? '–'
      : `${Math.min(...ratios).toFixed(2)} to ${Math.max(...ratios).toFixed(2)}`,
    verdict,
  ]);
  return alignColumns([[title, 'this checkout', commit, 'ratio', 'spread', ''], ...cells]);
}
