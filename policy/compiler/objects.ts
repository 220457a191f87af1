/**
 * Defines the policy controller's view of pods, namespaces, nodes and network policies. The objects
 * are immutable, so results can be cached by object identity.
 * Source: networking.k8s.io/v1; docs/reference/network-policy.md 8.
 */

import type { Cidr, Ip } from '../../core/ip.js';

export type Labels = ReadonlyMap<string, string>;
export type Protocol = 'TCP' | 'UDP' | 'SCTP';

export interface ContainerPort {
  readonly name: string;
  readonly protocol: Protocol;
  readonly number: number;
}

/** A pod's port on this node's bridge, as recorded by the router. */
export interface PodPort {
  readonly name: string;
  /**
   * The pod's runtime UID or `NAMESPACE/NAME`. If empty, the pod can be identified only by its
   * addresses.
   */
  readonly pod: string;
  readonly addresses: readonly Ip[];
  /**
   * The pod's IPv6 link-local address. Policies never match it as a peer address, because other
   * nodes don't know it.
   */
  readonly linkLocal: Ip;
  /** Whether the port is still blocked, waiting for its pod's rules to be applied. */
  readonly isClosed: boolean;
}

export interface Pod {
  readonly namespace: string;
  readonly name: string;
  readonly uid: string;
  /**
   * The UID by which the container runtime knows the pod. It differs from `uid` for static pods.
   */
  readonly runtimeUid: string;
  readonly labels: Labels;
  /** The pod's IPv4 and IPv6 addresses. Empty until they are assigned. */
  readonly addresses: readonly Ip[];
  readonly hostNetwork: boolean;
  /** Whether the pod has succeeded or failed, in which case its address may have been reused. */
  readonly finished: boolean;
  /** The name of the pod's node. Empty until the pod is scheduled. */
  readonly node: string;
  /** The pod's named container ports. */
  readonly ports: readonly ContainerPort[];
  /** The pod's ports on this node's bridge. Empty for pods on other nodes. */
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
  /** The node's InternalIP and ExternalIP addresses. */
  readonly addresses: readonly Ip[];
  /**
   * The addresses of the node's Weave Net bridge. The node uses them as source addresses for
   * traffic to pods on other nodes. Empty until the node publishes them.
   */
  readonly bridges: readonly Ip[];
}

export interface LabelRequirement {
  readonly key: string;
  readonly operator: 'In' | 'NotIn' | 'Exists' | 'DoesNotExist';
  readonly values: readonly string[];
}

export interface LabelSelector {
  /** Requirements that must all be met. An empty list selects everything. */
  readonly requirements: readonly LabelRequirement[];
  /** A canonical string, which is the same for selectors with the same requirements. */
  readonly key: string;
}

export type PolicyPeer =
  | {
      readonly kind: 'pods';
      /** The namespace selector, or null for the policy's own namespace. */
      readonly namespaces: LabelSelector | null;
      readonly pods: LabelSelector;
    }
  | { readonly kind: 'block'; readonly cidr: Cidr; readonly except: readonly Cidr[] };

export interface PolicyPort {
  readonly protocol: Protocol;
  /** A port number, the name of a container port, or null for all ports. */
  readonly port: number | string | null;
  readonly endPort: number | null;
}

export interface PolicyRule {
  /** The allowed peers, or null for any peer. */
  readonly peers: readonly PolicyPeer[] | null;
  /** The allowed ports, or null for any port and protocol. */
  readonly ports: readonly PolicyPort[] | null;
}

export interface Policy {
  readonly namespace: string;
  readonly name: string;
  readonly uid: string;
  readonly pods: LabelSelector;
  /**
   * The allow rules for this direction, or null if the policy does not isolate pods in this
   * direction.
   */
  readonly ingress: readonly PolicyRule[] | null;
  readonly egress: readonly PolicyRule[] | null;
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
  return !pod.hostNetwork && !pod.finished && pod.addresses.length > 0;
}

export const namespacedName = ({ namespace, name }: { namespace: string; name: string }): string =>
  `${namespace}/${name}`;
