/**
 * The router's Prometheus registry. Metric names, labels and units are the same as in Weave Net 2,
 * because existing dashboards and alerts depend on them. The metrics of a disabled service are
 * omitted rather than set to 0, which could trigger an alert.
 * Source: docs/weave-net-2/metrics.md 2, 4.
 */
import { Registry } from 'prom-client';
import type { RouterFeature } from '../../lib/api/router-feature.js';
import type { RouterStatusReport } from '../../lib/api/status-report.js';
import type { Logger } from '../../lib/core/log.js';
import { ReportMetrics } from '../../lib/core/metrics.js';
import { registerProcessMetrics, startEventLoopDelayGauge } from './process-metrics.js';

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
    this.#metrics.registry.registerMetric(startEventLoopDelayGauge());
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
  registerProcessMetrics(metrics);
  metrics.addGauge({
    name: 'weave_build_info',
    help: 'Build information, with the router version as a label. The value is always 1.',
    labelNames: ['version'],
    read: ({ Version: version }) => [[{ version }, 1]],
  });
  metrics.addGauge({
    name: 'weave_ready',
    help: 'Whether this host is ready to carry traffic, as reported by /readyz.',
    read: (report) => report.Ready,
  });
  metrics.addGauge({
    name: 'weave_problems',
    help: 'Number of problems shown by weave status, by code and severity.',
    labelNames: ['code', 'severity'],
    read: ({ WeaveNet: extras }) =>
      extras?.problems?.map(({ code, severity }) => [{ code, severity }, 1]),
  });
  metrics.addCounter({
    name: 'weave_api_rejections_total',
    help: 'Number of rejected API requests, by reason.',
    labelNames: ['reason'],
    read: ({ WeaveNet: extras }) => extras?.apiRejections,
  });
}
