/**
 * Flushes the conntrack entries of reused addresses. Established connections bypass all policies,
 * so a new pod must not inherit those of an earlier pod with the same address.
 */

import type { Env } from '../../lib/core/env.js';
import { errorText } from '../../lib/core/errors.js';
import type { Ip } from '../../lib/core/ip.js';
import { createWarning, type Problem } from '../../lib/core/problem.js';
import { Conntrack } from '../../lib/sys/netlink/conntrack.js';

export class ConntrackFlusher {
  readonly #env: Env;
  #conntrack: Conntrack | null = null;

  constructor(env: Env) {
    this.#env = env;
  }

  /**
   * Deletes all conntrack entries for the given IP addresses. Call this only before a workload
   * starts to use the addresses, because it would also disrupt the workload's own connections.
   */
  flush(addresses: ReadonlySet<Ip>): void {
    let problem: Problem | null = null;
    try {
      this.#conntrack ??= new Conntrack();
      const count = this.#conntrack.deleteEntries(addresses);
      if (count > 0) {
        this.#env.log.info('flushed stale conntrack entries for reused addresses', { count });
      }
    } catch (error) {
      problem = createWarning(
        'conntrack-flush-failed',
        'policies',
        `failed to flush conntrack entries, so new pods may inherit old connections: ${errorText(error)}`,
      );
    }
    this.#env.health.set('conntrack flush', problem);
  }

  close(): void {
    this.#conntrack?.close();
    this.#conntrack = null;
    this.#env.health.set('conntrack flush', null);
  }
}
