/** Prometheus metrics for multicast. */

import type { MulticastStatusReport, RouterStatusReport } from '../../lib/api/status-report.js';
import type { MetricSample, ReportMetrics } from '../../lib/core/metrics.js';

export function registerMulticastMetrics(metrics: ReportMetrics<RouterStatusReport>): void {
  metrics.addGauge({
    name: 'weave_multicast_groups',
    help: 'Number of multicast groups that have listeners.',
    read: (report) => groupsOf(report).filter(({ listeners }) => listeners.length > 0).length,
  });
  metrics.addGauge({
    name: 'weave_multicast_flooded_hosts',
    help: 'Number of hosts that receive all multicast groups.',
    read: (report) => report.WeaveNet?.multicast?.floodedHosts.length ?? 0,
  });
  metrics.addCounter({
    name: 'weave_multicast_frames_total',
    help: 'Multicast frames sent by local workloads, by workload and group.',
    labelNames: ['workload', 'group'],
    read: perStream(({ frames }) => frames),
  });
  metrics.addCounter({
    name: 'weave_multicast_copies_total',
    help: 'Copies of multicast frames sent to other hosts, by workload and group.',
    labelNames: ['workload', 'group'],
    read: perStream(({ copies }) => copies),
  });
  metrics.addCounter({
    name: 'weave_multicast_copies_dropped_total',
    help: 'Multicast frame copies dropped by the flooding rate limit, by workload and group.',
    labelNames: ['workload', 'group'],
    read: perStream(({ droppedCopies }) => droppedCopies),
  });
}

type GroupSenderReport = MulticastStatusReport['groups'][number]['senders'][number];

function groupsOf(report: RouterStatusReport): MulticastStatusReport['groups'] {
  return report.WeaveNet?.multicast?.groups ?? [];
}

function perStream(read: (sender: GroupSenderReport) => number) {
  return (report: RouterStatusReport): MetricSample[] =>
    groupsOf(report).flatMap(({ group, senders }) =>
      senders.map((sender) => [{ workload: sender.workload, group }, read(sender)]),
    );
}
