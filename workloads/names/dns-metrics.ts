/**
 * The Prometheus metrics of the name service. They are omitted while DNS is disabled, except for
 * the query counter, which the Grafana dashboard uses.
 * Source: docs/weave-net-2/metrics.md 2, 4.
 */

import { Counter, Gauge, Histogram, type Registry } from 'prom-client';
import type { RouterStatusReport } from '../../lib/api/status-report.js';
import { buildLabelledSamples, type CollectorFactory } from '../../lib/core/metrics.js';

/** A series that makes the query counter exist before the first query. */
const NO_QUERIES = { Type: 'A', Rcode: 'NOERROR', Count: 0 };

export function registerDnsMetrics(
  registry: Registry,
  fromReport: CollectorFactory<RouterStatusReport>,
): void {
  const registers = [registry];
  new Gauge({
    name: 'weave_dns_entries',
    help: 'Number of DNS entries registered by this peer, excluding deleted entries.',
    registers,
    collect: fromReport(
      ({ DNS: dns, Router: router }) =>
        dns &&
        (dns.Entries ?? []).filter((entry) => entry.Tombstone === 0 && entry.Origin === router.Name)
          .length,
    ),
  });
  new Counter({
    name: 'weave_dns_queries_total',
    help: 'DNS queries answered.',
    labelNames: ['type', 'rcode'],
    registers,
    collect: fromReport(({ WeaveNet: extras }) =>
      [...(extras?.Dns?.Queries ?? []), NO_QUERIES].map(({ Type: type, Rcode: rcode, Count }) => [
        { type, rcode },
        Count,
      ]),
    ),
  });
  new Counter({
    name: 'weave_dns_forwarded_total',
    help: 'DNS queries forwarded to upstream resolvers.',
    registers,
    collect: fromReport(({ WeaveNet: extras }) => extras?.Dns?.Forwarded),
  });
  new Counter({
    name: 'weave_dns_drops_total',
    help: 'DNS queries dropped, by reason.',
    labelNames: ['reason'],
    registers,
    collect: fromReport(({ WeaveNet: extras }) =>
      buildLabelledSamples('reason', extras?.Dns?.Drops),
    ),
  });
  new Counter({
    name: 'weave_dns_upstream_failures_total',
    help: 'Failed queries to upstream resolvers, by reason.',
    labelNames: ['reason'],
    registers,
    collect: fromReport(({ WeaveNet: extras }) =>
      buildLabelledSamples('reason', extras?.Dns?.UpstreamFailures),
    ),
  });
  new Counter({
    name: 'weave_dns_events_total',
    help: 'DNS name table events, by type.',
    labelNames: ['event'],
    registers,
    collect: fromReport(({ WeaveNet: extras }) =>
      buildLabelledSamples('event', extras?.Dns?.Events),
    ),
  });
  new Gauge({
    name: 'weave_dns_known_entries',
    help: 'Number of DNS entries registered by all peers, excluding deleted entries.',
    registers,
    collect: fromReport(({ WeaveNet: extras }) => extras?.Dns?.LiveEntries),
  });
  new Gauge({
    name: 'weave_dns_tombstones',
    help: 'Number of deleted DNS entries that are still kept as tombstones.',
    registers,
    collect: fromReport(({ WeaveNet: extras }) => extras?.Dns?.Tombstones),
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
