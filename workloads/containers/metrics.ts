/** The Prometheus metrics of this host's containers. */

import type { RouterStatusReport } from '../../lib/api/status-report.ts';
import type { ReportMetrics } from '../../lib/core/metrics.ts';
import { listWorkloads, type Workload } from '../../lib/health/list-workloads.ts';

export function registerContainerMetrics(metrics: ReportMetrics<RouterStatusReport>): void {
  // Container names are not labels, because Docker invents a new one for every `docker run`.
  metrics.addGauge({
    name: 'weave_containers',
    help: 'Number of containers on this host, by Compose project and service, and by their state in weave ps, such as unhealthy.',
    labelNames: ['project', 'service', 'state'],
    read: (report) =>
      listLocalContainers(report).map(({ project, service, state }) => [
        { project: project ?? '', service: service ?? '', state },
        1,
      ]),
  });
}

/** Reduces the report first, because listing the workloads of a large network is slow. */
function listLocalContainers(report: RouterStatusReport): Workload[] {
  const containers = report.containers?.filter(({ peer }) => peer === report.localPeer) ?? [];
  return containers.length === 0 ? [] : listWorkloads({ ...report, containers, dns: null }, []);
}
