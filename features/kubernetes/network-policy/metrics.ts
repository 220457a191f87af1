/**
 * Builds the Prometheus metrics for network policies from the status report at scrape time. The
 * first two metrics have the same names as in Weave Net 2.
 * Source: spec/weave-net-2/metrics.md 3.
 */

import { Histogram } from 'prom-client';
import type { ReportMetrics } from '../../../lib/core/metrics.ts';
import type { NetworkPolicyReport } from './status-report.ts';

/** Series that make the counter exist before the first connection is blocked. */
const NOTHING_BLOCKED = ['tcp', 'udp'].map((protocol) => ({ protocol, port: 'other', count: 0 }));

export function registerPolicyMetrics(metrics: ReportMetrics<NetworkPolicyReport>): void {
  metrics.addCounter({
    name: 'weavenpc_blocked_connections_total',
    help: 'Connection attempts blocked by policy controller.',
    labelNames: ['protocol', 'dport'],
    read: ({ blocked }) =>
      [...blocked, ...NOTHING_BLOCKED].map(({ protocol, port, count }) => [
        { protocol, dport: port },
        count,
      ]),
  });
  metrics.addCounter({
    name: 'weavenpc_policy_enforcement_errors',
    help: 'Number of invalid Kubernetes objects plus the number of failed nftables transactions.',
    read: ({ problemsSinceStart, rules }) =>
      problemsSinceStart + Object.values(rules.failures).reduce((sum, n) => sum + n, 0),
  });
  metrics.addGauge({
    name: 'weavenpc_enforcing',
    help: 'Whether network policies are being enforced (1) or not (0).',
    read: ({ phase, error }) => phase === 'enforcing' && error === null,
  });
  metrics.addGauge({
    name: 'weavenpc_pods_awaiting_policy',
    help: 'Number of local pods that are isolated until their network policies are applied.',
    read: ({ closedPorts }) => closedPorts,
  });
  metrics.addGauge({
    name: 'weavenpc_objects',
    help: 'Kubernetes objects known to the policy controller, by kind.',
    labelNames: ['kind'],
    read: ({ objects }) => objects,
  });
  metrics.addGauge({
    name: 'weavenpc_invalid_objects',
    help: 'Number of invalid Kubernetes objects that are currently skipped or corrected, by kind and error code.',
    labelNames: ['kind', 'code'],
    read: ({ problems }) => problems.map(({ kind, code }) => [{ kind, code }, 1]),
  });
  metrics.addCounter({
    name: 'weavenpc_transactions_total',
    help: 'Number of successful nftables transactions, by kind.',
    labelNames: ['kind'],
    read: ({ rules }) => ({ change: rules.changeApplies, full: rules.fullApplies }),
  });
  metrics.addCounter({
    name: 'weavenpc_transaction_failures_total',
    help: 'Number of failed nftables transactions and table reads, by error code.',
    labelNames: ['code'],
    read: ({ rules }) => rules.failures,
  });
  metrics.addCounter({
    name: 'weavenpc_repairs_total',
    help: 'Number of times the nftables rules were restored after another program had changed them.',
    read: ({ rules }) => rules.repairs,
  });
  metrics.addCounter({
    name: 'weavenpc_api_failures_total',
    help: 'Number of failed list and watch requests to the Kubernetes API server.',
    read: ({ api }) => api.failures,
  });
  metrics.addGauge({
    name: 'weavenpc_failing_watches',
    help: 'Number of resource kinds whose list or watch is currently failing.',
    read: ({ api }) => api.failing.length,
  });
  metrics.addCounter({
    name: 'weavenpc_log_lines_suppressed_total',
    help: 'Blocked connections that were not logged because of rate limiting.',
    read: ({ linesSuppressed }) => linesSuppressed,
  });
  metrics.addCounter({
    name: 'weavenpc_nflog_errors_total',
    help: 'Number of NFLOG queue overflows and malformed NFLOG messages.',
    labelNames: ['what'],
    read: ({ lost }) => lost,
  });
}

export function createEnforcementDelayHistogram(): Histogram {
  return new Histogram({
    name: 'weavenpc_enforcement_delay_seconds',
    help: 'Time from a cluster change until its nftables rules are applied.',
    buckets: [0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 10],
    registers: [],
  });
}
