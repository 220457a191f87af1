/**
 * Finds the sockets that accept new clients on one port. It is cheap enough to be polled, whereas
 * reading /proc/net/tcp walks the kernel's whole table of connections, which takes about 10 ms.
 * Source: sock_diag(7), linux/inet_diag.h. socket-owner.ts shows the layout of the messages.
 */

import { errorCode } from '../../core/errors.ts';
import { readListeningSockets, SocketState } from '../../core/io/socket-table.ts';
import { type Ip, ipFromBytes, isIpv6 } from '../../core/ip.ts';
import { AF_INET, AF_INET6 } from '../socket-options.ts';
import { Netlink } from './netlink.ts';
import {
  NetlinkWriter,
  NLM_F_DUMP,
  NLM_F_REQUEST,
  parseNetlinkAttributes,
} from './netlink-message.ts';
import { ID_BYTES, NETLINK_SOCK_DIAG, RESPONSE, SOCK_DIAG_BY_FAMILY } from './socket-owner.ts';

const TRANSPORTS = {
  tcp: { number: 6, state: SocketState.listening },
  udp: { number: 17, state: SocketState.closed },
} as const;
const INET_DIAG_SKV6ONLY = 11;

interface Listener {
  readonly address: Ip;
  readonly isIpv6Only: boolean;
}

/** Keeps its socket open between readings, in the network namespace of the first one. */
export class PortListenerReader {
  #netlink: Netlink | null = null;

  /**
   * Returns a function that tests whether a socket accepts clients at an address on this port.
   * @throws {Error} If the sockets cannot be read.
   */
  read(transport: 'udp' | 'tcp', port: number): (address: string) => boolean {
    const listeners = this.#list(transport, port);
    return (wanted) =>
      listeners.some(({ address, isIpv6Only }) => {
        if (address === '::') return isIpv6(wanted as Ip) || !isIpv6Only;
        return address === '0.0.0.0' ? !isIpv6(wanted as Ip) : address === wanted;
      });
  }

  close(): void {
    this.#netlink?.close();
    this.#netlink = null;
  }

  [Symbol.dispose](): void {
    this.close();
  }

  #list(transport: 'udp' | 'tcp', port: number): Listener[] {
    try {
      this.#netlink ??= new Netlink(NETLINK_SOCK_DIAG);
      return dumpListeners(this.#netlink, transport, port);
    } catch (error) {
      // An unfinished dump would make the kernel refuse the next one.
      this.close();
      // The kernel lacks sock_diag, or its module for this protocol.
      if (!['ENOENT', 'EPROTONOSUPPORT'].includes(errorCode(error))) throw error;
      return readListeningSockets(transport)
        .filter(({ localPort }) => localPort === port)
        .map((socket) => ({ address: socket.localIp(), isIpv6Only: false }));
    }
  }
}

function dumpListeners(netlink: Netlink, transport: 'udp' | 'tcp', port: number): Listener[] {
  const { number, state } = TRANSPORTS[transport];
  const id = Buffer.alloc(ID_BYTES);
  id.writeUInt16BE(port, 0);
  return [AF_INET, AF_INET6].flatMap((family) => {
    const request = new NetlinkWriter(SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST | NLM_F_DUMP)
      .u8(family, number, 0, 0)
      .u32(1 << state)
      .bytes(id);
    return netlink.request(request, 'list listening sockets').map(({ body }) => {
      const at = RESPONSE.id + 4;
      const attributes = parseNetlinkAttributes(body.subarray(RESPONSE.bytes));
      return {
        address: ipFromBytes(body.subarray(at, at + (family === AF_INET ? 4 : 16))),
        isIpv6Only: attributes.get(INET_DIAG_SKV6ONLY)?.[0] === 1,
      };
    });
  });
}
