/**
 * The grammars for strings that come from peers and workloads. Decoders apply them, so the rest of
 * the program can put such a string in a message or a file without escaping it.
 *
 * A string that has its own syntax, such as an address or a DNS name, goes through its parser
 * instead. A peer never sends a sentence: it sends a code, and the receiver chooses the words.
 *
 * Characters outside a grammar are percent-encoded (RFC 3986 2.1) rather than rejected, because
 * Weave Net 2 allows any text, and because the sender may only be relaying it. The encoding leaves
 * `%` alone, so a string is the same after any number of hops.
 */

/** Maximum nickname length. This is the length of the longest Kubernetes node name. */
const MAX_NICKNAME_LENGTH = 253;
const DEFAULT_WORD_LENGTH = 100;

// Both grammars exclude a leading hyphen, which would make a command's argument an option.
const OUTSIDE_WORD = /^-|[^\w.:/@+%-]/gu;
const OUTSIDE_NICKNAME = /^-|[^\w.%-]/gu;

/**
 * Returns `text` as one word of ASCII letters, digits and `_.:/@+%-`. Such a word has no special
 * meaning to a terminal or a shell, and cannot be read as a sentence.
 */
export const toSafeWord = (text: string, maxLength = DEFAULT_WORD_LENGTH): string =>
  percentEncode(text, OUTSIDE_WORD, maxLength);

/** Returns whether `toSafeWord` would leave `text` unchanged. */
export const isSafeWord = (text: string, maxLength = DEFAULT_WORD_LENGTH): boolean =>
  toSafeWord(text, maxLength) === text;

/**
 * Returns `text` as a nickname of ASCII letters, digits and `_.%-`. Without colons and slashes, a
 * nickname cannot imitate a peer name or a URL.
 */
export const toSafeNickname = (text: string): string =>
  percentEncode(text, OUTSIDE_NICKNAME, MAX_NICKNAME_LENGTH);

/**
 * Parses a reason code that a peer has sent. A later version may add codes, so any text that is not
 * a key of `reasons` becomes `unknown`.
 */
export const parseReasonCode = <Reasons extends { readonly unknown: unknown }>(
  reasons: Reasons,
  text: string,
): keyof Reasons => (Object.hasOwn(reasons, text) ? (text as keyof Reasons) : 'unknown');

const utf8 = new TextEncoder();
const ESCAPES = Array.from(
  { length: 256 },
  (_, byte) => `%${byte.toString(16).toUpperCase().padStart(2, '0')}`,
);

function percentEncode(text: string, outside: RegExp, maxLength: number): string {
  const head = truncateText(text, maxLength);
  if (head.search(outside) < 0) return head;
  // Each character of this string stands for one UTF-8 byte.
  const bytes = String.fromCharCode(...utf8.encode(head).subarray(0, maxLength));
  const encoded = bytes.replace(outside, (byte) => ESCAPES[byte.charCodeAt(0)] as string);
  return truncateText(encoded, maxLength);
}

// Makes untrusted text safe to store and print by limiting its length and escaping control
// characters.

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
  return text.replace(UNPRINTABLE, toUnicodeEscape);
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
  return (text) => parseOrNull(parse, text) !== null;
}

/** Joins up to `limit` distinct labels with commas, and appends "and N more" for the rest. */
export function joinLabels(labels: readonly string[], limit: number): string {
  const distinct = [...new Set(labels)];
  const shown = distinct.slice(0, limit).join(', ');
  return distinct.length > limit ? `${shown} and ${distinct.length - limit} more` : shown;
}

/** Returns whether parsed JSON has more levels than `depth`. Recursive code could overflow on it. */
export const isNestedDeeperThan = (value: unknown, depth: number): boolean =>
  value instanceof Object &&
  (depth === 0 || Object.values(value).some((item) => isNestedDeeperThan(item, depth - 1)));

/** Parses JSON, or returns null if the text is not valid JSON. */
export function parseJsonOrNull(text: string): unknown {
  return parseOrNull(JSON.parse, text);
}

/** Returns the result of `parse`, or null if it throws. */
export function parseOrNull<T>(parse: (text: string) => T, text: string): T | null {
  try {
    return parse(text);
  } catch {
    return null;
  }
}

/** Formats a UTF-16 code unit as a JSON escape sequence. */
export const toUnicodeEscape = (character: string): string =>
  `\\u${character.charCodeAt(0).toString(16).padStart(4, '0')}`;
