/**
 * Lists the API resources that the policy controller watches, with their parsers. When Weave Net is
 * a secondary pod network, the controller watches MultiNetworkPolicy instead of NetworkPolicy, and
 * uses the pods' addresses on that network.
 */
import type { Ipv4ToIpv6Mapping } from '../../core/ipv6-mapping.js';
import type { WatchedResource } from '../../kubernetes/client/resource-watcher.js';
import type { ClusterObjectKind, ClusterObjectTypes } from '../compiler/cluster.js';
import {
  isPolicyForSecondaryNetwork,
  parseMultiNetworkPolicy,
  parseNamespace,
  parseNode,
  parsePod,
  parsePolicy,
  parseSecondaryNetworkPod,
  stripUnusedNodeFields,
  stripUnusedPodFields,
} from '../compiler/parse.js';
import { parseClusterPolicy } from '../compiler/parse-cluster-policy.js';
import type { ObjectParseResult } from '../compiler/parse-parts.js';

interface ObjectSource<T> extends Pick<WatchedResource, 'path' | 'isOptional'> {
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
  readonly concerns?: (raw: unknown) => boolean;
}

export type WatchedClusterResources = {
  readonly [K in ClusterObjectKind]: ObjectSource<ClusterObjectTypes[K]>;
};

export const PRIMARY_NETWORK_RESOURCES: WatchedClusterResources = {
  namespaces: { path: '/api/v1/namespaces', parse: parseNamespace },
  nodes: { path: '/api/v1/nodes', parse: parseNode, trim: stripUnusedNodeFields },
  pods: { path: '/api/v1/pods', parse: parsePod, trim: stripUnusedPodFields },
  policies: { path: '/apis/networking.k8s.io/v1/networkpolicies', parse: parsePolicy },
  clusternetworkpolicies: {
    path: '/apis/policy.networking.k8s.io/v1beta1/clusternetworkpolicies',
    isOptional: true,
    parse: parseClusterPolicy,
  },
};

export const SECONDARY_NETWORK_RESOURCES: WatchedClusterResources = {
  ...PRIMARY_NETWORK_RESOURCES,
  pods: { ...PRIMARY_NETWORK_RESOURCES.pods, parse: parseSecondaryNetworkPod },
  policies: {
    path: '/apis/k8s.cni.cncf.io/v1beta1/multi-networkpolicies',
    isOptional: true,
    parse: parseMultiNetworkPolicy,
    concerns: isPolicyForSecondaryNetwork,
  },
};
