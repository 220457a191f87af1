/** Decides whether the chosen exit node may be used. This file performs no I/O. */
import { type Cidr, cidrContains, type Ip } from '../../core/ip.js';

/**
 * How long the route to an unreachable exit node is kept, so that connections survive its upgrade.
 */
export const EXIT_GRACE_MS = 8000;

/** What this host currently knows about the chosen exit node. */
export interface ExitNodeObservation {
  /** Whether the chosen host key is still a member, under the same peer name. */
  readonly isSameHost: boolean;
  /** The addresses in the host's offer, or null if it is unreachable or has sent no record. */
  readonly offered: readonly Ip[] | null;
  /** This host's overlay addresses. */
  readonly overlay: readonly Cidr[];
}

/** The next hop for Internet traffic, or the reason why that traffic is blocked. */
export type ExitDecision = { readonly via: Ip } | { readonly via: null; readonly reason: string };

export class ExitSelector {
  #via: Ip | null;
  #seenAtMs: number;

  /** @param via The next hop that the previous router left in the kernel, or null. */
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
