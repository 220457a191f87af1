/**
 * Parses and serialises JSON without rounding large numbers. JavaScript rounds integers above 2^53,
 * and Docker may then reject them. Large numbers are therefore held as strings with a marker prefix
 * until they are serialised.
 */
const MARK = '\u0000#';
const STRING_OR_LARGE_NUMBER = /"(?:[^"\\]|\\.)*"|-?\d{16,}(?:\.\d+)?(?:[eE][+-]?\d+)?/g;
const MARKED = /"\\u0000#([^"]*)"/g;

/**
 * Parses JSON without losing precision. Each number with 16 or more digits becomes a string with a
 * special prefix, which `stringifyLosslessJson` converts back to a number.
 * @throws {SyntaxError} If the text is not valid JSON.
 */
export function parseLosslessJson(text: string): unknown {
  return JSON.parse(
    text.replace(STRING_OR_LARGE_NUMBER, (found) =>
      found.startsWith('"') ? found : JSON.stringify(MARK + found),
    ),
  );
}

/** Serialises a value from `parseLosslessJson`, turning marked strings back into numbers. */
export const stringifyLosslessJson = (value: unknown): string =>
  JSON.stringify(value).replace(MARKED, '$1');
