/** Notices that the cluster's services have addresses in the range of pods. */
import { cidrContains, formatCidr, type Ip, isIpv6, networkOf, toIp } from '../../core/ip.js';
import { Ipv6Twins } from '../../core/ipv6-twins.js';
import type { IpamConfig } from '../../workloads/addresses/options.js';

/**
 * Some distributions have their services where the pods of Weave Net are by default. A pod takes
 * such a service for a neighbour, and nobody answers, unless the node itself has the address: in
 * kube-proxy's mode `ipvs` it has those of all services.
 * @param service address of the service `kubernetes`, as a pod's environment has it.
 * @param ipam null: the router gives no addresses.
 * @param own addresses of the node, also of interfaces that are down.
 * @returns what is wrong and what to do; null: nothing.
 */
export function serviceFault(
  service: string | undefined,
  ipam: Pick<IpamConfig, 'defaultSubnet' | 'ipv6Range' | 'allowOverlap'> | null,
  own: readonly Ip[],
): string | null {
  const address = toIp(service ?? '');
  if (address === null || ipam === null || ipam.allowOverlap) return null;
  const networks = new Ipv6Twins(ipam.ipv6Range).complete([networkOf(ipam.defaultSubnet)]);
  const network = networks.find((one) => cidrContains(one, address));
  if (network === undefined || own.includes(address)) return null;
  return (
    `pods could not reach services: "kubernetes" has the address ${address}, which lies in the ` +
    `network of the pods, ${formatCidr(network)}; set ` +
    `${isIpv6(address) ? 'IPALLOC_RANGE6' : 'IPALLOC_RANGE'} to another one, the same on all nodes`
  );
}
