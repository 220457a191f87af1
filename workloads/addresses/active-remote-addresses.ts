/** Finds the remote addresses that this host currently communicates with. */

import { isIPv4 } from 'node:net';
import { parseNameServers } from '../../dns/resolv-conf.js';
import {
  readSocketsOrNone,
  type SocketEntry,
  SocketState,
} from '../../lib/core/io/socket-table.js';
import { readTextOrNull } from '../../lib/core/io/tolerant-read.js';
import { type Ip, parseIp } from '../../lib/core/ip.js';

/** Resolver configuration files. systemd-resolved lists its upstream servers in the second file. */
const RESOLVERS = ['/etc/resolv.conf', '/run/systemd/resolve/resolv.conf'];

/**
 * Returns the IPv4 addresses of the host's DNS servers and of the remote ends of its established
 * TCP connections.
 */
export function listActiveRemoteAddresses(
  sockets: readonly SocketEntry[] = readSocketsOrNone('tcp'),
  resolvers: readonly string[] = RESOLVERS.map((path) => readTextOrNull(path) ?? ''),
): readonly Ip[] {
  const servers = resolvers.flatMap(parseNameServers).filter((server) => isIPv4(server));
  const peers = sockets
    .filter(({ state }) => state === SocketState.established)
    .map((socket) => socket.remoteIp())
    .filter((ip) => isIPv4(ip));
  return [...new Set([...servers.map(parseIp), ...peers])];
}
