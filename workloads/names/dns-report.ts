/** Builds the DNS section of the report, and the metrics that are read from it. */

import { Histogram } from 'prom-client';
import type { DnsServerStatus } from '../../dns/io/dns-server.ts';
import { compareNameEntriesForDisplay, type DnsNameEntry } from '../../dns/name-entry.ts';
import type { DnsStatusReport, RouterStatusReport } from '../../lib/api/status-report.ts';
import { EXTERNAL_ADDRESS_ID } from '../../lib/core/containers.ts';
import type { ReportMetrics } from '../../lib/core/metrics.ts';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import { toSortedDictionary } from '../../lib/core/report-json.ts';
import { escapeUnprintable } from '../../lib/core/untrusted-text.ts';

/** A series that makes the query counter exist before the first query. */
const NO_QUERIES = { type: 'A', rcode: 'NOERROR', count: 0 };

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
  /** Returns a new array. It is only called if the report's `entries` are read. */
  readonly listEntries: () => DnsNameEntry[];
  readonly liveEntries: number;
  readonly tombstones: number;
  /** The last A records of the hosts that have disappeared. */
  readonly lastSeen?: readonly DnsNameEntry[];
  readonly counters: Readonly<Record<string, number>>;
  readonly server: DnsServerStatus;
}

const describeRecord = (entry: DnsNameEntry) => ({
  hostname: escapeUnprintable(entry.hostname),
  address: dataText(entry),
  origin: formatPeerName(entry.origin),
  containerId: escapeUnprintable(entry.containerId),
});

/** Formats a record's data. Records other than A and AAAA are prefixed with their type. */
function dataText({ type, data }: DnsNameEntry): string {
  return type === 'A' || type === 'AAAA' ? data : `${type} ${escapeUnprintable(data)}`;
}

export function buildDnsReport(input: DnsReportInput): DnsStatusReport {
  let entries: DnsStatusReport['entries'] | undefined;
  const { counts, addresses, upstreams } = input.server;
  // A name from `weave dns-add` does not say which host has its address.
  const lastSeen = (input.lastSeen ?? [])
    .filter(({ containerId }) => containerId !== EXTERNAL_ADDRESS_ID)
    .map(describeRecord);
  return {
    domain: input.domain,
    upstreams: [...upstreams],
    address: input.address,
    ttlSeconds: input.ttlSeconds,
    // The list is built on demand, because the periodic report for the event log omits it.
    get entries() {
      entries ??= input
        .listEntries()
        .sort(compareNameEntriesForDisplay)
        .map((entry) => ({
          ...describeRecord(entry),
          version: entry.version,
          tombstone: entry.tombstone,
        }));
      return entries;
    },
    addresses: [...addresses],
    liveEntries: input.liveEntries,
    tombstones: input.tombstones,
    ...(lastSeen.length > 0 && { lastSeen }),
    ...counts,
    events: toSortedDictionary(input.counters),
  };
}

/**
 * The Prometheus metrics of the name service. They are omitted while DNS is disabled, except for
 * the query counter, which the Grafana dashboard uses.
 * Source: spec/weave-net-2/metrics.md 2, 4.
 */
export function registerDnsMetrics(metrics: ReportMetrics<RouterStatusReport>): void {
  metrics.addGauge({
    name: 'weave_dns_entries',
    help: 'Number of DNS entries registered by this peer, excluding deleted entries.',
    read: ({ dns, localPeer }) =>
      dns?.entries.filter((entry) => entry.tombstone === 0 && entry.origin === localPeer).length,
  });
  metrics.addCounter({
    name: 'weave_dns_queries_total',
    help: 'DNS queries answered.',
    labelNames: ['type', 'rcode'],
    read: (report) =>
      [...(report.dns?.queries ?? []), NO_QUERIES].map(({ type, rcode, count }) => [
        { type, rcode },
        count,
      ]),
  });
  metrics.addCounter({
    name: 'weave_dns_forwarded_total',
    help: 'DNS queries forwarded to upstream resolvers.',
    read: (report) => report.dns?.forwarded,
  });
  metrics.addCounter({
    name: 'weave_dns_drops_total',
    help: 'DNS queries dropped, by reason.',
    labelNames: ['reason'],
    read: (report) => report.dns?.drops,
  });
  metrics.addCounter({
    name: 'weave_dns_upstream_failures_total',
    help: 'Failed queries to upstream resolvers, by reason.',
    labelNames: ['reason'],
    read: (report) => report.dns?.upstreamFailures,
  });
  metrics.addCounter({
    name: 'weave_dns_events_total',
    help: 'DNS name table events, by type.',
    labelNames: ['event'],
    read: (report) => report.dns?.events,
  });
  metrics.addGauge({
    name: 'weave_dns_known_entries',
    help: 'Number of DNS entries registered by all peers, excluding deleted entries.',
    read: (report) => report.dns?.liveEntries,
  });
  metrics.addGauge({
    name: 'weave_dns_tombstones',
    help: 'Number of deleted DNS entries that are still kept as tombstones.',
    read: (report) => report.dns?.tombstones,
  });
}

export function createQueryDurationHistogram(): Histogram {
  return new Histogram({
    name: 'weave_dns_query_duration_seconds',
    help: 'Time from receiving a DNS query to sending the response.',
    // Local answers take microseconds, and forwarded queries can take seconds.
    buckets: [
      0.00005, 0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1,
      2.5, 5,
    ],
    registers: [],
  });
}
