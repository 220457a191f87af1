/**
 * Lists the API resources that the policy controller watches, with their parsers. When Weave Net is
 * a secondary pod network, the controller watches MultiNetworkPolicy instead of NetworkPolicy, and
 * uses the pods' addresses on that network.
 */
import type { Ipv4ToIpv6Mapping } from '../../../lib/core/ipv6-mapping.js';
import type { WatchedResource } from '../client/resource-watcher.js';
import type { ClusterObjectKind, ClusterObjectTypes } from './compiler/cluster-state.js';
import { parseClusterPolicy } from './compiler/parse-cluster-policy.js';
import {
  isPolicyForSecondNetwork,
  parseMultiNetworkPolicy,
  parseNamespace,
  parseNode,
  parsePod,
  parsePolicy,
  parseSecondNetworkPod,
  stripUnusedNodeFields,
  stripUnusedPodFields,
} from './compiler/parse-objects.js';
import type { ObjectParseResult } from './compiler/parse-schemas.js';

/** The API of ClusterNetworkPolicy. A cluster has it only if its CRD has been installed. */
export const CLUSTER_POLICY_API = {
  group: 'policy.networking.k8s.io',
  apiVersion: 'policy.networking.k8s.io/v1beta1',
  resource: 'clusternetworkpolicies',
} as const;

interface ObjectSource<T> extends Pick<WatchedResource, 'isOptional'> {
  /** The resource's URL path, or null if the resource is not watched. */
  readonly path: string | null;
  readonly parse: (raw: unknown, ipv6Mapping: Ipv4ToIpv6Mapping) => ObjectParseResult<T>;
  /**
   * Removes the unused fields from a Kubernetes object to save memory. It is provided only for pods
   * and nodes, which are large and numerous.
   */
  readonly trim?: (raw: unknown) => unknown;
  /**
   * Reports whether a Kubernetes object is relevant to Weave Net. Other objects are ignored. If
   * this function is omitted, all objects are relevant.
   */
  readonly isRelevant?: (raw: unknown) => boolean;
  /** The API type, if the objects are policies. Problems with policies are reported as events. */
  readonly policyType?: { readonly apiVersion: string; readonly kind: string };
}

export type WatchedClusterResources = {
  readonly [K in ClusterObjectKind]: ObjectSource<ClusterObjectTypes[K]>;
};

export const PRIMARY_NETWORK_RESOURCES: WatchedClusterResources = {
  namespaces: { path: '/api/v1/namespaces', parse: parseNamespace },
  nodes: { path: '/api/v1/nodes', parse: parseNode, trim: stripUnusedNodeFields },
  pods: { path: '/api/v1/pods', parse: parsePod, trim: stripUnusedPodFields },
  policies: {
    path: '/apis/networking.k8s.io/v1/networkpolicies',
    parse: parsePolicy,
    policyType: { apiVersion: 'networking.k8s.io/v1', kind: 'NetworkPolicy' },
  },
  clusternetworkpolicies: {
    path: `/apis/${CLUSTER_POLICY_API.apiVersion}/${CLUSTER_POLICY_API.resource}`,
    isOptional: true,
    parse: parseClusterPolicy,
    policyType: { apiVersion: CLUSTER_POLICY_API.apiVersion, kind: 'ClusterNetworkPolicy' },
  },
};

export const SECONDARY_NETWORK_RESOURCES: WatchedClusterResources = {
  ...PRIMARY_NETWORK_RESOURCES,
  pods: { ...PRIMARY_NETWORK_RESOURCES.pods, parse: parseSecondNetworkPod },
  // ClusterNetworkPolicy applies only to the primary network.
  clusternetworkpolicies: { path: null, parse: parseClusterPolicy },
  policies: {
    path: '/apis/k8s.cni.cncf.io/v1beta1/multi-networkpolicies',
    isOptional: true,
    parse: parseMultiNetworkPolicy,
    isRelevant: isPolicyForSecondNetwork,
    policyType: { apiVersion: 'k8s.cni.cncf.io/v1beta1', kind: 'MultiNetworkPolicy' },
  },
};
