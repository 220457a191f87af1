/** An AEAD wrapper that lets tests inspect the use of keys and nonces. */
import type { AeadFactory } from '../../../lib/core/crypto/datagram-ciphers.ts';

/**
 * Wraps an AEAD factory to record every nonce used and to count the cipher contexts not yet
 * destroyed.
 */
export class RecordingAead implements AeadFactory {
  readonly libraryName = 'recording';
  readonly #inner: AeadFactory;
  /** The key, salt and counter of every seal operation, concatenated in hex. */
  readonly nonces: string[] = [];
  /**
   * The key and salt buffers passed in, kept so that tests can check that the caller wiped them.
   */
  readonly secrets: Uint8Array[] = [];
  alive = 0;

  constructor(inner: AeadFactory) {
    this.#inner = inner;
  }

  makeSealer(key: Uint8Array, salt: Uint8Array, context: Uint8Array) {
    const name = key.toHex() + salt.toHex();
    const sealer = this.#inner.makeSealer(key, salt, context);
    this.#note(key, salt);
    const note = (buffer: Uint8Array, offset: number): void => {
      this.nonces.push(name + buffer.subarray(offset, offset + 8).toHex());
    };
    return {
      seal: (buffer: Uint8Array, offset: number, plaintextBytes: number) => {
        sealer.seal(buffer, offset, plaintextBytes);
        note(buffer, offset);
      },
      sealBatch: (
        buffer: Uint8Array,
        offset: number,
        count: number,
        stride: number,
        ...lengths: [number, number]
      ) => {
        sealer.sealBatch(buffer, offset, count, stride, ...lengths);
        for (let i = 0; i < count; i++) note(buffer, offset + i * stride);
      },
      destroy: () => this.#end(sealer),
    };
  }

  makeOpener(key: Uint8Array, salt: Uint8Array, context: Uint8Array) {
    const opener = this.#inner.makeOpener(key, salt, context);
    this.#note(key, salt);
    return {
      open: (buffer: Uint8Array, offset: number, bytes: number) =>
        opener.open(buffer, offset, bytes),
      openBatch: (...given: Parameters<typeof opener.openBatch>) => opener.openBatch(...given),
      destroy: () => this.#end(opener),
    };
  }

  #note(key: Uint8Array, salt: Uint8Array): void {
    this.secrets.push(key, salt);
    this.alive += 1;
  }

  #end(made: { destroy(): void }): void {
    made.destroy();
    this.alive -= 1;
  }
}
