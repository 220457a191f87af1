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
import * as z from 'zod';
import { errorCode, errorText, WeaveError } from '../../../lib/core/errors.js';
import { joinHostPort } from '../../../lib/core/ip.js';
import { sh } from '../../../lib/core/shell.js';
import { parseJsonOrNull } from '../../../lib/core/untrusted-text.js';
import {
  fdOf,
  IPPROTO_TCP,
  setIntSocketOption,
  TCP_USER_TIMEOUT,
} from '../../../lib/sys/socket-options.js';
import type { Environment } from '../options.js';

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

const listSchema = z.object({ items: z.array(z.unknown()).nullable() });
const statusSchema = z.object({ code: z.number().optional(), message: z.string().optional() });

/** An error response from the API server, or an ERROR event in a watch. */
export class KubernetesApiError extends WeaveError {
  /** The HTTP status code, or 0 if there was none. */
  readonly status: number;

  constructor(status: number, message: string) {
    super('api-refused', message);
    this.status = status;
  }

  /** Converts the `Status` object of a watch ERROR event into an error. */
  static of(object: unknown): KubernetesApiError {
    const status = statusSchema.safeParse(object).data;
    return new KubernetesApiError(
      status?.code ?? 0,
      status?.message ?? 'the API server reported an error during a watch request',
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

class StaleConnection extends Error {}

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
  /** Timeout for the whole request, including reading the response body. */
  readonly timeoutMs?: number;
  readonly signal?: AbortSignal;
}

export class KubernetesClient {
  readonly #server: URL;
  /** The directory with `token` and `ca.crt`, or null. Both rotate, so each request reads them. */
  readonly #credentials: string | null;
  /** The arguments with which `kubectl delete pod` selects this pod. */
  readonly #ownPod: readonly string[];
  #isTokenRejected = false;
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
   * Sends a request and returns the response, whose body the caller must read.
   * @throws {KubernetesApiError} If the status is not 2xx. Connection errors are passed through.
   */
  async openStream(call: KubernetesApiRequest): Promise<IncomingMessage> {
    let response: IncomingMessage;
    try {
      response = await this.#send(call);
    } catch (error) {
      // Retry once if the request was sent on an idle keep-alive connection that the server had
      // just closed.
      if (!(error instanceof StaleConnection)) throw error;
      response = await this.#send(call);
    }
    const status = response.statusCode ?? 0;
    this.#isTokenRejected = status === 401;
    if (status >= 200 && status < 300) return response;
    throw new KubernetesApiError(
      status,
      failureText(status, call.permission, await readBody(response)),
    );
  }

  #send(call: KubernetesApiRequest): Promise<IncomingMessage> {
    const server = this.#server;
    const bearer = this.#credentials && readCredential(`${this.#credentials}/token`).trim();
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
    const agent = isTls
      ? new TlsAgent({ keepAlive: true, ca })
      : new PlainAgent({ keepAlive: true });
    this.#agent = { ca, agent };
    return agent;
  }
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
