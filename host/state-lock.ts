/**
 * Ensures that only one router at a time uses the stored state and the host's network. The lock
 * file is in the state directory, so it also works between containers that share that directory.
 * The kernel releases the lock when the process exits. The file is always empty.
 */

import { closeSync, constants, existsSync, mkdirSync, openSync } from 'node:fs';
import { dirname } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { StateFileName } from '../lib/api/host-resource-names.ts';
import type { Clock } from '../lib/core/clock.ts';
import { errorCode, errorText, WeaveError } from '../lib/core/errors.ts';
import { tryLock } from '../lib/sys/file-lock.ts';

/**
 * The interval between attempts to acquire the lock. It is short because the overlay is down while
 * a new router waits for the lock during an upgrade.
 */
const POLL_MS = 10;

const UNWRITABLE_CODES: ReadonlySet<string> = new Set(['EROFS', 'ENOSPC', 'EDQUOT']);

const nearestExistingDirectory = (path: string): string =>
  existsSync(path) ? path : nearestExistingDirectory(dirname(path));

export class StateLock {
  readonly path: string;
  readonly #clock: Clock;
  #fd: number | null = null;

  /**
   * Creates the lock without acquiring it.
   * @param options.dbPrefix The value of `--db-prefix`. The lock file's path is this prefix
   *   followed by `lock`.
   */
  constructor(options: { readonly dbPrefix: string }, deps: { readonly clock: Clock }) {
    this.path = `${options.dbPrefix}${StateFileName.lock}`;
    this.#clock = deps.clock;
  }

  /**
   * Tries to take the lock, and returns whether this process now holds it.
   * @throws {WeaveError} `state-unwritable` if the lock file cannot be opened.
   */
  tryAcquire(): boolean {
    if (this.#fd !== null) return true;
    let fd: number | null = null;
    try {
      fd = this.#open();
      if (tryLock(fd)) this.#fd = fd;
      else closeSync(fd);
    } catch (error) {
      if (fd !== null) closeSync(fd);
      throw new WeaveError('state-unwritable', `${this.path}: ${errorText(error)}`);
    }
    return this.#fd !== null;
  }

  /** Returns whether the lock is available, which means that no router is running. */
  isFree(): boolean {
    try {
      return this.tryAcquire();
    } catch {
      return false;
    } finally {
      this.release();
    }
  }

  /**
   * Opens the file to lock. If the lock file cannot be created because the disk is full or
   * read-only, this opens the nearest existing directory, which can be locked instead.
   */
  #open(): number {
    const directory = dirname(this.path);
    try {
      mkdirSync(directory, { recursive: true, mode: 0o700 });
      // Root also takes the lock in a directory that belongs to an unprivileged relay.
      const { O_WRONLY, O_CREAT, O_NOFOLLOW } = constants;
      return openSync(this.path, O_WRONLY | O_CREAT | O_NOFOLLOW, 0o600);
    } catch (error) {
      if (!UNWRITABLE_CODES.has(errorCode(error))) throw error;
      return openSync(existsSync(this.path) ? this.path : nearestExistingDirectory(directory), 'r');
    }
  }

  /**
   * Takes the lock, waiting up to `limitMs` for it to be released.
   * @throws {WeaveError} `state-in-use` on timeout, or `state-unwritable`.
   */
  async acquire(limitMs: number): Promise<void> {
    const endMs = this.#clock.nowMs() + limitMs;
    while (!this.tryAcquire()) {
      if (this.#clock.nowMs() >= endMs) {
        const text = `another router is running on this host and holds the lock ${this.path}`;
        throw new WeaveError('state-in-use', text);
      }
      await sleep(POLL_MS);
    }
  }

  release(): void {
    if (this.#fd !== null) closeSync(this.#fd);
    this.#fd = null;
  }
}
