/** Calls libaegis directly, as a reference for the cipher tests. */
import { resolvePackageFile } from '../../../../core/io/package-file.js';
import {
  findNativeFunctionAddress,
  NativeCallBatch,
} from '../../../../sys/crypto/native-call-batch.js';
import { NativeMemory } from '../../../../sys/native-memory.js';

const TAG_BYTES = 16;

/** Decrypts `sealed` (ciphertext ‖ tag). Returns the plaintext, or null if authentication fails. */
export function openAegis(
  key: Uint8Array,
  nonce: Uint8Array,
  aad: Uint8Array,
  sealed: Uint8Array,
): Uint8Array | null {
  const library = resolvePackageFile(import.meta.url, `dist/aegis/${process.arch}.so`);
  const open = findNativeFunctionAddress('aegis256_decrypt_detached', library);
  const [keyAt, nonceAt, aadAt, text] = [key, nonce, aad, sealed].map((bytes) => {
    const memory = new NativeMemory(bytes.length + 1);
    memory.bytes.set(bytes);
    return memory;
  }) as [NativeMemory, NativeMemory, NativeMemory, NativeMemory];
  const textBytes = sealed.length - TAG_BYTES;
  const calls = new NativeCallBatch();
  [
    ...[open, text.address, text.address, textBytes, text.address + textBytes, TAG_BYTES],
    ...[aadAt.address, aad.length, nonceAt.address, keyAt.address],
  ].forEach((value, word) => {
    calls.setCallWord(0, word, value);
  });
  calls.run(1);
  return calls.result(0) === 0 ? text.bytes.subarray(0, textBytes) : null;
}
