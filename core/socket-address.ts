/**
 * A numeric IP address and port for per-datagram code. It can be compared and converted to and from
 * the kernel's sockaddr without creating strings. The string form is computed on demand.
 */
import { type Endpoint, type Family, type Ip, ipBytes, ipFromBytes } from './ip.js';

export class SocketAddress implements Endpoint {
  readonly family: Family;
  readonly port: number;
  /** The address as signed 32-bit words in network order. IPv4 uses only the first word. */
  readonly w0: number;
  readonly w1: number;
  readonly w2: number;
  readonly w3: number;
  #ip: Ip | null = null;

  constructor(family: Family, port: number, w0: number, w1 = 0, w2 = 0, w3 = 0) {
    this.family = family;
    this.port = port;
    this.w0 = w0;
    this.w1 = w1;
    this.w2 = w2;
    this.w3 = w3;
  }

  static of({ ip, port }: Endpoint): SocketAddress {
    const bytes = ipBytes(ip);
    const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
    const word = (index: number): number => view.getInt32(index * 4);
    if (bytes.length === 4) return new SocketAddress(4, port, word(0));
    return new SocketAddress(6, port, word(0), word(1), word(2), word(3));
  }

  get ip(): Ip {
    this.#ip ??= this.#format();
    return this.#ip;
  }

  hasSameIp(other: SocketAddress): boolean {
    return (
      this === other ||
      (this.w0 === other.w0 &&
        this.w1 === other.w1 &&
        this.w2 === other.w2 &&
        this.w3 === other.w3 &&
        this.family === other.family)
    );
  }

  equals(other: SocketAddress): boolean {
    return this === other || (this.port === other.port && this.hasSameIp(other));
  }

  #format(): Ip {
    const view = new DataView(new ArrayBuffer(this.family === 4 ? 4 : 16));
    view.setInt32(0, this.w0);
    if (this.family === 6) {
      view.setInt32(4, this.w1);
      view.setInt32(8, this.w2);
      view.setInt32(12, this.w3);
    }
    return ipFromBytes(new Uint8Array(view.buffer));
  }
}

/** The underlay path to a neighbour: a remote endpoint and an optional source address. */
export interface UnderlayPath {
  readonly remote: SocketAddress;
  /** The source address, in the same family as `remote`, or null to let the kernel choose. */
  readonly source: SocketAddress | null;
}

/** Creates an underlay path from the local address `from` to a remote endpoint. */
export function createUnderlayPath(remote: Endpoint, from: Ip): UnderlayPath {
  return { remote: SocketAddress.of(remote), source: SocketAddress.of({ ip: from, port: 0 }) };
}
