/**
 * Makes untrusted text safe to store and print by limiting its length and escaping control
 * characters.
 */

/**
 * Truncates a string to `maxLength` UTF-16 code units. The result is a copy, because a plain
 * `slice` would keep the whole original string in memory.
 */
export function truncateText(text: string, maxLength: number): string {
  if (text.length <= maxLength) return text;
  // Avoid Buffer here, because the dashboard also runs this code in the browser.
  return text.slice(0, maxLength).split('').join('');
}

/** Maximum number of characters of untrusted text to quote in an error message. */
const MAX_EXCERPT_LENGTH = 100;

/** Truncates untrusted text for quoting in an error message. */
export function truncateForErrorMessage(text: string): string {
  return truncateText(text, MAX_EXCERPT_LENGTH);
}

/**
 * Matches C0 and C1 control characters, line separators and bidirectional marks. An attacker could
 * use these to forge log lines or control a terminal.
 */
const UNPRINTABLE = /[\p{Cc}\u2028\u2029\p{Bidi_Control}]/gu;

const PLAIN = /^[ -~]*$/;

/** Replaces unprintable characters with escape sequences such as `\u001b`. */
export function escapeUnprintable(text: string): string {
  // Fast path for plain ASCII. Large reports contain millions of such strings.
  if (PLAIN.test(text)) return text;
  return text.replace(
    UNPRINTABLE,
    (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, '0')}`,
  );
}

/** Escapes unprintable characters in multi-line output, but keeps its newlines and tabs. */
export const escapeTerminalOutput = (text: string): string =>
  text.replace(UNPRINTABLE, (character) =>
    character === '\n' || character === '\t' ? character : escapeUnprintable(character),
  );

/** Returns a predicate that tests whether `parse` accepts a string without throwing. */
export function createValidatorFromParser(
  parse: (text: string) => unknown,
): (text: string) => boolean {
  return (text) => {
    try {
      parse(text);
      return true;
    } catch {
      return false;
    }
  };
}

/** Joins up to `limit` distinct labels with commas, and appends "and N more" for the rest. */
export function joinLabels(labels: readonly string[], limit: number): string {
  const distinct = [...new Set(labels)];
  const shown = distinct.slice(0, limit).join(', ');
  return distinct.length > limit ? `${shown} and ${distinct.length - limit} more` : shown;
}
