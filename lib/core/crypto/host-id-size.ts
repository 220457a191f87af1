/** The size of a host ID, in a module of its own so that the CLI need not load libsodium for it. */

export const HOST_ID_BYTES = 16;
