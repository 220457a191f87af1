/**
 * Generates the Prometheus metrics from the router's status report on each scrape. Metric names,
 * labels and units are the same as in Weave Net 2, because existing dashboards and alerts depend on
 * them. The metrics of a disabled service are omitted rather than set to 0, which could trigger an
 * alert.
 * Source: docs/reference/metrics.md 2, 4.
 */
import type { ExtendedStatusReport, RouterStatusReport } from '../../api/report.js';
import {
  buildLabelledSamples,
  counter,
  gauge,
  type MetricFamily,
  type MetricSample,
  renderMetrics,
} from '../../core/metrics.js';

export interface ProcessStats {
  /** The event loop delay since the last reading, in seconds. */
  readonly eventLoopDelay: { readonly median: number; readonly p99: number; readonly max: number };
  readonly cpuSeconds: { readonly user: number; readonly system: number };
  readonly residentBytes: number;
  readonly virtualBytes: number;
  readonly openFiles: number;
  readonly maxFiles: number;
  /** The process start time, in Unix seconds. */
  readonly startSeconds: number;
}

interface Scrape {
  readonly report: RouterStatusReport;
  readonly extras: Partial<ExtendedStatusReport>;
  readonly process: ProcessStats;
}

const PROCESS: readonly MetricFamily<Scrape>[] = [
  counter(
    'process_cpu_user_seconds_total',
    'Total user CPU time spent, in seconds.',
    ({ process }) => process.cpuSeconds.user,
  ),
  counter(
    'process_cpu_system_seconds_total',
    'Total system CPU time spent, in seconds.',
    ({ process }) => process.cpuSeconds.system,
  ),
  counter(
    'process_cpu_seconds_total',
    'Total user and system CPU time spent, in seconds.',
    ({ process: { cpuSeconds } }) => cpuSeconds.user + cpuSeconds.system,
  ),
  gauge(
    'process_resident_memory_bytes',
    'Resident memory size in bytes.',
    ({ process }) => process.residentBytes,
  ),
  gauge(
    'process_virtual_memory_bytes',
    'Virtual memory size in bytes.',
    ({ process }) => process.virtualBytes,
  ),
  gauge('process_open_fds', 'Number of open file descriptors.', ({ process }) => process.openFiles),
  gauge(
    'process_max_fds',
    'Maximum number of open file descriptors.',
    ({ process }) => process.maxFiles,
  ),
  gauge(
    'process_start_time_seconds',
    'Start time of the process, in seconds since the Unix epoch.',
    ({ process }) => process.startSeconds,
  ),
  gauge(
    'weave_event_loop_delay_seconds',
    'Event loop delay of the control thread since the last scrape.',
    ({ process }) => buildLabelledSamples('statistic', process.eventLoopDelay),
  ),
];

const DAEMON: readonly MetricFamily<Scrape>[] = [
  gauge(
    'weave_build_info',
    'Build information, with the router version as a label. The value is always 1.',
    ({ report }) => buildLabelledSamples('version', { [report.Version]: 1 }),
  ),
  gauge(
    'weave_ready',
    'Whether this host is ready to carry traffic, as reported by /readyz.',
    ({ report }) => report.Ready,
  ),
  gauge(
    'weave_problems',
    'Number of problems shown by weave status, by code and severity.',
    ({ extras }) =>
      (extras.Problems ?? []).map(({ code, severity }): MetricSample => [{ code, severity }, 1]),
  ),
  counter(
    'weave_api_rejections_total',
    'Number of rejected API requests, by reason.',
    ({ extras }) => buildLabelledSamples('reason', extras.ApiRejections),
  ),
];

const FAMILIES = [...PROCESS, ...DAEMON];

/**
 * Renders all metrics in the Prometheus text format, version 0.0.4.
 * @param featureMetrics The metrics of the started features.
 */
export function renderRouterMetrics(
  report: RouterStatusReport,
  process: ProcessStats,
  featureMetrics: readonly MetricFamily<RouterStatusReport>[] = [],
): Promise<string> {
  const extras: Partial<ExtendedStatusReport> = report.WeaveNet ?? {};
  const families = featureMetrics.map(
    ([kind, name, help, read]): MetricFamily<Scrape> => [kind, name, help, () => read(report)],
  );
  const scrape = { report, extras, process };
  return renderMetrics([...FAMILIES, ...families], scrape);
}
