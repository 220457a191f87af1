/**
 * Creates the request handlers of the HTTP API. The handlers reject cross-site requests from web
 * pages. They also reject write requests that non-root users send over TCP. Every rejected request
 * is counted.
 * Source: spec/weave-net-2/http-api.md 1.
 */

import { MAX_BODY_BYTES } from '../../lib/api/transport.ts';
import { errorFields, errorText, RequestError, WeaveError } from '../../lib/core/errors.ts';
import {
  createRequestListener,
  type HttpResponse,
  type HttpRoute,
  holdResponse,
  type IncomingHttpMessage,
  type RequestListener,
} from '../../lib/core/http/io/http-routes.ts';
import {
  type ListenerKind,
  type Route,
  rejectUnknownParameters,
  sendJson,
  sendText,
} from '../../lib/core/http/io/route-helpers.ts';
import { runAndCommit } from '../../lib/core/io/commit-barrier.ts';
import { assertWritesAllowed } from '../../lib/core/io/write-freeze.ts';
import { MAX_NESTING_DEPTH } from '../../lib/core/limits.ts';
import type { Logger } from '../../lib/core/log.ts';
import { isNestedDeeperThan } from '../../lib/core/untrusted-text.ts';
import {
  checkCrossSiteRequest,
  isRequestAllowed,
  ROOT_REQUIRED_MESSAGE,
} from './access-control.ts';
import { BlockingRequestLimiter } from './blocking-request-limiter.ts';
import { METRICS_REFUSED_MESSAGE } from './metrics-access.ts';
import type { ApiRejectionCounters } from './rejection-counters.ts';

const ROUTER_UID = process.getuid?.() ?? 0;

export interface ApiServerDeps {
  /** All HTTP routes of the router. Each listener serves a subset of them. */
  readonly routes: readonly Route[];
  readonly counters: ApiRejectionCounters;
  /**
   * Returns the UID of a TCP client, or null if the client is unknown or on another host. The UID
   * is used to allow changes only by root. If this field is null, any client may make changes.
   */
  readonly lookUpClientUid: ((socket: IncomingHttpMessage['socket']) => number | null) | null;
  /** Reports whether a TCP client may use the metrics listeners. By default, every client may. */
  readonly isMetricsClient?: ((remoteAddress: string) => boolean) | null;
  readonly log: Logger;
}

/**
 * Returns the routes to serve on the given kind of listener (control, status or metrics). A route
 * that names no listeners is served only on the control API.
 */
export const selectRoutesForListener = (kind: ListenerKind, routes: readonly Route[]): Route[] =>
  routes.filter(({ listeners = ['control'] }) => listeners.includes(kind));

export interface RequestAccessChecks extends Pick<ApiServerDeps, 'isMetricsClient'> {
  /** Whether the Host header must be `localhost` or an IP address. */
  readonly requiresLocalHostHeader?: boolean;
  /** Looks up the UID of a TCP client. If it is null or absent, the UID is not checked. */
  readonly lookUpClientUid?: ApiServerDeps['lookUpClientUid'];
}

/**
 * Creates the request handler of one listener.
 * @param routes The routes that this listener serves.
 */
export function createApiHandler(
  routes: readonly Route[],
  checks: RequestAccessChecks,
  deps: Pick<ApiServerDeps, 'counters' | 'log'>,
): RequestListener {
  const { counters } = deps;
  const pending = new BlockingRequestLimiter();
  return createRequestListener({
    routes: routes.map((route) => withChecks(route, pending)),
    maxBodyBytes: MAX_BODY_BYTES,
    parseBody,
    admit: createRequestFilter(checks, counters),
    onNoRoute: (path, isKnown, reply) => {
      if (isKnown) {
        counters.countRejection('method-not-allowed');
        return sendText(reply, 405, '');
      }
      counters.countRejection('not-found');
      if (DOCKER_PATH.test(path)) return sendJson(reply, { message: NOT_DOCKER }, 404);
      return sendText(reply, 404, '404 page not found\n');
    },
    onError: (error, path, reply) => sendError(error, path, reply, deps),
  });
}

/**
 * Wraps a route's handler. If the route lists its parameters, requests with unknown parameters are
 * rejected. If the route can block, the number of concurrent requests is limited. The response to a
 * change waits at the commit barrier.
 */
