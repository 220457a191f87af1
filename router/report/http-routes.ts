/**
 * The read-only routes: status, report, metrics, health probes and endpoint lookup. Routes that
 * exist in Weave Net 2 keep their error messages and status codes.
 * Source: spec/weave-net-2/http-api.md 2, 3, 6, 7, 8; test/vectors/data/http-api-calls.json.
 */

import { ApiPath, fillPathPlaceholders } from '../../lib/api/http-paths.ts';
import { toServedReport } from '../../lib/api/report-layout.ts';
import type { RouterStatusReport } from '../../lib/api/status-report.ts';
import type { WorkloadAttachmentInfo } from '../../lib/api/workload-endpoints.ts';
import { memoise } from '../../lib/core/caches.ts';
import { RequestError } from '../../lib/core/errors.ts';
import {
  type HttpRequest,
  type HttpResponse,
  sendResponse,
} from '../../lib/core/http/io/http-routes.ts';
import {
  createGetRoute,
  getParameterValues,
  type Route,
  STATUS_LISTENER_ROUTE_OPTIONS,
  sendJsonText,
  sendText,
} from '../../lib/core/http/io/route-helpers.ts';
import { FairQueue } from '../../lib/core/io/fair-queue.ts';
import { splitReportJson } from '../../lib/core/report-json.ts';
import {
  findEndpoint,
  NAME_LOOKUP_API_ENDPOINT,
  type ResolvedEndpoint,
} from '../../lib/health/find-endpoint.ts';
import type { HealthProbeHandler, HealthProbeResult } from './health-probe-handler.ts';
import { mapInTimeSlices } from './map-in-time-slices.ts';
import { renderReportTemplate } from './render-go-template.ts';
import { renderStatus, statusViewRenderers } from './status-views.ts';

/** The router's `Reporter`. */
export interface ReportProvider {
  readonly health: Pick<HealthProbeHandler, 'checkReadiness' | 'checkLiveness'>;
  ready(): boolean;
  report(): Promise<RouterStatusReport>;
  metrics(): Promise<string>;
  publicMetrics(): Promise<string>;
}

export function createReportRoutes(reporter: ReportProvider, find: FindEndpoint): Route[] {
  return [
    ...statusRoutes(reporter).map((route) => ({ ...route, ...STATUS_LISTENER_ROUTE_OPTIONS })),
    { ...metricsRoute(() => reporter.publicMetrics()), listeners: ['metrics'] },
    createGetRoute(NAME_LOOKUP_API_ENDPOINT, ({ name = '', project }) => find(name, project)),
  ];
}

const metricsRoute = (metrics: () => Promise<string>): Route => ({
  method: 'GET',
  path: ApiPath.metrics,
  handle: async (_request, reply) =>
    sendResponse(reply, 200, 'text/plain; version=0.0.4; charset=utf-8', await metrics()),
});

/**
 * Returns the readiness and liveness routes. The response body contains the reason for the result.
 */
function healthRoutes({ health }: ReportProvider): Route[] {
  const respond = (reply: HttpResponse, { ok, text }: HealthProbeResult) =>
    sendText(reply, ok ? 200 : 503, `${text}\n`);
  return [
    {
      method: 'GET',
      path: ApiPath.ready,
      handle: async (_request, reply) => respond(reply, await health.checkReadiness()),
    },
    {
      method: 'GET',
      path: ApiPath.live,
      handle: async (_request, reply) => respond(reply, health.checkLiveness()),
    },
  ];
}

function statusRoutes(reporter: ReportProvider): Route[] {
  const statusCode = (): number => (reporter.ready() ? 200 : 503);
  return [
    metricsRoute(() => reporter.metrics()),
    ...healthRoutes(reporter),
    {
      method: 'GET',
      path: ApiPath.status,
      handle: async (_request, reply) =>
        sendText(reply, statusCode(), mainView(await reporter.report())),
    },
    ...views.map(
      ([name, render]): Route => ({
        method: 'GET',
        path: fillPathPlaceholders(ApiPath.statusPage, name),
        handle: async (_request, reply) => {
          const view = render(await reporter.report());
          if (view === null) return sendText(reply, 404, `${name} is disabled\n`);
          return sendText(reply, statusCode(), view);
        },
      }),
    ),
    {
      method: 'GET',
      path: ApiPath.report,
      handle: (request, reply) => report(reporter, request, reply),
    },
  ];
}

// Concurrent requests share one report object, so each view of it is rendered only once.
const servedReportOf = memoise(toServedReport);
const jsonOf = memoise(async (report: object) =>
  Buffer.concat(await mapInTimeSlices(splitReportJson(report, 4), (text) => Buffer.from(text))),
);
const mainView = memoise(renderStatus);
const views = [...statusViewRenderers].map(([name, render]) => [name, memoise(render)] as const);

/** Many requests can wait for one report, so their templates take turns. */
const templateQueue = new FairQueue();

/**
 * Handles `GET /report`. If the Accept header is exactly `application/json`, it sends the whole
 * status report as JSON. Otherwise the request must have a `format` parameter with a template, and
 * the rendered template is sent.
 */
async function report(reporter: ReportProvider, request: HttpRequest, reply: HttpResponse) {
  if (request.headers.accept === 'application/json') {
    return sendJsonText(reply, await jsonOf(servedReportOf(await reporter.report())));
  }
  const formats = getParameterValues(request, 'format');
  if (formats.length !== 1) {
    throw new RequestError('format-missing', 'error: must supply one format parameter');
  }
  const current = servedReportOf(await reporter.report());
  // A template must not be able to cost much more than the whole report.
  const maxChars = 2 * (await jsonOf(current)).length;
  if (!(await templateQueue.waitForTurn('')) || reply.destroyed) return void reply.destroy();
  return sendText(reply, 200, renderReportTemplate(formats[0] as string, current, maxChars));
}

type FindEndpoint = (name: string, project?: string) => Promise<ResolvedEndpoint>;

/**
 * Creates the function that finds the overlay address and host of a target given to a command such
 * as `weave ping`. The target is an IP address, or the name of a host, pod or other workload.
 */
export function createEndpointResolver(
  reporter: ReportProvider,
  attached: { list(): Promise<readonly WorkloadAttachmentInfo[]> },
  policies: { podAddresses(pod: string): readonly string[] } | null,
): FindEndpoint {
  const podAddresses = (pod: string) => policies?.podAddresses(pod) ?? [];
  return async (name, project) => {
    const [report, attachments] = await Promise.all([reporter.report(), attached.list()]);
    return findEndpoint(name, { report, attachments, podAddresses }, project);
  };
}
