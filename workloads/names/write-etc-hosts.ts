/**
 * Writes the hosts of the network into /etc/hosts of this host. That works beside systemd-resolved,
 * NetworkManager and whatever else looks after name servers, and names of others don't depend on
 * it.
 */
import { statSync } from 'node:fs';
import { hostname } from 'node:os';
import { errorText } from '../../core/errors.js';
import { HOSTS_FILE, withMeshHosts } from '../../core/etc-hosts-of-host.js';
import type { Health } from '../../core/health.js';
import { editFile } from '../../core/io/edit-file.js';
import { hostFile, hostRootOf } from '../../core/io/netns-resolver.js';

/**
 * @param hostRoot `--host-root`
 * @returns the folder with `etc`; null for a router in a network namespace of its own: the file
 *   belongs to the first one.
 */
export const findHostsRoot = (hostRoot: string): string | null =>
  hostRoot || hostRootOf(statSync('/proc/self/ns/net').ino);

/** Changes with the file. */
function versionOf(path: string): string {
  const stat = statSync(path, { throwIfNoEntry: false });
  return `${stat?.ino} ${stat?.size} ${stat?.ctimeMs}`;
}

export class HostsFile {
  readonly #root: string;
  readonly #health: Health;
  /** The lines, and the version of the file that has them. */
  #written = '';

  constructor(root: string, health: Health) {
    this.#root = root;
    this.#health = health;
  }

  /** @param lines see `withMeshHosts`. Others may have written the file anew. */
  write(lines: readonly string[]): void {
    try {
      const path = hostFile(this.#root, HOSTS_FILE);
      const state = (): string => [versionOf(path), hostname(), ...lines].join('\n');
      if (state() !== this.#written) {
        editFile(path, (text) => withMeshHosts(text, lines, hostname()), {
          create: lines.length > 0,
          encoding: 'latin1',
        });
        this.#written = state();
      }
      this.#health.set(HOSTS_FILE, null);
    } catch (error) {
      const isGone = lines.length === 0 && (error as NodeJS.ErrnoException).code === 'ENOENT';
      const fault =
        'names of hosts on the overlay are not found on this host: ' +
        `${HOSTS_FILE} cannot be written: ${errorText(error)}`;
      this.#health.set(HOSTS_FILE, isGone ? null : fault);
    }
  }
}
