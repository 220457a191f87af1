/**
 * Turns changes of the gateways' offers into entries for `weave events`. The events for route
 * approvals come from router/peers/member-monitor.ts.
 */
import { quoteNickname } from '../../api/host-labels.js';
import type { NetworkEvent } from '../../api/overview.js';
import type { PeerName } from '../../core/peer-name.js';

/**
 * The number of polls for which a change must persist. A gateway that restarts is reachable shortly
 * before its offers arrive, which must not be logged as a withdrawal.
 */
const STABLE_POLLS = 2;
/** Maximum number of a gateway's offer changes to report individually. More get a summary event. */
const MAX_EVENTS_PER_GATEWAY = 5;

export interface OfferEventDeps {
  /** Returns the networks that each gateway offers, or null until the first synchronisation. */
  readonly listOffers: () => ReadonlyMap<PeerName, readonly string[]> | null;
  /** Returns a host's nickname, or null if the host is unreachable. */
  readonly nicknameOf: (name: PeerName) => string | null;
  readonly hasLeft: (name: PeerName) => boolean;
  readonly wallMs: () => number;
}

export class OfferEventTracker {
  readonly #deps: OfferEventDeps;
  /**
   * The offers that have already been reported as events. An unreachable gateway keeps its entry,
   * because its outage is logged separately.
   */
  #reported: Map<PeerName, readonly string[]> | null = null;
  /** The number of polls that have seen an unreported change of route offers, by gateway. */
  #pending = new Map<PeerName, number>();

  constructor(deps: OfferEventDeps) {
    this.#deps = deps;
  }

  /** Returns the new events. Call this about once a second. */
  poll(): NetworkEvent[] {
    const { listOffers, nicknameOf, hasLeft, wallMs } = this.#deps;
    const offers = listOffers();
    if (offers === null) return [];
    this.#reported ??= new Map(offers);
    const [reported, pending] = [this.#reported, this.#pending];
    this.#pending = new Map();
    return [...new Set([...reported.keys(), ...offers.keys()])].flatMap((gateway) => {
      const nickname = nicknameOf(gateway);
      if (nickname === null) {
        if (hasLeft(gateway)) reported.delete(gateway);
        return [];
      }
      const now = offers.get(gateway) ?? [];
      const changes = describeChanges(reported.get(gateway) ?? [], now);
      if (changes.length === 0) return [];
      const polls = (pending.get(gateway) ?? 0) + 1;
      if (polls < STABLE_POLLS) {
        this.#pending.set(gateway, polls);
        return [];
      }
      if (now.length > 0) reported.set(gateway, now);
      else reported.delete(gateway);
      const [atSeconds, host] = [Math.floor(wallMs() / 1000), quoteNickname(nickname)];
      return changes.map((text): NetworkEvent => ({ atSeconds, level: 'ok', host, text }));
    });
  }
}

function describeChanges(before: readonly string[], now: readonly string[]): string[] {
  const changes = [
    ...now.flatMap((one) => (before.includes(one) ? [] : `started offering a route to ${one}`)),
    ...before.flatMap((one) => (now.includes(one) ? [] : `stopped offering a route to ${one}`)),
  ];
  return changes.length > MAX_EVENTS_PER_GATEWAY
    ? [`changed ${changes.length} of the routes that it offers`]
    : changes;
}
