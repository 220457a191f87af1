/** The Prometheus metrics of the bridge ports. */
import type { Report } from '../api/report.js';
import { counter, gauge, type MetricFamily } from '../core/metrics.js';

export const hostMetrics: readonly MetricFamily<Report>[] = [
  counter(
    'weave_port_frames_dropped_total',
    'Frames of workloads dropped where they enter the bridge, by port and reason.',
    ({ WeaveNet: extras }) =>
      (extras?.Ports?.Dropped ?? []).map(({ Port: port, Reason: reason, Frames }) => [
        { port, reason },
        Frames,
      ]),
  ),
  gauge(
    'weave_pods_closed',
    'Pods that nothing reaches until their network policies are laid.',
    ({ WeaveNet: extras }) => extras?.Ports?.Closed ?? 0,
  ),
];
