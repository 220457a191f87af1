/** Detects an overlap between the cluster's Service addresses and the pod address range. */
import {
  cidrContains,
  formatCidr,
  type Ip,
  isIpv6,
  networkOf,
  parseIpOrNull,
} from '../../../lib/core/ip.js';
import { Ipv4ToIpv6Mapping } from '../../../lib/core/ipv6-mapping.js';
import type { IpamConfig } from '../../../workloads/addresses/options.js';

/**
 * Checks whether the cluster's Service addresses overlap the pod subnet, using the address of the
 * `kubernetes` Service as a sample. Returns an error message if they do, or null otherwise.
 *
 * With such an overlap, pods send ARP requests for Service addresses and get no reply. No error is
 * reported if the Service address is assigned to the node itself, as it is when kube-proxy runs in
 * `ipvs` mode.
 * @param service The address of the `kubernetes` Service, from the pod's environment.
 * @param ipam The IPAM configuration, or null if IPAM is disabled.
 * @param nodeAddresses The node's addresses, including those on interfaces that are down.
 */
export function findServiceRangeOverlap(
  service: string | undefined,
  ipam: Pick<IpamConfig, 'defaultSubnet' | 'ipv6Range' | 'allowOverlap'> | null,
  nodeAddresses: readonly Ip[],
): string | null {
  const address = parseIpOrNull(service ?? '');
  if (address === null || ipam === null || ipam.allowOverlap) return null;
  const networks = new Ipv4ToIpv6Mapping(ipam.ipv6Range).withDerived([
    networkOf(ipam.defaultSubnet),
  ]);
  const network = networks.find((cidr) => cidrContains(cidr, address));
  if (network === undefined || nodeAddresses.includes(address)) return null;
  return `pods would be unable to reach Services because the "kubernetes" Service address ${address} is inside the pod network ${formatCidr(network)}; set ${isIpv6(address) ? 'IPALLOC_RANGE6' : 'IPALLOC_RANGE'} to a different range on all nodes`;
}
