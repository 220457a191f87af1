/**
 * The HTTP routes for the dashboard's static files and JSON data. The modules that implement them
 * are imported on first use.
 */
import { ApiPath } from '../../lib/api/http-paths.js';
import { OverviewEndpoints } from '../../lib/api/network-overview.js';
import type { RouterStatusReport } from '../../lib/api/status-report.js';
import type { WorkloadAttachmentInfo } from '../../lib/api/workload-endpoints.js';
import { sendResponse } from '../../lib/core/http/io/http-routes.js';
import {
  createGetRoute,
  type Route,
  STATUS_LISTENER_ROUTE_OPTIONS,
} from '../../lib/core/http/io/route-helpers.js';
import { singleFlight } from '../../lib/core/io/single-flight.js';
import type { HistoryRecorder } from './history-recorder.js';
import type { DashboardFileName } from './static-files.js';

/** The content security policy. It allows only same-origin resources and forbids framing. */
const POLICY = [
  "default-src 'none'",
  "script-src 'self'",
  "style-src 'self'",
  "connect-src 'self'",
  // The favicon is a data URL.
  'img-src data:',
  "base-uri 'none'",
  "form-action 'none'",
  "frame-ancestors 'none'",
].join('; ');

const FILES: readonly (readonly [path: string, file: DashboardFileName, type: string])[] = [
  [ApiPath.page, 'index.html', 'text/html; charset=utf-8'],
  [ApiPath.pageScript, 'app.js', 'text/javascript; charset=utf-8'],
  [ApiPath.pageStyle, 'style.css', 'text/css; charset=utf-8'],
];

/** The functions that provide the data for the dashboard's overview of the network. */
export interface DashboardDataSources {
  readonly report: () => Promise<RouterStatusReport>;
  /** Runs the readiness probe, so that the next report includes its result. */
  readonly probeReadiness: () => Promise<unknown>;
  readonly attachments: () => Promise<readonly WorkloadAttachmentInfo[]>;
}

export type DashboardHistorySource = Pick<HistoryRecorder, 'events' | 'history'>;

export function createDashboardRoutes(
  sources: DashboardDataSources,
  recorder: DashboardHistorySource,
): Route[] {
  return [...overviewRoutes(sources, recorder), ...pageRoutes()];
}

function pageRoutes(): Route[] {
  return FILES.map(([path, file, type]) => ({
    method: 'GET',
    path,
    listeners: ['status'],
    handle: async (_request, reply) => {
      const { readDashboardFile } = await import('./static-files.js');
      const text = await readDashboardFile(file);
      reply.setHeader('Content-Security-Policy', POLICY);
      reply.setHeader('Referrer-Policy', 'no-referrer');
      // Prevent browsers from showing a stale cached page after the router is upgraded.
      reply.setHeader('Cache-Control', 'no-cache');
      return sendResponse(reply, 200, type, text);
    },
  }));
}

/** Returns the JSON routes that the dashboard, `weave top` and `weave events` use. */
function overviewRoutes(sources: DashboardDataSources, recorder: DashboardHistorySource): Route[] {
  const overview = singleFlight(async () => {
    const { buildDashboardOverview } = await import('../../lib/health/build-overview.js');
    await sources.probeReadiness();
    const [report, attachments] = await Promise.all([sources.report(), sources.attachments()]);
    return buildDashboardOverview(report, attachments, recorder.events);
  });
  const history = singleFlight(async () => recorder.history);
  return [
    createGetRoute(OverviewEndpoints.overview, () => overview(), STATUS_LISTENER_ROUTE_OPTIONS),
    createGetRoute(OverviewEndpoints.history, () => history(), STATUS_LISTENER_ROUTE_OPTIONS),
  ];
}
