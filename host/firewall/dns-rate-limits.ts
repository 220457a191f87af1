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
  'dns-clients': dynamicSet(`ether_addr . ${addressType}`, '1s'),
  'dns-addresses': dynamicSet('ether_addr', '10s'),
  'dns-datagrams': dynamicSet('ether_addr', '10s'),
  'dns-connections': dynamicSet('ether_addr', '10s'),
});

/** Returns the chain `dns`, for the packets that workloads send to the server's port. */
export const buildDnsRateLimitChain = (ip: string): NftChains => ({
  dns: {
    rules: [
      `ether saddr . ${ip} saddr != @dns-clients ${dropOver('dns-addresses', 32, 32)}`,
      `add @dns-clients { ether saddr . ${ip} saddr }`,
      // A few large datagrams would fill the receive buffer. No real query is fragmented.
      'meta l4proto 17 meta length > 1500 counter drop',
      `meta l4proto 17 ${dropOver('dns-datagrams', 10_000, 2000)}`,
      `tcp flags & (syn | ack) == syn ${dropOver('dns-connections', 1000, 200)}`,
    ],
  },
});
