/**
 * Omits automatically generated AAAA records from the answers to DNS queries that arrive over IPv4.
 * Every workload gets an IPv6 address derived from its IPv4 address, but its server may listen only
 * on IPv4. A client that prefers AAAA records, as `getent hosts` does, would then fail to connect.
 * The records stay in the name table, because IPv6-only clients, reverse lookups and access rules
 * need them.
 */
import { EXTERNAL_ADDRESS_ID } from '../lib/core/containers.ts';
import { ipBytes, parseIp } from '../lib/core/ip.ts';
import type { DnsNameEntry } from './name-entry.ts';

/**
 * Returns a name's DNS entries without the derived AAAA entries. An AAAA entry counts as derived if
 * its last 32 bits equal an IPv4 address of the same workload. The IPv6 prefix is not compared,
 * because a host with IPv6 disabled does not know the prefix. Entries that belong to no workload
 * were added manually, and are always kept.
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
