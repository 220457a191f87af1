/**
 * Prometheus metrics, made from the report at the time of a scrape: first the original's two, then
 * ours. Source: docs/reference/metrics.md 3.
 */

import {
  counter,
  each,
  gauge,
  histogram,
  type MetricFamily,
  metricsText,
} from '../../core/metrics.js';
import { DELAY_BUCKETS_S } from './counters.js';
import type { NpcReport } from './report.js';

const FAMILIES: readonly MetricFamily<NpcReport>[] = [
  counter(
    'weavenpc_blocked_connections_total',
    'Connection attempts blocked by policy controller.',
    ({ blocked }) => blocked.map(({ protocol, port, count }) => [{ protocol, dport: port }, count]),
  ),
  counter(
    'weavenpc_policy_enforcement_errors',
    'Objects that could not be used as they are, and transactions that failed.',
    ({ problemsSinceStart, rules }) =>
      problemsSinceStart + Object.values(rules.failures).reduce((sum, n) => sum + n, 0),
  ),
  gauge(
    'weavenpc_enforcing',
    '1 while the full state of the cluster is enforced.',
    ({ phase, fault }) => phase === 'enforcing' && fault === null,
  ),
  gauge(
    'weavenpc_closed_ports',
    'Pods of this node that nothing reaches, since the API server has not told of them.',
    ({ closedPorts }) => closedPorts,
  ),
  gauge('weavenpc_objects', 'Objects known, by kind.', ({ objects }) => each('kind', objects)),
  gauge(
    'weavenpc_object_problems',
    'Objects skipped or corrected now, by kind and code.',
    ({ problems }) => problems.map(({ kind, code }) => [{ kind, code }, 1]),
  ),
  counter('weavenpc_transactions_total', 'Transactions that the kernel accepted.', ({ rules }) =>
    each('kind', { change: rules.changeApplies, full: rules.fullApplies }),
  ),
  counter(
    'weavenpc_transaction_failures_total',
    'Transactions and readings that failed, by code.',
    ({ rules }) => each('code', rules.failures),
  ),
  counter(
    'weavenpc_repairs_total',
    'Number of times the tables were restored after another program had changed them.',
    ({ rules }) => rules.repairs,
  ),
  counter(
    'weavenpc_api_failures_total',
    'Lists and watches that failed.',
    ({ api }) => api.failures,
  ),
  gauge(
    'weavenpc_api_failing',
    'Kinds of objects that are not followed now.',
    ({ api }) => api.failing.length,
  ),
  counter(
    'weavenpc_log_lines_suppressed_total',
    'Blocked connections without a line of their own in the log.',
    ({ linesSuppressed }) => linesSuppressed,
  ),
  counter(
    'weavenpc_kernel_messages_lost_total',
    'Messages of the kernel that did not fit or were not understood.',
    ({ lost }) => each('what', lost),
  ),
  [
    'histogram',
    'weavenpc_enforcement_delay_seconds',
    'From a change in the cluster to the kernel.',
    ({ rules: { delays } }) => histogram(DELAY_BUCKETS_S, delays.counts, delays.sum),
  ],
];

export const policyMetrics = (report: NpcReport): Promise<string> => metricsText(FAMILIES, report);
