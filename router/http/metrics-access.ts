/** Decides which clients may use the two metrics listeners, which have no authentication. */
import {
  type Cidr,
  cidrContains,
  type Ip,
  isLinkLocal,
  isPrivateAddress,
  parseIpOrNull,
} from '../../lib/core/ip.ts';
import type { RouterConfig } from '../options/router-config.ts';

export const METRICS_REFUSED_MESSAGE =
  "this address may not read the metrics; add it to the router's --metrics-allow or WEAVE_METRICS_ALLOW";

type MetricsConfig = Pick<RouterConfig, 'metricsClients' | 'kubernetes' | 'expectNpc' | 'ipam'>;

/**
 * Returns a function that reports whether a socket's remote address may read the metrics. Returns
 * null if every client may. That is the default outside Kubernetes, where only the operator opens a
 * metrics listener, and chooses its address.
 * @param isClusterAddress Reports whether an address belongs to a node or to another network's pod.
 */
export function createMetricsClientFilter(
  { metricsClients, kubernetes, expectNpc, ipam }: MetricsConfig,
  isClusterAddress: (address: Ip) => boolean,
): ((remoteAddress: string) => boolean) | null {
  if (kubernetes === null && !expectNpc && metricsClients.length === 0) return null;
  const overlay = [ipam?.universe, ipam?.ipv6Range].flatMap((range) => range ?? []);
  const networks: readonly Cidr[] = [...metricsClients, ...overlay];
  return (remoteAddress) => {
    // A link-local address is followed by its zone, as in `fe80::1%eth0`.
    const address = parseIpOrNull(remoteAddress.replace(/%.*/, ''));
    if (address === null) return false;
    return (
      address === '::1' ||
      address.startsWith('127.') ||
      isLinkLocal({ address }) ||
      isPrivateAddress(address) ||
      networks.some((network) => cidrContains(network, address)) ||
      isClusterAddress(address)
    );
  };
}
