/** Formats the tables of `weave status` and `weave top`. */
import { escapeUnprintable } from '../core/text.js';

/**
 * Aligns the cells in columns and escapes control characters. Returns the title line and one line
 * per row, without newlines. If a row has fewer cells than there are titles, its last cell is a
 * message that may overflow its column.
 */
export function formatTable(
  titles: readonly string[],
  rows: readonly (readonly string[])[],
): string[] {
  const escaped = [titles, ...rows].map((row) => row.map(escapeUnprintable));
  const aligned = escaped.map((row) => (row.length < titles.length ? row.slice(0, -1) : row));
  const widths = titles.map((_, column) =>
    Math.max(...aligned.map((row) => row[column]?.length ?? 0)),
  );
  return escaped.map((row) =>
    row
      .map((text, column) => text.padEnd(widths[column] ?? 0))
      .join('  ')
      .trimEnd(),
  );
}
