/**
 * Ensures that only one router at a time uses the stored state and the host's network. The lock
 * file is in the folder of the state, so that it also works between containers that share that
 * folder. The kernel releases the lock when the process ends. Nothing is ever written to the file.
 */

import { closeSync, existsSync, mkdirSync, openSync } from 'node:fs';
import { dirname } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { StateFile } from '../api/host-resources.js';
import type { Clock } from '../core/clock.js';
import { errorCode, errorText, WeaveError } from '../core/errors.js';
import { tryLock } from '../sys/file-lock.js';

/** On average, half of it is added to the pause of an upgrade. */
const POLL_MS = 10;

const NO_ROOM: ReadonlySet<string> = new Set(['EROFS', 'ENOSPC', 'EDQUOT']);

const nearestFolder = (path: string): string =>
  existsSync(path) ? path : nearestFolder(dirname(path));

export class StateLock {
  readonly path: string;
  readonly #clock: Clock;
  #fd: number | null = null;

  /** @param dbPrefix `--db-prefix`; the file is this plus `lock`. */
  constructor(options: { readonly dbPrefix: string }, modules: { readonly clock: Clock }) {
    this.path = `${options.dbPrefix}${StateFile.lock}`;
    this.#clock = modules.clock;
  }

  /** @returns whether this process holds the lock. @throws {WeaveError} `state-unwritable` */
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

  /** Whether no router runs. */
  isFree(): boolean {
    try {
      return this.tryAcquire();
    } catch {
      return false;
    } finally {
      this.release();
    }
  }

  /** Where no file can be made, on a full or read-only disk, the folder itself is locked. */
  #open(): number {
    const folder = dirname(this.path);
    try {
      mkdirSync(folder, { recursive: true, mode: 0o700 });
      return openSync(this.path, 'a', 0o600);
    } catch (error) {
      if (!NO_ROOM.has(errorCode(error))) throw error;
      return openSync(existsSync(this.path) ? this.path : nearestFolder(folder), 'r');
    }
  }

  /**
   * Waits until the lock is released.
   * @throws {WeaveError} `state-in-use` after `limitMs`, `state-unwritable`.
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
