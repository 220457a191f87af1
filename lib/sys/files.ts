/** File operations that Node lacks: flock(2), in-memory files, and reopening standard error. */

import { closeSync, fstatSync, openSync, readlinkSync, writeSync } from 'node:fs';
import { errorText } from '../core/errors.js';
import type { Logger } from '../core/log.js';
import { checkSyscall, declareCFunction, Errno, errno, libc, sysError } from './libc.js';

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

// Creates in-memory files as input for child processes. Before version 1.0.2, `nft` opens its
// standard input by path. That fails for the socket that Node normally gives a child as standard
// input. Source: memfd_create(2).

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
    for (let at = 0; at < bytes.length; ) at += writeSync(fd, bytes, at, bytes.length - at, at);
  } catch (error) {
    closeSync(fd);
    throw error;
  }
  return fd;
}

// Reopens the daemon's log file after `logrotate` has renamed it. The path does not have to be
// configured, because the file is the daemon's standard error and its name is available in /proc.
// Source: proc(5), dup(2).

const STDOUT = 1;
const STDERR = 2;

export class LogFile {
  /** The log file's path, or null if standard error is not a regular file. */
  readonly #path: string | null;
  /** The descriptors that refer to the log file: standard error, and possibly standard output. */
  readonly #descriptors: readonly number[];

  private constructor(path: string | null, descriptors: readonly number[]) {
    this.#path = path;
    this.#descriptors = descriptors;
  }

  /** Identifies this process's log file. Call this at startup, before the file can be rotated. */
  static ofThisProcess(): LogFile {
    try {
      const file = fstatSync(STDERR);
      if (!file.isFile()) return new LogFile(null, []);
      const output = fstatSync(STDOUT);
      const isShared = output.dev === file.dev && output.ino === file.ino;
      const path = readlinkSync(`/proc/self/fd/${STDERR}`);
      return new LogFile(path, isShared ? [STDOUT, STDERR] : [STDERR]);
    } catch {
      // A descriptor is closed, or /proc is not mounted.
      return new LogFile(null, []);
    }
  }

  /**
   * Reopens the log file by path. On failure, the error is logged to the old file, which stays in
   * use.
   */
  reopen(log: Logger): void {
    if (this.#path === null) return;
    try {
      const fd = openSync(this.#path, 'a', 0o600);
      try {
        for (const descriptor of this.#descriptors) checkSyscall(libc.dup2(fd, descriptor), 'dup2');
      } finally {
        closeSync(fd);
      }
      log.info('log file reopened', { file: this.#path });
    } catch (error) {
      const fields = { file: this.#path, error: errorText(error) };
      log.error('failed to reopen log file; continuing with the old one', fields);
    }
  }
}
