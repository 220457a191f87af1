/**
 * Minimal HTTP request routing on top of `node:http`. A web framework is not used, because it would
 * add 5 MB to the daemon's memory and 10% to its startup CPU time.
 */
import type {
  IncomingHttpHeaders,
  IncomingMessage,
  RequestListener,
  ServerResponse,
} from 'node:http';
import { type MatchFunction, match } from 'path-to-regexp';
import { RequestError } from '../../errors.ts';

const METHODS = ['GET', 'POST', 'PUT', 'DELETE'] as const;
type HttpMethod = (typeof METHODS)[number];

export type { RequestListener };
export type IncomingHttpMessage = IncomingMessage;
export type HttpResponse = ServerResponse;

export interface HttpRequest {
  readonly headers: IncomingHttpHeaders;
  /** Decoded path parameters, keyed by their names in the route's path. */
  readonly params: Readonly<Partial<Record<string, string>>>;
  readonly query: URLSearchParams;
  /** The result of `parseBody`, or null if the request has no body. */
  readonly body: unknown;
}

export interface HttpRoute {
  readonly method: HttpMethod;
  /**
   * The path pattern, in which `:name` matches one segment. Routes without parameters take
   * precedence.
   */
  readonly path: string;
  readonly handle: (request: HttpRequest, response: HttpResponse) => unknown;
}

export interface HttpApplication {
  readonly routes: readonly HttpRoute[];
  /** Maximum request body size. Larger bodies fail with `body-too-large` and status 413. */
  readonly maxBodyBytes: number;
  /**
   * Parses a request body. `type` is the Content-Type header, or an empty string if it is absent.
   */
  readonly parseBody: (text: string, type: string) => unknown;
  /**
   * An optional check that runs before a request is routed. To reject the request, it must send a
   * response and return false.
   */
  readonly admit?: (message: IncomingHttpMessage, response: HttpResponse) => boolean;
  /**
   * Handles a request that matches no route. `isKnown` is true if the path exists for another
   * method.
   */
  readonly onNoRoute: (path: string, isKnown: boolean, response: HttpResponse) => void;
  /**
   * Sends the response for an error thrown while reading or handling a request. `path` is the
   * route's path pattern.
   */
  readonly onError: (error: unknown, path: string, response: HttpResponse) => void;
}

/** The responses that `holdResponse` delays, each with the function that sends it. */
const heldResponses = new WeakMap<HttpResponse, () => void>();

/** Runs `work`, and sends its response only after it has ended. If it throws, nothing is sent. */
export async function holdResponse(response: HttpResponse, work: () => Promise<void>) {
  heldResponses.set(response, () => {});
  let send: (() => void) | undefined;
  try {
    await work();
    send = heldResponses.get(response);
  } finally {
    heldResponses.delete(response);
  }
  send?.();
}

/**
 * Sends a response. If the headers have already been sent, it closes the connection instead, which
 * is the only way left to signal an error.
 * @param body The response body, or null to send neither a body nor a content type.
 */
export function sendResponse(
  response: HttpResponse,
  status: number,
  type: string,
  body: string | Buffer | null,
): void {
  if (heldResponses.has(response)) {
    heldResponses.set(response, () => sendResponse(response, status, type, body));
    return;
  }
  if (response.headersSent) {
    response.destroy();
    return;
  }
  if (body !== null) response.setHeader('Content-Type', type);
  // A 204 response must not have a Content-Length header.
  if (status !== 204) response.setHeader('Content-Length', Buffer.byteLength(body ?? ''));
  response.writeHead(status).end(body ?? undefined);
}

/**
 * Matches the scheme and host of an absolute-form request target, as sent to proxies (RFC 9112,
 * 3.2.2).
 */
const ORIGIN = /^https?:\/\/[^/?]*/i;

export function createRequestListener(application: HttpApplication): RequestListener {
  const { routes, admit, onNoRoute, onError } = application;
  const fixed = new Map<string, HttpRoute>();
  const matching: { route: HttpRoute; matches: MatchFunction<Record<string, string>> }[] = [];
  for (const route of routes) {
    if (!route.path.includes(':')) fixed.set(`${route.method} ${route.path}`, route);
    else matching.push({ route, matches: match(route.path, { sensitive: true, trailing: false }) });
  }
  const find = (
    path: string,
    method: string,
  ): { route: HttpRoute; params: HttpRequest['params'] } | null => {
    const route = fixed.get(`${method} ${path}`);
    if (route !== undefined) return { route, params: {} };
    for (const { route: candidate, matches } of matching) {
      const result = candidate.method === method && matches(path);
      if (result !== false) return { route: candidate, params: result.params };
    }
    return null;
  };
  const isKnown = (path: string): boolean => METHODS.some((method) => find(path, method) !== null);
  return async (message, response) => {
    const { method = '', url = '', headers } = message;
    const [path = '', ...query] = url.replace(ORIGIN, '').split('?');
    let routePath = path;
    try {
      if (admit?.(message, response) === false) return;
      const found = find(path, method === 'HEAD' ? 'GET' : method);
      if (found === null) return onNoRoute(path, isKnown(path), response);
      const { route, params } = found;
      routePath = route.path;
      const text = route.method === 'GET' ? null : await readBody(message, application);
      const body =
        text === null ? null : application.parseBody(text, headers['content-type'] ?? '');
      const request = { headers, params, query: new URLSearchParams(query.join('?')), body };
      await route.handle(request, response);
    } catch (error) {
      if (message.destroyed && !message.complete) return;
      const isBadUrl = error instanceof URIError;
      const text = 'the URL path has invalid percent-encoding';
      onError(isBadUrl ? new RequestError('url-invalid', text) : error, routePath, response);
    }
  };
}

/**
 * Reads the request body, or returns null if it is empty. An oversized body is still read to the
 * end and discarded, because a client that is blocked on sending would not see the error response.
 * @throws {RequestError} `body-too-large` if the body exceeds `maxBodyBytes`.
 */
async function readBody(
  message: IncomingHttpMessage,
  { maxBodyBytes }: HttpApplication,
): Promise<string | null> {
  const chunks: Buffer[] = [];
  let bytes = 0;
  for await (const chunk of message as AsyncIterable<Buffer>) {
    bytes += chunk.length;
    if (bytes <= maxBodyBytes) chunks.push(chunk);
  }
  if (bytes > maxBodyBytes) {
    const text = `the request body is longer than ${maxBodyBytes} bytes`;
    throw new RequestError('body-too-large', text, 413);
  }
  return bytes === 0 ? null : Buffer.concat(chunks).toString('utf8');
}
