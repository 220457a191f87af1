/**
 * Formats `--help` output as two wrapped columns, syntax and description, and suggests corrections
 * for mistyped options.
 */
import { truncateForErrorMessage } from './untrusted-text.js';

/** Column at which descriptions start. A wider entry in the first column gets its own line. */
const DESCRIPTION_COLUMN = 26;
const WIDTH = 100;

export function formatHelpTable(
  rows: readonly (readonly [typed: string, meaning: string])[],
): string {
  const indent = ' '.repeat(DESCRIPTION_COLUMN);
  return rows
    .map(([typed, meaning]) => {
      const lines = wrap(meaning, WIDTH - DESCRIPTION_COLUMN);
      const left = `  ${typed}`;
      const head =
        left.length > DESCRIPTION_COLUMN - 2
          ? `${left}\n${indent}`
          : left.padEnd(DESCRIPTION_COLUMN);
      return `${head}${lines.join(`\n${indent}`)}\n`;
    })
    .join('');
}

/** Wraps text to the given width. Words longer than the width are not broken. */
function wrap(text: string, width: number): string[] {
  const lines: string[] = [];
  let line = '';
  for (const word of text.split(' ')) {
    if (line !== '' && line.length + 1 + word.length > width) {
      lines.push(line);
      line = word;
    } else {
      line = line === '' ? word : `${line} ${word}`;
    }
  }
  return [...lines, line];
}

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
