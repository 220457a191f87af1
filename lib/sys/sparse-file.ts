/**
 * Allocates and frees parts of a sparse file. Touching an unallocated part of a mapped file raises
 * SIGBUS if its file system is full. Source: fallocate(2), mmap(2).
 */
import { statfsSync } from 'node:fs';
import { declareCFunction } from './libc.ts';

const FALLOC_FL_KEEP_SIZE = 1;
const FALLOC_FL_PUNCH_HOLE = 2;

const fallocate = declareCFunction<(fd: number, mode: number, at: number, bytes: number) => number>(
  'int fallocate(int, int, intptr_t, intptr_t)',
);
const posixFallocate = declareCFunction<(fd: number, at: number, bytes: number) => number>(
  'int posix_fallocate(int, intptr_t, intptr_t)',
);

/** Allocates a part, unless that would leave less than `spareBytes` free. Returns whether it did. */
export function reserveFileSpace(
  fd: number,
  offset: number,
  bytes: number,
  spareBytes: number,
): boolean {
  const { blocks, bavail, bsize } = statfsSync(`/proc/self/fd/${fd}`);
  // A file system without a size limit reports no blocks.
  const hasRoom = blocks === 0 || bavail * bsize >= bytes + spareBytes;
  return hasRoom && posixFallocate(fd, offset, bytes) === 0;
}

/** Frees a part, which then reads as zeros. A file system that cannot do so leaves it unchanged. */
export function releaseFileSpace(fd: number, offset: number, bytes: number): void {
  fallocate(fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, offset, bytes);
}
