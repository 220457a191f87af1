/**
 * A minimal HTTP(S) client for the Kubernetes API server. Each request uses the current
 * credentials.
 * Source: Kubernetes API concepts; API conventions, "Response Status Kind".
 */

import { existsSync, readFileSync } from 'node:fs';
import { request as httpRequest, type IncomingMessage, Agent as PlainAgent } from 'node:http';
import { request as httpsRequest, Agent as TlsAgent } from 'node:https';
import { isIP, type Socket } from 'node:net';
import { basename } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import * as z from 'zod';
import { errorCode, errorText, WeaveError } from '../../../lib/core/errors.ts';
import { joinHostPort } from '../../../lib/core/ip.ts';
import { sh } from '../../../lib/core/shell.ts';
import { parseJsonOrNull } from '../../../lib/core/untrusted-text.ts';
import {
  fdOf,
  IPPROTO_TCP,
  setIntSocketOption,
  TCP_USER_TIMEOUT,
} from '../../../lib/sys/socket-options.ts';
import type { Environment } from '../options.ts';

/** The directory in which the kubelet mounts the service account's `token` and `ca.crt` files. */
const SERVICE_ACCOUNT_DIRECTORY = '/var/run/secrets/kubernetes.io/serviceaccount';

/** Maximum size of a list page or a watch event. etcd stores at most 1.5 MB per object. */
export const MAX_KUBERNETES_RESPONSE_BYTES = 64 * 1024 * 1024;
const CALL_TIMEOUT_MS = 30_000;
/**
 * Timeout for the TCP handshake. A connection that was opened before kube-proxy had installed its
 * rules never succeeds, because conntrack leaves its retransmissions untranslated too.
 */
const CONNECT_TIMEOUT_MS = 3_000;
/** How long the server may leave data or keepalive probes unacknowledged. Source: tcp(7). */
const SILENCE_TIMEOUT_MS = 10_000;
const KEEPALIVE_IDLE_MS = 5_000;
/** Maximum number of times that a request is repeated after `Retry-After`, as in client-go. */
const MAX_RETRIES = 10;
/** Upper limit for `Retry-After`, so that one response cannot stop a watch for long. */
const MAX_RETRY_AFTER_MS = 60_000;

const listSchema = z.object({ items: z.array(z.unknown()).nullable() });
const statusSchema = z.object({
  code: z.number().optional(),
  message: z.string().optional(),
  details: z.object({ retryAfterSeconds: z.number().optional() }).nullish(),
});

/** An error response from the API server, or an ERROR event in a watch. */
export class KubernetesApiError extends WeaveError {
  /** The HTTP status code, or 0 if there was none. */
  readonly status: number;
  /** How long the server has asked its client to wait, or null if it has not. */
  readonly retryAfterMs: number | null;

  constructor(status: number, message: string, retryAfterSeconds = Number.NaN) {
    super('api-refused', message);
    this.status = status;
    this.retryAfterMs =
      retryAfterSeconds >= 0 ? Math.min(retryAfterSeconds * 1000, MAX_RETRY_AFTER_MS) : null;
  }

  /** Converts the `Status` object of a watch ERROR event into an error. */
  static of(object: unknown): KubernetesApiError {
    const status = statusSchema.safeParse(object).data;
    return new KubernetesApiError(
      status?.code ?? 0,
      status?.message ?? 'the API server reported an error during a watch request',
      status?.details?.retryAfterSeconds,
    );
  }
}

/** Returns whether an error is a response from the API server with one of these HTTP statuses. */
export const hasStatus = (error: unknown, ...statuses: number[]): boolean =>
  error instanceof KubernetesApiError && statuses.includes(error.status);

/** Returns a `catch` handler that turns these HTTP statuses into null. */
export const ignoreStatus =
  (...statuses: number[]) =>
  (error: unknown): null => {
    if (hasStatus(error, ...statuses)) return null;
    throw error;
  };

export type JsonClient = Pick<KubernetesClient, 'requestJson'>;

