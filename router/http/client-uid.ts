/** Looks up the user ID of a local TCP client of the API. */
import type { Socket } from 'node:net';
import { findTcpSocketOwnerUid } from '../../lib/sys/netlink/socket-owner.js';

/**
 * Returns the UID of the local process at the other end of a TCP connection. Returns null if the
 * client is on another host or has already closed its socket.
 */
export function lookUpClientUid(socket: Socket): number | null {
  const { remoteAddress, remotePort, localAddress, localPort } = socket;
  if (remoteAddress === undefined || remotePort === undefined) return null;
  if (localAddress === undefined || localPort === undefined) return null;
  const client = { address: remoteAddress, port: remotePort };
  return findTcpSocketOwnerUid(client, { address: localAddress, port: localPort });
}
