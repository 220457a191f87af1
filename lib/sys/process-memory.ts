/**
 * Tunes the C library's allocator, which Node and its native libraries use, and keeps this
 * process's memory out of core dumps. Sources: mallopt(3), malloc_trim(3), core(5), prctl(2).
 */
import { checkSyscall, declareCFunction } from './libc.js';

const M_ARENA_MAX = -8;

const mallopt = findGlibcFunction('int mallopt(int, int)');
const mallocTrim = findGlibcFunction('int malloc_trim(size_t)');

/** Declares a function that only glibc provides. Returns null with other C libraries. */
function findGlibcFunction(prototype: string): ((...args: number[]) => number) | null {
  try {
    return declareCFunction(prototype);
  } catch {
    return null;
  }
}

/**
 * Limits the number of malloc arenas. By default, each thread gets its own arena, which retains
 * freed memory. Call this before starting threads. It has no effect with musl.
 */
export function limitMallocArenas(count: number): void {
  mallopt?.(M_ARENA_MAX, count);
}

/**
 * Returns all free pages to the kernel. `free` releases only those at the end of an arena. This
 * function has no effect with musl.
 */
export function releaseFreeMallocPages(): void {
  mallocTrim?.(0);
}

const PR_SET_DUMPABLE = 4;
const RLIMIT_CORE = 4;

const prctl = declareCFunction<(option: number, ...args: number[]) => number>(
  'int prctl(int, uintptr_t, uintptr_t, uintptr_t, uintptr_t)',
);
const setrlimit = declareCFunction<(resource: number, limits: BigUint64Array) => number>(
  'int setrlimit(int, const void*)',
);

/**
 * Disables core dumps. The size limit, which child processes inherit, is not enough, because the
 * kernel does not enforce it when `kernel.core_pattern` pipes dumps to a program. The process is
 * therefore also marked as not dumpable. Other processes then need CAP_SYS_PTRACE to inspect it.
 * @throws {SysError} If the kernel refuses either setting.
 */
export function disableCoreDumps(): void {
  checkSyscall(setrlimit(RLIMIT_CORE, BigUint64Array.of(0n, 0n)), 'setrlimit', 'RLIMIT_CORE');
  checkSyscall(prctl(PR_SET_DUMPABLE, 0, 0, 0, 0), 'prctl', 'PR_SET_DUMPABLE');
}
