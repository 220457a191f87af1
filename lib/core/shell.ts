/** Builds the shell commands that messages suggest. Source: POSIX, Shell Command Language, 2.2. */
import { escapeUnprintable } from './untrusted-text.ts';

const SPECIAL = /[^\w.:/@%+=,-]/gu;
/** Matches the values that are easier to read in quotes, such as `"[::1]:80"`. */
const QUOTABLE = /^[\w.:/@%+=, *[\]-]*$/;

/**
 * Single quotes are never used, because messages put whole commands in them. Anything that could
 * run a command is escaped by a backslash instead, which also holds if only a part is pasted.
 */
function quote(word: string): string {
  const escaped = escapeUnprintable(word).replace(SPECIAL, '\\$&');
  return word !== '' && (escaped === word || !QUOTABLE.test(word)) ? escaped : `"${word}"`;
}

/**
 * A template tag that quotes each value as one shell word, and an array as one word per element.
 * `test/structure.test.ts` requires it for every command that contains a value.
 *
 * Control characters become visible escapes, so a command with such a value is harmless, but fails.
 * Quoting does not stop a leading hyphen from making an option; the value's grammar must do that.
 */
export const sh = (
  parts: TemplateStringsArray,
  ...values: (string | number | readonly string[] | null | undefined)[]
): string =>
  String.raw(
    { raw: parts },
    ...values.map((value) => [value].flat().map(String).map(quote).join(' ')),
  );
