/**
 * Generates an entry for `weave events` when a gateway starts or stops advertising a route. The
 * events for route approvals come from features/membership/membership-monitor.ts.
 */

import { quoteNickname } from '../../../lib/api/host-labels.ts';
import type { NetworkEvent } from '../../../lib/api/network-overview.ts';
import { hasPassed } from '../../../lib/core/io/deadlines.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { GatewayContext } from '../context.ts';

/**
 * How long a route change must last before it is reported. After a restart, a gateway becomes
 * reachable shortly before its route advertisements arrive, and this gap must not be reported as a
 * route withdrawal.
 */
const STABLE_MS = 2_000;
/**
 * Maximum number of route changes to report individually for one gateway. If there are more, a
 * single summary event is reported instead.
 */
const MAX_EVENTS_PER_GATEWAY = 5;

export class OfferEventTracker {
  readonly #context: GatewayContext;
  /**
   * The subnets that each gateway advertised when its routes were last reported. The entry for an
   * unreachable gateway is kept, so that an outage, which has its own event, is not also reported
   * as a route withdrawal.
   */
  #reportedOffers: Map<PeerName, readonly string[]> | null = null;
  /** The time at which each gateway's pending route change will be reported. */
  #pendingChanges = new Map<PeerName, number>();

  constructor(context: GatewayContext) {
    this.#context = context;
  }

  /**
   * Returns events for the route changes not yet reported. Follow this function, after the wait for
   * peers at startup.
   * @param offers The subnets that each gateway advertises.
   */
  takeEvents(offers: ReadonlyMap<PeerName, readonly string[]>): NetworkEvent[] {
    const { mesh, env } = this.#context;
    this.#reportedOffers ??= new Map(offers);
    const reported = this.#reportedOffers;
    const pending = this.#pendingChanges;
    this.#pendingChanges = new Map();
    return [...new Set([...reported.keys(), ...offers.keys()])].flatMap((gateway) => {
      const nickname = mesh.canReach(gateway) ? mesh.findPeer(gateway)?.nickname : undefined;
      if (nickname === undefined) {
        if (mesh.hasLeftPermanently(gateway)) reported.delete(gateway);
        return [];
      }
      const now = offers.get(gateway) ?? [];
      const changes = describeChanges(reported.get(gateway) ?? [], now);
      if (changes.length === 0) return [];
      const dueMs = pending.get(gateway) ?? env.clock.nowMs() + STABLE_MS;
      if (!hasPassed(env.clock, dueMs)) {
        this.#pendingChanges.set(gateway, dueMs);
        return [];
      }
      if (now.length > 0) reported.set(gateway, now);
      else reported.delete(gateway);
      const atSeconds = Math.floor(env.clock.wallMs() / 1000);
      const host = quoteNickname(nickname);
      return changes.map((text): NetworkEvent => ({ atSeconds, level: 'ok', host, text }));
    });
  }
}

function describeChanges(before: readonly string[], now: readonly string[]): string[] {
  const changes = [
    ...now.flatMap((network) =>
      before.includes(network) ? [] : `started offering a route to ${network}`,
    ),
    ...before.flatMap((network) =>
      now.includes(network) ? [] : `stopped offering a route to ${network}`,
    ),
  ];
  return changes.length > MAX_EVENTS_PER_GATEWAY
    ? [`changed ${changes.length} of the routes that it offers`]
    : changes;
}
