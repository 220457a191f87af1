/** Lists the connections that this host and its workloads have accepted. */
import { type NetnsManager, runInsideNetns } from '../../../host/linux/netns-manager.ts';
import { readSockets, SocketState } from '../../../lib/core/io/socket-table.ts';
import { readOrNull } from '../../../lib/core/io/tolerant-read.ts';
import type { Ip } from '../../../lib/core/ip.ts';

/**
 * Returns the established connections to listening ports in a network namespace.
 * @param path The namespace's path, or null for the host's namespace.
 */
export function listIncomingTcpConnections(
  path: string | null,
  netns: NetnsManager,
): { from: Ip; to: Ip; port: number }[] {
  const target = { ...netns.host, path: path ?? netns.host.path };
  // The namespace disappears when its workload exits.
  const sockets = readOrNull(() => runInsideNetns(target, () => readSockets('tcp'))) ?? [];
  const listeningPorts = new Set(
    sockets.flatMap(({ state, localPort }) => (state === SocketState.listening ? localPort : [])),
  );
  return sockets
    .filter(
      ({ state, localPort }) => state === SocketState.established && listeningPorts.has(localPort),
    )
    .map((socket) => ({ from: socket.remoteIp(), to: socket.localIp(), port: socket.localPort }));
}
