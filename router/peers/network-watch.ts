/**
 * Detects changes to the host's addresses, routes and links, so that peers are redialled
 * immediately instead of after the backoff. The netlink socket is polled, because Node's event loop
 * cannot wait on it.
 */
import { RouteChangeMonitor } from '../../sys/netlink/route-events.js';
import { listLocalAddresses } from '../../sys/netlink/rtnetlink.js';

/**
 * The minimum number of polls between two `onChange` calls. Network changes come in bursts, and
 * each call redials all connection targets.
 */
const PAUSE_ROUNDS = 3;

export interface HostNetworkChangeWatcherDeps {
  /** Called after a change, with the addresses that were removed from the host. */
  readonly onChange: (lost: ReadonlySet<string>) => void;
}

/** The kernel APIs that the watcher uses. Tests substitute fakes. */
export interface NetworkChangeSource {
  readonly openEvents: () => Pick<RouteChangeMonitor, 'take' | 'close'>;
  readonly localAddresses: () => ReadonlySet<string>;
}

const kernel: NetworkChangeSource = { openEvents: () => new RouteChangeMonitor(), localAddresses };

export class HostNetworkChangeWatcher {
  readonly #deps: HostNetworkChangeWatcherDeps;
  readonly #source: NetworkChangeSource;
  #events: ReturnType<NetworkChangeSource['openEvents']> | null = null;
  /** The host's addresses at the last check, or null before the first check. */
  #addresses: ReadonlySet<string> | null = null;
  #hasChanged = false;
  #pause = 0;

  constructor(deps: HostNetworkChangeWatcherDeps, source = kernel) {
    this.#deps = deps;
    this.#source = source;
  }

  /**
   * Polls for changes. If netlink is unavailable, the router still works but reconnects more slowly
   * after an outage.
   * @throws {SysError} For example if no file descriptor is free. The next poll retries.
   */
  poll(): void {
    const lost = this.#lostAddresses();
    if (lost !== null) this.#deps.onChange(lost);
  }

  /**
   * Returns the removed addresses, or null if nothing changed or the notification is being
   * rate-limited.
   */
  #lostAddresses(): ReadonlySet<string> | null {
    try {
      return this.#read();
    } catch (error) {
      this.close();
      throw error;
    }
  }

  #read(): ReadonlySet<string> | null {
    if (this.#events === null) this.#open();
    if (this.#events?.take() === true) this.#hasChanged = true;
    this.#pause = Math.max(0, this.#pause - 1);
    if (!this.#hasChanged || this.#pause > 0) return null;
    const before = this.#addresses ?? new Set();
    const now = this.#source.localAddresses();
    this.#addresses = now;
    this.#hasChanged = false;
    this.#pause = PAUSE_ROUNDS;
    return new Set([...before].filter((ip) => !now.has(ip)));
  }

  #open(): void {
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

function localAddresses(): ReadonlySet<string> {
  return new Set(listLocalAddresses());
}
