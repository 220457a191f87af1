/**
 * The router's Prometheus registry. Metric names, labels and units are the same as in Weave Net 2,
 * because existing dashboards and alerts depend on them. The metrics of a disabled service are
 * omitted rather than set to 0, which could trigger an alert.
 * Source: spec/weave-net-2/metrics.md 2, 4.
 */

import { createHistogram } from 'node:perf_hooks';
import { Counter, collectDefaultMetrics, Gauge, Registry } from 'prom-client';
import type { RouterFeature } from '../../lib/api/router-feature.ts';
import type { RouterStatusReport } from '../../lib/api/status-report.ts';
import { PeriodicTask } from '../../lib/core/io/periodic-task.ts';
import type { Logger } from '../../lib/core/log.ts';
import { ReportMetrics } from '../../lib/core/metrics.ts';
import { OPERATION_FAILED } from '../../lib/core/problems.ts';

const DAY_MS = 86_400_000;
/**
 * The default metrics that are not exported. `promtool check metrics` rejects gauges whose names
 * end in `_total`, and `weave_event_loop_delay_seconds` replaces the event loop metrics.
 */
const UNWANTED = /^nodejs_(active_\w+_total$|eventloop_)/;

/** One gauge serves all the routers that this process starts, because its timer never stops. */
let eventLoopDelay: Gauge | undefined;

export class RouterMetrics {
  readonly #features: readonly RouterFeature[];
  readonly #metrics: ReportMetrics<RouterStatusReport>;
  readonly #registeredFeatures = new Set<RouterFeature>();

  /** @param features The running features. The array may grow during startup. */
  constructor(
    features: readonly RouterFeature[],
    buildReport: () => Promise<RouterStatusReport>,
    log: Logger,
  ) {
    this.#features = features;
    this.#metrics = new ReportMetrics(new Registry(), buildReport, log);
    eventLoopDelay ??= startEventLoopDelayGauge();
    this.#metrics.registry.registerMetric(eventLoopDelay);
  }

  /**
   * Returns all metrics in the Prometheus text format, version 0.0.4. The first call registers
   * them, so that they cost nothing on a router that is never scraped.
   */
  scrape(): Promise<string> {
    for (const feature of [DAEMON, ...this.#features]) {
      if (this.#registeredFeatures.has(feature)) continue;
      this.#registeredFeatures.add(feature);
      feature.registerMetrics?.(this.#metrics);
    }
    return this.#metrics.registry.metrics();
  }
}

const DAEMON: RouterFeature = { registerMetrics: registerDaemonMetrics };

/** @public scripts/reference/metrics.ts finds this function by its name. */
export function registerDaemonMetrics(metrics: ReportMetrics<RouterStatusReport>): void {
  addProcessMetrics(metrics);
  metrics.addGauge({
    name: 'weave_build_info',
    help: 'Build information, with the router version as a label. The value is always 1.',
    labelNames: ['version'],
    read: ({ version }) => [[{ version }, 1]],
  });
  metrics.addGauge({
    name: 'weave_ready',
    help: 'Whether this host is ready to carry traffic, as reported by /readyz.',
    read: (report) => report.isReady,
  });
  metrics.addGauge({
    name: 'weave_problems',
    help: 'Number of problems shown by weave status, by code and severity. For the code operation-failed, the operation label says what failed.',
    labelNames: ['code', 'severity', 'operation'],
    read: (report) =>
      report.problems?.map(({ code, severity, subject }) => {
        const operation = subject.split('/', 2).join('/');
        return [{ code, severity, ...(code === OPERATION_FAILED.code && { operation }) }, 1];
      }),
  });
  metrics.addCounter({
    name: 'weave_api_rejections_total',
    help: 'Number of rejected API requests, by reason.',
    labelNames: ['reason'],
    read: (report) => report.apiRejections,
  });
}

/** Registers prom-client's default metrics, which starts an observer of garbage collections. */
function addProcessMetrics({ registry }: { readonly registry: Registry }): void {
  // The library's event loop monitor cannot be disabled, and by default wakes the process 100 times
  // per second. With a coarser interval, its values would be wrong, because they include it.
  collectDefaultMetrics({ register: registry, eventLoopMonitoringPrecision: DAY_MS });
  for (const { name } of registry.getMetricsAsArray()) {
    if (UNWANTED.test(name)) registry.removeSingleMetric(name);
  }
  // The library counts CPU time from now on. Add the time that the process has already used.
  const { user, system } = process.cpuUsage();
  for (const [name, microseconds] of Object.entries({
    process_cpu_user_seconds_total: user,
    process_cpu_system_seconds_total: system,
    process_cpu_seconds_total: user + system,
  })) {
    const counter = registry.getSingleMetric(name);
    if (counter instanceof Counter) counter.inc(microseconds / 1e6);
  }
}

/**
 * Starts measuring the event loop delay, and returns the gauge that reports it. The delay is the
 * lateness of the shared periodic timer, because a timer of its own would wake an idle router.
 */
export function startEventLoopDelayGauge(): Gauge {
  const delays = createHistogram();
  // The histogram accepts only positive integers.
  PeriodicTask.onWake = (lateMs) => delays.record(Math.max(1, Math.round(lateMs * 1e3)));
  const seconds = (microseconds: number): number => (delays.count === 0 ? 0 : microseconds / 1e6);
  return new Gauge({
    name: 'weave_event_loop_delay_seconds',
    help: 'Event loop delay of the control thread since the last scrape. It is sampled at least once a second, so shorter stalls may be missed.',
    labelNames: ['statistic'],
    registers: [],
    collect() {
      this.set({ statistic: 'median' }, seconds(delays.percentile(50)));
      this.set({ statistic: 'p99' }, seconds(delays.percentile(99)));
      this.set({ statistic: 'max' }, seconds(delays.max));
      delays.reset();
    },
  });
}
