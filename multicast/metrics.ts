/** Prometheus metrics for multicast. */
import type { MulticastStatusReport, RouterStatusReport } from '../api/report.js';
import { counter, gauge, type MetricFamily, type MetricSample } from '../core/metrics.js';

export const multicastMetrics: readonly MetricFamily<RouterStatusReport>[] = [
  gauge(
    'weave_multicast_groups',
    'Number of multicast groups that have listeners.',
    (report) => groupsOf(report).filter(({ Listeners }) => Listeners.length > 0).length,
  ),
  gauge(
    'weave_multicast_flooded_hosts',
    'Number of hosts that receive all multicast groups.',
    (report) => report.WeaveNet?.Multicast?.FloodedHosts.length ?? 0,
  ),
  counter(
    'weave_multicast_frames_total',
    'Multicast frames sent by local workloads, by workload and group.',
    perStream(({ Frames }) => Frames),
  ),
  counter(
    'weave_multicast_copies_total',
    'Copies of multicast frames sent to other hosts, by workload and group.',
    perStream(({ Copies }) => Copies),
  ),
  counter(
    'weave_multicast_copies_dropped_total',
    'Multicast frame copies dropped by the flooding rate limit, by workload and group.',
    perStream(({ DroppedCopies }) => DroppedCopies),
  ),
];

type Sender = MulticastStatusReport['Groups'][number]['Senders'][number];

function groupsOf(report: RouterStatusReport): MulticastStatusReport['Groups'] {
  return report.WeaveNet?.Multicast?.Groups ?? [];
}

function perStream(read: (sender: Sender) => number) {
  return (report: RouterStatusReport): MetricSample[] =>
    groupsOf(report).flatMap(({ Group: group, Senders }) =>
      Senders.map((sender) => [{ workload: sender.Workload, group }, read(sender)]),
    );
}
