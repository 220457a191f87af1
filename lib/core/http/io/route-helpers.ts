/** Helpers for writing HTTP routes: declaring them, reading requests and sending responses. */

import type * as z from 'zod';
import { RequestError } from '../../errors.ts';
import { truncateText } from '../../untrusted-text.ts';
import { CHANGED_HEADER, type GetEndpoint, type PostEndpoint } from '../json-endpoint.ts';
import {
  type HttpRequest,
  type HttpResponse,
  type HttpRoute,
  sendResponse,
} from './http-routes.ts';

/**
 * Returns whether a request parameter has the exact value `true`. For compatibility with Weave Net
 * 2, values such as `1` or `TRUE` count as false.
 */
export const isParameterTrue = (request: HttpRequest, name: string): boolean =>
  getParameterValues(request, name)[0] === 'true';

/** The kinds of listener that the daemon has. Each serves its own subset of the routes. */
export type ListenerKind = 'control' | 'status' | 'metrics' | 'policy-metrics';

export interface RouteOptions {
  /** The listeners that serve the route. The default is the control API only. */
  readonly listeners?: readonly ListenerKind[];
  /**
   * Whether requests to this route can block for a long time, for example while waiting for a free
   * IP address. The server limits the number of concurrent blocking requests, so that other
   * requests are still served.
   */
  readonly mayBlock?: boolean;
  /**
   * Whether the response bypasses the commit barrier (lib/core/io/commit-barrier.ts), as that of a
   * GET request does. The handler must then wait for whatever its client relies on.
   */
  readonly skipsBarrier?: boolean;
}

export interface Route extends HttpRoute, RouteOptions {
  /** The allowed form and query parameters. If omitted, unknown parameters are ignored. */
  readonly parameters?: readonly string[];
  /** The schema that `handle` applies to a JSON body. The API reference lists its keys. */
  readonly bodySchema?: z.ZodType;
}

/**
 * Route options that expose a read-only route on the status listener as well as on the control API.
 */
export const STATUS_LISTENER_ROUTE_OPTIONS: RouteOptions = { listeners: ['control', 'status'] };

/** Handles a call of a JSON endpoint. The signal is aborted if the client disconnects first. */
type JsonHandler<Request, Reply> = (
  request: Request,
  signal: AbortSignal,
) => Reply | Promise<Reply>;

/** Creates the route that serves a GET endpoint. */
export function createGetRoute<Query, Reply>(
  { method, path, query }: GetEndpoint<Query, Reply>,
  handle: JsonHandler<Query, NoInfer<Reply>>,
  options: RouteOptions = {},
): Route {
  return {
    method,
    path,
    ...options,
    ...(query.length > 0 && { parameters: query }),
    handle: async (request, reply) => {
      const values = Object.fromEntries(
        query.map((name) => [name, getParameterValues(request, name)[0]]),
      );
      return sendJson(reply, await handle(values as Query, createClientDisconnectSignal(reply)));
    },
  };
}

/**
 * Creates the route that serves a POST endpoint.
 * @param schema Validates the body and fills in defaults. An invalid body gets status 400.
 */
export function createPostRoute<Body, Reply, Schema extends z.ZodType>(
  { method, path }: PostEndpoint<Body, Reply>,
  schema: Schema & AcceptsBody<Schema, Body>,
  handle: JsonHandler<z.output<Schema>, NoInfer<Reply>>,
  options: RouteOptions = {},
): Route {
  return {
    method,
    path,
    ...options,
    bodySchema: schema,
    handle: async (request, reply) =>
      sendJson(
        reply,
        await handle(
          parseJsonRequestBody<Schema>(schema, request),
          createClientDisconnectSignal(reply),
        ),
      ),
  };
}

/**
 * A compile-time check that a zod schema matches an endpoint's request body. The type is `never` if
 * they do not match, which makes the call to `createPostRoute` fail to compile.
 */
type AcceptsBody<Schema extends z.ZodType, Body> = z.input<Schema> extends Body ? unknown : never;

const TEXT = 'text/plain; charset=utf-8';
/** Sends a plain-text response. As in Weave Net 2, an empty response has no content type. */
export const sendText = (reply: HttpResponse, status: number, text: string): void =>
  sendResponse(reply, status, TEXT, text === '' ? null : text);

/** Like `sendText`, and reports in a header whether the request changed anything. */
export function sendChangeText(
  reply: HttpResponse,
  status: number,
  text: string,
  changed: boolean,
): void {
  if (!reply.headersSent) reply.setHeader(CHANGED_HEADER, String(changed));
  sendText(reply, status, text);
}

export const sendJsonText = (reply: HttpResponse, text: string | Buffer, status = 200): void =>
  sendResponse(reply, status, 'application/json', text);

export const sendJson = (reply: HttpResponse, value: unknown, status = 200): void =>
  sendJsonText(reply, `${JSON.stringify(value)}\n`, status);

/** Returns all values of a parameter, first from the form body and then from the query string. */
export function getParameterValues(request: HttpRequest, name: string): readonly string[] {
  const form = request.body instanceof URLSearchParams ? request.body.getAll(name) : [];
  return [...form, ...request.query.getAll(name)];
}

/**
 * Rejects a request that has parameters other than the known ones.
 * @throws {RequestError} `unknown-parameter`, naming the first unknown parameter.
 */
export function rejectUnknownParameters(request: HttpRequest, known: readonly string[]): void {
  const form = request.body instanceof URLSearchParams ? [...request.body.keys()] : [];
  const given = [...form, ...request.query.keys()];
  const unknown = given.find((name) => !known.includes(name));
  if (unknown === undefined) return;
  throw new RequestError(
    'unknown-parameter',
    known.length === 0
      ? `unknown parameter "${unknown}": this request takes no parameters`
      : `unknown parameter "${unknown}": expected ${known.join(', ')}`,
  );
}

export function parseBooleanParameter(request: HttpRequest, name: string): boolean {
  const value = getParameterValues(request, name)[0] ?? 'false';
  if (/^(1|t|true)$/i.test(value)) return true;
  if (/^(0|f|false|)$/i.test(value)) return false;
  throw new RequestError(
    'bad-switch',
    `invalid value for parameter ${name}: expected true or false`,
  );
}

/** A body can have thousands of invalid keys or items, and its error would name each. */
const MAX_ERROR_CHARS = 1000;

function parseJsonRequestBody<T extends z.ZodType>(schema: T, request: HttpRequest): z.output<T> {
  const type = request.headers['content-type'] ?? '';
  if (!type.startsWith('application/json')) {
    throw new RequestError('not-json', 'expected a body of type application/json');
  }
  const result = schema.safeParse(request.body);
  if (result.success) return result.data;
  const issues = result.error.issues.map((issue) => {
    const field = issue.path.join('.');
    return field === '' ? issue.message : `${field}: ${issue.message}`;
  });
  throw new RequestError('bad-body', truncateText(issues.join('; '), MAX_ERROR_CHARS));
}

/** Returns a signal that is aborted if the client disconnects before the response is sent. */
export function createClientDisconnectSignal(reply: HttpResponse): AbortSignal {
  const gone = new AbortController();
  reply.once('close', () => {
    if (!reply.writableFinished) gone.abort();
  });
  return gone.signal;
}
