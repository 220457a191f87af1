/** The Prometheus metrics of the bridge ports. */

import { Counter, Gauge, type Registry } from 'prom-client';
import type { RouterStatusReport } from '../lib/api/status-report.js';
import type { CollectorFactory } from '../lib/core/metrics.js';

export function registerHostMetrics(
  registry: Registry,
  fromReport: CollectorFactory<RouterStatusReport>,
): void {
  const registers = [registry];
  new Counter({
    name: 'weave_port_frames_dropped_total',
    help: 'Workload frames dropped on ingress to the bridge, by port and reason.',
    labelNames: ['port', 'reason'],
    registers,
    collect: fromReport(({ WeaveNet: extras }) =>
      (extras?.Ports?.Dropped ?? []).map(({ Port: port, Reason: reason, Frames }) => [
        { port, reason },
        Frames,
      ]),
    ),
  });
  new Gauge({
    name: 'weave_pods_closed',
    help: 'Pods isolated until their network policies are applied.',
    registers,
    collect: fromReport(({ WeaveNet: extras }) => extras?.Ports?.Isolated ?? 0),
  });
}
