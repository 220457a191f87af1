/**
 * Tunes the C library's allocator, which Node and its native libraries use.
 * Source: mallopt(3), malloc_trim(3).
 */
import { declareCFunction } from './libc.ts';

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
