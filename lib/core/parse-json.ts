/** Parses JSON from sources that may be malformed. */

/** Parses JSON, or returns null if the text is not valid JSON. */
export function parseJsonOrNull(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return null;
  }
}
