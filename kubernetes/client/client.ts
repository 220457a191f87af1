/**
 * Requests to the API server over HTTP or HTTPS, each with the current credentials.
 * Source: Kubernetes API concepts; API conventions, "Response Status Kind".
 */
import { request as httpRequest, type IncomingMessage, Agent as PlainAgent } from 'node:http';
import { request as httpsRequest, Agent as TlsAgent } from 'node:https';
import { z } from 'zod';
import { errorCode, WeaveError } from '../../core/errors.js';
import { type ApiAccess, findApiAccess } from './access.js';

/** Limit for a page or an event. etcd stores at most 1.5 MB per object. */
export const MAX_BODY_BYTES = 64 * 1024 * 1024;
const CALL_TIMEOUT_MS = 30_000;

const statusSchema = z.object({ code: z.number().optional(), message: z.string().optional() });

/** The API server refused a request or ended a watch with an error. */
export class ApiFailure extends WeaveError {
  /** HTTP status; 0 if there was none. */
  readonly status: number;

  constructor(status: number, message: string) {
    super('api-refused', message);
    this.status = status;
  }

  /** @param object of kind Status, from a watch. */
  static of(object: unknown): ApiFailure {
    const status = statusSchema.safeParse(object).data;
    return new ApiFailure(status?.code ?? 0, status?.message ?? 'the watch failed');
  }
}

class StaleConnection extends Error {}

export interface ApiCall {
  readonly method: 'GET' | 'POST' | 'PUT' | 'PATCH' | 'DELETE';
  /** e.g. `/api/v1/pods`. */
  readonly path: string;
  /** Permission that the request needs, for messages to the administrator, e.g. `list nodes`. */
  readonly right: string;
  readonly query?: URLSearchParams;
  readonly body?: { readonly type: string; readonly value: unknown };
  /** Until the end of the response. */
  readonly timeoutMs?: number;
  readonly signal?: AbortSignal;
}

export class ApiClient {
  readonly #access: ApiAccess;
  #agent: { readonly ca: string | undefined; readonly agent: PlainAgent | TlsAgent } | null = null;

  /** @throws {WeaveError} `api-access`, see `findApiAccess`. */
  constructor(env: Readonly<Record<string, string | undefined>>) {
    this.#access = findApiAccess(env);
  }

  /** Where it is, for people. */
  get server(): string {
    return this.#access.server.origin;
  }

  /** @returns the parsed body. @throws {ApiFailure}, or an error of the connection. */
  async json(call: ApiCall): Promise<unknown> {
    return JSON.parse(await bodyOf(await this.open(call)));
  }

  /** @returns a response with status 2xx, whose body the caller reads. @throws like `json`. */
  async open(call: ApiCall): Promise<IncomingMessage> {
    let response: IncomingMessage;
    try {
      response = await this.#send(call);
    } catch (error) {
      // The server closed an idle connection at the moment when it was reused.
      if (!(error instanceof StaleConnection)) throw error;
      response = await this.#send(call);
    }
    // Detects a server that has vanished; otherwise its watch would be silent for minutes.
    response.socket.setKeepAlive(true, 15_000);
    const status = response.statusCode ?? 0;
    if (status >= 200 && status < 300) return response;
    throw new ApiFailure(status, failureText(status, call.right, await bodyOf(response)));
  }

  #send(call: ApiCall): Promise<IncomingMessage> {
    const { server, token } = this.#access;
    const bearer = token();
    const request = server.protocol === 'https:' ? httpsRequest : httpRequest;
    const base = server.pathname.replace(/\/$/, '');
    const query = call.query === undefined ? '' : `?${call.query}`;
    const body = call.body === undefined ? '' : JSON.stringify(call.body.value);
    return new Promise((resolve, reject) => {
      const sent = request(new URL(`${base}${call.path}${query}`, server), {
        method: call.method,
        agent: this.#agentNow(),
        ...(call.signal === undefined ? {} : { signal: call.signal }),
        headers: {
          Accept: 'application/json',
          ...(bearer === null ? {} : { Authorization: `Bearer ${bearer}` }),
          ...(call.body === undefined ? {} : { 'Content-Type': call.body.type }),
          'Content-Length': Buffer.byteLength(body),
        },
      });
      const late = (): unknown => sent.destroy(new Error('the API server did not answer in time'));
      const timer = setTimeout(late, call.timeoutMs ?? CALL_TIMEOUT_MS);
      sent.once('close', () => clearTimeout(timer));
      sent.once('response', resolve);
      sent.on('error', (error) => {
        const isStale = sent.reusedSocket && errorCode(error) === 'ECONNRESET';
        reject(isStale ? new StaleConnection('the API server closed the connection') : error);
      });
      sent.end(body);
    });
  }

  close(): void {
    this.#agent?.agent.destroy();
    this.#agent = null;
  }

  /** Replaced when the certificate authority changes. Open connections of the old one remain. */
  #agentNow(): PlainAgent | TlsAgent {
    const { server } = this.#access;
    const ca = server.protocol === 'https:' ? this.#access.ca() : undefined;
    if (this.#agent !== null && this.#agent.ca === ca) return this.#agent.agent;
    const agent =
      server.protocol === 'https:'
        ? new TlsAgent({ keepAlive: true, ...(ca === undefined ? {} : { ca }) })
        : new PlainAgent({ keepAlive: true });
    this.#agent = { ca, agent };
    return agent;
  }
}

function failureText(status: number, right: string, body: string): string {
  let message = '';
  try {
    message = statusSchema.parse(JSON.parse(body)).message ?? '';
  } catch {
    // Not from the API server but from a proxy; the status has to suffice.
  }
  const hint =
    status === 403
      ? `this service account is not allowed to ${right}; check its role`
      : `the API server returned status ${status} for "${right}"`;
  return message === '' ? hint : `${hint}: ${message}`;
}

async function bodyOf(response: IncomingMessage): Promise<string> {
  const chunks: Buffer[] = [];
  let bytes = 0;
  for await (const chunk of response) {
    bytes += (chunk as Buffer).length;
    if (bytes > MAX_BODY_BYTES)
      throw new Error(`the response is longer than ${MAX_BODY_BYTES} bytes`);
    chunks.push(chunk as Buffer);
  }
  return Buffer.concat(chunks).toString('utf8');
}
