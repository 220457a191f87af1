/**
 * Firewall rules that block forged ICMP errors and stop local users from impersonating the router.
 */

import { VXLAN_SKB_PRIORITY } from '../../fastdp/kernel/bpf-map-layout.js';
import { formatUniqueSubnets } from '../../lib/core/cidr-validation.js';
import { type Cidr, type Family, type Ip, ipBytes } from '../../lib/core/ip.js';
import type { NftChains } from './nft-table-spec.js';

/**
 * The smallest path MTU accepted from ICMP errors. Smaller MTUs are rare, and the router's path MTU
 * probes detect them anyway.
 */
const MIN_PATH_MTU = 1280;

/**
 * Returns nftables rules that drop forged ICMP errors about the path to another Weave host. A
 * single forged error would lower the kernel's path MTU for ten minutes.
 *
 * The rules drop all such errors that come from workloads. They also drop ICMPv4 errors that report
 * an MTU below 1280, unless the error is about a TCP segment. The kernel validates errors about TCP
 * by their sequence number.
 */
export function renderForgedIcmpDropRules(
  family: Family,
  neighbours: readonly Ip[],
  fromWorkloads: string,
): string[] {
  if (neighbours.length === 0) return [];
  const list = neighbours
    .map((address) => `0x${Buffer.from(ipBytes(address)).toString('hex')}`)
    .join(', ');
  if (family === 6) {
    const errors = 'icmpv6 type { destination-unreachable, packet-too-big }';
    return [`${errors} @th,256,128 { ${list} } ${fromWorkloads} counter drop`];
  }
  const toNeighbour = `@th,192,32 { ${list} }`;
  const code = '@th,8,8';
  const mtu = '@th,48,16';
  const protocol = '@th,136,8';
  const isMtuTooSmall = `${code} 4 ${mtu} < ${MIN_PATH_MTU} ${protocol} != 6`;
  return [
    `icmp type { destination-unreachable, redirect } ${toNeighbour} ${fromWorkloads} counter drop`,
    `icmp type destination-unreachable ${isMtuTooSmall} ${toNeighbour} counter drop`,
  ];
}

/**
 * Returns nftables chains that allow only root to send to the mesh's UDP ports in trusted subnets.
 * Traffic in a trusted subnet is not encrypted, so the receiving host checks only the source
 * address. Without these rules, an unprivileged user or a masqueraded container could inject
 * overlay frames.
 *
 * The router's own VXLAN packets must be exempt, but they keep the UID of the process that sent the
 * inner packet. The rules therefore recognise them by their packet priority (`meta priority`),
 * which has a value that unprivileged users cannot set.
 */
export function buildTrustedSubnetChains(
  ip: string,
  subnets: readonly Cidr[],
  meshPort: number,
  isTracking: boolean,
  routerUid = 0,
): NftChains {
  if (subnets.length === 0) return {};
  const ports = `udp dport ${meshPort}-${meshPort + 1}`;
  return {
    'router-only': {
      rules: [
        `meta priority ${(VXLAN_SKB_PRIORITY >>> 16).toString(16)}:0 return`,
        ...[...new Set([0, routerUid])].map((uid) => `meta skuid ${uid} return`),
        ...(isTracking ? ['ct direction reply return', 'ct status snat counter drop'] : []),
        'meta skuid != 0 counter drop',
      ],
    },
    'to-trusted-hosts': {
      hook: 'type filter hook postrouting priority 110; policy accept;',
      rules: [
        ...formatUniqueSubnets(subnets).map(
          (network) => `${ports} ${ip} daddr ${network} goto router-only`,
        ),
      ],
    },
  };
}
