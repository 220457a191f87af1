/**
 * The interface between the daemon and a feature such as Docker support or `weave allow`.
 *
 * Each feature directory has an `index.ts` whose functions create the feature. router/router-instance.ts
 * calls them in start order. The HTTP server, the report and `/metrics` then loop over the results,
 * so they know nothing about any particular feature.
 */

import type { Route } from '../core/http/io/route-helpers.js';
import type { ReportMetrics } from '../core/metrics.js';
import type { Problem } from '../core/problem.js';
import type { NetworkEvent } from './network-overview.js';
import type { ExtendedStatusReport, RouterStatusReport } from './status-report.js';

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
  /**
   * Returns the feature's new entries for `weave events`, oldest first. It is polled every second.
   * Add every new source of events to test/unit/lib/health/event-sources.test.ts.
   */
  takeEvents?(): readonly NetworkEvent[];
  /**
   * Stops the feature. Features stop in the reverse order of their creation. This is also called
   * after a failed start, so it must cope with a feature that has not started completely.
   */
  stop?(): Promise<void> | void;
}

/** The part of the report that one feature contributes. No two features may set the same key. */
export interface ReportSection {
  /**
   * The feature's top-level sections of the status report. These sections also exist in Weave Net
   * 2, under the same names.
   */
  readonly legacySections?: Partial<Pick<RouterStatusReport, 'IPAM' | 'DNS' | 'Plugin'>>;
  /** The fields that the feature adds to the `WeaveNet` section of the status report. */
  readonly extendedFields?: Partial<ExtendedStatusReport>;
  /**
   * The problems that follow from the feature's current state. A problem that should also be logged
   * goes to `Env.health` instead.
   */
  readonly problems?: readonly Problem[];
  /** Event counters, keyed by name. They are merged into `WeaveNet.Counters`. */
  readonly counters?: Readonly<Record<string, number>>;
  /** Debugging data, keyed by name. It is merged into `Router.OverlayDiagnostics.sleeve`. */
  readonly diagnostics?: Readonly<Record<string, unknown>>;
}
