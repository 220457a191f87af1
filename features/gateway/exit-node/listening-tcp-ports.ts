/** Finds the host's TCP servers. */
import { readSockets, SocketState } from '../../../lib/core/io/socket-table.js';

/** Returns the TCP ports that have a listening socket in the router's network namespace. */
export function readListeningPorts(): number[] {
  const listeners = readSockets('tcp').filter(({ state }) => state === SocketState.listening);
  return [...new Set(listeners.map(({ localPort }) => localPort))];
}
