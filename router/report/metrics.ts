/**
 * Prometheus metrics, made from the report at each scrape. Names, labels and scales of the original
 * are kept, since dashboards and alerts depend on them. Metrics of services that are off are
 * absent: `weave_ips` with the value 0, for example, would trigger an alert.
 * Source: docs/reference/metrics.md 2, 4.
 */
import type { Report, ReportExtras } from '../../api/report.js';
import { counter, each, gauge, type MetricFamily, metricsText } from '../../core/metrics.js';

export interface ProcessFigures {
  /** Since the last reading, in seconds. */
  readonly eventLoopDelay: { readonly median: number; readonly p99: number; readonly max: number };
  readonly cpuSeconds: { readonly user: number; readonly system: number };
  readonly residentBytes: number;
  readonly virtualBytes: number;
  readonly openFiles: number;
  readonly maxFiles: number;
  /** Unix time. */
  readonly startSeconds: number;
}

interface Scrape {
  readonly report: Report;
  readonly own: Partial<ReportExtras>;
  readonly process: ProcessFigures;
}

const PROCESS: readonly MetricFamily<Scrape>[] = [
  counter(
    'process_cpu_user_seconds_total',
    'CPU time in user mode.',
    ({ process }) => process.cpuSeconds.user,
  ),
  counter(
    'process_cpu_system_seconds_total',
    'CPU time in the kernel.',
    ({ process }) => process.cpuSeconds.system,
  ),
  counter(
    'process_cpu_seconds_total',
    'CPU time.',
    ({ process: { cpuSeconds } }) => cpuSeconds.user + cpuSeconds.system,
  ),
  gauge(
    'process_resident_memory_bytes',
    'Resident memory.',
    ({ process }) => process.residentBytes,
  ),
  gauge('process_virtual_memory_bytes', 'Virtual memory.', ({ process }) => process.virtualBytes),
  gauge('process_open_fds', 'Open files.', ({ process }) => process.openFiles),
  gauge('process_max_fds', 'Limit of open files.', ({ process }) => process.maxFiles),
  gauge(
    'process_start_time_seconds',
    'Unix time of the start.',
    ({ process }) => process.startSeconds,
  ),
  gauge(
    'weave_event_loop_delay_seconds',
    'Event loop delay of the control thread since the last scrape.',
    ({ process }) => each('statistic', process.eventLoopDelay),
  ),
];

const DAEMON: readonly MetricFamily<Scrape>[] = [
  gauge('weave_build_info', 'Always 1; the version is a label.', ({ report }) =>
    each('version', { [report.Version]: 1 }),
  ),
  gauge(
    'weave_ready',
    'Whether this host carries traffic, as /readyz says.',
    ({ report }) => report.Ready,
  ),
  gauge(
    'weave_warnings',
    'Warnings at the end of weave status.',
    ({ own }) => own.Warnings?.length ?? 0,
  ),
  counter('weave_api_rejections_total', 'Rejected API requests, by reason.', ({ own }) =>
    each('reason', own.ApiRejections),
  ),
];

const FAMILIES = [...PROCESS, ...DAEMON];

/**
 * Renders all metrics in the Prometheus text format, version 0.0.4.
 * @param ofFeatures The metrics of the started features.
 */
export function routerMetrics(
  report: Report,
  process: ProcessFigures,
  ofFeatures: readonly MetricFamily<Report>[] = [],
): Promise<string> {
  const own: Partial<ReportExtras> = report.WeaveNet ?? {};
  const families = ofFeatures.map(
    ([kind, name, help, read]): MetricFamily<Scrape> => [kind, name, help, () => read(report)],
  );
  const scrape = { report, own, process };
  return metricsText([...FAMILIES, ...families], scrape);
}
