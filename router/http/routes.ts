/**
 * Routes of the API and their handlers. Where the original has the same route, error messages and
 * status codes are the same. Services that are off have no routes.
 * Source: docs/reference/http-api.md 2, 3, 6, 7, 8; test/vectors/data/http-api-calls.json.
 */

import { type Endpoint, findEndpoint } from '../../api/find-endpoint.js';
import { ApiPath, fillPath } from '../../api/http-paths.js';
import { MAX_PING_BYTES, MIN_PING_BYTES, type PingTarget } from '../../api/ping.js';
import type { Report } from '../../api/report.js';
import { RequestError } from '../../core/errors.js';
import { reportJson } from '../../core/exact-json.js';
import { type HttpRequest, type HttpResponse, send } from '../../core/io/http-routes.js';
import {
  ON_STATUS_LISTENER,
  parameters,
  type Route,
  sendJson,
  sendJsonText,
  sendText,
} from '../../core/io/route-helpers.js';
import { membersRoute, peerRemovalRoutes, peerRoutes } from '../peers/routes.js';
import type { ProbeResult } from '../report/readiness.js';
import { statusPage, statusPages } from '../report/status-pages.js';
import { runTemplate } from '../report/template.js';
import type { Control, PeerControl, ReportControl } from './control-interface.js';

const metricsRoute = (metrics: () => Promise<string>): Route => ({
  method: 'GET',
  path: ApiPath.metrics,
  handle: async (_request, reply) =>
    send(reply, 200, 'text/plain; version=0.0.4; charset=utf-8', await metrics()),
});

const metricsRoutes = (control: Control): Route[] => [
  metricsRoute(() => control.reporter.publicMetrics()),
];

/** For health probes of orchestrators. The body contains the reason. */
function healthRoutes({ health }: ReportControl): Route[] {
  const answer = (reply: HttpResponse, { ok, text }: ProbeResult) =>
    sendText(reply, ok ? 200 : 503, `${text}\n`);
  return [
    {
      method: 'GET',
      path: ApiPath.ready,
      handle: async (_request, reply) => answer(reply, await health.ready()),
    },
    {
      method: 'GET',
      path: ApiPath.live,
      handle: async (_request, reply) => answer(reply, health.live()),
    },
  ];
}

/** Read-only. */
function statusRoutes(control: Control): Route[] {
  const statusCode = (): number => (control.reporter.ready() ? 200 : 503);
  return [
    metricsRoute(() => control.reporter.metrics()),
    ...healthRoutes(control.reporter),
    {
      method: 'GET',
      path: ApiPath.status,
      handle: async (_request, reply) =>
        sendText(reply, statusCode(), frontPage(await control.reporter.report())),
    },
    ...pages.map(
      ([name, render]): Route => ({
        method: 'GET',
        path: fillPath(ApiPath.statusPage, name),
        handle: async (_request, reply) => {
          const page = render(await control.reporter.report());
          if (page === null) return sendText(reply, 404, `${name} is disabled\n`);
          return sendText(reply, statusCode(), page);
        },
      }),
    ),
    {
      method: 'GET',
      path: ApiPath.report,
      handle: (request, reply) => report(control.reporter, request, reply),
    },
  ];
}

/** Those who ask at the same time get the same report, of which each text is made once. */
function once<Text>(render: (report: Report) => Text): (report: Report) => Text {
  const texts = new WeakMap<Report, { readonly text: Text }>();
  return (report) => {
    const made = texts.get(report) ?? { text: render(report) };
    texts.set(report, made);
    return made.text;
  };
}

const jsonOf = once((report) => reportJson(report, 4));
const frontPage = once(statusPage);
const pages = [...statusPages].map(([name, render]) => [name, once(render)] as const);

/** JSON is sent only for exactly this header; otherwise a template is required. */
async function report(reporter: ReportControl, request: HttpRequest, reply: HttpResponse) {
  if (request.headers.accept === 'application/json') {
    return sendJsonText(reply, jsonOf(await reporter.report()));
  }
  const formats = parameters(request, 'format');
  if (formats.length !== 1) {
    throw new RequestError('format-missing', 'error: must supply one format parameter');
  }
  return sendText(reply, 200, runTemplate(formats[0] as string, await reporter.report()));
}

/** All routes, including those that change the network. */
export function controlRoutes(control: Control): Route[] {
  return [
    ...statusRoutes(control).map((route) => ({ ...route, ...ON_STATUS_LISTENER })),
    ...metricsRoutes(control).map((route): Route => ({ ...route, listeners: ['metrics'] })),
    ...peerRoutes(control),
    pingRoute(control.peers),
    ...peerRemovalRoutes(control.peers),
    ...(control.members === null ? [] : [membersRoute(control.members)]),
    endpointRoute(control),
    {
      method: 'POST',
      path: ApiPath.reset,
      handle: async (_request, reply) => {
        return sendText(reply, 200, await control.reset());
      },
    },
    {
      method: 'POST',
      path: ApiPath.stop,
      handle: async (_request, reply) => {
        reply.once('close', () => control.stop());
        return sendText(reply, 202, '');
      },
    },
    {
      method: 'POST',
      path: ApiPath.handOver,
      handle: async (_request, reply) => {
        reply.once('close', () => control.handOver());
        return sendText(reply, 202, '');
      },
    },
  ];
}

export async function endpointCalled(name: string, control: Control): Promise<Endpoint> {
  const [report, attachments] = await Promise.all([
    control.reporter.report(),
    control.attachments.list(),
  ]);
  const podAddresses = (pod: string) => control.policies?.podAddresses(pod) ?? [];
  return findEndpoint(name, { report, attachments, podAddresses });
}

const endpointRoute = (control: Control): Route => ({
  method: 'GET',
  path: ApiPath.endpoint,
  parameters: ['name'],
  handle: async (request, reply) =>
    sendJson(reply, await endpointCalled(parameters(request, 'name')[0] ?? '', control)),
});

function pingRoute(peers: PeerControl): Route {
  return {
    method: 'GET',
    path: ApiPath.ping,
    mayBlock: true,
    parameters: ['peer', 'address', 'bytes'],
    handle: async (request, reply) => {
      const target = pingTarget(request);
      return sendJson(reply, await peers.ping(target));
    },
  };
}

function pingTarget(request: HttpRequest): PingTarget {
  const [peer, address, bytes] = ['peer', 'address', 'bytes'].map(
    (name) => parameters(request, name)[0],
  );
  if (address !== undefined && peer === undefined) return { address };
  if (peer === undefined || address !== undefined) {
    throw new RequestError('ping-invalid', 'expected either peer or address');
  }
  const packetBytes = Number(bytes ?? MIN_PING_BYTES);
  if (Number.isInteger(packetBytes) && packetBytes >= MIN_PING_BYTES) {
    if (packetBytes <= MAX_PING_BYTES) return { peer, packetBytes };
  }
  throw new RequestError(
    'ping-invalid',
    `bytes: expected a whole number from ${MIN_PING_BYTES} to ${MAX_PING_BYTES}`,
  );
}