/** Reads and validates an object. Returns null if it does not exist. */
export async function getObject<T>(
  client: JsonClient,
  schema: z.ZodType<T>,
  path: string,
  permission: string,
): Promise<T | null> {
  const found = await client
    .requestJson({ method: 'GET', path, permission })
    .catch(ignoreStatus(404));
  return found === null ? null : schema.parse(found);
}

/** Lists and validates the objects of one kind, in a single request. */
export async function listItems<T>(
  client: JsonClient,
  schema: z.ZodType<T>,
  path: string,
  parameters: Record<string, string>,
  timeoutMs = CALL_TIMEOUT_MS,
): Promise<T[]> {
  const query = new URLSearchParams(parameters);
  const permission = `list ${basename(path)}`;
  const list = await client.requestJson({ method: 'GET', path, query, permission, timeoutMs });
  return listSchema.parse(list).items?.map((item) => schema.parse(item)) ?? [];
}

/** A failure to connect. The request has put no load on the API server. */
export class ApiUnreachableError extends Error {}

/** A connection that was closed before the response, to a request that is safe to repeat. */
class ConnectionReset extends Error {}

export interface KubernetesApiRequest {
  readonly method: 'GET' | 'POST' | 'PUT' | 'PATCH' | 'DELETE';
  /** The URL path, such as `/api/v1/pods`. */
  readonly path: string;
  /**
   * The RBAC permission that the request needs, such as `list nodes`. It is used in error messages.
   */
  readonly permission: string;
  readonly query?: URLSearchParams;
  readonly body?: { readonly type: string; readonly value: unknown };
  /** Timeout for the whole request, including its retries and reading the response body. */
  readonly timeoutMs?: number;
  /** How often to repeat the request after `Retry-After`. Pass 0 to schedule retries yourself. */
  readonly maxRetries?: number;
  readonly signal?: AbortSignal;
}

export class KubernetesClient {
  readonly #server: URL;
  /** The directory with `token` and `ca.crt`, or null. Both rotate, so each request reads them. */
  readonly #credentials: string | null;
  /** The arguments with which `kubectl delete pod` selects this pod. */
  readonly #ownPod: readonly string[];
  #isTokenRejected = false;
  #lastToken: string | null = null;
  /** Aborted by `close`, which ends the waits between retries. */
  #closing = new AbortController();
  #agent: { readonly ca: string | undefined; readonly agent: PlainAgent | TlsAgent } | null = null;

  /**
   * Creates a client from environment variables.
   * @throws {WeaveError} `api-access` if the API server's address is not set.
   */
  constructor(env: Environment) {
    const { url, credentials } = findApiServer(env);
    this.#server = new URL(url);
    this.#credentials = credentials;
    const { POD_NAMESPACE: namespace = 'kube-system', POD_NAME: name = 'POD' } = env;
    this.#ownPod = ['-n', namespace, name];
  }

  /**
   * The advice for a rejected token, or undefined if the latest response accepted the token. The
   * kubelet takes up to 48 minutes to renew a token whose ServiceAccount has been recreated.
   */
  get tokenAdvice(): string | undefined {
    if (!this.#isTokenRejected) return undefined;
    return sh`the API server rejects this pod's token; to get a new one, run 'kubectl delete pod ${this.#ownPod}'`;
  }

  /** The API server's URL, for display. */
  get server(): string {
    return this.#server.origin;
  }

  /**
   * Sends a request and returns the parsed JSON body.
   * @throws {KubernetesApiError} If the status is not 2xx. Connection errors are passed through.
   */
  async requestJson(call: KubernetesApiRequest): Promise<unknown> {
    return JSON.parse(await readBody(await this.openStream(call)));
  }

  /**
   * Sends a request and returns the response, whose body the caller must read. The request is
   * repeated if the server asks for that with `Retry-After`, and the timeout leaves room.
   * @throws {KubernetesApiError} If the status is not 2xx. Connection errors are passed through.
   */
  async openStream(call: KubernetesApiRequest): Promise<IncomingMessage> {
    const { method, signal, timeoutMs = CALL_TIMEOUT_MS, maxRetries = MAX_RETRIES } = call;
    const deadlineMs = performance.now() + timeoutMs;
    const closing = this.#closing.signal;
    for (let retries = 0; ; retries++) {
      try {
        return await this.#attempt({ ...call, timeoutMs: deadlineMs - performance.now() });
      } catch (error) {
        const waitMs = retries < maxRetries ? findRetryDelayMs(method, error) : null;
        if (waitMs === null || performance.now() + waitMs >= deadlineMs) throw error;
        await delay(waitMs, undefined, { signal: AbortSignal.any([closing, signal ?? closing]) });
      }
    }
  }

  async #attempt(call: KubernetesApiRequest): Promise<IncomingMessage> {
    let response: IncomingMessage;
    try {
      response = await this.#send(call);
    } catch (error) {
      if (!(error instanceof ConnectionReset)) throw error;
      response = await this.#send(call);
    }
    const status = response.statusCode ?? 0;
    this.#isTokenRejected = status === 401;
    if (status >= 200 && status < 300) return response;
    throw new KubernetesApiError(
      status,
      failureText(status, call.permission, await readBody(response)),
      Number.parseInt(response.headers['retry-after'] ?? '', 10),
    );
  }

