/**
 * Sends HTTP requests to a daemon over a Unix socket or loopback TCP.
 * Source: spec/weave-net-2/http-api.md 1.
 */

import { request as httpRequest } from 'node:http';
import { connect } from 'node:net';
import { errorCode } from '../../core/errors.ts';
import { CHANGED_HEADER } from '../../core/http/json-endpoint.ts';
import { type ApiAddress, formatApiAddress } from '../router-address.ts';
import {
  API_CONNECT_TIMEOUT_MS,
  API_RESPONSE_TIMEOUT_MS,
  type ApiRequest,
  type ApiResponse,
  classifyRequestFailure,
  type KeyValuePairs,
  MAX_API_RESPONSE_BYTES,
  type RequestFailureReason,
  type RouterApiTransport,
  RouterUnreachableError,
} from '../transport.ts';
import { isTcpListenerTrusted } from './tcp-listener-trust.ts';

/** A loopback port refuses a connection immediately, unless a firewall drops the attempt. */
const REFUSAL_WAIT_MS = 20;

/** Creates a transport that tries each endpoint in order until one accepts the connection. */
export function createHttpTransport(endpoints: readonly ApiAddress[]): RouterApiTransport {
  return {
    send: async (request) => {
      let worst: RequestFailureReason = 'refused';
      for (const endpoint of endpoints) {
        if (endpoint.kind === 'tcp' && endpoint.isDefault) {
          // Reading the socket tables takes milliseconds, which adds up while `weave launch` polls.
          if ((await isRefused(endpoint)) || !isTcpListenerTrusted(endpoint.port)) continue;
        }
        let isConnected = false;
        const onConnect = (): void => {
          isConnected = true;
        };
        try {
          return await send(endpoint, request, onConnect);
        } catch (error) {
          const reason = classifyRequestFailure(errorCode(error));
          if (reason === null) throw error;
          // If the connection was established, the router may already have executed the request. It
          // is therefore not safe to retry the request at the next endpoint.
          if (isConnected) throw new RouterUnreachableError(reason, [formatApiAddress(endpoint)]);
          // Report a timeout or permission error in preference to a refused connection, which is
          // less informative.
          if (reason !== 'refused') worst = reason;
        }
      }
      throw new RouterUnreachableError(worst, endpoints.map(formatApiAddress));
    },
  };
}

/** Reports whether a port refuses connections. Nothing is sent to a program that listens there. */
function isRefused({ host, port }: { host: string; port: number }): Promise<boolean> {
  return new Promise((resolve) => {
    const end = (error?: Error): void => {
      socket.destroy();
      resolve(error !== undefined && errorCode(error) === 'ECONNREFUSED');
    };
    const socket = connect({ host, port, timeout: REFUSAL_WAIT_MS }, end);
    socket.once('timeout', end).once('error', end);
  });
}

function timedOut(): Error {
  return Object.assign(new Error('the request to the router timed out'), { code: 'ETIMEDOUT' });
}

function send(
  endpoint: ApiAddress,
  request: ApiRequest,
  onConnect: () => void,
): Promise<ApiResponse> {
  const query = encodeForm(request.query ?? []);
  const { body, type } = encodeBody(request);
  const target =
    endpoint.kind === 'unix'
      ? { socketPath: endpoint.path, host: 'localhost' }
      : { host: endpoint.host, port: endpoint.port };
  return new Promise((resolve, reject) => {
    const sent = httpRequest({
      ...target,
      // Disable keep-alive, because an idle connection would stop the process from exiting.
      agent: false,
      method: request.method,
      path: query === '' ? request.path : `${request.path}?${query}`,
      headers: {
        ...(request.accept === undefined ? {} : { Accept: request.accept }),
        ...(type === null ? {} : { 'Content-Type': type }),
        ...(request.method === 'GET' ? {} : { 'Content-Length': Buffer.byteLength(body) }),
      },
    });
    const timeoutMs = request.timeoutMs === undefined ? API_RESPONSE_TIMEOUT_MS : request.timeoutMs;
    let timer: NodeJS.Timeout | undefined;
    const setDeadline = (ms: number | null): void => {
      clearTimeout(timer);
      timer = undefined;
      if (ms === null) return;
      const thisTimer = setTimeout(() => {
        // On a busy host, the timer may have fired because this process was starved of CPU. Handle
        // pending I/O before declaring a timeout.
        setImmediate(() => {
          if (timer === thisTimer) sent.destroy(timedOut());
        });
      }, ms);
      timer = thisTimer;
    };
    setDeadline(API_CONNECT_TIMEOUT_MS);
    sent.once('socket', (socket) => {
      socket.once('connect', () => {
        onConnect();
        setDeadline(timeoutMs);
      });
    });
    const fail = (error: Error): void => {
      setDeadline(null);
      reject(error);
    };
    // Use `on` rather than `once`, because a non-HTTP server can cause several errors.
    sent.on('error', fail);
    sent.once('response', (response) => {
      const chunks: Buffer[] = [];
      let bytes = 0;
      response.on('data', (chunk: Buffer) => {
        bytes += chunk.length;
        if (bytes > MAX_API_RESPONSE_BYTES)
          sent.destroy(
            new Error(
              `the router's response is larger than the limit of ${MAX_API_RESPONSE_BYTES} bytes`,
            ),
          );
        else chunks.push(chunk);
      });
      response.once('error', fail);
      response.once('end', () => {
        setDeadline(null);
        const text = Buffer.concat(chunks).toString('utf8');
        const isUnchanged = response.headers[CHANGED_HEADER] === 'false';
        resolve({
          status: response.statusCode ?? 0,
          body: text,
          ...(isUnchanged && { isUnchanged }),
        });
      });
    });
    sent.end(body);
  });
}

function encodeForm(pairs: KeyValuePairs): string {
  return new URLSearchParams(
    pairs.map(([name, value]): [string, string] => [name, value]),
  ).toString();
}

function encodeBody(request: ApiRequest): { body: string; type: string | null } {
  if (request.json !== undefined) {
    return { body: JSON.stringify(request.json), type: 'application/json' };
  }
  if (request.form === undefined || request.form.length === 0) return { body: '', type: null };
  const body = encodeForm(request.form);
  return { body, type: 'application/x-www-form-urlencoded' };
}
