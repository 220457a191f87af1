/** Tunes the C library's allocator, which Node and its native libraries use. Source: mallopt(3). */
import { declareCFunction } from './libc.js';

const M_ARENA_MAX = -8;

/** The mallopt function, or null if the C library is not glibc. */
const mallopt = find();

function find(): ((parameter: number, value: number) => number) | null {
  try {
    return declareCFunction('int mallopt(int, int)');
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
