/**
 * The grammars for strings that come from peers and workloads. Decoders apply them, so the rest of
 * the program can put such a string in a message, a suggested command or a file without quoting it.
 *
 * A string that has its own syntax, such as an address or a DNS name, goes through its parser
 * instead. A peer never sends a sentence: it sends a code, and the receiver chooses the words.
 *
 * Characters outside a grammar are percent-encoded (RFC 3986 2.1) rather than rejected, because
 * Weave Net 2 allows any text, and because the sender may only be relaying it. The encoding leaves
 * `%` alone, so a string is the same after any number of hops.
 */
import { truncateText } from './truncate-and-escape.js';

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
