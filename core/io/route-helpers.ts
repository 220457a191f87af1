/** Helpers of the route handlers: parameters and bodies of requests, responses. */
import type { z } from 'zod';
import { RequestError } from '../errors.js';
import { type HttpRequest, type HttpResponse, type HttpRoute, send } from './http-routes.js';

/** As in the original, only this exact value counts. */
export const isOn = (request: HttpRequest, name: string): boolean =>
  parameters(request, name)[0] === 'true';

export interface Route extends HttpRoute {
  /** Names of all parameters in form and query; others are refused. Absent: not checked. */
  readonly parameters?: readonly string[];
}

const TEXT = 'text/plain; charset=utf-8';
/** As in the original, an empty response has no content type. */
export const sendText = (reply: HttpResponse, status: number, text: string): void =>
  send(reply, status, TEXT, text === '' ? null : text);

export const sendJsonText = (reply: HttpResponse, text: string, status = 200): void =>
  send(reply, status, 'application/json', text);

export const sendJson = (reply: HttpResponse, value: unknown, status = 200): void =>
  sendJsonText(reply, `${JSON.stringify(value)}\n`, status);

/** @returns the values in the form body, then those in the query. */
export function parameters(request: HttpRequest, name: string): readonly string[] {
  const form = request.body instanceof URLSearchParams ? request.body.getAll(name) : [];
  return [...form, ...request.query.getAll(name)];
}

/** @throws {RequestError} with the name of a parameter that this route would ignore */
export function refuseUnknownParameters(request: HttpRequest, known: readonly string[]): void {
  const form = request.body instanceof URLSearchParams ? [...request.body.keys()] : [];
  const given = [...form, ...request.query.keys()];
  const unknown = given.find((name) => !known.includes(name));
  if (unknown === undefined) return;
  const expected = known.length === 0 ? 'this request takes none' : `expected ${known.join(', ')}`;
  throw new RequestError('unknown-parameter', `unknown parameter "${unknown}": ${expected}`);
}

export function switchParameter(request: HttpRequest, name: string): boolean {
  const value = parameters(request, name)[0] ?? 'false';
  if (/^(1|t|true)$/i.test(value)) return true;
  if (/^(0|f|false|)$/i.test(value)) return false;
  throw new RequestError('bad-switch', `${name}: expected true or false`);
}

export function jsonBody<T extends z.ZodType>(schema: T, request: HttpRequest): z.output<T> {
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
  throw new RequestError('bad-body', issues.join('; '));
}

/** @returns a signal that is aborted if the client disconnects before it gets its response. */
export function clientSignal(reply: HttpResponse): AbortSignal {
  const gone = new AbortController();
  reply.once('close', () => {
    if (!reply.writableFinished) gone.abort();
  });
  return gone.signal;
}
