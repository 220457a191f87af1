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
  type ListenerKind,
  type Route,
  refuseUnknownParameters,
  sendJson,
  sendText,
} from '../../core/io/route-helpers.js';
import type { Logger } from '../../core/log.js';
import type { ApiCounters } from './counters.js';
import { refuse } from './cross-site-guard.js';
import { PendingRequests } from './pending-requests.js';
import { mayRequest, ONLY_ROOT } from './root-only.js';

const OWN_USER = process.getuid?.() ?? 0;

export interface ApiServerDeps {
  /** The routes of all features, for all listeners. */
  readonly routes: readonly Route[];
  readonly counters: ApiCounters;
  /**
   * @returns the user at the other end of a TCP connection; null: unknown, or on another host.
   *   null instead of a function: everybody who can connect may change the router.
   */
  readonly callerOf: ((socket: HttpMessage['socket']) => number | null) | null;
  readonly log: Logger;
}

/** Returns the routes that one kind of listener serves. */
export const routesOn = (kind: ListenerKind, routes: readonly Route[]): Route[] =>
  routes.filter(({ listeners = ['control'] }) => listeners.includes(kind));

export interface RequestChecks {
  /** The header must name this host by an address. */
  readonly host?: boolean;
  /** As in `ApiServerDeps`. */
  readonly callerOf?: ApiServerDeps['callerOf'];
  /** Named in each answer; null: this router has no socket. */
  readonly socketPath?: string | null;
}

/**
 * Creates the request handler of one listener.
 * @param routes The routes that this listener serves.
 */
export function answerApi(
  routes: readonly Route[],
  checks: RequestChecks,
  deps: Pick<ApiServerDeps, 'counters' | 'log'>,
): RequestListener {
  const { counters } = deps;
  const pending = new PendingRequests();
  return answerRoutes({
    routes: routes.map((route) => withChecks(route, pending)),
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
    onError: (error, path, reply) => answerError(error, path, reply, deps),
  });
}

/** Wraps a route's handler in the checks that the route asks for. */
function withChecks(route: Route, pending: PendingRequests): HttpRoute {
  const { parameters, mayBlock = false, handle } = route;
  return {
    ...route,
    handle: (request, reply) => {
      if (parameters !== undefined) refuseUnknownParameters(request, parameters);
      return mayBlock
        ? pending.run(async () => await handle(request, reply))
        : handle(request, reply);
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
  { counters, log }: Pick<ApiServerDeps, 'counters' | 'log'>,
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
