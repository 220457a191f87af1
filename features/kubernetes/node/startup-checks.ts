/** Checks that a router can run on this node, and that its range suits the cluster. */

import { readlinkSync } from 'node:fs';
import { errorText, WeaveError } from '../../../lib/core/errors.ts';
import {
  type Cidr,
  cidrContains,
  cidrsOverlap,
  formatCidr,
  type Ip,
  isIpv6,
  networkOf,
  parseIpOrNull,
} from '../../../lib/core/ip.ts';
import { Ipv4ToIpv6Mapping } from '../../../lib/core/ipv6-mapping.ts';
import { listLocalAddresses } from '../../../lib/sys/netlink/rtnetlink.ts';
import type { IpamConfig } from '../../../workloads/addresses/options.ts';
import { parseCidrs } from '../client/object-fields.ts';
import type { NodeContext } from './context.ts';

/**
 * Checks whether a router can start on this node. Returns null if it can, or otherwise a message
 * that explains why not.
 * @param hasOtherRouter Whether another pod's router is currently serving this node.
 */
export async function findStartupProblem(
  { config, kubernetes, processEnv, membership }: NodeContext,
  hasOtherRouter: boolean,
): Promise<string | null> {
  const { nodeName, isSecondNetwork } = kubernetes;
  const hasNodeList = await membership.waitForNodes();
  const problem = checkHostProc(config.procPath);
  if (problem !== null) return problem;
  // If the node list is unavailable, the API server is probably down. Don't replace a running
  // router during such an outage. If no router is running, start this one from its saved state.
  if (!hasNodeList) return hasOtherRouter ? 'the API server is not responding' : null;
  const node = membership.nodeWithOwnName();
  // Refuse to start without a Node object. Other nodes would treat this node as deleted and reclaim
  // its addresses.
  if (node === undefined) return `the cluster has no node "${nodeName}"`;
  const localAddresses = listLocalAddresses();
  if (
    node.internalIps.length > 0 &&
    !node.internalIps.some((address) => localAddresses.includes(address))
  ) {
    return `this pod is not on the host network of node "${nodeName}" (${node.internalIps.join(' and ')}); set "hostNetwork: true", and set HOSTNAME from spec.nodeName`;
  }
  return isSecondNetwork
    ? null
    : findServiceRangeOverlap(processEnv['KUBERNETES_SERVICE_HOST'], config.ipam, localAddresses);
}

/**
 * Checks that this container can see the host's processes, which the router needs in order to open
 * the network namespaces of pods. Returns null if it can, or otherwise an error message.
 */
function checkHostProc(procPath: string): string | null {
  try {
    readlinkSync(`${procPath}/1/ns/net`);
    return null;
  } catch (error) {
    return `the node's processes are not visible in ${procPath}: ${errorText(error)}`;
  }
}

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

/**
 * The addresses that the cluster uses, as CIDRs or single addresses. Invalid entries are ignored.
 */
interface ClusterAddressRanges {
  readonly nodes: readonly string[];
  readonly pods: readonly string[];
  readonly services: readonly string[];
}

const OWNERS: { readonly [K in keyof ClusterAddressRanges]: string } = {
  nodes: 'the node address',
  pods: "the cluster's pod range",
  services: "the cluster's Service range",
};

/**
 * Checks that the second network's range does not overlap the cluster's own addresses, which would
 * misroute cluster traffic to the overlay. The router separately checks the host's routes.
 * @throws {WeaveError} `range-taken`
 */
export function assertNoClusterOverlap(range: Cidr, ranges: ClusterAddressRanges): void {
  for (const [kind, owner] of Object.entries(OWNERS)) {
    const taken = ranges[kind as keyof ClusterAddressRanges].find((text) =>
      parseCidrs([text]).some((cidr) => cidrsOverlap(range, cidr)),
    );
    if (taken === undefined) continue;
    throw new WeaveError(
      'range-taken',
      `cannot use IPALLOC_RANGE ${formatCidr(range)} for the second network because it overlaps ${owner} ${taken}; choose a different range on all nodes`,
    );
  }
}
