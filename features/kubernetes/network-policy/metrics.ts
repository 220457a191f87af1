/**
 * Builds the Prometheus metrics for network policies from the status report at scrape time. The
 * first two metrics have the same names as in Weave Net 2.
 * Source: docs/weave-net-2/metrics.md 3.
 */

import { Counter, Gauge, Histogram, type Registry } from 'prom-client';
import { buildLabelledSamples, type CollectorFactory } from '../../../lib/core/metrics.js';
import type { NetworkPolicyReport } from './status-report.js';

/** Series that make the counter exist before the first connection is blocked. */
const NOTHING_BLOCKED = ['tcp', 'udp'].map((protocol) => ({ protocol, port: 'other', count: 0 }));

export function registerPolicyMetrics(
  registry: Registry,
  fromReport: CollectorFactory<NetworkPolicyReport>,
): void {
  const registers = [registry];
  new Counter({
    name: 'weavenpc_blocked_connections_total',
    help: 'Connection attempts blocked by policy controller.',
    labelNames: ['protocol', 'dport'],
    registers,
    collect: fromReport(({ blocked }) =>
      [...blocked, ...NOTHING_BLOCKED].map(({ protocol, port, count }) => [
        { protocol, dport: port },
        count,
      ]),
    ),
  });
  new Counter({
    name: 'weavenpc_policy_enforcement_errors',
    help: 'Number of invalid Kubernetes objects plus the number of failed nftables transactions.',
    registers,
    collect: fromReport(
      ({ problemsSinceStart, rules }) =>
        problemsSinceStart + Object.values(rules.failures).reduce((sum, n) => sum + n, 0),
    ),
  });
  new Gauge({
    name: 'weavenpc_enforcing',
    help: 'Whether network policies are being enforced (1) or not (0).',
    registers,
    collect: fromReport(({ phase, error }) => phase === 'enforcing' && error === null),
  });
  new Gauge({
    name: 'weavenpc_pods_awaiting_policy',
    help: 'Number of local pods that are isolated until their network policies are applied.',
    registers,
    collect: fromReport(({ closedPorts }) => closedPorts),
  });
  new Gauge({
    name: 'weavenpc_objects',
    help: 'Kubernetes objects known to the policy controller, by kind.',
    labelNames: ['kind'],
    registers,
    collect: fromReport(({ objects }) => buildLabelledSamples('kind', objects)),
  });
  new Gauge({
    name: 'weavenpc_invalid_objects',
    help: 'Number of invalid Kubernetes objects that are currently skipped or corrected, by kind and error code.',
    labelNames: ['kind', 'code'],
    registers,
    collect: fromReport(({ problems }) => problems.map(({ kind, code }) => [{ kind, code }, 1])),
  });
  new Counter({
    name: 'weavenpc_transactions_total',
    help: 'Number of successful nftables transactions, by kind.',
    labelNames: ['kind'],
    registers,
    collect: fromReport(({ rules }) =>
      buildLabelledSamples('kind', { change: rules.changeApplies, full: rules.fullApplies }),
    ),
  });
  new Counter({
    name: 'weavenpc_transaction_failures_total',
    help: 'Number of failed nftables transactions and table reads, by error code.',
    labelNames: ['code'],
    registers,
    collect: fromReport(({ rules }) => buildLabelledSamples('code', rules.failures)),
  });
  new Counter({
    name: 'weavenpc_repairs_total',
    help: 'Number of times the nftables rules were restored after another program had changed them.',
    registers,
    collect: fromReport(({ rules }) => rules.repairs),
  });
  new Counter({
    name: 'weavenpc_api_failures_total',
    help: 'Number of failed list and watch requests to the Kubernetes API server.',
    registers,
    collect: fromReport(({ api }) => api.failures),
  });
  new Gauge({
    name: 'weavenpc_failing_watches',
    help: 'Number of resource kinds whose list or watch is currently failing.',
    registers,
    collect: fromReport(({ api }) => api.failing.length),
  });
  new Counter({
    name: 'weavenpc_log_lines_suppressed_total',
    help: 'Blocked connections that were not logged because of rate limiting.',
    registers,
    collect: fromReport(({ linesSuppressed }) => linesSuppressed),
  });
  new Counter({
    name: 'weavenpc_nflog_errors_total',
    help: 'Number of NFLOG queue overflows and malformed NFLOG messages.',
    labelNames: ['what'],
    registers,
    collect: fromReport(({ lost }) => buildLabelledSamples('what', lost)),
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
