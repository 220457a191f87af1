/**
 * Describes the desired nftables state as data. A new connection is checked first against the
 * egress policies of its source, and then against the ingress policies of its destination. Either
 * check can drop it:
 *
 *   established, neighbour discovery, multicast, hairpin: accepted
 *   egress:   source address -> group chain
 *   ingress:  destination address -> group chain
 *
 * The two maps hold the local pods that a policy selects. Each distinct set of policies has a group
 * chain, which jumps to each policy's chain, tier by tier. A connection from a pod to its own node
 * is checked only for egress, and one from the node to its own pod is not checked.
 */

import type { Direction, Rule } from '../../../../host/filter/filter-rule.ts';
import { type Cidr, type Family, type Ip, parseCidr } from '../../../../lib/core/ip.ts';
import type { PodPort, RuleAction, Tier } from './cluster-objects.ts';

export const DIRECTIONS: readonly Direction[] = ['ingress', 'egress'];

export const perDirection = <T>(make: (direction: Direction) => T) => ({
  ingress: make('ingress'),
  egress: make('egress'),
});

/**
 * The address ranges that reach pods without belonging to any pod in the API: IPv4 multicast and
 * limited broadcast, IPv6 link-local addresses, and IPv6 multicast.
 */
export const LINK_SCOPE_RANGES: readonly Cidr[] = ['224.0.0.0/3', 'fe80::/10', 'ff00::/8'].map(
  parseCidr,
);

export interface NamedSet {
  readonly family: Family;
  /**
   * The type of the set's elements. An `address` set contains IP addresses. An `endpoint` set
   * contains IP addresses with ports, in the nftables syntax `ADDRESS . PORT`. A `range` set has
   * disjoint CIDRs.
   */
  readonly type: 'address' | 'endpoint' | 'range';
  readonly elements: ReadonlySet<string>;
}

/** A rule of a ClusterNetworkPolicy. */
export interface OrderedRule extends Rule {
  readonly action: RuleAction;
  /** The position and name of the rule in the policy, for explanations. */
  readonly label: string;
}

/** The chain that evaluates all policies of a pod. Each list contains names of policy chains. */
export interface GroupChain {
  readonly kind: 'group';
  readonly direction: Direction;
  /** The Admin tier, in evaluation order. */
  readonly admin: readonly string[];
  /** The NetworkPolicy tier. If it is not empty, it drops every packet that it does not allow. */
  readonly policies: readonly string[];
  /** The Baseline tier, in evaluation order. It is empty if a NetworkPolicy isolates the pod. */
  readonly baseline: readonly string[];
}

export interface ClusterPolicyChain {
  readonly kind: 'cluster-policy';
  readonly direction: Direction;
  /** The policy's name. */
  readonly policy: string;
  /** A hash of the name, which identifies the policy in the kernel's drop log. */
  readonly id: string;
  readonly tier: Tier;
  readonly priority: number;
  readonly rules: readonly OrderedRule[];
  /** Descriptions of the parts of the policy that are not enforced as written. */
  readonly warnings: readonly string[];
}

export type Chain =
  | GroupChain
  | ClusterPolicyChain
  | {
      readonly kind: 'policy';
      readonly direction: Direction;
      /** The policy's `namespace/name`. */
      readonly policy: string;
      readonly rules: readonly Rule[];
    };

/**
 * The contents of the nftables sets that identify a pod by its bridge port instead of its address.
 * The interface names in these sets are already quoted for nftables.
 */
export interface BridgePortFilterSets {
  /** The bridge ports of the isolated local pods, by direction. */
  readonly isolated: { readonly [D in Direction]: ReadonlySet<string> };
  /**
   * The IP addresses of the pods that are isolated for ingress, by IP family. Each element has the
   * form `"BRIDGE_PORT" . ADDRESS`. Unicast packets to any other address are not delivered to these
   * bridge ports.
   */
  readonly own: { readonly [F in Family]: ReadonlySet<string> };
  /** The egress chain of each isolated pod, by MAC address, for a gateway's further sources. */
  readonly egressByMac: ReadonlyMap<string, string>;
}

/**
 * The way in which nftables rules recognise packets that the node itself sends. `addresses` checks
 * for a local source address, which requires the nftables `fib` expression. `sockets` is the
 * fallback, and checks for a local socket. It does not recognise traffic that the kernel generates,
 * such as NFS.
 */
export type LocalTrafficMatchMethod = 'addresses' | 'sockets';

export interface Ruleset {
  readonly allowMulticast: boolean;
  /**
   * How to recognise the node's own packets in the netfilter output hook, so that they are not
   * filtered. Null if the output hook is not used.
   *
   * The hook is needed only if IPVS is loaded, because IPVS sends pods' Service traffic through it
   * instead of the forward hook. `PolicyCompiler` always returns null here, and `PolicyService`
   * fills in the value.
   */
  readonly localTrafficMatch: LocalTrafficMatchMethod | null;
  /**
   * The name of the bridge on which all new connections to pods are dropped. This is set only
   * during startup, while the policies are not known yet. It is null once they have been loaded
   * from the API server.
   */
  readonly closedBridge: string | null;
  readonly sets: ReadonlyMap<string, NamedSet>;
  readonly chains: ReadonlyMap<string, Chain>;
  /**
   * Maps the address of each local pod that is isolated for ingress to the name of the nftables
   * chain that checks its policies. `egress` is the equivalent for outgoing traffic.
   */
  readonly ingress: ReadonlyMap<Ip, string>;
  readonly egress: ReadonlyMap<Ip, string>;
  /**
   * The contents of the nftables sets for filtering frames by bridge port. Null if the router does
   * not track which pod owns each port.
   */
  readonly ports: BridgePortFilterSets | null;
  /**
   * The bridge ports that are still blocked and belong to new pods whose policies are included in
   * this ruleset. The caller should unblock these ports after applying the ruleset.
   */
  readonly portsToOpen: readonly PodPort[];
}

/**
 * Returns the ruleset to use until the cluster state is known. It drops new connections into the
 * bridge, and allows outgoing and established connections. This matches the documented default of
 * Weave Net 2.
 */
export function buildStartupRuleset(options: {
  readonly bridge: string;
  readonly allowMulticast: boolean;
}): Ruleset {
  return {
    sets: new Map(),
    chains: new Map(),
    ingress: new Map(),
    egress: new Map(),
    allowMulticast: options.allowMulticast,
    localTrafficMatch: null,
    closedBridge: options.bridge,
    ports: null,
    portsToOpen: [],
  };
}
