/** Suggests corrections for mistyped commands and options. */
import { truncateForErrorMessage } from './untrusted-text.js';

/**
 * Returns the known word that is closest to the typed one, or undefined if no word is similar
 * enough.
 */
export function findClosestWord(typed: string, known: Iterable<string>): string | undefined {
  const word = truncateForErrorMessage(typed);
  const limit = word.length < 3 ? 0 : word.length < 5 ? 1 : 2;
  const near = [...known].map((candidate) => ({
    candidate,
    changes: editDistance(word, candidate),
  }));
  return near.filter(({ changes }) => changes <= limit).sort((a, b) => a.changes - b.changes)[0]
    ?.candidate;
}

/** Returns the Levenshtein distance between two strings. */
function editDistance(from: string, to: string): number {
  let row = Array.from({ length: to.length + 1 }, (_, index) => index);
  for (const [i, letter] of [...from].entries()) {
    const next = [i + 1];
    for (const [j, other] of [...to].entries()) {
      const replaced = (row[j] as number) + (letter === other ? 0 : 1);
      next.push(Math.min((next[j] as number) + 1, (row[j + 1] as number) + 1, replaced));
    }
    row = next;
  }
  return row.at(-1) as number;
}
