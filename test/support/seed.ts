/** Keeps randomised tests the same in every gate, and lets `npm run explore` vary them. */

export const SEED_VARIABLE = 'SEED_OFFSET';

/** The number that a randomised test adds to its seeds. It is 0 in the gates. */
export const SEED_OFFSET = Number(process.env[SEED_VARIABLE] ?? 0);
