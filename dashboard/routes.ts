/** The status page and the data that it shows. Everything is loaded when it is first asked for. */
import { ApiPath } from '../api/http-paths.js';
import { send } from '../core/io/http-routes.js';
import { type Route, sendJson } from '../core/io/route-helpers.js';
import { singleFlight } from '../core/io/single-flight.js';
import type { Control } from '../router/http/control-interface.js';
import type { PageFile } from './static-files.js';

/** Nothing but the page's own files, and nobody may put it into a frame. */
const POLICY = [
  "default-src 'none'",
  "script-src 'self'",
  "style-src 'self'",
  "connect-src 'self'",
  // The empty icon.
  'img-src data:',
  "base-uri 'none'",
  "form-action 'none'",
  "frame-ancestors 'none'",
].join('; ');

const FILES: readonly (readonly [path: string, file: PageFile, type: string])[] = [
  [ApiPath.page, 'index.html', 'text/html; charset=utf-8'],
  [ApiPath.pageScript, 'app.js', 'text/javascript; charset=utf-8'],
  [ApiPath.pageStyle, 'style.css', 'text/css; charset=utf-8'],
];

export function pageRoutes(): Route[] {
  return FILES.map(([path, file, type]) => ({
    method: 'GET',
    path,
    handle: async (_request, reply) => {
      const { readPageFile } = await import('./static-files.js');
      const text = await readPageFile(file);
      reply.setHeader('Content-Security-Policy', POLICY);
      reply.setHeader('Referrer-Policy', 'no-referrer');
      // After an update, the new page must fit the new router.
      reply.setHeader('Cache-Control', 'no-cache');
      return send(reply, 200, type, text);
    },
  }));
}

/** For the page, `weave top` and `weave events`. */
export function overviewRoutes(control: Control): Route[] {
  const overview = singleFlight(async () => {
    const { buildOverview } = await import('./build-overview.js');
    const [report, attachments, { ok, text }] = await Promise.all([
      control.reporter.report(),
      control.attachments.list(),
      control.reporter.health.ready(),
    ]);
    return buildOverview(report, attachments, ok ? null : text, control.recorder.events);
  });
  const history = singleFlight(async () => control.recorder.history);
  return [
    {
      method: 'GET',
      path: ApiPath.overview,
      handle: async (_request, reply) => sendJson(reply, await overview()),
    },
    {
      method: 'GET',
      path: ApiPath.history,
      handle: async (_request, reply) => sendJson(reply, await history()),
    },
  ];
}
