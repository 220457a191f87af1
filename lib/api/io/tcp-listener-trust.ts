/**
 * Checks which user is listening on the control API's TCP port. While the router is down, any local
 * user could bind that port. If root then runs a `weave` command, that user could send it a forged
 * response. Such a response could make the command write the password to another file, or inject
 * code into the output of `weave dns-args`.
 */
import { readSocketsOrNone, SocketState } from '../../core/io/socket-table.ts';

/**
 * Reports whether a TCP port has at least one listening socket, and all such sockets belong to root
 * or the current user. The result is false if the socket tables cannot be read.
 */
export function isTcpListenerTrusted(port: number): boolean {
  const listeners = readSocketsOrNone('tcp').filter(
    ({ state, localPort }) => state === SocketState.listening && localPort === port,
  );
  return (
    listeners.length > 0 && listeners.every(({ uid }) => uid === 0 || uid === process.getuid?.())
  );
}
