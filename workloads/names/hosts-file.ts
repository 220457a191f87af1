/**
 * Writes the names of the overlay's hosts to this host's /etc/hosts. Using /etc/hosts works with
 * any tool that manages the resolver, such as systemd-resolved or NetworkManager. Lookups of other
 * names are not affected.
 */

import { statSync } from 'node:fs';
import { HOSTS_FILE, replaceManagedHostsLines } from '../../lib/core/etc-hosts/host-entries.js';
import type { HealthTracker, WatchedOperation } from '../../lib/core/health-tracker.js';
import { editFile } from '../../lib/core/io/edit-file.js';
import { findHostRootForNetns, resolveHostPath } from '../../lib/core/io/netns-resolv-conf.js';
import { OPERATION_FAILED } from '../../lib/core/problems.js';

const findOwnHostRoot = (): string | null =>
  findHostRootForNetns(statSync('/proc/self/ns/net').ino);

/** Returns whether the router runs in the network namespace of PID 1. */
export const isInHostNetns = (): boolean => findOwnHostRoot() !== null;

/**
 * Returns the root directory under which the host's /etc/hosts is located. Returns null if the
 * router runs in a separate network namespace, because the host's programs could not reach the
 * overlay addresses there.
 * @param hostRoot The value of `--host-root`.
 */
export const findEtcHostsRoot = (hostRoot: string): string | null => hostRoot || findOwnHostRoot();

/** Returns a string that changes whenever the file is modified. */
function versionOf(path: string): string {
  const stat = statSync(path, { throwIfNoEntry: false });
  return `${stat?.ino} ${stat?.size} ${stat?.ctimeMs}`;
}

export class HostsFile {
  readonly #root: string;
  readonly #writing: WatchedOperation;
  /**
   * The file's metadata and the overlay's entries at the time of the last write. The next write is
   * skipped if neither has changed.
   */
  #lastWriteKey = '';

  constructor(root: string, health: HealthTracker) {
    this.#root = root;
    this.#writing = health.watchOperation((reason) =>
      OPERATION_FAILED.create(
        `names/${HOSTS_FILE}`,
        `the overlay's host names in ${HOSTS_FILE} are out of date, because it cannot be written: ${reason}`,
      ),
    );
  }

  /**
   * Replaces the overlay's entries in /etc/hosts if they have changed or another program has
   * rewritten the file. Returns whether the file is up to date.
   */
  write(lines: readonly string[]): boolean {
    return this.#writing.attempt(() => this.#write(lines)) ?? false;
  }

  #write(lines: readonly string[]): true {
    try {
      const path = resolveHostPath(this.#root, HOSTS_FILE);
      const state = (): string => [versionOf(path), ...lines].join('\n');
      if (state() !== this.#lastWriteKey) {
        editFile(path, (text) => replaceManagedHostsLines(text, lines), {
          createIfMissing: lines.length > 0,
          encoding: 'latin1',
        });
        this.#lastWriteKey = state();
      }
    } catch (error) {
      if (lines.length > 0 || (error as NodeJS.ErrnoException).code !== 'ENOENT') throw error;
    }
    return true;
  }
}
