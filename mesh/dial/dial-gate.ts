/**
 * The gate that every outgoing TCP connection of the mesh passes.
 *
 * Other hosts choose most addresses, so one member could otherwise make all routers probe their
 * local services or flood third parties. Only addresses that the user configured are exempt.
 *
 * UDP probes get the same address check in `selectEndpoints`. Hole punching has its own rate limit,
 * because both hosts must start at the same moment, so it cannot wait in a queue.
 */
import { type Ip, parseEndpoint } from '../../lib/core/ip.ts';
import { TokenBucket } from '../../lib/core/rate-limits.ts';
import { isValidRemote } from '../topology/link-address.ts';
import type { ConfiguredPeers } from './configured-peers.ts';

/**
 * The rate limit on dialled addresses. It is above the ten attempts per second at which unreachable
 * targets are retried, and the burst lets a host join a full mesh without waiting.
 */
export const DIAL_RATE = { capacity: 128, refillMs: 70 };

export class DialGate {
  readonly #configuredPeers: ConfiguredPeers;
  readonly #isOverlayAddress: (ip: Ip) => boolean;
  readonly #rateLimit = new TokenBucket(DIAL_RATE, 0);

  constructor(
    configuredPeers: ConfiguredPeers,
    isOverlayAddress: (ip: Ip) => boolean = () => false,
  ) {
    this.#configuredPeers = configuredPeers;
    this.#isOverlayAddress = isOverlayAddress;
  }

  /**
   * Returns those of a host's `ip:port` addresses that may be dialled, or null if the rate limit
   * has been reached.
   */
  admit(addresses: readonly string[], nowMs: number): string[] | null {
    let cost = 0;
    const allowed = addresses.filter((address) => {
      if (this.#configuredPeers.isUserAddress(address)) return true;
      const endpoint = parseEndpoint(address);
      if (endpoint === null || !isValidRemote(endpoint, this.#isOverlayAddress)) return false;
      cost++;
      return true;
    });
    return this.#rateLimit.tryTake(nowMs, cost) ? allowed : null;
  }
}
