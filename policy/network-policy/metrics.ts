/**
 * Builds the Prometheus metrics for network policies from the status report at scrape time. The
 * first two metrics have the same names as in Weave Net 2.
 * Source: docs/reference/metrics.md 3.
 */

import type { RouterStatusReport } from '../../api/report.js';
import {
  buildHistogramSamples,
  buildLabelledSamples,
  counter,
  gauge,
  type MetricFamily,
  renderMetrics,
} from '../../core/metrics.js';
import { ENFORCEMENT_DELAY_BUCKETS_SECONDS } from './counters.js';
import type { NetworkPolicyReport } from './report.js';

/** Series that make the counter exist before the first connection is blocked. */
const NOTHING_BLOCKED = ['tcp', 'udp'].map((protocol) => ({ protocol, port: 'other', count: 0 }));

const FAMILIES: readonly MetricFamily<NetworkPolicyReport>[] = [
  counter(
    'weavenpc_blocked_connections_total',
    'Connection attempts blocked by policy controller.',
    ({ blocked }) =>
      [...blocked, ...NOTHING_BLOCKED].map(({ protocol, port, count }) => [
        { protocol, dport: port },
        count,
      ]),
  ),
  counter(
    'weavenpc_policy_enforcement_errors',
    'Number of invalid Kubernetes objects plus the number of failed nftables transactions.',
    ({ problemsSinceStart, rules }) =>
      problemsSinceStart + Object.values(rules.failures).reduce((sum, n) => sum + n, 0),
  ),
  gauge(
    'weavenpc_enforcing',
    'Whether network policies are being enforced (1) or not (0).',
    ({ phase, error: fault }) => phase === 'enforcing' && fault === null,
  ),
  gauge(
    'weavenpc_pods_awaiting_policy',
    'Number of local pods that are isolated until their network policies are applied.',
    ({ closedPorts }) => closedPorts,
  ),
  gauge(
    'weavenpc_objects',
    'Kubernetes objects known to the policy controller, by kind.',
    ({ objects }) => buildLabelledSamples('kind', objects),
  ),
  gauge(
    'weavenpc_invalid_objects',
    'Number of invalid Kubernetes objects that are currently skipped or corrected, by kind and error code.',
    ({ problems }) => problems.map(({ kind, code }) => [{ kind, code }, 1]),
  ),
  counter(
    'weavenpc_transactions_total',
    'Number of successful nftables transactions, by kind.',
    ({ rules }) =>
      buildLabelledSamples('kind', { change: rules.changeApplies, full: rules.fullApplies }),
  ),
  counter(
    'weavenpc_transaction_failures_total',
    'Number of failed nftables transactions and table reads, by error code.',
    ({ rules }) => buildLabelledSamples('code', rules.failures),
  ),
  counter(
    'weavenpc_repairs_total',
    'Number of times the nftables rules were restored after another program had changed them.',
    ({ rules }) => rules.repairs,
  ),
  counter(
    'weavenpc_api_failures_total',
    'Number of failed list and watch requests to the Kubernetes API server.',
    ({ api }) => api.failures,
  ),
  gauge(
    'weavenpc_failing_watches',
    'Number of resource kinds whose list or watch is currently failing.',
    ({ api }) => api.failing.length,
  ),
  counter(
    'weavenpc_log_lines_suppressed_total',
    'Blocked connections that were not logged because of rate limiting.',
    ({ linesSuppressed }) => linesSuppressed,
  ),
  counter(
    'weavenpc_nflog_errors_total',
    'Number of NFLOG queue overflows and malformed NFLOG messages.',
    ({ lost }) => buildLabelledSamples('what', lost),
  ),
  [
    'histogram',
    'weavenpc_enforcement_delay_seconds',
    'Time from a cluster change until its nftables rules are applied.',
    ({ rules: { delays } }) =>
      buildHistogramSamples(ENFORCEMENT_DELAY_BUCKETS_SECONDS, delays.counts, delays.sum),
  ],
];

/**
 * Returns the policy metrics in the form that the router's own `/metrics` route serves.
 * @param buildReport Builds the policy report. It is called once per scrape.
 */
export function createPolicyMetrics(
  buildReport: () => NetworkPolicyReport,
): readonly MetricFamily<RouterStatusReport>[] {
  const reports = new WeakMap<RouterStatusReport, NetworkPolicyReport>();
  const reportFor = (scrape: RouterStatusReport): NetworkPolicyReport => {
    const report = reports.get(scrape) ?? buildReport();
    reports.set(scrape, report);
    return report;
  };
  return FAMILIES.map(([kind, name, help, read]) => [
    kind,
    name,
    help,
    (scrape) => read(reportFor(scrape)),
  ]);
}

/** Renders only the policy metrics, for the port that Weave Net 2's policy controller used. */
export const renderPolicyMetrics = (report: NetworkPolicyReport): Promise<string> =>
  renderMetrics(FAMILIES, report);
