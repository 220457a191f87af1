/**
 * Looks up the user that owns a local TCP socket. A server can use this to identify the client of a
 * loopback connection. The sock_diag messages contain these fields, with byte offsets:
 *
 *   request:   0 family (u8), 1 protocol (u8), 2 extensions (u8), 4 states (u32), 8 socket ID
 *   response:  0 family (u8), 1 state (u8), 4 socket ID, 64 UID (u32), 68 inode (u32)
 *   socket ID: 0 local port, 2 remote port, 4 local address, 20 remote address,
 *              36 interface index, 40 cookie
 *
 * Source: sock_diag(7), linux/inet_diag.h.
 */

import { ipBytes, parseIp } from '../../core/ip.ts';
import { Errno } from '../libc.ts';
import { AF_INET, AF_INET6, IPPROTO_TCP } from '../socket-options.ts';
import { hasErrno, Netlink } from './netlink.ts';
import { NetlinkWriter, NLM_F_ACK, NLM_F_REQUEST } from './netlink-message.ts';

export const NETLINK_SOCK_DIAG = 4;
export const SOCK_DIAG_BY_FAMILY = 20;
const TCP_LISTEN = 10;
const ALL_STATES = 0xffffffff;
export const ID_BYTES = 48;
const COOKIE_AT = 40;
export const RESPONSE = { state: 1, id: 4, user: 64, inode: 68, bytes: 72 } as const;

export interface TcpEndpoint {
  /** The IP address as a string. */
  readonly address: string;
  readonly port: number;
}

/**
 * Returns the UID that owns the TCP socket with the given local and remote endpoints, or null if
 * this network namespace has no such socket. A closed socket also yields null, because the kernel
 * would report root as its owner.
 */
export function findTcpSocketOwnerUid(local: TcpEndpoint, remote: TcpEndpoint): number | null {
  const localBytes = addressBytes(local.address);
  const remoteBytes = addressBytes(remote.address);
  const id = Buffer.alloc(ID_BYTES);
  id.writeUInt16BE(local.port, 0);
  id.writeUInt16BE(remote.port, 2);
  id.set(localBytes, 4);
  id.set(remoteBytes, 20);
  // INET_DIAG_NOCOOKIE matches any socket cookie.
  id.fill(0xff, COOKIE_AT);
  const family = localBytes.length === 4 ? AF_INET : AF_INET6;
  const request = new NetlinkWriter(SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST | NLM_F_ACK)
    .u8(family, IPPROTO_TCP, 0, 0)
    .u32(ALL_STATES)
    .bytes(id);
  using netlink = new Netlink(NETLINK_SOCK_DIAG);
  try {
    const body = netlink.request(request, 'look up socket owner')[0]?.body;
    if (body === undefined || body.length < RESPONSE.bytes) return null;
    // If the connection does not exist, the kernel returns the listening socket on that port
    // instead.
    const isListener = body.readUInt8(RESPONSE.state) === TCP_LISTEN;
    const isClosed = body.readUInt32LE(RESPONSE.inode) === 0;
    return isListener || isClosed ? null : body.readUInt32LE(RESPONSE.user);
  } catch (error) {
    // The socket does not exist, or the kernel lacks the `tcp_diag` module.
    if (hasErrno(error, Errno.ENOENT)) return null;
    throw error;
  }
}

/** Returns an address without its zone as bytes. An IPv4-mapped IPv6 address becomes IPv4. */
const addressBytes = (text: string): Uint8Array => ipBytes(parseIp(text.replace(/%.*$/, '')));
