/** The Prometheus metrics of the bridge ports. */
import type { RouterStatusReport } from '../api/report.js';
import { counter, gauge, type MetricFamily } from '../core/metrics.js';

export const hostMetrics: readonly MetricFamily<RouterStatusReport>[] = [
  counter(
    'weave_port_frames_dropped_total',
    'Workload frames dropped on ingress to the bridge, by port and reason.',
    ({ WeaveNet: extras }) =>
      (extras?.Ports?.Dropped ?? []).map(({ Port: port, Reason: reason, Frames }) => [
        { port, reason },
        Frames,
      ]),
  ),
  gauge(
    'weave_pods_closed',
    'Pods isolated until their network policies are applied.',
    ({ WeaveNet: extras }) => extras?.Ports?.Isolated ?? 0,
  ),
];
