/**
 * Charges the clients of an HTTP server for the CPU time that their input takes. Otherwise, Node.js
 * parses up to 2 MB from each connection before it does anything else, or about 50,000 requests.
 */
import type { Server } from 'node:http';
import type { Socket } from 'node:net';
import { Duplex } from 'node:stream';
import { FairQueue } from './fair-queue.ts';

/** The most input that is parsed in one turn. */
const PIECE_BYTES = 1024;

/** Makes a server's existing `connection` listeners receive metered sockets instead of real ones. */
export function shareCpuAmongClients(server: Server): void {
  const queue = new FairQueue();
  const listeners = server.listeners('connection');
  server.removeAllListeners('connection').on('connection', (socket: Socket) => {
    const metered = meterSocket(socket, queue);
    for (const listener of listeners) Reflect.apply(listener, server, [metered]);
  });
}

/** Wraps a socket in a stream that passes on its input piece by piece, in the client's turns. */
function meterSocket(socket: Socket, queue: FairQueue): Duplex {
  const { remoteAddress, remotePort, localAddress, localPort } = socket;
  const pieces = (async function* () {
    for await (const chunk of socket.iterator({ destroyOnReturn: false })) {
      for (let at = 0; at < chunk.length; at += PIECE_BYTES) {
        if (!(await queue.waitForTurn(remoteAddress ?? ''))) return;
        yield chunk.subarray(at, at + PIECE_BYTES);
      }
    }
  })();
  const metered: Duplex = new Duplex({
    // Read no piece in advance, so that each one is parsed within its turn.
    readableHighWaterMark: 0,
    read: () =>
      pieces.next().then(
        ({ value = null }) => metered.push(value),
        () => metered.destroy(),
      ),
    write: (chunk, _encoding, done) => socket.write(chunk, done),
    final: (done) => socket.end(done),
  });
  metered.once('close', () => socket.destroy());
  socket.on('error', () => {}).once('close', () => metered.destroy());
  socket.on('timeout', () => metered.emit('timeout'));
  const setTimeout = (timeoutMs: number) => socket.setTimeout(timeoutMs);
  return Object.assign(metered, { remoteAddress, remotePort, localAddress, localPort, setTimeout });
}
