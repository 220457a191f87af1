/** Finds the command or option that a user has mistyped. */
import { excerpt } from './text.js';

/** @returns which of the known words somebody has probably mistyped; undefined: none is similar. */
export function closestWord(typed: string, known: Iterable<string>): string | undefined {
  const word = excerpt(typed);
  const limit = word.length < 3 ? 0 : word.length < 5 ? 1 : 2;
  const near = [...known].map((one) => ({ one, changes: changesBetween(word, one) }));
  return near.filter(({ changes }) => changes <= limit).sort((a, b) => a.changes - b.changes)[0]
    ?.one;
}

/** Letters to add, remove or replace. */
function changesBetween(from: string, to: string): number {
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