function withChecks(route: Route, pending: BlockingRequestLimiter): HttpRoute {
  const { method, parameters, mayBlock = false, skipsBarrier = method === 'GET', handle } = route;
  return {
    ...route,
    handle: (request, reply) => {
      if (parameters !== undefined) rejectUnknownParameters(request, parameters);
      const run = async () => await handle(request, reply);
      const runLimited = mayBlock ? () => pending.run(run) : run;
      if (skipsBarrier) return runLimited();
      assertWritesAllowed();
      const { body } = request;
      const content = body instanceof URLSearchParams ? body : JSON.stringify(body);
      const key = `${method} ${reply.req.url} ${content}`;
      return holdResponse(reply, () => runAndCommit(key, runLimited));
    },
  };
}

/**
 * Parses a request body according to its content type. The Weave Net 2 endpoints take URL-encoded
 * forms, and newer endpoints take JSON. Returns null for any other content type.
 */
function parseBody(text: string, type: string): unknown {
  if (type.startsWith('application/x-www-form-urlencoded')) return new URLSearchParams(text);
  if (!type.startsWith('application/json')) return null;
  let body: unknown;
  try {
    body = JSON.parse(text);
  } catch (error) {
    throw new RequestError('not-json', `the request body is not valid JSON: ${errorText(error)}`);
  }
  if (!isNestedDeeperThan(body, MAX_NESTING_DEPTH)) return body;
  throw new RequestError(
    'bad-body',
    `the request body has more than ${MAX_NESTING_DEPTH} levels of nesting`,
  );
}

function createRequestFilter(
  {
    requiresLocalHostHeader: checkHost = false,
    lookUpClientUid = null,
    isMetricsClient,
  }: RequestAccessChecks,
  counters: ApiRejectionCounters,
): (message: IncomingHttpMessage, reply: HttpResponse) => boolean {
  return (message, reply) => {
    reply.setHeader('X-Content-Type-Options', 'nosniff');
    if (isMetricsClient?.(message.socket.remoteAddress ?? '') === false) {
      counters.countRejection('foreign-address');
      sendText(reply, 403, `${METRICS_REFUSED_MESSAGE}\n`);
      return false;
    }
    const { method = '' } = message;
    const refusal = checkCrossSiteRequest(message, checkHost);
    if (refusal !== null) {
      counters.countRejection(refusal.reason);
      sendText(reply, 403, `${refusal.text}\n`);
      return false;
    }
    if (lookUpClientUid === null) return true;
    if (isRequestAllowed(method, () => lookUpClientUid(message.socket), ROUTER_UID)) return true;
    counters.countRejection('not-root');
    sendText(reply, 403, `${ROOT_REQUIRED_MESSAGE}\n`);
    return false;
  };
}

/**
 * Matches the paths of Docker API requests, so that a Docker client that connects here by mistake
 * gets a helpful error. The mistake is likely, because Weave Net 2 served its Docker proxy on the
 * socket path that the control API now uses.
 */
const DOCKER_PATH = /^\/(v1\.\d+\/|(_ping|version|session|grpc)$)/;
const NOT_DOCKER =
  "this is the Weave Net control API, and the Docker API proxy was removed; unset DOCKER_HOST, and use 'docker run --net=weave' or 'weave attach'";

/** Sends an error response and counts the rejection. Unexpected errors are also logged. */
function sendError(
  error: unknown,
  path: string,
  reply: HttpResponse,
  { counters, log }: Pick<ApiServerDeps, 'counters' | 'log'>,
): void {
  const status = error instanceof RequestError ? statusOf(error) : 500;
  if (status < 500) counters.countRejection(status === 413 ? 'too-large' : 'bad-request');
  // Don't log requests rejected due to overload, because a client could use them to flood the log.
  else if (error instanceof RequestError && status === 503) counters.countRejection('busy');
  else {
    counters.countRejection('failed');
    log.error('API request failed', { path, ...errorFields(error) });
  }
  // Send the client only the message of a `WeaveError`, which is written for users. The messages of
  // other errors may reveal internal details.
  const text =
    error instanceof WeaveError ? errorText(error) : 'internal error; see the router log';
  sendText(reply, status, `${text}\n`);
}

/**
 * Maps the codes of certain IP address allocation (IPAM) errors to the HTTP status that the API
 * returns for them.
 */
const ALLOCATOR_STATUS: Readonly<Record<string, number>> = {
  'ipam-too-many-requests': 503,
  'ipam-take-over-refused': 409,
};

const statusOf = (error: RequestError): number => ALLOCATOR_STATUS[error.code] ?? error.httpStatus;
