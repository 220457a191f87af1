/**
 * JSON whose large numbers survive: JavaScript would round integers above 2^53, which other
 * programs then cannot read as integers any more. They stay texts with a mark in between.
 */
const MARK = '\u0000#';
const STRING_OR_LARGE_NUMBER = /"(?:[^"\\]|\\.)*"|-?\d{16,}(?:\.\d+)?(?:[eE][+-]?\d+)?/g;
const MARKED = /"\\u0000#([^"]*)"/g;

/** @throws {SyntaxError} */
export function parseExactly(text: string): unknown {
  return JSON.parse(
    text.replace(STRING_OR_LARGE_NUMBER, (found) =>
      found.startsWith('"') ? found : JSON.stringify(MARK + found),
    ),
  );
}

/** @param value of `parseExactly`, perhaps changed. */
export const stringifyExactly = (value: unknown): string =>
  JSON.stringify(value).replace(MARKED, '$1');
