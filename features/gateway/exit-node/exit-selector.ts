/** Decides whether the chosen exit node may be used. */

import { NO_EXIT_NODE } from '../../../lib/api/allow-and-route-endpoints.ts';
import type { Clock } from '../../../lib/core/clock.ts';
import { hasPassed } from '../../../lib/core/io/deadlines.ts';
import { anyCidrContains, type Cidr, type Ip } from '../../../lib/core/ip.ts';
import { sh } from '../../../lib/core/shell.ts';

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
  /** Whether the exit node has left the network, for example with `weave reset`. */
  readonly hasLeft: boolean;
  /**
   * The addresses that the exit node advertises, or null if it is unreachable or no advertisement
   * has been received.
   */
  readonly offeredAddresses: readonly Ip[] | null;
  /** This host's overlay addresses. */
  readonly overlayCidrs: readonly Cidr[];
}

/** The reason why Internet traffic is blocked. */
export interface ExitBlockedDecision {
  readonly via: null;
  readonly reason: string;
  /** Returns the advice for using this exit node again. It is absent if there is none. */
  readonly repair?: (exitNode: string) => string;
}

/** The next hop for Internet traffic, or the reason why that traffic is blocked. */
export type ExitDecision = { readonly via: Ip } | ExitBlockedDecision;

const BLOCKS = {
  replaced: { via: null, reason: 'it was removed from the network, or has a new host key' },
  left: { via: null, reason: 'it has left the network' },
  unreachable: {
    via: null,
    reason: 'it is unreachable, or no longer an exit node',
    repair: (host) => `check that ${host} is running, and run 'weave doctor' there`,
  },
  withdrawn: {
    via: null,
    reason: 'it is no longer an exit node',
    repair: (host) => `run 'weave route add default' on ${host}`,
  },
  otherSubnet: {
    via: null,
    reason: 'it shares no overlay subnet with this host',
    repair: (host) =>
      `give this host and ${host} addresses in the same subnet with 'weave expose --closed'`,
  },
} as const satisfies Readonly<Record<string, ExitBlockedDecision>>;

/**
 * Lists the ways to unblock Internet traffic. An exit node that is only unreachable may return, so
 * giving up its protection is not advised then.
 * @param chosen The name of the chosen exit node, or null if that setting was lost.
 * @param usable The names of the exit nodes that this host could use. They need no approval.
 */
export function adviseOnBlock(
  block: ExitBlockedDecision,
  chosen: string | null,
  usable: readonly string[],
): string {
  const repair = chosen === null ? [] : (block.repair?.(chosen) ?? []);
  const [other] = usable.toSorted();
  const change =
    other === undefined ? [] : `if you trust ${other}, run '${sh`weave route use ${other}`}'`;
  const unblock = `if this host may use its own Internet connection, run 'weave route use ${NO_EXIT_NODE}'`;
  return [repair, change, block === BLOCKS.unreachable ? [] : unblock].flat().join('; or ');
}

/** Decides from the present alone, without a grace period. */
export function decideExit(observation: ExitNodeObservation): ExitDecision {
  const { isSameHost, hasLeft, offeredAddresses, overlayCidrs } = observation;
  if (!isSameHost) return BLOCKS.replaced;
  if (hasLeft) return BLOCKS.left;
  if (offeredAddresses === null) return BLOCKS.unreachable;
  if (offeredAddresses.length === 0) return BLOCKS.withdrawn;
  const via = offeredAddresses.find(
    (address) =>
      anyCidrContains(overlayCidrs, address) &&
      overlayCidrs.every((cidr) => cidr.address !== address),
  );
  return via === undefined ? BLOCKS.otherSubnet : { via };
}

/** Keeps the next hop for `EXIT_GRACE_MS` after the exit node has become unreachable. */
export class ExitGracePeriod {
  #via: Ip | null;
  /** Null until the exit node is unreachable. */
  #endsAtMs: number | null = null;

  /** @param via The next hop in the routes that the previous router left, if there are any. */
  constructor(via: Ip | null) {
    this.#via = via;
  }

  /** Call this for every new decision. The end of the period is a fact. */
  apply(decision: ExitDecision, clock: Clock): ExitDecision {
    if (decision !== BLOCKS.unreachable) {
      [this.#via, this.#endsAtMs] = [decision.via, null];
      return decision;
    }
    this.#endsAtMs ??= clock.nowMs() + EXIT_GRACE_MS;
    return this.#via === null || hasPassed(clock, this.#endsAtMs) ? decision : { via: this.#via };
  }
}
