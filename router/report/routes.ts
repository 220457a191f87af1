/**
 * The read-only routes: status, report, metrics, health probes and endpoint lookup. Routes that
 * exist in Weave Net 2 keep their error messages and status codes.
 * Source: docs/reference/http-api.md 2, 3, 6, 7, 8; test/vectors/data/http-api-calls.json.
 */

import { ENDPOINT_LOOKUP, findEndpoint, type ResolvedEndpoint } from '../../api/find-endpoint.js';
import { ApiPath, fillPath } from '../../api/http-paths.js';
import type { Report } from '../../api/report.js';
import type { AttachmentView } from '../../api/workloads.js';
import { RequestError } from '../../core/errors.js';
import { reportJson } from '../../core/exact-json.js';
import { type HttpRequest, type HttpResponse, sendResponse } from '../../core/io/http-routes.js';
import {
  getRoute,
  ON_STATUS_LISTENER,
  parameterValues,
  type Route,
  sendJsonText,
  sendText,
} from '../../core/io/route-helpers.js';
import type { HealthProbeResult, Readiness } from './readiness.js';
import type { Reporter } from './reporter.js';
import { renderStatus, statusViews } from './status-views.js';
import { runTemplate } from './template.js';

export interface ReportControl
  extends Pick<Reporter, 'ready' | 'report' | 'metrics' | 'publicMetrics'> {
  readonly health: Pick<Readiness, 'ready' | 'live'>;
}

export function reportRoutes(reporter: ReportControl): Route[] {
  return [
    ...statusRoutes(reporter).map((route) => ({ ...route, ...ON_STATUS_LISTENER })),
    { ...metricsRoute(() => reporter.publicMetrics()), listeners: ['metrics'] },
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
function healthRoutes({ health }: ReportControl): Route[] {
  const respond = (reply: HttpResponse, { ok, text }: HealthProbeResult) =>
    sendText(reply, ok ? 200 : 503, `${text}\n`);
  return [
    {
      method: 'GET',
      path: ApiPath.ready,
      handle: async (_request, reply) => respond(reply, await health.ready()),
    },
    {
      method: 'GET',
      path: ApiPath.live,
      handle: async (_request, reply) => respond(reply, health.live()),
    },
  ];
}

function statusRoutes(reporter: ReportControl): Route[] {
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
        path: fillPath(ApiPath.statusPage, name),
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

/**
 * Wraps a renderer so that it runs only once per report object, even if several requests share that
 * report.
 */
function memoisePerReport<Text>(render: (report: Report) => Text): (report: Report) => Text {
  const texts = new WeakMap<Report, { readonly text: Text }>();
  return (report) => {
    const made = texts.get(report) ?? { text: render(report) };
    texts.set(report, made);
    return made.text;
  };
}

const jsonOf = memoisePerReport((report) => reportJson(report, 4));
const mainView = memoisePerReport(renderStatus);
const views = [...statusViews].map(([name, render]) => [name, memoisePerReport(render)] as const);

/**
 * Serves the report as JSON if the Accept header is exactly `application/json`. Otherwise a
 * template is required.
 */
async function report(reporter: ReportControl, request: HttpRequest, reply: HttpResponse) {
  if (request.headers.accept === 'application/json') {
    return sendJsonText(reply, jsonOf(await reporter.report()));
  }
  const formats = parameterValues(request, 'format');
  if (formats.length !== 1) {
    throw new RequestError('format-missing', 'error: must supply one format parameter');
  }
  return sendText(reply, 200, runTemplate(formats[0] as string, await reporter.report()));
}

export interface EndpointSources {
  readonly report: () => Promise<Report>;
  readonly attachments: () => Promise<readonly AttachmentView[]>;
  readonly podAddresses: (pod: string) => readonly string[];
}

type FindEndpoint = (name: string) => Promise<ResolvedEndpoint>;

/**
 * Returns a function that looks up an endpoint by IP address, or by the name of a host, pod or
 * other workload.
 */
export function endpointFinder(sources: EndpointSources): FindEndpoint {
  return async (name) => {
    const [report, attachments] = await Promise.all([sources.report(), sources.attachments()]);
    return findEndpoint(name, { report, attachments, podAddresses: sources.podAddresses });
  };
}

export const endpointRoute = (find: FindEndpoint): Route =>
  getRoute(ENDPOINT_LOOKUP, ({ name = '' }) => find(name));
