/**
 * Answers HTTP requests by a table of routes. Node.js does the rest. A framework would take a tenth
 * of the processor time of a daemon's start, and 5 MB.
 */
import type {
  IncomingHttpHeaders,
  IncomingMessage,
  RequestListener,
  ServerResponse,
} from 'node:http';
import { type MatchFunction, match } from 'path-to-regexp';
import { RequestError } from '../errors.js';

const METHODS = ['GET', 'POST', 'PUT', 'DELETE'] as const;
export type HttpMethod = (typeof METHODS)[number];

export type { RequestListener };
export type HttpMessage = IncomingMessage;
export type HttpResponse = ServerResponse;

export interface HttpRequest {
  readonly headers: IncomingHttpHeaders;
  /** Decoded segments of the path, by the names in that of the route. */
  readonly params: Readonly<Partial<Record<string, string>>>;
  readonly query: URLSearchParams;
  /** As `parseBody` returned it; null: the request has none. */
  readonly body: unknown;
}

export interface HttpRoute {
  readonly method: HttpMethod;
  /** `:name` stands for one segment. Of two that match, one without such names wins. */
  readonly path: string;
  readonly handle: (request: HttpRequest, response: HttpResponse) => unknown;
}

export interface HttpApplication {
  readonly routes: readonly HttpRoute[];
  /** Longer bodies are an error `body-too-large` with status 413. */
  readonly maxBodyBytes: number;
  /** @param type of the content; '' if the client did not say. */
  readonly parseBody: (text: string, type: string) => unknown;
  /** Called first. @returns false if it has refused the request and answered. */
  readonly admit?: (message: HttpMessage, response: HttpResponse) => boolean;
  /** @param isKnown whether the path exists with another method. */
  readonly onUnknown: (path: string, isKnown: boolean, response: HttpResponse) => void;
  /** Answers what went wrong while a request was read or handled. @param path of the route. */
  readonly onError: (error: unknown, path: string, response: HttpResponse) => void;
}

/**
 * Ends a response that has begun already: only so can the client learn of an error by then.
 * @param body null: none, and no type either.
 */
export function send(
  response: HttpResponse,
  status: number,
  type: string,
  body: string | Buffer | null,
): void {
  if (response.headersSent) {
    response.destroy();
    return;
  }
  if (body !== null) response.setHeader('Content-Type', type);
  // With status 204 there is none.
  if (status !== 204) response.setHeader('Content-Length', Buffer.byteLength(body ?? ''));
  response.writeHead(status).end(body ?? undefined);
}

/** Clients that take the server for a proxy name it in the first line, too (RFC 9112, 3.2.2). */
const ORIGIN = /^https?:\/\/[^/?]*/i;

interface Found {
  readonly route: HttpRoute;
  readonly params: HttpRequest['params'];
}

export function answerRoutes(application: HttpApplication): RequestListener {
  const { routes, admit, onUnknown, onError } = application;
  const fixed = new Map<string, HttpRoute>();
  const matching: { route: HttpRoute; matches: MatchFunction<Record<string, string>> }[] = [];
  for (const route of routes) {
    if (!route.path.includes(':')) fixed.set(`${route.method} ${route.path}`, route);
    else matching.push({ route, matches: match(route.path, { sensitive: true, trailing: false }) });
  }
  const find = (path: string, method: string): Found | null => {
    const route = fixed.get(`${method} ${path}`);
    if (route !== undefined) return { route, params: {} };
    for (const { route: one, matches } of matching) {
      const result = one.method === method && matches(path);
      if (result !== false) return { route: one, params: result.params };
    }
    return null;
  };
  const isKnown = (path: string): boolean => METHODS.some((method) => find(path, method) !== null);
  return async (message, response) => {
    const { method = '', url = '', headers } = message;
    const [path = '', ...query] = url.replace(ORIGIN, '').split('?');
    let place = path;
    try {
      if (admit?.(message, response) === false) return;
      const found = find(path, method === 'HEAD' ? 'GET' : method);
      if (found === null) return onUnknown(path, isKnown(path), response);
      const { route, params } = found;
      place = route.path;
      const text = route.method === 'GET' ? null : await readBody(message, application);
      const body =
        text === null ? null : application.parseBody(text, headers['content-type'] ?? '');
      const request = { headers, params, query: new URLSearchParams(query.join('?')), body };
      await route.handle(request, response);
    } catch (error) {
      if (message.destroyed && !message.complete) return;
      const isBadUrl = error instanceof URIError;
      const text = 'the path of the URL is not encoded correctly';
      onError(isBadUrl ? new RequestError('url-invalid', text) : error, place, response);
    }
  };
}

/**
 * @returns null if there is none.
 * @throws {RequestError} `body-too-large`, only at its end: who is still sending reads no answer.
 */
async function readBody(
  message: HttpMessage,
  { maxBodyBytes }: HttpApplication,
): Promise<string | null> {
  const chunks: Buffer[] = [];
  let bytes = 0;
  for await (const chunk of message as AsyncIterable<Buffer>) {
    bytes += chunk.length;
    if (bytes <= maxBodyBytes) chunks.push(chunk);
  }
  if (bytes > maxBodyBytes) {
    const text = `the body of the request is longer than ${maxBodyBytes} bytes`;
    throw new RequestError('body-too-large', text, 413);
  }
  return bytes === 0 ? null : Buffer.concat(chunks).toString('utf8');
}