  /** Reads the token. While its file is unreadable, the previous token is used. */
  #readToken(): string | null {
    if (this.#credentials === null) return null;
    try {
      this.#lastToken = readCredential(`${this.#credentials}/token`).trim();
    } catch (error) {
      if (this.#lastToken === null) throw error;
    }
    return this.#lastToken;
  }

  #send(call: KubernetesApiRequest): Promise<IncomingMessage> {
    const server = this.#server;
    const bearer = this.#readToken();
    const request = server.protocol === 'https:' ? httpsRequest : httpRequest;
    const base = server.pathname.replace(/\/$/, '');
    const query = call.query === undefined ? '' : `?${call.query}`;
    const body = call.body === undefined ? '' : JSON.stringify(call.body.value);
    return new Promise((resolve, reject) => {
      const sent = request(new URL(`${base}${call.path}${query}`, server), {
        method: call.method,
        agent: this.#currentAgent(),
        signal: call.signal,
        headers: {
          Accept: 'application/json',
          'User-Agent': 'weave-net',
          ...(bearer === null ? {} : { Authorization: `Bearer ${bearer}` }),
          ...(call.body === undefined ? {} : { 'Content-Type': call.body.type }),
          'Content-Length': Buffer.byteLength(body),
        },
      });
      const onTimeout = (): unknown =>
        sent.destroy(new Error('the request to the API server timed out'));
      const timer = setTimeout(onTimeout, call.timeoutMs ?? CALL_TIMEOUT_MS);
      sent.once('close', () => clearTimeout(timer));
      sent.once('response', resolve);
      let isConnected = false;
      sent.once('socket', (socket) => {
        const onConnect = (): void => {
          isConnected = true;
          limitSilence(socket);
        };
        if (sent.reusedSocket) return onConnect();
        socket.once('connect', onConnect);
        // A slow DNS lookup must not use up the time for the handshake.
        if (isIP(sent.host)) limitHandshake(socket);
        else socket.once('lookup', () => limitHandshake(socket));
      });
      sent.on('error', (error) => {
        if (!isConnected) return reject(new ApiUnreachableError(explainConnectError(error)));
        // The server may have closed an idle keep-alive connection just as it was reused.
        const isRepeatable = sent.reusedSocket || call.method === 'GET';
        const isReset = isRepeatable && errorCode(error) === 'ECONNRESET';
        reject(isReset ? new ConnectionReset('the API server closed the connection') : error);
      });
      sent.end(body);
    });
  }

  close(): void {
    this.#closing.abort();
    this.#closing = new AbortController();
    this.#agent?.agent.destroy();
    this.#agent = null;
  }

