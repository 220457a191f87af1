/**
 * Flushes the conntrack entries of reused addresses. Established connections bypass all policies,
 * so a new pod must not inherit those of an earlier pod with the same address.
 */

import type { Env } from '../../lib/core/env.ts';
import { errorText } from '../../lib/core/errors.ts';
import type { Ip } from '../../lib/core/ip.ts';
import { Conntrack } from '../../lib/sys/netlink/conntrack.ts';

const RETRY_MS = 1000;

export class ConntrackFlusher {
  readonly #env: Env;
  #conntrack: Conntrack | null = null;
  /** The addresses whose flush has failed. The size is limited by the overlay's address range. */
  readonly #pending = new Set<Ip>();
  #stopRetries: (() => void) | null = null;

  constructor(env: Env) {
    this.#env = env;
  }

  /**
   * Deletes all conntrack entries for the given IP addresses. Call this only before a workload
   * starts to use the addresses, because it would also disrupt the workload's own connections.
   * A failed flush is retried, and the scheduler reports it if it keeps failing.
   */
  flush(addresses: ReadonlySet<Ip>): void {
    for (const address of addresses) this.#pending.add(address);
    try {
      this.#flushPending();
    } catch (error) {
      if (this.#stopRetries !== null) return;
      const { log, scheduler } = this.#env;
      log.warn('failed to flush conntrack entries; retrying', { error: errorText(error) });
      const name = 'conntrack entries that new workloads may inherit';
      this.#stopRetries = scheduler.every(RETRY_MS, name, () => this.#flushPending());
    }
  }

  close(): void {
    this.#conntrack?.close();
    this.#conntrack = null;
    this.#clearPending();
  }

  #flushPending(): void {
    this.#conntrack ??= new Conntrack();
    const count = this.#conntrack.deleteEntries(this.#pending);
    if (count > 0)
      this.#env.log.info('flushed stale conntrack entries for reused addresses', { count });
    this.#clearPending();
  }

  #clearPending(): void {
    this.#pending.clear();
    this.#stopRetries?.();
    this.#stopRetries = null;
  }
}
