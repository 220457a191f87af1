/**
 * Builds the nftables rules that limit what each workload can send to the router's DNS server. The
 * server shares its CPU time fairly, but only among the queries that it has read. Without these
 * rules, one workload could fill the socket's queues, or pose as thousands of clients.
 *
 * Workloads are told apart by MAC address, because a workload can have any number of IP addresses.
 */
import { NFT_TABLE } from '../../lib/api/host-resource-names.ts';
import { type Ip, ipFromBytes } from '../../lib/core/ip.ts';
import { Errno } from '../../lib/sys/libc.ts';
import { hasErrno } from '../../lib/sys/netlink/netlink.ts';
import type { HostDeps } from '../linux/host-deps.ts';
import { dynamicSet, type NftChains, type NftSets } from './nft-table-spec.ts';
import { drop } from './rule-syntax.ts';

const DROP = drop('dns-flood');
const FAMILIES = ['ip', 'ip6'];

const dropOver = (set: string, perSecond: number, burst: number): string =>
  `update @${set} { ether saddr limit rate over ${perSecond}/second burst ${burst} packets } ${DROP}`;

const isWithin = (set: string, perSecond: number, burst: number): string =>
  `update @${set} { ether saddr limit rate ${perSecond}/second burst ${burst} packets }`;

export const DNS_RATE_LIMIT_SETS: NftSets = {
  'dns-clients-ip': dynamicSet('ether_addr . ipv4_addr', '10s'),
  'dns-clients-ip6': dynamicSet('ether_addr . ipv6_addr', '10s'),
  'dns-throttled-ip': dynamicSet('ipv4_addr', '30s', 256),
  'dns-throttled-ip6': dynamicSet('ipv6_addr', '30s', 256),
  'dns-new-clients': dynamicSet('ether_addr', '10s'),
  'dns-other-clients': dynamicSet('ether_addr', '10s'),
  'dns-guaranteed': dynamicSet('ether_addr', '10s'),
  'dns-preferred': dynamicSet('ether_addr', '10s'),
  'dns-connections': dynamicSet('ether_addr', '10s'),
};

/** The chains from `dns` on, for the packets that workloads send to the server's port. */
export const DNS_RATE_LIMIT_CHAINS: NftChains = {
  dns: {
    rules: [
      // Only a few addresses of each workload, about ten at a time, get the full rate. The
      // others share a low one, which is enough for the machines behind a gateway.
      ...FAMILIES.flatMap((ip) => {
        const isNew = `ether saddr . ${ip} saddr != @dns-clients-${ip}`;
        return [
          `${isNew} ${isWithin('dns-new-clients', 1, 4)} add @dns-clients-${ip} { ether saddr . ${ip} saddr }`,
          `${isNew} ${dropOver('dns-other-clients', 150, 300)}`,
        ];
      }),
      // A few large datagrams would fill the receive buffer. No real query is fragmented.
      `meta l4proto 17 meta length > 1500 ${DROP}`,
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
      ...FAMILIES.map((ip) => `update @dns-throttled-${ip} { ${ip} saddr }`),
      DROP,
    ],
  },
};

/** Lists the clients that have recently lost queries because the total rate was too high. */
export const listThrottledDnsClients = ({ nft, netns }: Pick<HostDeps, 'nft' | 'netns'>): Ip[] =>
  FAMILIES.flatMap((ip) => {
    try {
      return nft
        .listElements(netns.host, NFT_TABLE, `dns-throttled-${ip}`, 'inet')
        .map(({ key }) => ipFromBytes(key));
    } catch (error) {
      if (hasErrno(error, Errno.ENOENT)) return [];
      throw error;
    }
  });
