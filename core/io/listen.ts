/**
 * Listening sockets for a daemon's HTTP API: TCP, and Unix sockets that only their owner may open.
 * Source: docs/reference/http-api.md 1; unix(7).
 */
import { existsSync } from 'node:fs';
import {
  createServer,
  type IncomingMessage,
  type RequestListener,
  type Server,
  type ServerResponse,
} from 'node:http';
import { type Server as NetServer, Socket } from 'node:net';
import type { Duplex } from 'node:stream';
import { errorCode, WeaveError } from '../errors.js';
import { type ListenAddress, whyTaken } from '../listen-address.js';
import { bindUnix, keepUnix } from './unix-socket.js';

/** Beyond this, one on which no answer is being made has to go. */
export const MAX_CONNECTIONS = 256;
/** For the whole request with its body. Answers may take longer. */
export const REQUEST_TIMEOUT_MS = 10_000;
const KEEP_ALIVE_TIMEOUT_MS = 5_000;

export interface Listening {
  /** The address in the form of the option, with the real port if 0 was asked for. */
  readonly address: string;
  /** False while the file of a Unix socket is missing; it is soon there again. */
  isOpen(): boolean;
  close(): Promise<void>;
}

export type { RequestListener };
/**
 * @param onMalformed called for each request that is no HTTP or came too slowly.
 * @throws {WeaveError} `listen-failed` with the option's value and the cause.
 */
export async function listen(
  address: ListenAddress,
  handle: RequestListener,
  onMalformed: (code: string) => void,
): Promise<Listening> {
  const limits = {
    requestTimeout: REQUEST_TIMEOUT_MS,
    connectionsCheckingInterval: REQUEST_TIMEOUT_MS / 2,
  };
  const server = createServer(limits, handle);
  server.headersTimeout = REQUEST_TIMEOUT_MS;
  server.keepAliveTimeout = KEEP_ALIVE_TIMEOUT_MS;
  const lastReceived = limitConnections(server);
  const refuse = (socket: Duplex, code: string, status: string): void => {
    onMalformed(code);
    // Destroyed rather than ended: a client that never closes its side would keep occupying one of
    // the connections.
    if (socket.writable) socket.write(`HTTP/1.1 ${status}\r\n\r\n`);
    if (socket instanceof Socket) socket.destroySoon();
    else socket.destroy();
  };
  server.on('clientError', ({ code = 'unknown' }: Error & { code?: string }, socket) => {
    if (code !== 'ERR_HTTP_REQUEST_TIMEOUT') return refuse(socket, code, '400 Bad Request');
    // After a standstill of the host, Node looks at the clock before it reads what came in time.
    const before = lastReceived(socket);
    setImmediate(() => {
      if (lastReceived(socket) === before) refuse(socket, code, '408 Request Timeout');
    });
  });
  const shown = await bindServer(server, address);
  return {
    address: shown,
    isOpen: () => address.kind === 'tcp' || existsSync(address.path),
    close: () =>
      new Promise((resolve) => {
        // Removes the socket file, too.
        server.close(() => resolve());
        server.closeAllConnections();
      }),
  };
}

/**
 * Whoever opens connections and says nothing, or does not read what it asked for, must not lock out
 * others, such as health probes: the one that was used least recently makes room.
 * @returns the last request that a connection has delivered as a whole.
 */
function limitConnections(server: Server): (socket: Duplex) => IncomingMessage | null {
  type Exchange = { readonly request: IncomingMessage; readonly response: ServerResponse };
  /** With their last requests, the one used last at the end. BOUNDED by MAX_CONNECTIONS. */
  const open = new Map<Duplex, Exchange | null>();
  const isAnswering = (exchange: Exchange | null): boolean =>
    exchange?.request.complete === true && !exchange.response.writableEnded;
  server.on('connection', (socket) => {
    if (open.size >= MAX_CONNECTIONS) {
      const idle = [...open].find(([, exchange]) => !isAnswering(exchange));
      const [leaving] = idle ?? [socket];
      open.delete(leaving);
      leaving.destroy();
      if (leaving === socket) return;
    }
    open.set(socket, null);
    socket.once('close', () => open.delete(socket));
  });
  server.on('request', (request, response) => {
    if (!open.delete(request.socket)) return;
    open.set(request.socket, { request, response });
  });
  return (socket) => {
    const request = open.get(socket)?.request;
    return request?.complete ? request : null;
  };
}

/**
 * Makes a server listen; a Unix socket can be opened by its owner only.
 * @returns the address in the form of the option, with the real port if 0 was asked for.
 * @throws {WeaveError} `listen-failed` with the option's value and the cause.
 */
export async function bindServer(server: NetServer, address: ListenAddress): Promise<string> {
  try {
    if (address.kind === 'unix') {
      await bindUnix(server, address.path);
      keepUnix(server, address.path);
    } else await bindTcp(server, address.host, address.port);
  } catch (error) {
    if (error instanceof WeaveError) throw error;
    const cause = whyTaken(errorCode(error));
    throw new WeaveError('listen-failed', `can't listen on ${addressText(address)}: ${cause}`);
  }
  // A connection that the kernel could not accept must not end the program. The client tries again.
  server.on('error', () => undefined);
  const bound = server.address();
  const port = bound !== null && typeof bound === 'object' ? bound.port : 0;
  return address.kind === 'unix' ? address.path : addressText({ ...address, port });
}

function addressText(address: ListenAddress): string {
  if (address.kind === 'unix') return address.path;
  const host = address.host ?? '';
  return `${host.includes(':') ? `[${host}]` : host}:${address.port}`;
}

function bindTcp(server: NetServer, host: string | null, port: number): Promise<void> {
  return new Promise((resolve, reject) => {
    server.once('error', reject);
    server.listen({ port, ...(host === null ? {} : { host }) }, () => {
      server.removeListener('error', reject);
      resolve();
    });
  });
}
