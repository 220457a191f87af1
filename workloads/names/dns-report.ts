/**
 * Builds the DNS sections of the status report. They contain the fields that Weave Net 2 defined
 * and the fields added in version 3.
 */

import type { DnsServerStatus } from '../../dns/io/dns-server.js';
import {
  compareNameEntriesForDisplay,
  type DnsNameEntry,
  isLiveNameEntry,
} from '../../dns/name-entry.js';
import type { DnsStatusReport, ExtendedDnsReport } from '../../lib/api/status-report.js';
import { EXTERNAL_ADDRESS_ID } from '../../lib/core/container-types.js';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.js';
import { toSortedDictionary } from '../../lib/core/report-json.js';
import { escapeUnprintable } from '../../lib/core/truncate-and-escape.js';

/** A host that has a DNS name on the overlay. */
export interface HostDnsNameEntry {
  readonly peer: PeerName;
  /** The fully qualified name, with a trailing dot. */
  readonly hostname: string;
  /** The host's IPv4 overlay address. */
  readonly address: string;
}

export interface DnsReportInput {
  /** The DNS domain in canonical form. */
  readonly domain: string;
  readonly ttlSeconds: number;
  /** The DNS server's address and port. */
  readonly address: string;
  readonly entries: readonly DnsNameEntry[];
  readonly tombstones: number;
  /** The last A records of the hosts that have disappeared. */
  readonly lastSeen?: readonly DnsNameEntry[];
  readonly counters: Readonly<Record<string, number>>;
  readonly server: DnsServerStatus;
}

export function buildDnsReport(input: DnsReportInput): DnsStatusReport {
  let entries: DnsStatusReport['Entries'] | undefined;
  return {
    Domain: input.domain,
    Upstream: [...input.server.upstreams],
    Address: input.address,
    TTL: input.ttlSeconds,
    // The list is built on demand, because the periodic report for the event log omits it.
    get Entries() {
      entries ??= [...input.entries].sort(compareNameEntriesForDisplay).map((entry) => ({
        Hostname: escapeUnprintable(entry.hostname),
        Origin: formatPeerName(entry.origin),
        ContainerID: escapeUnprintable(entry.containerId),
        Address: dataText(entry),
        Version: entry.version,
        Tombstone: entry.tombstone,
      }));
      return entries;
    },
  };
}

/** Formats a record's data. Records other than A and AAAA are prefixed with their type. */
function dataText({ type, data }: DnsNameEntry): string {
  return type === 'A' || type === 'AAAA' ? data : `${type} ${escapeUnprintable(data)}`;
}

export function buildExtendedDnsReport(input: DnsReportInput): ExtendedDnsReport {
  const { counts, addresses } = input.server;
  // A name from `weave dns-add` does not say which host has its address.
  const lastSeen = (input.lastSeen ?? [])
    .filter(({ containerId }) => containerId !== EXTERNAL_ADDRESS_ID)
    .map(({ hostname, data, origin, containerId }) => ({
      hostname: escapeUnprintable(hostname),
      address: data,
      origin: formatPeerName(origin),
      containerId: escapeUnprintable(containerId),
    }));
  return {
    addresses: [...addresses],
    liveEntries: input.entries.filter(isLiveNameEntry).length,
    tombstones: input.tombstones,
    ...(lastSeen.length > 0 && { lastSeen }),
    ...counts,
    events: toSortedDictionary(input.counters),
  };
}
