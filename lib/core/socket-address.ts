/**
 * A numeric IP address and port for per-datagram code. It can be compared and converted to and from
 * the kernel's sockaddr without creating strings. The string form is computed on demand.
 */
import { type Endpoint, type Family, type Ip, ipBytes, ipFromBytes } from './ip.ts';

export class SocketAddress implements Endpoint {
  readonly family: Family;
  readonly port: number;
  /** The address as signed 32-bit words in network order. IPv4 uses only the first word. */
  readonly word0: number;
  readonly word1: number;
  readonly word2: number;
  readonly word3: number;
  #ip: Ip | null = null;

  constructor(family: Family, port: number, w0: number, w1 = 0, w2 = 0, w3 = 0) {
    this.family = family;
    this.port = port;
    this.word0 = w0;
    this.word1 = w1;
    this.word2 = w2;
    this.word3 = w3;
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
      (this.word0 === other.word0 &&
        this.word1 === other.word1 &&
        this.word2 === other.word2 &&
        this.word3 === other.word3 &&
        this.family === other.family)
    );
  }

  equals(other: SocketAddress): boolean {
    return this === other || (this.port === other.port && this.hasSameIp(other));
  }

  #format(): Ip {
    const view = new DataView(new ArrayBuffer(this.family === 4 ? 4 : 16));
    view.setInt32(0, this.word0);
    if (this.family === 6) {
      view.setInt32(4, this.word1);
      view.setInt32(8, this.word2);
      view.setInt32(12, this.word3);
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
