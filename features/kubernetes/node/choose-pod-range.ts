/**
 * Chooses the pod range of a new cluster. A pod range is written as Kubernetes writes it: an IPv4
 * CIDR, optionally followed by a comma and an IPv6 CIDR.
 */
import { createHttpTransport } from '../../../lib/api/io/http-transport.js';
import { type Cidr, cidrsOverlap, formatCidr, isIpv6, networkOf } from '../../../lib/core/ip.js';
import { DERIVED_IPV6_PREFIX_BITS } from '../../../lib/core/ipv6-mapping.js';
import { parseCidrs } from '../client/object-fields.js';

/** The ranges to try if the cluster names no usable one. The last is reserved by RFC 2544. */
const FALLBACK_RANGES = ['10.32.0.0/12', '10.160.0.0/12', '172.30.0.0/16', '198.18.0.0/16'];
/** The size of the cluster CIDR in every distribution that has a default. */
const USUAL_PREFIX_BITS = 16;
/**
 * The default addresses of kube-proxy's metrics server. Any local user can listen there, so
 * `isDefault` makes the transport check that the listener is root's.
 */
const KUBE_PROXY = ['127.0.0.1', '::1'].map(
  (host) => ({ kind: 'tcp', host, port: 10249, isDefault: true }) as const,
);

export interface ClusterAddresses {
  /** kube-proxy's cluster CIDRs. */
  readonly proxy: readonly Cidr[];
  /** The Nodes' `podCIDRs`, which are slices of the cluster CIDR. */
  readonly slices: readonly Cidr[];
  /** The addresses of nodes and Services. */
  readonly taken: readonly Cidr[];
  /**
   * The destinations of this host's routes. They don't rule out the cluster's own range, in which a
   * previous network plugin leaves routes until the next reboot.
   */
  readonly routes: readonly Cidr[];
}

/**
 * Returns the pod range. If every candidate is taken, it returns the first fallback, so that the
 * router's startup checks name the conflict.
 */
export function choosePodRange({ proxy, slices, taken, routes }: ClusterAddresses): string {
  const findFree = (ranges: readonly Cidr[], others: readonly Cidr[]): string | undefined =>
    ranges
      .filter((range) => !others.some((other) => cidrsOverlap(range, other)))
      .map(formatCidr)[0];
  const own = [...proxy.filter(isIpv4), ...widen(slices.filter(isIpv4))].map(networkOf);
  const routed = [...taken, ...routes.filter(({ prefixLength }) => prefixLength > 0)];
  const ipv4 = findFree(own, taken) ?? findFree(parseCidrs(FALLBACK_RANGES), routed);
  // Pods use only one /96, which fits in any node's slice.
  const ipv6 = [...proxy, ...slices]
    .filter((range) => !isIpv4(range) && range.prefixLength <= DERIVED_IPV6_PREFIX_BITS)
    .map((range) => ({ ...networkOf(range), prefixLength: DERIVED_IPV6_PREFIX_BITS }));
  return [ipv4 ?? FALLBACK_RANGES[0], findFree(ipv6, taken) ?? []].flat().join();
}

const isIpv4 = ({ address }: Cidr): boolean => !isIpv6(address);

/** Guesses the cluster CIDR: the smallest network of at least the usual size around all slices. */
function widen(slices: readonly Cidr[]): Cidr[] {
  if (slices[0] === undefined) return [];
  const range = { address: slices[0].address, prefixLength: USUAL_PREFIX_BITS };
  while (!slices.every((slice) => cidrsOverlap(range, slice))) range.prefixLength -= 1;
  return [range];
}

/**
 * Returns the cluster CIDRs of this node's kube-proxy, or none if it does not respond. k3s and
 * MicroK8s publish this setting in no API object, but every kube-proxy serves it on loopback.
 */
export const readKubeProxyRanges = (): Promise<readonly Cidr[]> =>
  createHttpTransport(KUBE_PROXY)
    .send({ method: 'GET', path: '/configz' })
    .then(({ body }) => parseKubeProxyRanges(body))
    .catch(() => []);

/**
 * Parses the response of `/configz`. Depending on the version, the field is `ClusterCIDR`,
 * `clusterCIDR` or the list `DetectLocal.ClusterCIDRs`.
 * Source: kubernetes/kubernetes, cmd/kube-proxy/app/server.go and issue 137426.
 */
export function parseKubeProxyRanges(body: string): readonly Cidr[] {
  // In k3s and MicroK8s, the response also describes the other components of the process.
  const config = JSON.stringify(JSON.parse(body)['kubeproxy.config.k8s.io']);
  // In these modes, kube-proxy recognises pods by their interface and ignores the CIDRs.
  if (/"detectLocalMode":"(BridgeInterface|InterfaceNamePrefix)"/i.test(config)) return [];
  return parseCidrs(/"clusterCIDRs?":(\[.*?\]|".*?")/i.exec(config)?.[1]?.split(/[", ]/) ?? []);
}
