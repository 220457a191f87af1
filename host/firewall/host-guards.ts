/** Rules against forged ICMP errors, and against local users who pose as the router. */
import { networkTexts } from '../../core/host-cidr.js';
import { type Cidr, type Family, type Ip, ipBytes } from '../../core/ip.js';
import { VXLAN_PRIORITY } from '../../fastdp/kernel/map-layout.js';

/** Ways that carry less are rare, and routers find out by themselves what passes there. */
const LEAST_PATH_MTU = 1280;

/**
 * One forged ICMP error makes the kernel send small packets only to another host, for ten minutes.
 * So no workload tells this host about the way there, and nobody that it is very narrow. That is
 * believed for TCP alone, where the kernel checks numbers that only the two ends know. (With IPv6
 * the kernel never believes in less than 1280.) The error is about a packet whose IP header begins
 * 8 bytes behind the start of the ICMP header.
 */
export function pathGuard(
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
  const [code, mtu, protocol] = ['@th,8,8', '@th,48,16', '@th,136,8'];
  const isNarrow = `${code} 4 ${mtu} < ${LEAST_PATH_MTU} ${protocol} != 6`;
  return [
    `icmp type { destination-unreachable, redirect } ${toNeighbour} ${fromWorkloads} counter drop`,
    `icmp type destination-unreachable ${isNarrow} ${toNeighbour} counter drop`,
  ];
}

/**
 * Hosts in trusted subnets know this one by its address alone. They would take datagrams of its
 * users for frames of its router, and those of containers to which its NAT (at 100) gives that
 * address. The router runs as root.
 *
 * A frame that the kernel has put into VXLAN still belongs to the user whose program has sent it,
 * if that runs on this host. It is known by a priority that users can't set.
 */
export function ownNameGuard(
  ip: string,
  subnets: readonly Cidr[],
  meshPort: number,
  isTracking: boolean,
): readonly string[] {
  if (subnets.length === 0) return [];
  const ports = `udp dport ${meshPort}-${meshPort + 1}`;
  return [
    'chain own-name {',
    `meta priority ${(VXLAN_PRIORITY >>> 16).toString(16)}:0 return`,
    'meta skuid 0 return',
    ...(isTracking ? ['ct direction reply return', 'ct status snat counter drop'] : []),
    'meta skuid != 0 counter drop',
    '}',
    'chain to-trusted-hosts {',
    'type filter hook postrouting priority 110; policy accept;',
    ...networkTexts(subnets).map((network) => `${ports} ${ip} daddr ${network} goto own-name`),
    '}',
  ];
}
