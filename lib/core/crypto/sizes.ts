/**
 * The sizes of NaCl secretboxes and host IDs. They are in a module of their own so that the CLI and
 * the data plane need not load libsodium-wrappers, which costs about 5 MB per thread.
 * Source: libsodium documentation.
 */

export const NACL_KEY_BYTES = 32;
export const NONCE_BYTES = 24;
/** Size of the Poly1305 tag that secretbox puts before the ciphertext. */
export const SECRETBOX_OVERHEAD_BYTES = 16;

export const HOST_ID_BYTES = 16;
