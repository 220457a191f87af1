/**
 * Reopens the daemon's log file after `logrotate` has renamed it. The path does not have to be
 * configured, because the file is the daemon's standard error and its name is available in /proc.
 * Source: proc(5), dup(2).
 */
import { closeSync, fstatSync, openSync, readlinkSync } from 'node:fs';
import { errorText } from '../core/errors.ts';
import type { Logger } from '../core/log.ts';
import { checkSyscall, libc } from './libc.ts';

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
      using stack = new DisposableStack();
      const fd = stack.adopt(openSync(this.#path, 'a', 0o600), closeSync);
      for (const descriptor of this.#descriptors) checkSyscall(libc.dup2(fd, descriptor), 'dup2');
      log.info('log file reopened', { file: this.#path });
    } catch (error) {
      const fields = { file: this.#path, error: errorText(error) };
      log.error('failed to reopen log file; continuing with the old one', fields);
    }
  }
}
