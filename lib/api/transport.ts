/**
 * How clients reach the router: the transport interface, its errors and its limits.
 */

import { WeaveError } from '../core/errors.ts';
import { adviseOnPod, chooseAdvice } from '../core/pod-advice.ts';

export type KeyValuePairs = readonly (readonly [string, string])[];

export interface ApiRequest {
  readonly method: 'GET' | 'POST' | 'PUT' | 'DELETE';
  /** The percent-encoded path, without a query string. */
  readonly path: string;
  readonly query?: KeyValuePairs;
  /** Fields to send as a form-encoded request body. Do not set both `form` and `json`. */
  readonly form?: KeyValuePairs;
  readonly json?: unknown;
  readonly accept?: string;
  /**
   * How long to wait for the complete response once the connection is established. Null means no
   * limit. If the field is omitted, the limit is 10 seconds.
   */
  readonly timeoutMs?: number | null;
}

export interface ApiResponse {
  readonly status: number;
  readonly body: string;
  /** Whether the router reported that the request changed nothing. Weave Net 2 never does. */
  readonly isUnchanged?: boolean;
}

export interface RouterApiTransport {
  /**
   * Sends a request and returns the response, whatever its status.
   * @throws {RouterUnreachableError} If there is no response.
   */
  send(request: ApiRequest): Promise<ApiResponse>;
}

/**
 * Why a request got no response:
 * - `refused`: nothing is listening, or the router exited before it responded.
 * - `timeout`: the response did not arrive in time.
 * - `denied`: the user may not open the socket.
 * - `foreign`: the server does not speak HTTP.
 */
export type RequestFailureReason = 'refused' | 'timeout' | 'denied' | 'foreign';

const describeMissingRouter = (listener: string) => (where: string) =>
  `Weave Net is not running: ${listener} is listening on ${where}. ` +
  chooseAdvice("Have you launched it with 'weave launch'?", adviseOnPod());

const FAILURE_MESSAGES: Readonly<Record<RequestFailureReason, (where: string) => string>> = {
  refused: describeMissingRouter('nothing'),
  foreign: describeMissingRouter('another program'),
  timeout: (where) => `timed out waiting for Weave Net on ${where}`,
  denied: (where) => `permission denied on the router's socket ${where}: run this command as root`,
};

/** Thrown when none of the endpoints responded. */
export class RouterUnreachableError extends WeaveError {
  readonly reason: RequestFailureReason;
  /** The endpoints that were tried, such as `127.0.0.1:6784`. */
  readonly endpoints: readonly string[];

  constructor(reason: RequestFailureReason, endpoints: readonly string[]) {
    super('router-unreachable', FAILURE_MESSAGES[reason](endpoints.join(' or ')));
    this.reason = reason;
    this.endpoints = endpoints;
  }

  /** Whether the failure shows that a router is running, although it did not respond. */
  get isRouterPresent(): boolean {
    // A timeout on the Unix socket means that the router is running but slow. A timeout on the TCP
    // port is inconclusive, because any program could be listening there.
    const isSocket = this.endpoints.some((endpoint) => endpoint.startsWith('/'));
    return this.reason === 'denied' || (this.reason === 'timeout' && isSocket);
  }
}

const REFUSED: ReadonlySet<string> = new Set([
  ...['ECONNREFUSED', 'ENOENT', 'ENOTDIR', 'ECONNRESET', 'EPIPE', 'EHOSTUNREACH', 'ENETUNREACH'],
  ...['ENOTFOUND', 'EAI_AGAIN'],
]);

/** Maps a Node.js or errno code to a failure reason. Returns null for unrelated errors. */
export function classifyRequestFailure(code: string): RequestFailureReason | null {
  if (code === 'EACCES' || code === 'EPERM') return 'denied';
  // EAGAIN means that the Unix socket's listen backlog is full.
  if (code === 'ETIMEDOUT' || code === 'EAGAIN') return 'timeout';
  // HPE_* codes come from the Node.js HTTP parser.
  if (code.startsWith('HPE_')) return 'foreign';
  return REFUSED.has(code) ? 'refused' : null;
}

/** HTTP status codes of the router's error responses. The body is a one-line explanation. */
export const ApiErrorStatus = {
  badInput: 400,
  /** The feature that serves this route is disabled. */
  absent: 404,
  conflict: 409,
  /** Used by the client to report an invalid response. The router never sends this status. */
  badAnswer: 502,
  unavailable: 503,
} as const;

/** Thrown when the router returns an error response. */
export class ApiResponseError extends WeaveError {
  /** The HTTP status code. */
  readonly status: number;

  constructor(status: number, message: string) {
    super('router-refused', message);
    this.status = status;
  }
}

/** Maximum size of a request body. */
export const MAX_BODY_BYTES = 256 * 1024;
/** Maximum number of addresses in one `attach`, `detach`, `expose` or `hide` request. */
export const MAX_ADDRESSES_PER_REQUEST = 64;
/** Maximum number of DNS names in one `attach` request. */
export const MAX_DNS_NAMES_PER_REQUEST = 64;
/** Maximum number of peers in one `connect` or `forget` request. */
export const MAX_PEERS_PER_REQUEST = 1000;
/** Maximum length of a workload reference (a namespace, path, PID or container). */
export const MAX_ATTACH_TARGET_LENGTH = 4096;
/**
 * Maximum number of API requests on one listening socket that may be blocked waiting for an IP
 * address. The value is below the socket's connection limit (lib/core/io/http-listener.ts), so that
 * connections remain available for status requests.
 */
export const MAX_WAITING_API_REQUESTS = 192;

/** Maximum size of a response. This is enough for the report of a network with 1,000 peers. */
export const MAX_API_RESPONSE_BYTES = 512 * 1024 * 1024;
export const API_CONNECT_TIMEOUT_MS = 3_000;
/** Timeout for requests that the router serves from memory. */
export const API_RESPONSE_TIMEOUT_MS = 10_000;
/** Timeout for requests that resolve names, query peers or reconfigure host interfaces. */
export const API_WRITE_REQUEST_TIMEOUT_MS = 60_000;
/** Timeout for CNI requests. Container runtimes give up on a plugin after two to four minutes. */
export const CNI_TIMEOUT_MS = 100_000;
/**
 * How long a CNI ADD for a Kubernetes pod waits for the router to become available. Together with
 * CNI_TIMEOUT_MS, this is less than the four minutes that the kubelet allows for a pod sandbox.
 */
export const CNI_ROUTER_WAIT_MS = 120_000;
/**
 * How long a CNI ADD waits for a router that is not running, once the node has been set up. This
 * covers a take-over or a restart after a crash.
 */
export const CNI_ROUTER_RESTART_WAIT_MS = 3_000;

/**
 * How long the response to `GET /metrics` is cached. Building it takes tens of milliseconds, and
 * any client that can reach the node may request it, including a pod.
 */
export const METRICS_CACHE_TTL_MS = 1000;
