/**
 * Collects the state of all of the router's features for the status report, the metrics and the
 * health probes.
 */

import type { RouterStatusReport } from '../../lib/api/status-report.ts';
import { METRICS_CACHE_TTL_MS } from '../../lib/api/transport.ts';
import { singleFlight } from '../../lib/core/io/waiting.ts';
import { cacheResult } from '../../lib/core/promises.ts';
import type { FeatureContext } from '../../workloads/context.ts';
import type { RouterContext } from '../context.ts';
import type { PeerConnectionService } from '../peers/peer-connection-service.ts';
import { buildReport } from './build-report.ts';
import { DropWatcher } from './drop-watcher.ts';
import { HealthProbeHandler, type HealthSources } from './health-probe-handler.ts';
import { mapInTimeSlices } from './map-in-time-slices.ts';
import { RouterMetrics } from './metrics.ts';

type ReporterContext = RouterContext & FeatureContext & { readonly peers: PeerConnectionService };

/** Serves the report, the text of `weave status`, the metrics and the health probes. */
export async function startReporting(context: ReporterContext, sources: HealthSources) {
  const reporter = new Reporter(context, sources);
  // Load the status renderers and the template engine lazily, so that they don't delay
  // connecting to peers.
  const { createEndpointResolver, createReportRoutes } = await import('./http-routes.ts');
  const findEndpoint = createEndpointResolver(reporter, context.attachments, sources.policies);
  context.register({ routes: createReportRoutes(reporter, findEndpoint) });
  return { reporter, findEndpoint };
}

class Reporter {
  readonly #context: ReporterContext;
  readonly #sources: HealthSources;
  readonly #metrics: RouterMetrics;
  readonly #drops: DropWatcher;
  /**
   * Builds the status report. Concurrent calls share a single result, so that local users cannot
   * overload the router with requests.
   */
  readonly report = singleFlight(() => this.#makeReport(this.#context.features));
  /** Builds a report without the features' sections, whose cost grows with names and rules. */
  readonly reportLinks = (): Promise<RouterStatusReport> => this.#makeReport([]);
  /** Returns the metrics in the Prometheus text format, version 0.0.4. */
  readonly metrics = singleFlight(() => this.#metrics.scrape());
  /**
   * Returns the metrics from a short-lived cache. It serves `--metrics-addr`, where the cache stops
   * remote clients from overloading the router.
   */
  readonly publicMetrics: () => Promise<string>;
  /** The `/readyz` and `/livez` health probes. */
  readonly health: HealthProbeHandler;
  /** Returns false while the router is starting. The status routes then respond with HTTP 503. */
  readonly ready: () => boolean;

  constructor(context: ReporterContext, sources: HealthSources) {
    const { clock, log } = context.env;
    const { features, isReady } = context;
    this.#context = context;
    this.#sources = sources;
    this.ready = isReady;
    this.#drops = new DropWatcher(context, sources.dataPlane);
    this.#metrics = new RouterMetrics(features, () => this.#makeProbedReport(), log);
    this.publicMetrics = cacheResult(() => this.metrics(), METRICS_CACHE_TTL_MS, clock);
    this.health = new HealthProbeHandler(context, sources);
  }

  async #makeReport(features: ReporterContext['features']): Promise<RouterStatusReport> {
    const { config, version, env } = this.#context;
    const { dataPlane, api } = this.#sources;
    // Both calls below ask the forwarding threads for their status. Start them together, so that
    // the two requests are merged into one.
    const [{ status, mesh }, sections, readiness] = await Promise.all([
      this.#updateWarnings(),
      mapInTimeSlices(features, (feature) => feature.report?.() ?? {}),
      this.health.checkReadinessWithoutProbe(),
    ]);
    return buildReport({
      ...dataPlane.reportInput(status),
      mesh,
      sections,
      isReady: this.ready(),
      version,
      port: config.port,
      pid: process.pid,
      wallMs: env.clock.wallMs(),
      apiRejections: api.rejectionCounters.rejections(),
      readiness,
      problems: env.health.list(),
    });
  }

  /** Updates the warnings about the mesh and the data plane, and returns the status of both. */
  async #updateWarnings() {
    const { dataPlane } = this.#sources;
    const status = await dataPlane.status();
    const mesh = this.#context.peers.status();
    dataPlane.updateWarnings(status, mesh);
    this.#drops.update(status, mesh.counters);
    return { status, mesh };
  }

  /** Builds a status report whose `isReady` field is the result of the `/readyz` probe. */
  async #makeProbedReport(): Promise<RouterStatusReport> {
    const { ok } = await this.health.checkReadiness();
    return { ...(await this.report()), isReady: ok };
  }
}
