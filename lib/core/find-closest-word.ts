/** Suggests corrections for mistyped commands and options. */
import { truncateForErrorMessage } from './untrusted-text.ts';

/**
 * Returns the known word that is closest to the typed one, or undefined if no word is similar
 * enough.
 */
export function findClosestWord(typed: string, known: Iterable<string>): string | undefined {
  const word = truncateForErrorMessage(typed);
  const limit = word.length < 3 ? 0 : word.length < 5 ? 1 : 2;
  const swapped = word.length === 2 ? `${word[1]}${word[0]}` : null;
  return [...known]
    .map((candidate) => ({ candidate, changes: editDistance(word, candidate) }))
    .filter(({ candidate, changes }) => changes <= limit || candidate === swapped)
    .sort((a, b) => a.changes - b.changes)[0]?.candidate;
}

/** Returns the edit distance between two strings. Swapping two neighbours is one change. */
function editDistance(from: string, to: string): number {
  let before: number[] = [];
  let row = Array.from({ length: to.length + 1 }, (_, index) => index);
  for (let i = 0; i < from.length; i++) {
    const next = [i + 1];
    for (let j = 0; j < to.length; j++) {
      const replaced = (row[j] as number) + (from[i] === to[j] ? 0 : 1);
      const isSwap = i > 0 && j > 0 && from[i] === to[j - 1] && from[i - 1] === to[j];
      const swapped = isSwap ? (before[j - 1] as number) + 1 : Infinity;
      next.push(Math.min((next[j] as number) + 1, (row[j + 1] as number) + 1, replaced, swapped));
    }
    [before, row] = [row, next];
  }
  return row.at(-1) as number;
}
