/**
 * The Prometheus metrics of the name service. They are omitted while DNS is disabled, except for
 * the query counter, which the Grafana dashboard uses.
 * Source: docs/reference/metrics.md 2, 4.
 */
import type { RouterStatusReport } from '../../api/report.js';
import {
  buildHistogramSamples,
  buildLabelledSamples,
  counter,
  gauge,
  type MetricFamily,
} from '../../core/metrics.js';

/** A series that makes the query counter exist before the first query. */
const NO_QUERIES = { Type: 'A', Rcode: 'NOERROR', Count: 0 };

export const dnsMetrics: readonly MetricFamily<RouterStatusReport>[] = [
  gauge(
    'weave_dns_entries',
    'Number of DNS entries registered by this peer, excluding deleted entries.',
    ({ DNS: dns, Router: router }) =>
      dns &&
      (dns.Entries ?? []).filter((entry) => entry.Tombstone === 0 && entry.Origin === router.Name)
        .length,
  ),
  counter('weave_dns_queries_total', 'DNS queries answered.', ({ WeaveNet: extras }) =>
    [...(extras?.Dns?.Queries ?? []), NO_QUERIES].map(({ Type: type, Rcode: rcode, Count }) => [
      { type, rcode },
      Count,
    ]),
  ),
  counter(
    'weave_dns_forwarded_total',
    'DNS queries forwarded to upstream resolvers.',
    ({ WeaveNet: extras }) => extras?.Dns?.Forwarded,
  ),
  counter('weave_dns_drops_total', 'DNS queries dropped, by reason.', ({ WeaveNet: extras }) =>
    buildLabelledSamples('reason', extras?.Dns?.Drops),
  ),
  counter(
    'weave_dns_upstream_failures_total',
    'Failed queries to upstream resolvers, by reason.',
    ({ WeaveNet: extras }) => buildLabelledSamples('reason', extras?.Dns?.UpstreamFailures),
  ),
  counter('weave_dns_events_total', 'DNS name table events, by type.', ({ WeaveNet: extras }) =>
    buildLabelledSamples('event', extras?.Dns?.Events),
  ),
  gauge(
    'weave_dns_known_entries',
    'Number of DNS entries registered by all peers, excluding deleted entries.',
    ({ WeaveNet: extras }) => extras?.Dns?.LiveEntries,
  ),
  gauge(
    'weave_dns_tombstones',
    'Number of deleted DNS entries that are still kept as tombstones.',
    ({ WeaveNet: extras }) => extras?.Dns?.Tombstones,
  ),
  [
    'histogram',
    'weave_dns_query_duration_seconds',
    'Time from receiving a DNS query to sending the response.',
    ({ WeaveNet: extras }) => {
      const dns = extras?.Dns;
      return dns == null
        ? []
        : buildHistogramSamples(dns.DurationBuckets, dns.DurationCounts, dns.DurationSum);
    },
  ],
];
