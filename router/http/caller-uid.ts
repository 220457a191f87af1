/** Finds out who is at the other end of a connection to the API. */
import type { Socket } from 'node:net';
import { ownerOfTcpSocket } from '../../sys/netlink/socket-owner.js';

/** @returns null if it is on another host, or has closed its socket already. */
export function callerOf(socket: Socket): number | null {
  const { remoteAddress, remotePort, localAddress, localPort } = socket;
  if (remoteAddress === undefined || remotePort === undefined) return null;
  if (localAddress === undefined || localPort === undefined) return null;
  const caller = { address: remoteAddress, port: remotePort };
  return ownerOfTcpSocket(caller, { address: localAddress, port: localPort });
}
