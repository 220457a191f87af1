/**
 * The transport interface between clients and the router, and the errors that requests can throw.
 */
import { WeaveError } from '../core/errors.js';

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

const FAILURE_MESSAGES: Readonly<Record<RequestFailureReason, (where: string) => string>> = {
  refused: (where) =>
    `Weave Net is not running: nothing is listening on ${where}. ` +
    "Have you launched it with 'weave launch'?",
  foreign: (where) =>
    `Weave Net is not running: another program is listening on ${where}. ` +
    "Have you launched it with 'weave launch'?",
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
