/** Decides whether the chosen exit node may be used. This file performs no I/O. */
import { type Cidr, cidrContains, type Ip } from '../../core/ip.js';

/**
 * How long to keep the route to an exit node after it becomes unreachable. This grace period lets
 * connections survive while the exit node's router is upgraded.
 */
export const EXIT_GRACE_MS = 8000;

/** What this host currently knows about the chosen exit node. */
export interface ExitNodeObservation {
  /**
   * Whether the exit node is still a member of the network, with the same host key and peer name as
   * when the user selected it.
   */
  readonly isSameHost: boolean;
  /**
   * The addresses that the exit node advertises, or null if it is unreachable or no advertisement
   * has been received.
   */
  readonly offered: readonly Ip[] | null;
  /** This host's overlay addresses. */
  readonly overlay: readonly Cidr[];
}

/** The next hop for Internet traffic, or the reason why that traffic is blocked. */
export type ExitDecision = { readonly via: Ip } | { readonly via: null; readonly reason: string };

export class ExitSelector {
  #via: Ip | null;
  #seenAtMs: number;

  /**
   * @param via The exit node address in the routes left by the previous router process, or null if
   *   there are no such routes.
   */
  constructor(via: Ip | null, nowMs: number) {
    this.#via = via;
    this.#seenAtMs = nowMs;
  }

  decide({ isSameHost, offered, overlay }: ExitNodeObservation, nowMs: number): ExitDecision {
    if (!isSameHost) return this.#block('it was removed from the network, or has a new host key');
    if (offered === null) {
      const via = nowMs - this.#seenAtMs < EXIT_GRACE_MS ? this.#via : null;
      return via === null ? this.#block('it is unreachable, or no longer an exit node') : { via };
    }
    if (offered.length === 0) return this.#block('it is no longer an exit node');
    const via = offered.find(
      (address) =>
        overlay.some((cidr) => cidrContains(cidr, address)) &&
        overlay.every((cidr) => cidr.address !== address),
    );
    if (via === undefined) return this.#block('it shares no overlay subnet with this host');
    this.#via = via;
    this.#seenAtMs = nowMs;
    return { via };
  }

  #block(reason: string): ExitDecision {
    this.#via = null;
    return { via: null, reason };
  }
}
