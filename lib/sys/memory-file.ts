/**
 * Creates in-memory files, mostly as input for child processes. Before version 1.0.2, `nft` opens its
 * standard input by path. That fails for the socket that Node normally gives a child as standard
 * input. Source: memfd_create(2).
 */
import { closeSync, writeSync } from 'node:fs';
import { checkSyscall, declareCFunction, Errno, errno } from './libc.ts';

const MFD_CLOEXEC = 1;
/**
 * A memfd_create flag that makes the file non-executable. Linux 6.3 and later can be configured to
 * require this flag, while older kernels reject it.
 */
const MFD_NOEXEC_SEAL = 8;

const memfdCreate = declareCFunction<(name: string, flags: number) => number>(
  'int memfd_create(const char*, uint)',
);

/**
 * Creates an in-memory file with the given content, positioned at the start. Returns its
 * descriptor, which the caller must close.
 */
export function openMemoryFile(text: string): number {
  let fd = memfdCreate('weave', MFD_CLOEXEC | MFD_NOEXEC_SEAL);
  if (fd < 0 && errno() === Errno.EINVAL) fd = memfdCreate('weave', MFD_CLOEXEC);
  checkSyscall(fd, 'memfd_create');
  const bytes = Buffer.from(text);
  try {
    for (let at = 0; at < bytes.length;) at += writeSync(fd, bytes, at, bytes.length - at, at);
  } catch (error) {
    closeSync(fd);
    throw error;
  }
  return fd;
}
