/** The table that all lists use. It shows the first rows of a long list, and says so. */

import type { VNode } from 'preact';
import { useState } from 'preact/hooks';
import type { Search } from './search.ts';
import type { NetworkStatus } from './use-network-status.ts';

/** Tables with more rows than this are truncated until the user clicks "Show all". */
const MAX_ROWS = 40;
const FIRST_ROWS = 25;

interface TableProps {
  readonly id: string;
  /** The title of a table that shares its card with others. */
  readonly caption?: string;
  readonly headings?: VNode;
  /** The text to show if there are no rows. */
  readonly emptyText: string;
  readonly maxRows?: number;
  /** The rows. Each needs a key, so that it keeps its focus and text selection when rows move. */
  readonly children: readonly VNode[];
}

export function Table(props: TableProps) {
  const { id, caption, headings, emptyText, maxRows = MAX_ROWS, children: rows } = props;
  const [isExpanded, setExpanded] = useState(false);
  const isLong = rows.length > maxRows;
  return (
    <>
      <table>
        {caption && <caption>{caption}</caption>}
        {headings && rows.length > 0 && <thead>{headings}</thead>}
        <tbody id={id}>
          {isLong && !isExpanded ? rows.slice(0, Math.min(maxRows, FIRST_ROWS)) : rows}
          {rows.length === 0 && (
            <tr>
              <td class="note">{emptyText}</td>
            </tr>
          )}
        </tbody>
      </table>
      {/* The button stays, so that it keeps the focus. */}
      {isLong && (
        <button type="button" class="more note" onClick={() => setExpanded(!isExpanded)}>
          {isExpanded ? 'Show fewer' : `Show all ${rows.length}`}
        </button>
      )}
    </>
  );
}

/** Returns a row of column headings. The last column is right-aligned if `number` names it. */
export const headingRow = (texts: readonly string[], number?: string) => (
  <tr>
    {texts.map((text) => (
      <th key={text}>{text}</th>
    ))}
    {number && <th class="number">{number}</th>}
  </tr>
);

export interface TableCardProps {
  readonly network: NetworkStatus;
  readonly search: Search;
}
