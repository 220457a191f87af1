/**
 * In-place NaCl secretbox using the fastest available libsodium. In order of preference, the
 * backends are the system library, sodium-native and WebAssembly. Their output is identical, and
 * they take 1.5, 2.3 and 5 µs respectively for 1,400 bytes on x86-64.
 */
import koffi from 'koffi';
import type { Secretbox } from '../../core/crypto/datagram-ciphers.js';
import {
  NACL_KEY_BYTES,
  NONCE_BYTES,
  SECRETBOX_OVERHEAD_BYTES,
} from '../../core/crypto/nacl-sizes.js';
import { NativeMemoryCache } from '../native-memory.js';
import { findNativeFunctionAddress, NativeCallBatch } from './native-call-batch.js';

/** Sonames of libsodium 1.0.18 and later. */
export const LIBSODIUM_SONAMES = ['libsodium.so.23', 'libsodium.so.26'];
const TAG = SECRETBOX_OVERHEAD_BYTES;

/** Returns the fastest available backend. The WebAssembly fallback is always available. */
export async function loadSecretbox(): Promise<Secretbox> {
  return (
    loadSystemSecretbox() ?? (await loadSodiumNativeSecretbox()) ?? (await loadWasmSecretbox())
  );
}

/** Loads the system's libsodium, or returns null if no supported version is installed. */
export function loadSystemSecretbox(): Secretbox | null {
  for (const soname of LIBSODIUM_SONAMES) {
    try {
      // sodium_init selects the implementations for this CPU. It returns 1 if it has already been
      // called.
      if (koffi.load(soname).func('int sodium_init()')() < 0) continue;
      const seal = bindDetached(soname, 'crypto_secretbox_detached', 2, 3);
      const open = bindDetached(soname, 'crypto_secretbox_open_detached', 3, 2);
      return {
        libraryName: soname,
        seal: (buffer, offset, plaintextBytes, nonce, key) =>
          seal(buffer, offset, plaintextBytes + TAG, nonce, key),
        open: (buffer, offset, boxBytes, nonce, key) =>
          boxBytes >= TAG && open(buffer, offset, boxBytes, nonce, key),
      };
    } catch {
      // This soname is not installed, so try the next one.
    }
  }
  return null;
}

/**
 * Binds one of these libsodium functions, to work in place on a box:
 *
 *   int crypto_secretbox_detached(out, tag, in, bytes, nonce, key)
 *   int crypto_secretbox_open_detached(out, in, tag, bytes, nonce, key)
 *
 * @param tagAt The position of the argument `tag`, counted from 1.
 * @param textAt The position of the argument `in`.
 */
function bindDetached(
  soname: string,
  name: string,
  tagAt: number,
  textAt: number,
): Secretbox['open'] {
  const calls = new NativeCallBatch();
  calls.setCallWord(0, 0, findNativeFunctionAddress(name, soname));
  const buffers = new NativeMemoryCache();
  const nonces = new NativeMemoryCache();
  const keys = new NativeMemoryCache();
  return (buffer, offset, boxBytes, nonce, key) => {
    checkBounds(buffer, offset, boxBytes, nonce, key);
    const memory = buffers.wrap(buffer);
    calls.setCallPointer(0, 1, memory, offset + TAG);
    calls.setCallPointer(0, tagAt, memory, offset);
    calls.setCallPointer(0, textAt, memory, offset + TAG);
    calls.setCallWord(0, 4, boxBytes - TAG);
    calls.setCallPointer(0, 5, nonces.wrap(nonce), 0);
    calls.setCallPointer(0, 6, keys.wrap(key), 0);
    calls.run(1);
    return calls.result(0) === 0;
  };
}

/**
 * Validates the offset and lengths. Native calls take raw addresses, so a wrong length would
 * corrupt memory.
 */
function checkBounds(
  buffer: Uint8Array,
  offset: number,
  bytes: number,
  nonce: Uint8Array,
  key: Uint8Array,
): void {
  const inside = offset >= 0 && bytes >= TAG && offset + bytes <= buffer.length;
  if (!inside || nonce.length !== NONCE_BYTES || key.length !== NACL_KEY_BYTES) {
    throw new RangeError('invalid buffer offset or length for NaCl secretbox');
  }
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
