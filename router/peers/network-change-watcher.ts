/**
 * Turns changes to the host's addresses, routes and interfaces into rate-limited reports. After one,
 * the router reconnects to its peers immediately instead of waiting for the retry backoff.
 */
import { announce, dependOn } from '../../lib/core/facts.ts';
import type { HostMonitor } from '../../lib/sys/netlink/host-monitor.ts';

/**
 * The minimum number of polls between two reports. Network changes come in bursts, and each report
 * makes the router try to reconnect to all its peers.
 */
const PAUSE_ROUNDS = 3;

export class HostNetworkChangeWatcher {
  readonly #monitor: Pick<HostMonitor, 'changeCount' | 'interfaces'>;
  /** The state at the last report, or null before the first poll. */
  #seen: { readonly changes: number; readonly addresses: ReadonlySet<string> } | null = null;
  #pollsToSkip = 0;

  constructor(monitor: Pick<HostMonitor, 'changeCount' | 'interfaces'>) {
    this.#monitor = monitor;
  }

  /** Whether a change is unreported or a pause is running. Call `poll` every second while it is. */
  get needsPolling(): boolean {
    dependOn(this);
    return this.#pollsToSkip > 0 || this.#monitor.changeCount('paths') !== this.#seen?.changes;
  }

  /**
   * Returns the IP addresses that the host has lost, which may be none. Returns null if nothing has
   * changed, or if the previous report was too recent.
   * @throws {SysError} If netlink cannot be read, for example because no file descriptor is free.
   *   The next poll tries again, and until then the router only takes longer to reconnect.
   */
  poll(): ReadonlySet<string> | null {
    announce(this);
    const before = this.#seen;
    const changes = this.#monitor.changeCount('paths');
    this.#pollsToSkip = Math.max(0, this.#pollsToSkip - 1);
    if (changes === before?.changes || this.#pollsToSkip > 0) return null;
    const addresses = new Set<string>(
      this.#monitor.interfaces().addresses.map(({ address }) => address),
    );
    this.#seen = { changes, addresses };
    if (before === null) return null;
    this.#pollsToSkip = PAUSE_ROUNDS;
    return before.addresses.difference(addresses);
  }
}
