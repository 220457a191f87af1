/** Sends ICMP echo requests over a raw IPv4 socket. Source: raw(7), RFC 792. */
import { randomInt } from 'node:crypto';
import { readSync } from 'node:fs';
import { type Ip, ipFromBytes } from '../core/ip.ts';
import { SocketAddress } from '../core/socket-address.ts';
import { libc } from './libc.ts';
import { NativeMemory, SOCKADDR_IN_BYTES } from './native-memory.ts';
import { AF_INET, createSocket, SOCK_NONBLOCK, SOCK_RAW } from './socket-options.ts';

const IPPROTO_ICMP = 1;
const ECHO_REPLY = 0;
const ECHO_REQUEST = 8;
const ECHO_BYTES = 8;
/**
 * Maximum number of packets to read in one call to `readReplies`. A limit is needed because a raw
 * socket receives all of the host's incoming ICMP traffic.
 */
const MAX_PACKETS = 256;

export class IcmpEchoSocket {
  readonly #fd: number;
  readonly #id = randomInt(1, 0x8000);

  /**
   * Opens the raw socket.
   * @throws {SysError} With code `EPERM` if the process lacks CAP_NET_RAW.
   */
  constructor() {
    const type = SOCK_RAW | SOCK_NONBLOCK;
    this.#fd = createSocket(AF_INET, type, IPPROTO_ICMP, 'ICMP');
  }

  /** Sends one echo request. A failure, such as a missing route, is treated as packet loss. */
  send(address: Ip): void {
    const packet = new NativeMemory(ECHO_BYTES);
    packet.bytes[0] = ECHO_REQUEST;
    // Write the ICMP checksum. The identifier is below 0x8000, so the 16-bit sum cannot overflow.
    packet.view.setUint16(2, 0xffff - (ECHO_REQUEST << 8) - this.#id);
    packet.view.setUint16(4, this.#id);
    const to = new NativeMemory(SOCKADDR_IN_BYTES);
    to.setSocketAddress(0, SocketAddress.of({ ip: address, port: 0 }));
    libc.sendto(this.#fd, packet.bytes, ECHO_BYTES, 0, to.bytes, SOCKADDR_IN_BYTES);
  }

  /** Returns the source addresses of the replies that have arrived since the last call. */
  readReplies(): Ip[] {
    const packet = Buffer.alloc(128);
    const sources: Ip[] = [];
    try {
      for (let count = 0; count < MAX_PACKETS; count++) {
        const bytes = readSync(this.#fd, packet);
        const icmp = packet.subarray((packet.readUInt8(0) & 0x0f) * 4, bytes);
        if (icmp.length < ECHO_BYTES || icmp[0] !== ECHO_REPLY) continue;
        if (icmp.readUInt16BE(4) === this.#id) sources.push(ipFromBytes(packet.subarray(12, 16)));
      }
    } catch {
      // The read fails with EAGAIN once the socket is empty.
    }
    return sources;
  }

  close(): void {
    libc.close(this.#fd);
  }

  [Symbol.dispose](): void {
    this.close();
  }
}
