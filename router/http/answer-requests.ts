/**
 * What the listeners of the router's API answer with. Requests of web pages are refused, and over
 * TCP changes by other users than root; all refused requests are counted.
 * Source: docs/reference/http-api.md 1, 9.
 */
import { SOCKET_HEADER } from '../../api/http-paths.js';
import { MAX_BODY_BYTES } from '../../api/limits.js';
import { errorCode, errorText, RequestError, WeaveError } from '../../core/errors.js';
import {
  answerRoutes,
  type HttpMessage,
  type HttpResponse,
  type HttpRoute,
  type RequestListener,
} from '../../core/io/http-routes.js';
import {
  type Route,
  refuseUnknownParameters,
  sendJson,
  sendText,
} from '../../core/io/route-helpers.js';
import type { Logger } from '../../core/log.js';
import { pageRoutes } from '../../dashboard/routes.js';
import { policyMetricsRoutes } from '../../policy/network-policy/routes.js';
import type { Control } from './control-interface.js';
import type { ApiCounters } from './counters.js';
import { refuse } from './cross-site-guard.js';
import { mayRequest, ONLY_ROOT } from './root-only.js';
import { controlRoutes, metricsRoutes, statusRoutes } from './routes.js';

const OWN_USER = process.getuid?.() ?? 0;

export interface ApiServerModules {
  readonly control: Control;
  readonly counters: ApiCounters;
  /**
   * @returns the user at the other end of a TCP connection; null: unknown, or on another host.
   *   null instead of a function: everybody who can connect may change the router.
   */
  readonly callerOf: ((socket: HttpMessage['socket']) => number | null) | null;
  readonly log: Logger;
}

const ROUTES = {
  control: controlRoutes,
  status: (control) => [...statusRoutes(control), ...pageRoutes()],
  metrics: metricsRoutes,
  'policy-metrics': policyMetricsRoutes,
} satisfies Record<string, (control: ApiServerModules['control']) => Route[]>;

export type Purpose = keyof typeof ROUTES;

export const answerRequests = (
  purpose: Purpose,
  checks: RequestChecks,
  modules: ApiServerModules,
): RequestListener => answerApi(ROUTES[purpose](modules.control), checks, modules);

export interface RequestChecks {
  /** The header must name this host by an address. */
  readonly host?: boolean;
  /** As in `ApiServerModules`. */
  readonly callerOf?: ApiServerModules['callerOf'];
  /** Named in each answer; null: this router has no socket. */
  readonly socketPath?: string | null;
}

/** Exported for tests. */
export function answerApi(
  routes: readonly Route[],
  checks: RequestChecks,
  modules: Pick<ApiServerModules, 'counters' | 'log'>,
): RequestListener {
  const { counters } = modules;
  return answerRoutes({
    routes: routes.map(checkParameters),
    maxBodyBytes: MAX_BODY_BYTES,
    parseBody,
    admit: admission(checks, counters),
    onUnknown: (path, isKnown, reply) => {
      if (isKnown) {
        counters.reject('method-not-allowed');
        return sendText(reply, 405, '');
      }
      counters.reject('not-found');
      if (DOCKER_PATH.test(path)) return sendJson(reply, { message: NOT_DOCKER }, 404);
      return sendText(reply, 404, '404 page not found\n');
    },
    onError: (error, path, reply) => answerError(error, path, reply, modules),
  });
}

function checkParameters(route: Route): HttpRoute {
  const { parameters, handle } = route;
  if (parameters === undefined) return route;
  return {
    ...route,
    handle: (request, reply) => {
      refuseUnknownParameters(request, parameters);
      return handle(request, reply);
    },
  };
}

/** The original's routes take forms, the others JSON. Bodies of other types are ignored. */
function parseBody(text: string, type: string): unknown {
  if (type.startsWith('application/x-www-form-urlencoded')) return new URLSearchParams(text);
  if (!type.startsWith('application/json')) return null;
  try {
    return JSON.parse(text);
  } catch (error) {
    throw new RequestError('not-json', `the body is not JSON: ${errorText(error)}`);
  }
}

function admission(
  { host: checkHost = false, callerOf = null, socketPath = null }: RequestChecks,
  counters: ApiCounters,
): (message: HttpMessage, reply: HttpResponse) => boolean {
  // Node sends a character for each byte.
  const socketHeader = socketPath && Buffer.from(socketPath).toString('latin1');
  return (message, reply) => {
    reply.setHeader('X-Content-Type-Options', 'nosniff');
    if (socketHeader !== null) reply.setHeader(SOCKET_HEADER, socketHeader);
    const { method = '', headers } = message;
    const { host, origin } = headers;
    const [fetchSite, mode, destination] = ['site', 'mode', 'dest'].map(
      (name) => headers[`sec-fetch-${name}`] as string | undefined,
    );
    const isVisit = method === 'GET' && mode === 'navigate' && destination === 'document';
    const refusal = refuse({ host, origin, fetchSite, isVisit }, checkHost);
    if (refusal !== null) {
      counters.reject(refusal.reason);
      sendText(reply, 403, `${refusal.text}\n`);
      return false;
    }
    if (callerOf === null) return true;
    if (mayRequest(method, () => callerOf(message.socket), OWN_USER)) return true;
    counters.reject('not-root');
    sendText(reply, 403, `${ONLY_ROOT}\n`);
    return false;
  };
}

/** Of Docker's clients, which print the answer. Weave Net 2 had its proxy at this path. */
const DOCKER_PATH = /^\/(v1\.\d+\/|(_ping|version|session|grpc)$)/;
const NOT_DOCKER =
  "this is the control API of Weave Net; 'weave env' prints the address of its Docker API proxy";

/** Sends errors that the client can correct, and logs the others. */
function answerError(
  error: unknown,
  path: string,
  reply: HttpResponse,
  { counters, log }: Pick<ApiServerModules, 'counters' | 'log'>,
): void {
  const status = error instanceof RequestError ? statusOf(error) : 500;
  if (status < 500) counters.reject(status === 413 ? 'too-large' : 'bad-request');
  // Whoever sends too many requests shall not fill the log, too.
  else if (error instanceof RequestError && status === 503) counters.reject('busy');
  else {
    counters.reject('failed');
    log.error('API request failed', { path, code: errorCode(error), error: errorText(error) });
  }
  // Other errors may contain internal details.
  const text =
    error instanceof WeaveError ? errorText(error) : 'internal error; see the log of the router';
  sendText(reply, status, `${text}\n`);
}

/** Requests that the allocator refuses although they are well formed. */
const ALLOCATOR_STATUS: Readonly<Record<string, number>> = {
  'ipam-too-many-requests': 503,
  'ipam-take-over-refused': 409,
};

const statusOf = (error: RequestError): number => ALLOCATOR_STATUS[error.code] ?? error.httpStatus;
