/**
 * Serves DNS over TCP on one address. Messages are length-prefixed and may be answered in any order
 * (RFC 7766). Clients that are too slow to send or read are disconnected.
 */

import { once } from 'node:events';
import { createServer, type Socket } from 'node:net';
import { listBusiestSourceEntries } from '../../lib/core/busiest-source.ts';
import type { DnsSocketListener } from './udp-listener.ts';

/** Maximum number of connections. Beyond it, the client with the most loses its oldest one. */
const MAX_CONNECTIONS = 256;
/** A client is disconnected if this many bytes are waiting because it does not read responses. */
const MAX_UNSENT_BYTES = 128 * 1024;
const FIRST_QUERY_TIMEOUT_MS = 2_000;
const IDLE_TIMEOUT_MS = 8_000;
/**
 * Maximum number of concurrent queries per connection. Further queries wait in the socket buffer.
 */
const MAX_OUTSTANDING = 64;

/** Handles one query. Passing null to `reply` closes the connection. */
export type DnsTcpQueryHandler = (
  message: Buffer,
  client: string,
  reply: (answer: Buffer | null) => void,
) => void;

/**
 * Listens for DNS over TCP on one address.
 * @param fd A socket that is already bound to the address, to use instead of a new one.
 * @throws {Error} If binding fails, with a code such as EADDRINUSE.
 */
export async function listenForDnsOverTcp(
  address: string,
  port: number,
  handle: DnsTcpQueryHandler,
  isServed: (client: string) => boolean,
  fd?: number,
): Promise<DnsSocketListener> {
  /** The client address of each open connection, oldest first. */
  const clients = new Map<Socket, string>();
  const server = createServer({ allowHalfOpen: true }, (socket) => {
    const client = socket.remoteAddress ?? '';
    if (!isServed(client)) return void socket.destroy();
    clients.set(socket, client);
    socket.once('close', () => clients.delete(socket));
    serve(socket, client, handle);
    if (clients.size > MAX_CONNECTIONS) listBusiestSourceEntries(clients)[0]?.destroy();
  });

  const target = fd === undefined ? { host: address, port, ipv6Only: true } : { fd };
  await once(server.listen({ ...target, exclusive: true }), 'listening');
  // Ignore accept errors. The client will retry.
  server.on('error', () => undefined);
  const bound = server.address();
  return {
    port: bound !== null && typeof bound === 'object' ? bound.port : port,
    close: () =>
      new Promise((resolve) => {
        server.close(() => resolve());
        for (const socket of clients.keys()) socket.destroy();
      }),
  };
}

function serve(socket: Socket, client: string, handle: DnsTcpQueryHandler): void {
  let received: Buffer = Buffer.alloc(0);
  let outstanding = 0;
  let isTakingMessages = false;
  socket.setTimeout(FIRST_QUERY_TIMEOUT_MS);
  socket.on('timeout', () => {
    // Disconnect the client if it is idle or is not reading its responses. Keep the connection if
    // the client is only waiting for this server to respond.
    if (outstanding === 0 || socket.writableNeedDrain) socket.destroy();
  });
  socket.on('error', () => socket.destroy());
  const reply = (answer: Buffer | null): void => {
    outstanding--;
    if (socket.destroyed) return;
    if (answer === null || socket.writableLength > MAX_UNSENT_BYTES) {
      socket.destroy();
      return;
    }
    const length = Buffer.allocUnsafe(2);
    length.writeUInt16BE(answer.length);
    socket.write(Buffer.concat([length, answer]));
    takeMessages();
  };
  const takeMessages = (): void => {
    // `handle` may reply synchronously. Recursing for each query would overflow the stack.
    if (isTakingMessages) return;
    isTakingMessages = true;
    while (outstanding < MAX_OUTSTANDING && !socket.destroyed && !socket.writableNeedDrain) {
      if (received.length < 2) break;
      const end = 2 + received.readUInt16BE(0);
      if (received.length < end) break;
      const message = received.subarray(2, end);
      received = received.subarray(end);
      outstanding++;
      socket.setTimeout(IDLE_TIMEOUT_MS);
      handle(message, client, reply);
    }
    isTakingMessages = false;
    // Stop reading from the socket while too many queries are pending, or while the client is not
    // reading its responses. This backpressure limits the size of the receive buffer.
    if (outstanding >= MAX_OUTSTANDING || socket.writableNeedDrain) socket.pause();
    else if (socket.readableEnded && outstanding === 0) socket.end();
    else socket.resume();
  };
  socket.on('data', (chunk: Buffer) => {
    received = received.length === 0 ? chunk : Buffer.concat([received, chunk]);
    takeMessages();
  });
  socket.on('drain', takeMessages);
  socket.on('end', takeMessages);
}
