/**
 * The Prometheus metrics of the name service. They are omitted while DNS is disabled, except for
 * the query counter, which the Grafana dashboard uses.
 * Source: docs/weave-net-2/metrics.md 2, 4.
 */

import { Histogram } from 'prom-client';
import type { RouterStatusReport } from '../../lib/api/status-report.js';
import type { ReportMetrics } from '../../lib/core/metrics.js';

/** A series that makes the query counter exist before the first query. */
const NO_QUERIES = { type: 'A', rcode: 'NOERROR', count: 0 };

export function registerDnsMetrics(metrics: ReportMetrics<RouterStatusReport>): void {
  metrics.addGauge({
    name: 'weave_dns_entries',
    help: 'Number of DNS entries registered by this peer, excluding deleted entries.',
    read: ({ DNS: dns, Router: router }) =>
      dns &&
      (dns.Entries ?? []).filter((entry) => entry.Tombstone === 0 && entry.Origin === router.Name)
        .length,
  });
  metrics.addCounter({
    name: 'weave_dns_queries_total',
    help: 'DNS queries answered.',
    labelNames: ['type', 'rcode'],
    read: ({ WeaveNet: extras }) =>
      [...(extras?.dns?.queries ?? []), NO_QUERIES].map(({ type, rcode, count }) => [
        { type, rcode },
        count,
      ]),
  });
  metrics.addCounter({
    name: 'weave_dns_forwarded_total',
    help: 'DNS queries forwarded to upstream resolvers.',
    read: ({ WeaveNet: extras }) => extras?.dns?.forwarded,
  });
  metrics.addCounter({
    name: 'weave_dns_drops_total',
    help: 'DNS queries dropped, by reason.',
    labelNames: ['reason'],
    read: ({ WeaveNet: extras }) => extras?.dns?.drops,
  });
  metrics.addCounter({
    name: 'weave_dns_upstream_failures_total',
    help: 'Failed queries to upstream resolvers, by reason.',
    labelNames: ['reason'],
    read: ({ WeaveNet: extras }) => extras?.dns?.upstreamFailures,
  });
  metrics.addCounter({
    name: 'weave_dns_events_total',
    help: 'DNS name table events, by type.',
    labelNames: ['event'],
    read: ({ WeaveNet: extras }) => extras?.dns?.events,
  });
  metrics.addGauge({
    name: 'weave_dns_known_entries',
    help: 'Number of DNS entries registered by all peers, excluding deleted entries.',
    read: ({ WeaveNet: extras }) => extras?.dns?.liveEntries,
  });
  metrics.addGauge({
    name: 'weave_dns_tombstones',
    help: 'Number of deleted DNS entries that are still kept as tombstones.',
    read: ({ WeaveNet: extras }) => extras?.dns?.tombstones,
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
