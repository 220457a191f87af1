/** Makes untrusted text safe to keep and print: limits its length, escapes control characters. */

/**
 * The first `maxLength` UTF-16 units. A shortened text is a copy, because the result of `slice`
 * alone refers to the original text and keeps all of it in memory.
 */
export function clip(text: string, maxLength: number): string {
  if (text.length <= maxLength) return text;
  // The status page uses this, too, and browsers have no Buffer.
  return text.slice(0, maxLength).split('').join('');
}

/** Characters of untrusted text that an error message quotes. */
const MAX_EXCERPT_LENGTH = 100;

/** The beginning of untrusted text, for an error message. */
export function excerpt(text: string): string {
  return clip(text, MAX_EXCERPT_LENGTH);
}

/**
 * C0 and C1 control characters (escape and newline among them), line separators, and marks that
 * change the direction of writing: with these a name could forge log lines or control a terminal.
 */
const UNPRINTABLE = /[\p{Cc}\u2028\u2029\u200e\u200f\u202a-\u202e\u2066-\u2069]/gu;

const PLAIN = /^[ -~]*$/;

/** The same text with such characters escaped, e.g. `\u001b`. */
export function printable(text: string): string {
  // Nearly all texts are plain, and large reports have millions of them.
  if (PLAIN.test(text)) return text;
  return text.replace(
    UNPRINTABLE,
    (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, '0')}`,
  );
}

/** Makes a predicate for schemas: true if `parse` accepts the text without throwing. */
export function canParse(parse: (text: string) => unknown): (text: string) => boolean {
  return (text) => {
    try {
      parse(text);
      return true;
    } catch {
      return false;
    }
  };
}
