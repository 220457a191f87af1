/**
 * Defines the policy controller's view of pods, namespaces, nodes and network policies. The objects
 * are immutable, so results can be cached by object identity.
 * Source: networking.k8s.io/v1.
 */

import type { Protocol } from '../../../../host/filter/filter-rule.ts';
import type { Cidr, Ip } from '../../../../lib/core/ip.ts';
import type { Mac } from '../../../../lib/core/mac.ts';

export type Labels = ReadonlyMap<string, string>;

export interface ContainerPort {
  readonly name: string;
  readonly protocol: Protocol;
  readonly number: number;
}

/** A pod's port on this node's bridge, as recorded by the router. */
export interface PodPort {
  readonly name: string;
  /**
   * The pod that owns this bridge port, identified by its `runtimeUid` or by
   * `NAMESPACE/NAME`. If this is empty, the port is matched to a pod by IP address.
   */
  readonly pod: string;
  readonly mac: Mac;
  readonly addresses: readonly Ip[];
  /**
   * The pod's IPv6 link-local address. Traffic to and from this address is filtered like the pod's
   * other traffic. Pod selectors in policy rules never match it, because other nodes don't know the
   * address.
   */
  readonly linkLocal: Ip;
  /**
   * Whether the bridge port is still blocked. A new pod's port stays blocked until the network
   * policies for that pod have been applied.
   */
  readonly isClosed: boolean;
}

export interface Pod {
  readonly namespace: string;
  readonly name: string;
  readonly uid: string;
  /** The ID under which the pod's interfaces are recorded. It is `uid`, except for static pods. */
  readonly runtimeUid: string;
  readonly labels: Labels;
  /** The pod's IPv4 and IPv6 addresses. Empty until they are assigned. */
  readonly addresses: readonly Ip[];
  readonly hostNetwork: boolean;
  /** Whether the pod has succeeded or failed, in which case its address may have been reused. */
  readonly isFinished: boolean;
  /** Whether the pod is Ready and is not terminating. */
  readonly isReady: boolean;
  /** The name of the pod's node. Empty until the pod is scheduled. */
  readonly nodeName: string;
  /** The pod's named container ports. */
  readonly ports: readonly ContainerPort[];
  /**
   * The bridge ports through which the pod is attached on this node. Empty for pods on other nodes.
   */
  readonly interfaces: readonly PodPort[];
}

export interface Namespace {
  readonly name: string;
  readonly uid: string;
  /** Whether the namespace is terminating. */
  readonly isTerminating: boolean;
  /** The object's `resourceVersion`, or 0 if unknown. */
  readonly version: number;
  readonly labels: Labels;
}

export interface Node {
  readonly name: string;
  readonly uid: string;
  readonly labels: Labels;
  /** The node's InternalIP and ExternalIP addresses. */
  readonly addresses: readonly Ip[];
  /**
   * The addresses of the node's Weave Net bridge. The node uses them as source addresses for
   * traffic to pods on other nodes. Empty until the node publishes them.
   */
  readonly bridgeAddresses: readonly Ip[];
}

export interface LabelRequirement {
  readonly key: string;
  readonly operator: 'In' | 'NotIn' | 'Exists' | 'DoesNotExist';
  readonly values: readonly string[];
}

export interface LabelSelector {
  /** Requirements that must all be met. An empty list selects everything. */
  readonly requirements: readonly LabelRequirement[];
  /**
   * A canonical string form of the selector, for use as a cache key. Selectors with the same
   * requirements have the same key.
   */
  readonly key: string;
}

export type PolicyPeer =
  | {
      readonly kind: 'pods';
      /** The namespace selector, or null for the policy's own namespace. */
      readonly namespaces: LabelSelector | null;
      readonly pods: LabelSelector;
    }
  | { readonly kind: 'nodes'; readonly nodes: LabelSelector }
  | { readonly kind: 'block'; readonly cidr: Cidr; readonly except: readonly Cidr[] };

export interface PolicyPort {
  readonly protocol: Protocol;
  /** A port number, the name of a container port, or null for all ports. */
  readonly port: number | string | null;
  readonly endPort: number | null;
}

export interface PolicyRule {
  /** The matching peers, or null for any peer. */
  readonly peers: readonly PolicyPeer[] | null;
  /** The matching ports, or null for any port and protocol. */
  readonly ports: readonly PolicyPort[] | null;
}

export interface Policy {
  readonly namespace: string;
  readonly name: string;
  readonly uid: string;
  readonly pods: LabelSelector;
  /**
   * The rules for the traffic that the policy allows into the selected pods. Null if the policy
   * does not restrict ingress. `egress` is the equivalent for outgoing traffic.
   */
  readonly ingress: readonly PolicyRule[] | null;
  readonly egress: readonly PolicyRule[] | null;
}

export type Tier = 'Admin' | 'Baseline';
export type RuleAction = 'Accept' | 'Deny' | 'Pass';

export interface ClusterPolicyRule extends PolicyRule {
  /** The rule's position and name for messages, such as `ingress rule 2 "deny-tenants"`. */
  readonly label: string;
  readonly action: RuleAction;
}

/** A ClusterNetworkPolicy. Its rules are ordered, and the first matching rule takes effect. */
export interface ClusterPolicy {
  readonly name: string;
  readonly uid: string;
  readonly tier: Tier;
  /** The precedence within the tier. Policies with lower values are evaluated first. */
  readonly priority: number;
  /** The subject: the pods that match `pods` in the namespaces that match this selector. */
  readonly namespaces: LabelSelector;
  readonly pods: LabelSelector;
  readonly ingress: readonly ClusterPolicyRule[];
  readonly egress: readonly ClusterPolicyRule[];
  /** Descriptions of the parts of the policy that are not enforced as written. */
  readonly warnings: readonly string[];
}

export function selectorMatches({ requirements }: LabelSelector, labels: Labels): boolean {
  return requirements.every((requirement) =>
    meetsRequirement(requirement, labels.get(requirement.key)),
  );
}

function meetsRequirement(
  { operator, values }: LabelRequirement,
  value: string | undefined,
): boolean {
  switch (operator) {
    case 'In':
      return value !== undefined && values.includes(value);
    case 'NotIn':
      return value === undefined || !values.includes(value);
    case 'Exists':
      return value !== undefined;
    case 'DoesNotExist':
      return value === undefined;
  }
}

/**
 * Reports whether network policies apply to a pod: it has an address, has not finished, and is not
 * on the host network.
 */
export function isSubjectToPolicies(pod: Pod): boolean {
  return !pod.hostNetwork && !pod.isFinished && pod.addresses.length > 0;
}

/**
 * Returns the addresses that must be filtered to isolate a pod, including its link-local addresses.
 */
export const isolationAddresses = ({ addresses, interfaces }: Pod): readonly Ip[] =>
  interfaces.length === 0
    ? addresses
    : [...addresses, ...interfaces.map(({ linkLocal }) => linkLocal)];

export const namespacedName = ({ namespace, name }: { namespace: string; name: string }): string =>
  `${namespace}/${name}`;
