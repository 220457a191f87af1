/** Looks up the user ID of a local TCP client of the API. */
import type { Socket } from 'node:net';
import { findTcpSocketOwnerUid } from '../../sys/netlink/socket-owner.js';

/**
 * Returns the UID that owns the client's socket, or null if the client is remote or has already
 * closed it.
 */
export function lookUpClientUid(socket: Socket): number | null {
  const { remoteAddress, remotePort, localAddress, localPort } = socket;
  if (remoteAddress === undefined || remotePort === undefined) return null;
  if (localAddress === undefined || localPort === undefined) return null;
  const client = { address: remoteAddress, port: remotePort };
  return findTcpSocketOwnerUid(client, { address: localAddress, port: localPort });
}
