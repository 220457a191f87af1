/**
 * Creates the listeners for the daemon's HTTP APIs, on TCP or on Unix sockets that only their owner
 * can access.
 * Source: spec/weave-net-2/http-api.md 1; unix(7).
 */

import { once } from 'node:events';
import { existsSync } from 'node:fs';
import {
  createServer,
  type IncomingMessage,
  type RequestListener,
  type Server,
  type ServerResponse,
} from 'node:http';
import type { Server as NetServer, Socket } from 'node:net';
import type { Duplex } from 'node:stream';
import { listBusiestSourceEntries } from '../busiest-source.ts';
import { errorCode, WeaveError } from '../errors.ts';
import { joinHostPort } from '../ip.ts';
import { describeBindError, type ListenAddress } from '../listen-address.ts';
import { shareCpuAmongClients } from './metered-socket.ts';
import { bindUnix, recreateUnixSocketWhenDeleted } from './unix-socket.ts';

/**
 * Maximum number of connections per listener. At the limit, the client address with the most
 * connections loses one.
 */
export const MAX_HTTP_CONNECTIONS_PER_LISTENER = 256;
/**
 * Time limit for receiving a complete request, including its body. It does not apply to the
 * response.
 */
export const REQUEST_TIMEOUT_MS = 10_000;
const TIMEOUT_GRACE_MS = 500;
const KEEP_ALIVE_TIMEOUT_MS = 5_000;

export interface HttpListener {
  /**
   * The listen address, in the syntax of options such as `--http-addr`. If port 0 was requested,
   * the address contains the port that was assigned.
   */
  readonly address: string;
  /**
   * Returns whether clients can reach the listener. The result is false only if the file of a Unix
   * socket has been deleted and not yet recreated.
   */
  isOpen(): boolean;
  close(): Promise<void>;
}

export type { RequestListener };
/**
 * Starts an HTTP server on the given address.
 * @param onMalformed Called for each request that is not valid HTTP or that times out.
 * @throws {WeaveError} `listen-failed`, with the address and the cause.
 */
export async function listen(
  address: ListenAddress,
  handle: RequestListener,
  onMalformed: (code: string) => void,
): Promise<HttpListener> {
  const limits = {
    requestTimeout: REQUEST_TIMEOUT_MS,
    connectionsCheckingInterval: REQUEST_TIMEOUT_MS / 2,
  };
  const server = createServer(limits);
  server.headersTimeout = REQUEST_TIMEOUT_MS;
  server.keepAliveTimeout = KEEP_ALIVE_TIMEOUT_MS;
  const lastReceived = limitConnections(server, handle);
  // Only root can connect to a Unix socket.
  if (address.kind === 'tcp') shareCpuAmongClients(server);
  const refuse = (socket: Duplex, code: string, status: string): void => {
    onMalformed(code);
    // Destroy the socket rather than ending it. Otherwise a client that never closes its side would
    // occupy a connection slot forever.
    if (socket.writable) socket.write(`HTTP/1.1 ${status}\r\n\r\n`);
    socket.end(() => socket.destroy());
  };
  server.on('clientError', ({ code = 'unknown' }: Error & { code?: string }, socket) => {
    if (code !== 'ERR_HTTP_REQUEST_TIMEOUT') return refuse(socket, code, '400 Bad Request');
    // The timeout may be spurious. After this process has been stalled, Node checks for timeouts
    // before it reads the data that arrived during the stall. Wait for that data to have its turn,
    // and send the 408 response only if no complete request has arrived by then.
    const before = lastReceived(socket);
    setTimeout(() => {
      if (lastReceived(socket) === before) refuse(socket, code, '408 Request Timeout');
    }, TIMEOUT_GRACE_MS).unref();
  });
  const shown = await bindServer(server, address);
  return {
    address: shown,
    isOpen: () => address.kind === 'tcp' || existsSync(address.path),
    close: () =>
      new Promise((resolve) => {
        // Closing the server also removes the socket file.
        server.close(() => resolve());
        server.closeAllConnections();
      }),
  };
}

/**
 * Passes a server's requests to `handle`, and limits its connections. At the limit, the busiest
 * client's least recently used idle connection is closed, so that silent or slow clients cannot
 * lock out health probes. Pipelining closes a connection too, because its responses would pile up.
 * @returns A function that returns a connection's latest request, or null if that request has not
 *   been received completely.
 */
function limitConnections(
  server: Server,
  handle: RequestListener,
): (socket: Duplex) => IncomingMessage | null {
  type Exchange = { readonly request: IncomingMessage; readonly response: ServerResponse };
  /**
   * Open connections and their latest requests, least recently used first. The map holds at most
   * MAX_HTTP_CONNECTIONS_PER_LISTENER entries.
   */
  const open = new Map<Duplex, Exchange | null>();
  const isAnswering = (socket: Duplex): boolean => {
    const exchange = open.get(socket);
    return exchange?.request.complete === true && !exchange.response.writableEnded;
  };
  const close = (socket: Duplex): void => {
    open.delete(socket);
    socket.destroy();
  };
  server.on('connection', (socket) => {
    open.set(socket, null);
    socket.once('close', () => open.delete(socket));
    if (open.size <= MAX_HTTP_CONNECTIONS_PER_LISTENER) return;
    const busiest = listBusiestSourceEntries(
      [...open.keys()].map((other) => [other, (other as Socket).remoteAddress ?? ''] as const),
    );
    close(busiest.find((other) => !isAnswering(other)) ?? busiest[0] ?? socket);
  });
  server.on('request', (request, response) => {
    const { socket } = request;
    if (isAnswering(socket) || !open.delete(socket)) return close(socket);
    open.set(socket, { request, response });
    handle(request, response);
  });
  return (socket) => {
    const request = open.get(socket)?.request;
    return request?.complete ? request : null;
  };
}

/**
 * Binds a server, and returns its address in the syntax of options such as `--http-addr`. If port 0
 * was requested, the result contains the assigned port. A Unix socket is accessible only to its
 * owner.
 * @throws {WeaveError} `listen-failed`, with the address and the cause.
 */
export async function bindServer(server: NetServer, address: ListenAddress): Promise<string> {
  try {
    if (address.kind === 'unix') {
      await bindUnix(server, address.path);
      recreateUnixSocketWhenDeleted(server, address.path);
    } else
      await once(
        server.listen({ port: address.port, host: address.host ?? undefined }),
        'listening',
      );
  } catch (error) {
    if (error instanceof WeaveError) throw error;
    const cause = describeBindError(errorCode(error));
    throw new WeaveError('listen-failed', `failed to listen on ${addressText(address)}: ${cause}`);
  }
  // Ignore accept errors so that they do not crash the process. The client will retry.
  server.on('error', () => undefined);
  const bound = server.address();
  const port = bound !== null && typeof bound === 'object' ? bound.port : 0;
  return address.kind === 'unix' ? address.path : addressText({ ...address, port });
}

function addressText(address: ListenAddress): string {
  if (address.kind === 'unix') return address.path;
  return joinHostPort(address.host ?? '', address.port);
}
