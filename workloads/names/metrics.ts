/**
 * The Prometheus metrics of the name service. They are absent while it is disabled.
 * Source: docs/reference/metrics.md 2, 4.
 */
import type { Report } from '../../api/report.js';
import {
  counter,
  gauge,
  histogram,
  type MetricFamily,
  samplesByLabel,
} from '../../core/metrics.js';

export const dnsMetrics: readonly MetricFamily<Report>[] = [
  gauge(
    'weave_dns_entries',
    'Live DNS entries registered by this peer.',
    ({ DNS: dns, Router: router }) =>
      dns &&
      (dns.Entries ?? []).filter((entry) => entry.Tombstone === 0 && entry.Origin === router.Name)
        .length,
  ),
  counter('weave_dns_queries_total', 'DNS queries answered.', ({ WeaveNet: own }) =>
    (own?.Dns?.Queries ?? []).map(({ Type: type, Rcode: rcode, Count }) => [
      { type, rcode },
      Count,
    ]),
  ),
  counter(
    'weave_dns_forwarded_total',
    'DNS queries forwarded to upstream resolvers.',
    ({ WeaveNet: own }) => own?.Dns?.Forwarded,
  ),
  counter('weave_dns_drops_total', 'DNS queries dropped, by reason.', ({ WeaveNet: own }) =>
    samplesByLabel('reason', own?.Dns?.Drops),
  ),
  counter(
    'weave_dns_upstream_failures_total',
    'Failed queries to upstream resolvers, by reason.',
    ({ WeaveNet: own }) => samplesByLabel('reason', own?.Dns?.UpstreamFailures),
  ),
  counter('weave_dns_events_total', 'DNS name table events, by type.', ({ WeaveNet: own }) =>
    samplesByLabel('event', own?.Dns?.Events),
  ),
  gauge(
    'weave_dns_known_entries',
    'Live DNS entries across all peers.',
    ({ WeaveNet: own }) => own?.Dns?.LiveEntries,
  ),
  gauge(
    'weave_dns_tombstones',
    'Tombstones for deleted DNS entries.',
    ({ WeaveNet: own }) => own?.Dns?.Tombstones,
  ),
  [
    'histogram',
    'weave_dns_query_duration_seconds',
    'Time from receiving a DNS query to sending the response.',
    ({ WeaveNet: own }) => {
      const dns = own?.Dns;
      return dns == null ? [] : histogram(dns.DurationBuckets, dns.DurationCounts, dns.DurationSum);
    },
  ],
];
