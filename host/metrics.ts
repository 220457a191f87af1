/** The Prometheus metrics of the bridge ports. */

import type { RouterStatusReport } from '../lib/api/status-report.js';
import type { ReportMetrics } from '../lib/core/metrics.js';

export function registerHostMetrics(metrics: ReportMetrics<RouterStatusReport>): void {
  metrics.addCounter({
    name: 'weave_port_frames_dropped_total',
    help: 'Workload frames dropped on ingress to the bridge, by port and reason.',
    labelNames: ['port', 'reason'],
    read: ({ WeaveNet: extras }) =>
      (extras?.ports?.dropped ?? []).map(({ port, reason, frames }) => [{ port, reason }, frames]),
  });
  metrics.addGauge({
    name: 'weave_pods_closed',
    help: 'Pods isolated until their network policies are applied.',
    read: ({ WeaveNet: extras }) => extras?.ports?.isolated ?? 0,
  });
}
