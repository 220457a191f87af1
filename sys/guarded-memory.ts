/** Buffers that end at a guard page, with which the fuzzer detects overruns by native code. */
import koffi from 'koffi';
import { checkSyscall } from './libc.js';
import { mmap, mprotect, NativeMemory } from './native-memory.js';

const PROT_NONE = 0;
const PROT_READ_WRITE = 3;
const MAP_PRIVATE_ANONYMOUS = 0x22;
/** A multiple of every supported page size, and more than any 16-bit length can skip. */
const GUARD_BYTES = 1 << 17;

/**
 * Maps zero-filled memory whose last byte is followed by inaccessible pages. An access past the end
 * raises SIGSEGV, or fails with EFAULT in a system call. The memory is never unmapped.
 * @throws {SysError} If the memory cannot be mapped.
 */
export function mapGuardedMemory(byteLength: number): NativeMemory {
  const usableBytes = Math.ceil(byteLength / GUARD_BYTES) * GUARD_BYTES;
  const start = mmap(0, usableBytes + GUARD_BYTES, PROT_NONE, MAP_PRIVATE_ANONYMOUS, -1, 0);
  checkSyscall(mprotect(start, usableBytes, PROT_READ_WRITE), 'mprotect');
  return new NativeMemory(byteLength, koffi.view(start + usableBytes - byteLength, byteLength));
}
