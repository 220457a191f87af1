/** Formats the tables of `weave status` and `weave top`. */
import { escapeUnprintable } from '../lib/core/untrusted-text.ts';

/**
 * Formats a table with aligned columns, and escapes control characters in the cells. Returns the
 * header line followed by one line per row. A row may have fewer cells than the header. Its last
 * cell then spans the remaining columns.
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
