/**
 * The interface between the daemon and a feature such as Docker support or `weave allow`.
 *
 * A feature passes it to `context.register`. The HTTP server, the report and `/metrics` loop over
 * what is registered, so they know nothing about any particular feature.
 */

import type { Route } from '../core/http/io/route-helpers.ts';
import type { ReportMetrics } from '../core/metrics.ts';
import type { RouterStatusReport } from './status-report.ts';

export interface RouterFeature {
  /** The HTTP routes of the feature. They are read once, when the API server starts. */
  readonly routes?: readonly Route[];
  /** Returns the feature's part of `GET /report`. */
  report?(): ReportSection | Promise<ReportSection>;
  /**
   * Adds the feature's Prometheus metrics to the router's registry. It is called once, before the
   * first scrape. Each scrape builds one status report for all of them.
   */
  registerMetrics?(metrics: ReportMetrics<RouterStatusReport>): void;
}

/**
 * The part of the report that one feature contributes. No two features may set the same key, except
 * for `problems`, `counters` and `diagnostics`, which are merged. A problem that should also be
 * logged goes to `Env.health` instead.
 */
export type ReportSection = Partial<RouterStatusReport>;
