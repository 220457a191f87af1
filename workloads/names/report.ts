/** The name service in the report: keys of the original, and additional information. */
import type { ReportDns, ReportDnsExtras } from '../../api/report.js';
import { mapOf } from '../../core/exact-json.js';
import { formatPeerName, type PeerName } from '../../core/peer-name.js';
import { printable } from '../../core/text.js';
import { DURATION_BUCKETS_S } from '../../dns/dns-counters.js';
import type { DnsServerStatus } from '../../dns/io/dns-server.js';
import { isLive, type NameEntry, orderInLists } from '../../dns/name-entry.js';

/** A host with a name on the overlay. */
export interface NamedHost {
  readonly peer: PeerName;
  /** With the final dot. */
  readonly hostname: string;
  /** `a.b.c.d` */
  readonly address: string;
}

export interface DnsReportInput {
  /** Canonical. */
  readonly domain: string;
  readonly ttlSeconds: number;
  /** With port. */
  readonly address: string;
  readonly entries: readonly NameEntry[];
  readonly tombstones: number;
  readonly counters: Readonly<Record<string, number>>;
  /** Names are refused since the clock of a peer is ahead by this much; null: they are not. */
  readonly clockSkewS: number | null;
  readonly server: DnsServerStatus;
}

export function buildDnsReport(input: DnsReportInput): ReportDns {
  return {
    Domain: input.domain,
    Upstream: [...input.server.upstreams],
    Address: input.address,
    TTL: input.ttlSeconds,
    Entries: [...input.entries].sort(orderInLists).map((entry) => ({
      Hostname: printable(entry.hostname),
      Origin: formatPeerName(entry.origin),
      ContainerID: printable(entry.containerId),
      Address: dataText(entry),
      Version: entry.version,
      Tombstone: entry.tombstone,
    })),
  };
}

/** @returns an address as it is, other data with the type of its record. */
function dataText({ type, data }: NameEntry): string {
  return type === 'A' || type === 'AAAA' ? data : `${type} ${printable(data)}`;
}

export function buildDnsExtras(input: DnsReportInput): ReportDnsExtras {
  const { counts, addresses } = input.server;
  return {
    Addresses: [...addresses],
    LiveEntries: input.entries.filter(isLive).length,
    Tombstones: input.tombstones,
    Queries: counts.queries.map(({ type, rcode, count }) => ({
      Type: type,
      Rcode: rcode,
      Count: count,
    })),
    Forwarded: counts.forwarded,
    Drops: mapOf(counts.drops),
    UpstreamFailures: mapOf(counts.upstreamFailures),
    Events: mapOf(input.counters),
    DurationBuckets: [...DURATION_BUCKETS_S],
    DurationCounts: [...counts.durationCounts],
    DurationSum: counts.durationSumS,
  };
}
