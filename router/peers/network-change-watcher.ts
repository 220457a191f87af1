/**
 * Detects changes to the host's addresses, routes and interfaces. After a change, the router
 * reconnects to its peers immediately instead of waiting for the retry backoff. The netlink socket
 * is polled, because Node's event loop cannot wait on it.
 */
import { RouteChangeMonitor } from '../../lib/sys/netlink/route-change-monitor.js';
import { listLocalAddresses } from '../../lib/sys/netlink/rtnetlink.js';

/**
 * The minimum number of polls between two reported changes. Reports are rate-limited because
 * network changes come in bursts, and each one makes the router try to reconnect to all its peers.
 */
const PAUSE_ROUNDS = 3;

/** The kernel APIs that the watcher uses. Tests substitute fakes. */
export interface NetworkChangeSource {
  readonly openEvents: () => Pick<RouteChangeMonitor, 'pollHasChanged' | 'close'>;
  readonly localAddresses: () => ReadonlySet<string>;
}

const kernel: NetworkChangeSource = {
  openEvents: () => new RouteChangeMonitor(),
  localAddresses: () => new Set(listLocalAddresses()),
};

export class HostNetworkChangeWatcher {
  readonly #source: NetworkChangeSource;
  #events: ReturnType<NetworkChangeSource['openEvents']> | null = null;
  /** The host's addresses at the last check, or null before the first check. */
  #addresses: ReadonlySet<string> | null = null;
  #hasChanged = false;
  #pollsToSkip = 0;

  constructor(source = kernel) {
    this.#source = source;
  }

  /**
   * Checks for network changes. Returns the IP addresses that the host has lost, which may be none.
   * Returns null if nothing changed, or if the previous change was too recent.
   * @throws {SysError} If netlink cannot be read, for example because no file descriptor is free.
   *   The next poll tries again, and until then the router only takes longer to reconnect.
   */
  poll(): ReadonlySet<string> | null {
    try {
      return this.#readAddresses();
    } catch (error) {
      this.close();
      throw error;
    }
  }

  #readAddresses(): ReadonlySet<string> | null {
    if (this.#events === null) this.#openEvents();
    if (this.#events?.pollHasChanged() === true) this.#hasChanged = true;
    this.#pollsToSkip = Math.max(0, this.#pollsToSkip - 1);
    if (!this.#hasChanged || this.#pollsToSkip > 0) return null;
    const before = this.#addresses ?? new Set();
    const now = this.#source.localAddresses();
    this.#addresses = now;
    this.#hasChanged = false;
    this.#pollsToSkip = PAUSE_ROUNDS;
    return new Set([...before].filter((ip) => !now.has(ip)));
  }

  #openEvents(): void {
    this.#events = this.#source.openEvents();
    // Events may have been missed while the socket was closed, so assume that something changed.
    if (this.#addresses !== null) this.#hasChanged = true;
    this.#addresses ??= this.#source.localAddresses();
  }

  close(): void {
    this.#events?.close();
    this.#events = null;
  }
}
