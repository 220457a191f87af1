/** Calls libaegis directly, as a reference for the cipher tests. */
import { resolvePackageFile } from '../../../../../lib/core/io/package-file.ts';
import {
  findNativeFunctionAddress,
  NativeCallBatch,
} from '../../../../../lib/sys/crypto/native-call-batch.ts';
import { NativeMemory } from '../../../../../lib/sys/native-memory.ts';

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
  calls.setCallWord(0, 0, open);
  calls.setCallPointer(0, 1, text, 0);
  calls.setCallPointer(0, 2, text, 0);
  calls.setCallWord(0, 3, textBytes);
  calls.setCallPointer(0, 4, text, textBytes);
  calls.setCallWord(0, 5, TAG_BYTES);
  calls.setCallPointer(0, 6, aadAt, 0);
  calls.setCallWord(0, 7, aad.length);
  calls.setCallPointer(0, 8, nonceAt, 0);
  calls.setCallPointer(0, 9, keyAt, 0);
  calls.run(1);
  return calls.result(0) === 0 ? text.bytes.subarray(0, textBytes) : null;
}
