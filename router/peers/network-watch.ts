/**
 * Notices that addresses, routes or links of this host have changed, so that peers are called at
 * once and not when the back-off ends. Somebody must look, since Node cannot wait for such sockets.
 */
import { RouteEvents } from '../../sys/netlink/route-events.js';
import { ownAddresses } from '../../sys/netlink/rtnetlink.js';

/** Changes come in series, and each makes all targets be called: not more often than this. */
const PAUSE_ROUNDS = 3;

export interface NetworkWatchDeps {
  /** @param lost addresses that the host no longer has */
  readonly onChange: (lost: ReadonlySet<string>) => void;
}

/** What the kernel tells. */
export interface NetworkSource {
  readonly openEvents: () => Pick<RouteEvents, 'take' | 'close'>;
  readonly localAddresses: () => ReadonlySet<string>;
}

const kernel: NetworkSource = { openEvents: () => new RouteEvents(), localAddresses };

export class NetworkWatch {
  readonly #deps: NetworkWatchDeps;
  readonly #source: NetworkSource;
  #events: ReturnType<NetworkSource['openEvents']> | null = null;
  /** null: never read. */
  #addresses: ReadonlySet<string> | null = null;
  #hasChanged = false;
  #pause = 0;

  constructor(deps: NetworkWatchDeps, source = kernel) {
    this.#deps = deps;
    this.#source = source;
  }

  /**
   * Without netlink the router works as well, but comes back later after an outage.
   * @throws {SysError} e.g. without a free file descriptor; the next look tries again.
   */
  look(): void {
    const lost = this.#lostAddresses();
    if (lost !== null) this.#deps.onChange(lost);
  }

  /** @returns null if nothing has changed, or if it is too early to tell. */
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
    // After a failure, changes may have been missed.
    if (this.#addresses !== null) this.#hasChanged = true;
    this.#addresses ??= this.#source.localAddresses();
  }

  close(): void {
    this.#events?.close();
    this.#events = null;
  }
}

function localAddresses(): ReadonlySet<string> {
  return new Set(ownAddresses());
}
