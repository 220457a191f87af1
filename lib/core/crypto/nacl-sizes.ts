/**
 * NaCl secretbox sizes. These are separate from nacl.ts so that threads using another crypto
 * library do not have to load libsodium-wrappers, which costs about 5 MB per thread.
 * Source: libsodium documentation.
 */
export const NACL_KEY_BYTES = 32;
export const NONCE_BYTES = 24;
/** Size of the Poly1305 tag that secretbox puts before the ciphertext. */
export const SECRETBOX_OVERHEAD_BYTES = 16;
