/**
 * In-place NaCl secretbox using the fastest available libsodium. It prefers sodium-native to
 * WebAssembly. Their output is identical, and they take 2.3 and 5 µs for 1,400 bytes on x86-64.
 */
import type { Secretbox } from '../../core/crypto/datagram-ciphers.ts';
import { SECRETBOX_OVERHEAD_BYTES } from '../../core/crypto/sizes.ts';

const TAG = SECRETBOX_OVERHEAD_BYTES;

/** Returns the fastest available backend. The WebAssembly fallback is always available. */
export async function loadSecretbox(): Promise<Secretbox> {
  return (await loadSodiumNativeSecretbox()) ?? (await loadWasmSecretbox());
}

/** Loads sodium-native, or returns null if it has no build for this platform. */
export async function loadSodiumNativeSecretbox(): Promise<Secretbox | null> {
  try {
    const { default: sodium } = await import('sodium-native');
    const asBuffer = (bytes: Uint8Array, from: number, to: number): Buffer =>
      bytes.subarray(from, to) as Buffer;
    return {
      libraryName: 'sodium-native',
      seal(buffer, offset, plaintextBytes, nonce, key) {
        const text = asBuffer(buffer, offset + TAG, offset + TAG + plaintextBytes);
        const tag = asBuffer(buffer, offset, offset + TAG);
        sodium.crypto_secretbox_detached(text, tag, text, nonce as Buffer, key as Buffer);
      },
      open(buffer, offset, boxBytes, nonce, key) {
        if (boxBytes < TAG) return false;
        const text = asBuffer(buffer, offset + TAG, offset + boxBytes);
        const tag = asBuffer(buffer, offset, offset + TAG);
        return sodium.crypto_secretbox_open_detached(
          text,
          text,
          tag,
          nonce as Buffer,
          key as Buffer,
        );
      },
    };
  } catch {
    return null;
  }
}

/**
 * Loads the WebAssembly backend, which works everywhere. It is imported on demand because it
 * allocates its memory immediately.
 */
export async function loadWasmSecretbox(): Promise<Secretbox> {
  const { default: sodium } = await import('libsodium-wrappers');
  await sodium.ready;
  return {
    libraryName: 'libsodium-wrappers',
    seal(buffer, offset, plaintextBytes, nonce, key) {
      const text = buffer.subarray(offset + TAG, offset + TAG + plaintextBytes);
      buffer.set(sodium.crypto_secretbox_easy(text, nonce, key), offset);
    },
    open(buffer, offset, boxBytes, nonce, key) {
      const box = buffer.subarray(offset, offset + boxBytes);
      try {
        buffer.set(sodium.crypto_secretbox_open_easy(box, nonce, key), offset + TAG);
        return true;
      } catch {
        return false;
      }
    },
  };
}
