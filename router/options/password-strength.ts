/**
 * Makes a rough, conservative estimate of a password's entropy, without using a dictionary.
 * Consecutive letters are assumed to form a word, and consecutive digits a date or number, so such
 * sequences add little entropy. The passwords that the router generates are rated as strong.
 */

/**
 * The minimum entropy of a strong password, in bits. Weaker passwords can be guessed offline: a
 * rented cluster can make 2^64 guesses in weeks.
 */
const STRONG_BITS = 64;
/**
 * A sequence of at least this many consecutive letters or digits is assumed to be a word or a date,
 * and is credited with only WORD_BITS of entropy per character.
 */
const WORD_LENGTH = 4;
const WORD_BITS = 2;
const LETTER_BITS = 4.7;
const DIGIT_BITS = 3.3;
const SYMBOL_BITS = 5;
/** The entropy, in bits, that is credited for a word separator such as a space or a hyphen. */
const SEPARATOR_BITS = 1;
/**
 * The entropy estimate is capped at this many bits times the number of distinct characters in the
 * password. The cap stops a long password such as `a1a1a1…` from being rated as strong.
 */
const BITS_PER_DISTINCT_CHARACTER = 6;

export function isWeakPassword(password: string): boolean {
  return estimateBits(password) < STRONG_BITS;
}

/** Returns a conservative estimate of the entropy in bits. */
function estimateBits(password: string): number {
  let bits = 0;
  for (const [run] of password.matchAll(/[a-z]+|[A-Z]+|[0-9]+|[^a-zA-Z0-9]/g)) {
    bits += run.length * (run.length < WORD_LENGTH ? bitsPerCharacter(run) : WORD_BITS);
  }
  return Math.min(bits, new Set(password).size * BITS_PER_DISTINCT_CHARACTER);
}

function bitsPerCharacter(run: string): number {
  if (/\d/.test(run)) return DIGIT_BITS;
  if (/[a-zA-Z]/.test(run)) return LETTER_BITS;
  return /[ ._-]/.test(run) ? SEPARATOR_BITS : SYMBOL_BITS;
}
