/**
 * Checks the senders of packets to this host's published ports (features/publications). Only a
 * port's server may send from a public address. The server may send from no other address, because
 * a service could trust a private one.
 */
import { type Cidr, getCidrBounds, type Ip, ipBytes, isIpv6 } from '../lib/core/ip.js';
import type { PeerName } from '../lib/core/peer-name.js';
import { readU16, readU32 } from './packet/datagram-layout.js';
import { ETHERTYPE_IPV4, ETHERTYPE_IPV6, type FrameBytes } from './packet/frame.js';

export interface PublishedPortTable {
  /** This host's addresses on the overlay, in both families. */
  readonly addresses: readonly Ip[];
  /** The IPv4 networks that are not public. */
  readonly nonClients: readonly Cidr[];
  readonly ports: readonly {
    /** The IP protocol number. */
    readonly protocol: number;
    readonly first: number;
    readonly last: number;
    readonly server: PeerName;
  }[];
}

/** The IPv6 extension headers, behind which a port could hide. Source: RFC 8200 4. */
const EXTENSION_HEADERS = [0, 43, 44, 51, 60];
const IPV4_FRAGMENT_OFFSET_MASK = 0x1fff;

export class PublishedPortGuard {
  readonly #addresses: readonly Uint8Array[];
  /** The first and last address of each network that is not public. */
  readonly #nonClients: readonly (readonly [number, number])[];
  readonly #ports: PublishedPortTable['ports'];

  constructor({ addresses, nonClients, ports }: PublishedPortTable) {
    this.#addresses = addresses.map(ipBytes);
    this.#nonClients = nonClients
      .filter(({ address }) => !isIpv6(address))
      .map((network) => getCidrBounds(network).map(Number) as [number, number]);
    this.#ports = ports;
  }

  /**
   * Returns whether a peer may send a frame.
   * @param peer A negative name stands for an unproven sender, which may use no published port.
   * @param at The offset of the network header, which follows its EtherType.
   */
  allows(peer: PeerName, { buffer, offset, bytes }: FrameBytes, at: number): boolean {
    const type = readU16(buffer, at - 2);
    const isV6 = type === ETHERTYPE_IPV6;
    if (!(isV6 || type === ETHERTYPE_IPV4) || at + (isV6 ? 40 : 20) > offset + bytes) return true;
    if (!this.#isOwnAddress(buffer, at + (isV6 ? 24 : 16), isV6 ? 16 : 4)) return true;
    const protocol = buffer[at + (isV6 ? 6 : 9)] as number;
    if (isV6 && EXTENSION_HEADERS.includes(protocol))
      return peer >= 0 && !this.#ports.some(({ server }) => server === peer);
    // Only the first fragment has the port, and the kernel delivers nothing without it.
    if (!isV6 && (readU16(buffer, at + 6) & IPV4_FRAGMENT_OFFSET_MASK) !== 0) return true;
    const portAt = at + (isV6 ? 40 : 4 * ((buffer[at] as number) & 0xf)) + 2;
    if (portAt + 2 > offset + bytes) return true;
    const port = readU16(buffer, portAt);
    for (const entry of this.#ports) {
      if (entry.protocol !== protocol || port < entry.first || port > entry.last) continue;
      const isFromClient = !isV6 && this.#isPublic(readU32(buffer, at + 12));
      return peer >= 0 && isFromClient === (peer === entry.server);
    }
    return true;
  }

  #isOwnAddress(buffer: Uint8Array, at: number, length: number): boolean {
    for (const address of this.#addresses) {
      let i = address.length === length ? length : -1;
      while (i > 0 && address[i - 1] === buffer[at + i - 1]) i--;
      if (i === 0) return true;
    }
    return false;
  }

  #isPublic(address: number): boolean {
    for (const range of this.#nonClients)
      if (address >= range[0] && address <= range[1]) return false;
    return true;
  }
}
