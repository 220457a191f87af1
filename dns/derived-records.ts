/**
 * Hides derived IPv6 addresses from IPv4 clients. Every workload gets such an address without
 * asking for it, and its server may listen only on IPv4. A client that prefers AAAA records, as
 * `getent hosts` does, would then fail to connect. The records stay in the name table, because
 * IPv6-only clients, reverse lookups and access rules need them.
 */
import { EXTERNAL_ADDRESS_ID } from '../core/containers.js';
import { ipBytes, parseIp } from '../core/ip.js';
import type { DnsNameEntry } from './name-entry.js';

/**
 * Filters the entries of one name. It omits each AAAA entry that ends in the IPv4 address of an A
 * entry of the same workload. The prefix is not compared, because a host that has IPv6 disabled
 * does not know it. Entries that belong to no workload were added by hand, and are always kept.
 */
export function withoutDerivedRecords(entries: readonly DnsNameEntry[]): readonly DnsNameEntry[] {
  const ipv4Keys = new Set(
    entries
      .filter(({ type, containerId }) => type === 'A' && containerId !== EXTERNAL_ADDRESS_ID)
      .map(({ containerId, data }) => `${containerId} ${data}`),
  );
  return entries.filter(
    ({ type, containerId, data }) =>
      type !== 'AAAA' || !ipv4Keys.has(`${containerId} ${embeddedIpv4(data)}`),
  );
}

const embeddedIpv4 = (ipv6: string): string => ipBytes(parseIp(ipv6)).subarray(-4).join('.');
