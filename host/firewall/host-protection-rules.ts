/**
 * Builds the rules that protect the host itself: from forged ICMP errors, from local users who
 * impersonate the router, from packets that bypass the bridge, and from DNS floods.
 */
import { VXLAN_SKB_PRIORITY } from '../../fastdp/kernel/bpf-map-layout.js';
import { NFT_TABLE, WEAVE_INTERFACE_NAME_PREFIX } from '../../lib/api/host-resource-names.js';
import { formatUniqueSubnets } from '../../lib/core/cidr-validation.js';
import { type Cidr, type Family, type Ip, ipBytes, ipFromBytes } from '../../lib/core/ip.js';
import { Errno } from '../../lib/sys/libc.js';
import { hasErrno } from '../../lib/sys/netlink/netlink.js';
import type { HostDeps } from '../linux/host-deps.js';
import { DOCKER_VETH_NAME_PREFIXES } from '../linux/interface-names.js';
import {
  dynamicSet,
  type NftChainSpec,
  type NftChains,
  type NftSets,
  type NftTableSpec,
} from './nft-table-spec.js';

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
  routerUid: number,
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
      rules: formatUniqueSubnets(subnets).map(
        (network) => `${ports} ${ip} daddr ${network} goto router-only`,
      ),
    },
  };
}

// Builds the rules that drop packets which the host receives on a bridge port itself, instead of on
// the bridge. Such packets pass neither port security nor any rule that matches the bridge's name.
// A workload can cause this in two ways:
//
//    reserved address  Linux hands frames for 01:80:c2:00:00:00 to 0f to the host on their port,
//                      without running the bridge's prerouting hook.
//    detached port     Another program has taken the port off the bridge, or deleted the bridge.
//
// No IP or ARP packet is ever sent to a reserved address, so the first rule needs no list of ports.
// It covers Docker's bridges and VMs that start while the router is stopped, and does not affect
// LLDP, LACP or 802.1X. A netdev ingress chain could do none of this, and Linux would skip it for
// frames that return from the IFB device of a bandwidth limit.
// Source: `br_handle_frame` in net/bridge/br_input.c; IEEE 802.1Q 8.6.3.

/**
 * Returns a base chain with these rules, followed by `otherRules`. It runs before conntrack
 * reassembles fragments (priority -400), because a reassembled packet has the Ethernet header of
 * its first fragment and the interface of the fragment that arrived last.
 */
export const buildPortInputChain = (hook: string, otherRules: string[] = []): NftChainSpec => ({
  hook: `type filter hook ${hook} priority -450; policy accept;`,
  rules: [
    // Compare the packet type (2 is multicast) first, because that is faster.
    'meta pkttype 2 ether daddr & ff:ff:ff:ff:ff:f0 == 01:80:c2:00:00:00 counter drop',
    `iifname "${WEAVE_INTERFACE_NAME_PREFIX}*" counter drop`,
    `iifname "${DOCKER_VETH_NAME_PREFIXES[1]}*" counter drop`,
    ...otherRules,
  ],
});

/**
 * Returns the table that stops the host from answering ARP, and caching senders, on a port.
 * @param hidden The overlay addresses that the host must reveal only on the bridge. Linux answers
 *   for all of its addresses on every interface.
 */
export const buildArpTable = (bridge: string, hidden: readonly Ip[]): NftTableSpec => ({
  family: 'arp',
  name: NFT_TABLE,
  sets: {},
  chains: {
    'port-input': buildPortInputChain(
      'input',
      hidden.map((ip) => `arp operation request arp daddr ip ${ip} iifname != "${bridge}" drop`),
    ),
  },
});

// Builds the nftables rules that limit what each workload can send to the router's DNS server. The
// server shares its CPU time fairly, but only among the queries that it has read. Without these
// rules, one workload could fill the socket's queues, or pose as thousands of clients.
//
// Workloads are told apart by MAC address, because a workload can have any number of IP addresses.

const dropOver = (set: string, perSecond: number, burst: number): string =>
  `update @${set} { ether saddr limit rate over ${perSecond}/second burst ${burst} packets } counter drop`;

const isWithin = (set: string, perSecond: number, burst: number): string =>
  `update @${set} { ether saddr limit rate ${perSecond}/second burst ${burst} packets }`;

/** @param addressType The nftables type of the family's addresses, such as `ipv4_addr`. */
export const buildDnsRateLimitSets = (addressType: string): NftSets => ({
  'dns-clients': dynamicSet(`ether_addr . ${addressType}`, '10s'),
  'dns-new-clients': dynamicSet('ether_addr', '10s'),
  'dns-other-clients': dynamicSet('ether_addr', '10s'),
  'dns-guaranteed': dynamicSet('ether_addr', '10s'),
  'dns-preferred': dynamicSet('ether_addr', '10s'),
  'dns-throttled': dynamicSet(addressType, '30s', 256),
  'dns-connections': dynamicSet('ether_addr', '10s'),
});

/** Returns the chains from `dns` on, for the packets that workloads send to the server's port. */
export const buildDnsRateLimitChain = (ip: string): NftChains => ({
  dns: {
    rules: [
      // Only a few addresses of each workload, about ten at a time, get the full rate. The
      // others share a low one, which is enough for the machines behind a gateway.
      `ether saddr . ${ip} saddr != @dns-clients ` +
        'update @dns-new-clients { ether saddr limit rate 1/second burst 4 packets } ' +
        `add @dns-clients { ether saddr . ${ip} saddr }`,
      `ether saddr . ${ip} saddr != @dns-clients ${dropOver('dns-other-clients', 150, 300)}`,
      // A few large datagrams would fill the receive buffer. No real query is fragmented.
      'meta l4proto 17 meta length > 1500 counter drop',
      'meta l4proto 17 goto dns-udp',
      `tcp flags & (syn | ack) == syn ${dropOver('dns-connections', 1000, 200)}`,
    ],
  },
  // A busy router on a slow CPU reads about 6,000 datagrams per second, and a full socket drops
  // those of all clients alike. The total must therefore be limited too. Each workload's datagrams
  // fill three bands in turn, so that a flood displaces only other heavy traffic.
  'dns-udp': {
    rules: [
      `${isWithin('dns-guaranteed', 50, 200)} accept`,
      `${isWithin('dns-preferred', 150, 200)} limit rate 2500/second burst 1000 packets accept`,
      'limit rate 2800/second burst 2000 packets accept',
      `update @dns-throttled { ${ip} saddr }`,
      'counter drop',
    ],
  },
});

/** Lists the clients that have recently lost queries because the total rate was too high. */
export const listThrottledDnsClients = ({ nft, netns }: Pick<HostDeps, 'nft' | 'netns'>): Ip[] =>
  (['ip', 'ip6'] as const).flatMap((family) => {
    try {
      return nft
        .listElements(netns.host, NFT_TABLE, 'dns-throttled', family)
        .map(({ key }) => ipFromBytes(key));
    } catch (error) {
      if (hasErrno(error, Errno.ENOENT)) return [];
      throw error;
    }
  });
