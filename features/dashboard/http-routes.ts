/** The HTTP routes for the dashboard's static files and JSON data. */

import { readFile } from 'node:fs/promises';
import { SURVEY_ENDPOINT } from '../../lib/api/host-survey.ts';
import { ApiPath } from '../../lib/api/http-paths.ts';
import {
  type NetworkEvent,
  type NetworkHistory,
  OverviewEndpoints,
} from '../../lib/api/network-overview.ts';
import type { RouterStatusReport } from '../../lib/api/status-report.ts';
import type { WorkloadAttachmentInfo } from '../../lib/api/workload-endpoints.ts';
import { sendResponse } from '../../lib/core/http/io/http-routes.ts';
import {
  createGetRoute,
  type Route,
  STATUS_LISTENER_ROUTE_OPTIONS,
} from '../../lib/core/http/io/route-helpers.ts';
import { resolvePackageFile } from '../../lib/core/io/package-file.ts';
import { singleFlight } from '../../lib/core/io/waiting.ts';
import { buildDashboardOverview } from '../../lib/health/build-overview.ts';
import type { SurveyService } from './survey-service.ts';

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

/** How long the overview waits for other hosts. Later answers appear in the next one. */
const SURVEY_WAIT_MS = 300;

const FILES: readonly (readonly [path: string, file: string, type: string])[] = [
  [ApiPath.page, 'index.html', 'text/html; charset=utf-8'],
  [ApiPath.pageScript, 'app.js', 'text/javascript; charset=utf-8'],
  [ApiPath.pageStyle, 'style.css', 'text/css; charset=utf-8'],
];

export interface DashboardReporter {
  report(): Promise<RouterStatusReport>;
  readonly health: { checkReadiness(): Promise<unknown> };
}

export interface DashboardHistorySource {
  readonly events: readonly NetworkEvent[];
  readonly history: NetworkHistory;
}

export function createDashboardRoutes(
  reporter: DashboardReporter,
  attachments: { list(): Promise<readonly WorkloadAttachmentInfo[]> },
  recorder: DashboardHistorySource,
  survey: Pick<SurveyService, 'run' | 'refresh'>,
): Route[] {
  const overview = singleFlight(async () => {
    // Run the readiness probe first, so that the report includes its result.
    await Promise.all([reporter.health.checkReadiness(), survey.refresh(SURVEY_WAIT_MS)]);
    const [report, attached] = await Promise.all([reporter.report(), attachments.list()]);
    return buildDashboardOverview(report, attached, recorder.events);
  });
  const history = singleFlight(async () => recorder.history);
  return [
    createGetRoute(OverviewEndpoints.overview, overview, STATUS_LISTENER_ROUTE_OPTIONS),
    createGetRoute(OverviewEndpoints.history, history, STATUS_LISTENER_ROUTE_OPTIONS),
    createGetRoute(
      SURVEY_ENDPOINT,
      singleFlight(() => survey.run()),
    ),
    ...pageRoutes(),
  ];
}

function pageRoutes(): Route[] {
  return FILES.map(([path, file, type]) => ({
    method: 'GET',
    path,
    listeners: ['status'],
    handle: async (_request, reply) => {
      const built = resolvePackageFile(import.meta.url, `dist/features/dashboard/browser/${file}`);
      const text = await readFile(built, 'utf8');
      reply.setHeader('Content-Security-Policy', POLICY);
      reply.setHeader('Referrer-Policy', 'no-referrer');
      // Prevent browsers from showing a stale cached page after the router is upgraded.
      reply.setHeader('Cache-Control', 'no-cache');
      return sendResponse(reply, 200, type, text);
    },
  }));
}
