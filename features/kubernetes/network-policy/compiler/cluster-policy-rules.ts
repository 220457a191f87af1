/**
 * Compiles ClusterNetworkPolicy objects into chains, and determines which of them apply to the
 * local pods of a namespace.
 */

import { type Direction, hashForNftName, type Rule } from '../../../../host/filter/filter-rule.ts';
import { memoise } from '../../../../lib/core/caches.ts';
import {
  type Cidr,
  FAMILIES,
  formatCidr,
  getCidrBounds,
  type Ip,
  ipFamily,
  selectFamily,
} from '../../../../lib/core/ip.ts';
import { formatIpv4, type Ipv4 } from '../../../../lib/core/numeric-ipv4.ts';
import {
  type ClusterPolicy,
  type ClusterPolicyRule,
  isolationAddresses,
  type Namespace,
  type Pod,
  selectorMatches,
  type Tier,
} from './cluster-objects.ts';
import {
  type CompiledPolicy,
  compilePolicyRule,
  compileUnknownPodMatches,
  type NftSetDefinition,
  podRangeSetName,
} from './compile-policy.ts';
import {
  type Chain,
  LINK_SCOPE_RANGES,
  type NamedSet,
  type OrderedRule,
  perDirection,
} from './ruleset.ts';

/** The policy chains that apply to some local pods in one direction. */
export class PolicySelection {
  readonly policies: CompiledPolicy[] = [];
  /** Maps each pod address to a space-separated list of the names of its policy chains. */
  readonly chainsByAddress = new Map<Ip, string>();

  add(policy: CompiledPolicy, addresses: readonly Ip[]): void {
    this.policies.push(policy);
    for (const address of addresses) {
      const others = this.chainsByAddress.get(address);
      this.chainsByAddress.set(
        address,
        others === undefined ? policy.name : `${others} ${policy.name}`,
      );
    }
  }
}

/** Returns the identifier of a cluster policy in chain names and in the kernel's drop log. */
export const clusterPolicyId = (name: string): string => hashForNftName(name);

/** Selects the cluster policies whose subject includes any of `pods`, which share a namespace. */
export function selectClusterPolicies(
  all: Iterable<ClusterPolicy>,
  { labels }: Namespace,
  pods: readonly Pod[],
  direction: Direction,
): PolicySelection {
  const selection = new PolicySelection();
  for (const policy of all) {
    if (policy[direction].length === 0 || !selectorMatches(policy.namespaces, labels)) continue;
    const subjects = pods.filter((pod) => selectorMatches(policy.pods, pod.labels));
    if (subjects.length > 0)
      selection.add(compileCached(policy)[direction], subjects.flatMap(isolationAddresses));
  }
  return selection;
}

/** Compiles each policy only once. Policy objects are immutable, so results never become stale. */
const compileCached = memoise((policy: ClusterPolicy) =>
  perDirection((direction) => compileClusterPolicy(policy, direction)),
);

function compileClusterPolicy(policy: ClusterPolicy, direction: Direction): CompiledPolicy {
  const { name, tier, priority, warnings } = policy;
  const sources = new Map<string, NftSetDefinition>();
  const firstDeny = policy[direction].find(deniesBySelector);
  const rules = policy[direction].flatMap((rule): OrderedRule[] => {
    const { action, label } = rule;
    const matches = compilePolicyRule('', rule, sources);
    if (rule === firstDeny) matches.push(...LINK_SCOPE_MATCHES);
    const unknownPodMatches = deniesUnknownPods(rule, tier, direction)
      ? compileUnknownPodMatches(rule, direction, sources)
      : [];
    const reason = `${label}, because the address belongs to no known pod`;
    return [
      ...matches.map((match) => ({ ...match, action, label })),
      ...unknownPodMatches.map((match) => ({ ...match, action: 'Deny' as const, label: reason })),
    ];
  });
  const id = clusterPolicyId(name);
  const chain: Chain = {
    kind: 'cluster-policy',
    direction,
    policy: name,
    id,
    tier,
    priority,
    rules,
    warnings,
  };
  // The compiler caches each group chain (the chain that combines a pod's policies) under the names
  // of its policy chains. The tier and the priority determine the order of those policies, so both
  // must be part of the name.
  return {
    name: `${direction}-${tier.toLowerCase()}-${priority}-${id}`,
    chain,
    sources: [...sources.values()],
  };
}

const deniesBySelector = ({ action, peers }: ClusterPolicyRule): boolean =>
  action === 'Deny' && peers?.some(({ kind }) => kind !== 'block') === true;

/**
 * Reports whether a rule must deny unknown pods, which its selector cannot match. Skipping a Pass
 * rule is harmful only if a later Admin rule accepts `networks`, which ingress rules cannot do.
 */
function deniesUnknownPods(
  { action, peers }: ClusterPolicyRule,
  tier: Tier,
  direction: Direction,
): boolean {
  if (peers?.some(({ kind }) => kind === 'pods') !== true) return false;
  return action === 'Deny' || (action === 'Pass' && tier === 'Admin' && direction === 'egress');
}

/** Returns the sets that hold the pod ranges, with their names. */
export const buildPodRangeSets = (ranges: readonly Cidr[]): [string, NamedSet][] =>
  FAMILIES.map((family) => {
    const elements = selectFamily(family, ranges).map(formatCidr);
    return [podRangeSetName(family), { family, type: 'range', elements: new Set(elements) }];
  });

/** The name of the nftables set that holds the broadcast addresses of the pod subnet. */
export const BROADCAST_SET = 'broadcast4';

/**
 * Returns the broadcast addresses of the pods' IPv4 subnet. A pod accepts packets for them even in
 * a unicast frame. Linux before 5.14 also treats the subnet's first address as a broadcast address.
 */
export function buildBroadcastSet(subnet: Cidr | undefined): NamedSet {
  const addresses = (subnet === undefined ? [] : getCidrBounds(subnet)).map((bound) =>
    formatIpv4(Number(bound) as Ipv4),
  );
  return { family: 4, type: 'address', elements: new Set(addresses) };
}

/**
 * The conditions that match broadcast, multicast and link-local traffic. Pod and node selectors
 * never match these addresses, so such traffic could bypass a Deny rule that uses a selector. These
 * conditions are added to the rule to prevent that.
 */
const LINK_SCOPE_MATCHES: readonly Rule[] = [
  ...LINK_SCOPE_RANGES.map((cidr) => ({
    family: ipFamily(cidr.address),
    peer: { kind: 'block', cidr, except: [] } as const,
  })),
  { family: null, peer: { kind: 'broadcast' } as const },
  { family: 4, peer: { kind: 'set', set: BROADCAST_SET } } as const,
].map((match) => ({ ...match, protocol: null, ports: null, endpoints: null }));
