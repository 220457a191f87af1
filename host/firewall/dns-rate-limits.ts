/**
 * Builds the nftables rules that limit what each workload can send to the router's DNS server. The
 * server shares its CPU time fairly, but only among the queries that it has read. Without these
 * rules, one workload could fill the socket's queues, or pose as thousands of clients.
 *
 * Workloads are told apart by MAC address, because a workload can have any number of IP addresses.
 */
import type { NftChains, NftSets } from './nft-table-spec.js';

const dynamicSet = (type: string, timeout: string) => ({
  declaration: `type ${type}; flags dynamic, timeout; timeout ${timeout}; size 65535;`,
});

const dropOver = (set: string, perSecond: number, burst: number): string =>
  `update @${set} { ether saddr limit rate over ${perSecond}/second burst ${burst} packets } counter drop`;

/** @param addressType The nftables type of the family's addresses, such as `ipv4_addr`. */
export const buildDnsRateLimitSets = (addressType: string): NftSets => ({
  'dns-clients': dynamicSet(`ether_addr . ${addressType}`, '10s'),
  'dns-new-clients': dynamicSet('ether_addr', '10s'),
  'dns-other-clients': dynamicSet('ether_addr', '10s'),
  'dns-datagrams': dynamicSet('ether_addr', '10s'),
  'dns-connections': dynamicSet('ether_addr', '10s'),
});

/** Returns the chain `dns`, for the packets that workloads send to the server's port. */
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
      // A busy router on a slow CPU reads about twice this rate.
      `meta l4proto 17 ${dropOver('dns-datagrams', 3000, 2000)}`,
      `tcp flags & (syn | ack) == syn ${dropOver('dns-connections', 1000, 200)}`,
    ],
  },
});
