/** The Prometheus metrics of multicast groups. */
import type { Report, ReportMulticast } from '../api/report.js';
import { counter, gauge, type MetricFamily, type Sample } from '../core/metrics.js';

export const multicastMetrics: readonly MetricFamily<Report>[] = [
  gauge(
    'weave_multicast_groups',
    'Multicast groups with listeners.',
    (report) => groupsOf(report).filter(({ Listeners }) => Listeners.length > 0).length,
  ),
  gauge(
    'weave_multicast_flooded_hosts',
    'Hosts that get every group.',
    (report) => report.WeaveNet?.Multicast?.Everything.length ?? 0,
  ),
  counter(
    'weave_multicast_frames_total',
    'Frames of a workload here to a multicast group.',
    perStream(({ Frames }) => Frames),
  ),
  counter(
    'weave_multicast_copies_total',
    'Copies of these frames for other hosts.',
    perStream(({ Copies }) => Copies),
  ),
  counter(
    'weave_multicast_copies_dropped_total',
    'Copies for hosts that get every group, dropped as there were too many.',
    perStream(({ DroppedCopies }) => DroppedCopies),
  ),
];

type Sender = ReportMulticast['Groups'][number]['Senders'][number];

function groupsOf(report: Report): ReportMulticast['Groups'] {
  return report.WeaveNet?.Multicast?.Groups ?? [];
}

function perStream(read: (sender: Sender) => number) {
  return (report: Report): Sample[] =>
    groupsOf(report).flatMap(({ Group: group, Senders }) =>
      Senders.map((sender) => [{ workload: sender.Workload, group }, read(sender)]),
    );
}