  /**
   * Returns the HTTP agent to use for requests. A new agent is created whenever the cluster's CA
   * certificate changes. Connections that were opened by the previous agent are not closed.
   */
  #currentAgent(): PlainAgent | TlsAgent {
    const isTls = this.#server.protocol === 'https:';
    const caPath = this.#credentials && `${this.#credentials}/ca.crt`;
    // Without a CA certificate, Node's default trust store applies.
    const ca = isTls && caPath && existsSync(caPath) ? readCredential(caPath) : undefined;
    if (this.#agent !== null && this.#agent.ca === ca) return this.#agent.agent;
    // Go trusts every certificate in `ca.crt`, whereas OpenSSL by default needs a self-signed root.
    const agent = isTls
      ? new TlsAgent({ keepAlive: true, ca, allowPartialTrustChain: true })
      : new PlainAgent({ keepAlive: true });
    this.#agent = { ca, agent };
    return agent;
  }
}

/**
 * Returns how long to wait before repeating a failed request, or null if it must not be repeated. A
 * write that has failed with a server error may have taken effect, so its caller decides.
 */
function findRetryDelayMs(method: KubernetesApiRequest['method'], error: unknown): number | null {
  if (!(error instanceof KubernetesApiError)) return null;
  const isRepeatable = error.status === 429 || (error.status >= 500 && method === 'GET');
  return isRepeatable ? error.retryAfterMs : null;
}

/** The kernel looks up a route before kube-proxy's rules can translate a Service's address. */
function explainConnectError(error: Error): string {
  const text = error.message || errorCode(error);
  return errorCode(error) === 'ENETUNREACH'
    ? `no route to the API server (${text}); a node needs a default route, or a route for the Service range`
    : text;
}

function limitHandshake(socket: Socket): void {
  const giveUp = (): void => {
    if (socket.connecting) socket.destroy(new Error('the connection to the API server timed out'));
  };
  // Handle pending I/O first, because this process may only have been starved of CPU.
  setTimeout(() => setImmediate(giveUp), CONNECT_TIMEOUT_MS).unref();
}

/** Makes the kernel end a connection whose packets are lost, which would otherwise take minutes. */
function limitSilence(socket: Socket): void {
  socket.setKeepAlive(true, KEEPALIVE_IDLE_MS);
  const fd = fdOf(socket);
  if (fd >= 0) setIntSocketOption(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, SILENCE_TIMEOUT_MS);
}

function failureText(status: number, permission: string, body: string): string {
  // A body that is not a Kubernetes Status object probably came from an HTTP proxy. In that case
  // the error message contains only the HTTP status code.
  const message = statusSchema.safeParse(parseJsonOrNull(body)).data?.message ?? '';
  const hint =
    status === 403
      ? `this service account is not allowed to ${permission}; check its RBAC role`
      : `the API server returned status ${status} for "${permission}"`;
  return message === '' ? hint : `${hint}: ${message}`;
}

async function readBody(response: IncomingMessage): Promise<string> {
  const chunks: Buffer[] = [];
  let bytes = 0;
  for await (const chunk of response) {
    bytes += (chunk as Buffer).length;
    if (bytes > MAX_KUBERNETES_RESPONSE_BYTES)
      throw new Error(`the API server response exceeds ${MAX_KUBERNETES_RESPONSE_BYTES} bytes`);
    chunks.push(chunk as Buffer);
  }
  return Buffer.concat(chunks).toString('utf8');
}

/**
 * Finds the API server's address and the directory with the pod's credentials. Tests can override
 * them with KUBE_API and KUBE_CREDENTIALS.
 * Source: Kubernetes, "Accessing the API from a pod".
 */
function findApiServer(env: Environment) {
  const { KUBE_API, KUBE_CREDENTIALS, KUBERNETES_SERVICE_HOST: host = '' } = env;
  if (KUBE_API) return { url: KUBE_API, credentials: KUBE_CREDENTIALS || null };
  if (host === '') {
    throw new WeaveError(
      'api-access',
      'cannot find the Kubernetes API server: KUBERNETES_SERVICE_HOST is not set (is this process running in a pod?)',
    );
  }
  const port = env['KUBERNETES_SERVICE_PORT'] ?? '443';
  return {
    url: `https://${joinHostPort(host, Number(port))}`,
    credentials: SERVICE_ACCOUNT_DIRECTORY,
  };
}

function readCredential(path: string): string {
  try {
    return readFileSync(path, 'utf8');
  } catch (error) {
    throw new WeaveError('api-access', `cannot read ${path}: ${errorText(error)}`);
  }
}
