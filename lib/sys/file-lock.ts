/** Advisory file locking between processes, using flock(2). */
import { Errno, errno, libc, sysError } from './libc.ts';

const LOCK_EX = 2;
const LOCK_NB = 4;

/**
 * Tries to take an exclusive lock without blocking. Returns false if another process holds it.
 * Closing the descriptor releases the lock.
 * @throws {SysError} If the file system does not support locks.
 */
export function tryLock(fd: number): boolean {
  if (libc.flock(fd, LOCK_EX | LOCK_NB) === 0) return true;
  if (errno() === Errno.EAGAIN) return false;
  throw sysError('flock');
}
