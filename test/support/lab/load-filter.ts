/**
 * Installs a seccomp filter on all current and future threads of this process.
 * Source: seccomp(2), "The sock_fprog structure".
 */
import { checkSyscall, declareCFunction } from '../../../lib/sys/libc.ts';
import { NativeMemory } from '../../../lib/sys/native-memory.ts';

const SECCOMP_CALL = process.arch === 'arm64' ? 277 : 317;
const SET_MODE_FILTER = 1;
const ALL_THREADS = 1;
const INSTRUCTION_BYTES = 8;

const syscall = declareCFunction<
  (number: number, operation: number, flags: number, program: Uint8Array) => number
>('intptr_t syscall(intptr_t, uintptr_t, uintptr_t, void*)');

/**
 * Installs a compiled BPF filter. The process must have `no_new_privs` set or hold CAP_SYS_ADMIN.
 */
export function loadFilter(code: Uint8Array): void {
  const program = new NativeMemory(16);
  program.setShort(0, code.length / INSTRUCTION_BYTES);
  program.setPointer(8, new NativeMemory(code));
  checkSyscall(
    syscall(SECCOMP_CALL, SET_MODE_FILTER, ALL_THREADS, program.bytes),
    'seccomp',
    'filter',
  );
}
