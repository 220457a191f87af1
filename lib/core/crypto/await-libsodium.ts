/** Importing this module blocks until libsodium's WebAssembly has been compiled. */
import sodium from 'libsodium-wrappers';

await sodium.ready;
