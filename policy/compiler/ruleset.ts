/**
 * Describes the desired nftables state as data. A new connection is checked in both directions in
 * turn, and a drop is final:
 *
 *   established, neighbour discovery, multicast, hairpin: accepted
 *   egress:   source address -> group chain
 *   ingress:  destination address -> group chain
 *
 * The two maps hold the local pods that a policy isolates. Each distinct set of policies has a
 * group chain, which jumps to each policy's chain and then logs and drops the packet.
 */
import type { Cidr, Family, Ip } from '../../core/ip.js';
import type { PodPort, Protocol } from './objects.js';

export type Direction = 'ingress' | 'egress';
export const DIRECTIONS: readonly Direction[] = ['ingress', 'egress'];

export interface NamedSet {
  readonly family: Family;
  /** The element type. The elements of an `endpoint` set are `ADDRESS . PORT`. */
  readonly type: 'address' | 'endpoint';
  readonly elements: ReadonlySet<string>;
}

/** An allow rule. All of its conditions must match, and a null condition matches everything. */
export interface Rule {
  readonly family: Family | null;
  /** The remote end of the connection: the source for ingress, and the destination for egress. */
  readonly peer:
    | { readonly kind: 'set'; readonly set: string }
    | {
        readonly kind: 'block';
        readonly cidr: Cidr;
        readonly except: readonly Cidr[];
        /**
         * The name of the set that holds the bridge addresses of the nodes in `except`, or null if
         * there are no exceptions.
         */
        readonly exceptNodes: string | null;
      }
    | null;
  readonly protocol: Protocol | null;
  /** Inclusive port ranges, sorted and disjoint. */
  readonly ports: readonly (readonly [number, number])[] | null;
  /** For named ports, the name of the set that must contain the destination address and port. */
  readonly endpoints: string | null;
}

export type Chain =
  | { readonly kind: 'group'; readonly direction: Direction; readonly policies: readonly string[] }
  | {
      readonly kind: 'policy';
      readonly direction: Direction;
      /** The policy's `namespace/name`. */
      readonly policy: string;
      readonly rules: readonly Rule[];
    };

/**
 * The set elements for filtering by bridge port; see frame-rules.ts. Port names are already quoted
 * for nftables.
 */
export interface BridgePortFilterSets {
  /** The bridge ports of the isolated local pods, by direction. */
  readonly isolated: { readonly [D in Direction]: ReadonlySet<string> };
  /**
   * `PORT . ADDRESS` pairs, which list the destination addresses that each ingress-isolated port
   * may receive.
   */
  readonly own: { readonly [F in Family]: ReadonlySet<string> };
}

/**
 * The method for identifying packets that the node itself sends. `sockets` is the fallback for
 * kernels without the nftables `fib` expression. It misses traffic that the kernel generates, such
 * as NFS.
 */
export type LocalPacketMatch = 'addresses' | 'sockets';

export interface Ruleset {
  readonly allowMulticast: boolean;
  /**
   * The method for exempting the node's own packets from filtering in the output hook, or null if
   * IPVS is not loaded. The output hook is filtered because IPVS sends Service traffic through it
   * instead of through the forward hook. The compiler leaves this field null, and its caller sets
   * it.
   */
  readonly ownPackets: LocalPacketMatch | null;
  /**
   * The name of the bridge while new connections to it are being dropped during startup. Null once
   * the cluster state is known.
   */
  readonly closedBridge: string | null;
  readonly sets: ReadonlyMap<string, NamedSet>;
  readonly chains: ReadonlyMap<string, Chain>;
  /** Maps each isolated local pod address to its group chain. */
  readonly ingress: ReadonlyMap<Ip, string>;
  readonly egress: ReadonlyMap<Ip, string>;
  /** The rules for filtering by bridge port, or null if the router does not track ports. */
  readonly ports: BridgePortFilterSets | null;
  /** The blocked bridge ports that can be unblocked once this ruleset has been applied. */
  readonly toOpen: readonly PodPort[];
}

export const EMPTY_RULESET_FIELDS: Pick<Ruleset, 'sets' | 'chains' | Direction> = {
  sets: new Map(),
  chains: new Map(),
  ingress: new Map(),
  egress: new Map(),
};

/**
 * Returns the ruleset to use until the cluster state is known. It drops new connections into the
 * bridge, and allows outgoing and established connections. This matches the documented default of
 * Weave Net 2.
 */
export function buildStartupRuleset(options: {
  readonly bridge: string;
  readonly allowMulticast: boolean;
  readonly ownPackets?: LocalPacketMatch | null;
}): Ruleset {
  return {
    ...EMPTY_RULESET_FIELDS,
    allowMulticast: options.allowMulticast,
    ownPackets: options.ownPackets ?? null,
    closedBridge: options.bridge,
    ports: null,
    toOpen: [],
  };
}
