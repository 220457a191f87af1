/**
 * Serialises the status report to JSON exactly as Weave Net 2 does:
 * - 64-bit integers are not rounded.
 * - Map keys are sorted.
 * - `<`, `>` and `&` are escaped.
 * - Empty lists are written as `null`. Use `preserveEmptyJsonArrays` to get `[]` instead.
 * Source: spec/weave-net-2/http-api.md 8, test/vectors/data/status-pages.json.
 */
import { toUnicodeEscape } from './untrusted-text.ts';

const listsKeptWhenEmpty = new WeakSet<object>();

/**
 * Marks all arrays within `value` so that `stringifyReportJson` writes them as `[]` when they are
 * empty. By default, it writes an empty array as `null`, as Go does for a nil slice.
 */
export function preserveEmptyJsonArrays<T>(value: T): T {
  if (typeof value !== 'object' || value === null) return value;
  if (Array.isArray(value)) listsKeptWhenEmpty.add(value);
  for (const inner of Object.values(value)) preserveEmptyJsonArrays(inner);
  return value;
}

/**
 * Creates an object that behaves like a Go map: its keys are sorted, and templates may access
 * missing keys.
 */
export function toSortedDictionary<T>(
  entries: Readonly<Record<string, T>>,
): Readonly<Record<string, T>> {
  const map = Object.create(null) as Record<string, T>;
  for (const key of Object.keys(entries).sort()) map[key] = entries[key] as T;
  return map;
}

export function isDictionaryObject(value: object): boolean {
  return Object.getPrototypeOf(value) === null;
}

/** Matches strings that need no escaping. */
const PLAIN = /^[ !#-%'-;=?-[\]-~]*$/;

function quote(text: string): string {
  return JSON.stringify(text).replace(/[<>&\u2028\u2029]/g, toUnicodeEscape);
}

/**
 * Serialises plain data, which may include bigints. Fields that are `undefined` are omitted.
 * @param indent Spaces per nesting level, or 0 for compact single-line output.
 */
export function stringifyReportJson(value: unknown, indent = 0): string {
  return [...splitReportJson(value, indent)].join('');
}

/**
 * Returns the output of `stringifyReportJson` in pieces. Long lists are serialised only as their
 * pieces are requested, so the caller can yield to the event loop in between.
 */
export function splitReportJson(value: unknown, indent: number): Iterable<string> {
  const writer = new ReportWriter(indent);
  writer.write(value, 0);
  return writer.finish();
}

const LIST_ITEMS_PER_PIECE = 32;
/** Number of string fragments to buffer before joining them. */
const MAX_FRAGMENTS = 1024;

/**
 * Builds a JSON string by collecting small fragments in an array and joining them. Building a
 * separate string for each nested value would be too slow, because the status report of a large
 * network is several megabytes long.
 */
class ReportWriter {
  readonly #indent: number;
  readonly #colon: string;
  /**
   * JSON fragments that have not been joined yet. They are joined whenever their number reaches
   * MAX_FRAGMENTS.
   */
  readonly #fragments: string[] = [];
  /** The output so far. Each element yields one or more pieces. */
  readonly #output: Iterable<string>[] = [];

  constructor(indent: number) {
    this.#indent = indent;
    this.#colon = indent === 0 ? ':' : ': ';
  }

  *finish(): Iterable<string> {
    this.#joinFragments();
    for (const pieces of this.#output) yield* pieces;
  }

  write(value: unknown, depth: number): void {
    if (this.#fragments.length >= MAX_FRAGMENTS) this.#joinFragments();
    if (value === null || value === undefined) this.#fragments.push('null');
    else if (typeof value === 'string') this.#writeText(value);
    else if (typeof value !== 'object') this.#fragments.push(String(value));
    else if (Array.isArray(value)) this.#writeList(value, depth);
    else this.#writeObject(value, depth);
  }

  #writeText(text: string): void {
    if (PLAIN.test(text)) this.#fragments.push('"', text, '"');
    else this.#fragments.push(quote(text));
  }

  #writeList(list: readonly unknown[], depth: number): void {
    if (list.length === 0) {
      this.#fragments.push(listsKeptWhenEmpty.has(list) ? '[]' : 'null');
      return;
    }
    this.#fragments.push('[', this.#lineBreak(depth + 1));
    if (list.length <= LIST_ITEMS_PER_PIECE) this.#writeItems(list, 0, depth + 1);
    else {
      this.#joinFragments();
      this.#output.push(this.#splitItems(list, depth + 1));
    }
    this.#fragments.push(this.#lineBreak(depth), ']');
  }

  *#splitItems(list: readonly unknown[], depth: number): Iterable<string> {
    for (let start = 0; start < list.length; start += LIST_ITEMS_PER_PIECE) {
      const writer = new ReportWriter(this.#indent);
      writer.#writeItems(list, start, depth);
      yield* writer.finish();
    }
  }

  #writeItems(list: readonly unknown[], start: number, depth: number): void {
    const separator = `,${this.#lineBreak(depth)}`;
    const end = Math.min(list.length, start + LIST_ITEMS_PER_PIECE);
    for (let index = start; index < end; index++) {
      if (index > 0) this.#fragments.push(separator);
      this.write(list[index], depth);
    }
  }

  #writeObject(value: object, depth: number): void {
    const inner = this.#lineBreak(depth + 1);
    let opening = '{';
    for (const key of Object.keys(value)) {
      const field = (value as Record<string, unknown>)[key];
      if (field === undefined) continue;
      this.#fragments.push(opening, inner);
      this.#writeText(key);
      this.#fragments.push(this.#colon);
      this.write(field, depth + 1);
      opening = ',';
    }
    if (opening === '{') this.#fragments.push('{}');
    else this.#fragments.push(this.#lineBreak(depth), '}');
  }

  #joinFragments(): void {
    this.#output.push([this.#fragments.join('')]);
    this.#fragments.length = 0;
  }

  #lineBreak(depth: number): string {
    return this.#indent === 0 ? '' : `\n${' '.repeat(this.#indent * depth)}`;
  }
}
