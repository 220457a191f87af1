/**
 * Checks the senders of packets to published ports (features/publications). Only a port's server may
 * send from a public address. The server may send from no other address, because a service could
 * trust a private one.
 *
 * Every host checks the ports of every target. Otherwise it could route a refused packet onwards,
 * and the target would credit that packet to it.
 */
import {
  type Cidr,
  type Family,
  getCidrBounds,
  type Ip,
  ipBytes,
  isIpv6,
  toHostCidr,
} from '../lib/core/ip.ts';
import type { PeerName } from '../lib/core/peer-name.ts';
import { readU16, readU32 } from './packet/datagram-layout.ts';
import { ETHERTYPE_IPV4, ETHERTYPE_IPV6, type FrameBytes } from './packet/frame.ts';

interface PublishedPort {
  /** The IP protocol number. */
  readonly protocol: number;
  readonly first: number;
  readonly last: number;
  readonly server: PeerName;
  /** The publication's families, except while the target cannot reply through the server. */
  readonly clientFamilies: readonly Family[];
}

export interface PublishedPortTable {
  /** The networks that are not public. */
  readonly nonClients: readonly Cidr[];
  readonly targets: readonly {
    /** The host's addresses, in both families. */
    readonly addresses: readonly Ip[];
    readonly ports: readonly PublishedPort[];
  }[];
  /**
   * The ports of this host's containers whose addresses are unknown. They are guarded at every
   * address that such a container could have.
   */
  readonly unlocated?: {
    readonly networks: readonly Cidr[];
    /** The addresses that are known to belong to others. */
    readonly except: readonly Ip[];
    readonly ports: readonly PublishedPort[];
  };
}

/** The IPv6 extension headers, behind which a port could hide. Source: RFC 8200 4. */
const EXTENSION_HEADERS = [0, 43, 44, 51, 60];
const FRAGMENT_HEADER = { type: 44, bytes: 8, offsetMask: 0xfff8 };
const IPV4_FRAGMENT_OFFSET_MASK = 0x1fff;

interface Prefix {
  readonly prefix: Uint8Array;
  readonly bits: number;
}

const toPrefix = ({ address, prefixLength }: Cidr): Prefix => ({
  prefix: ipBytes(address),
  bits: prefixLength,
});

/** Returns whether one of the prefixes contains the address of `bytes` bytes at `at`. */
function isInPrefixes(
  prefixes: readonly Prefix[],
  buffer: Uint8Array,
  at: number,
  bytes: number,
): boolean {
  for (const { prefix, bits } of prefixes) {
    if (prefix.length !== bytes) continue;
    let i = 0;
    while (i < bytes && prefix[i] === buffer[at + i]) i++;
    const difference = (prefix[i] ?? 0) ^ (buffer[at + i] ?? 0);
    if (i === bytes || 8 * i + Math.clz32(difference) - 24 >= bits) return true;
  }
  return false;
}

export class PublishedPortGuard {
  /** The targets' addresses, by their last two bytes. */
  readonly #targets = new Map<number, { address: Uint8Array; ports: readonly PublishedPort[] }[]>();
  /** The first and last address of each IPv4 network that is not public. */
  readonly #nonClients: readonly (readonly [number, number])[];
  readonly #ipv6NonClients: readonly Prefix[];
  readonly #unlocated: {
    readonly networks: readonly Prefix[];
    readonly except: readonly Prefix[];
    readonly ports: readonly PublishedPort[];
  } | null;

  constructor({ nonClients, targets, unlocated }: PublishedPortTable) {
    for (const { addresses, ports } of targets) {
      for (const address of addresses.map(ipBytes)) {
        const key = readU16(address, address.length - 2);
        this.#targets.getOrInsert(key, []).push({ address, ports });
      }
    }
    this.#nonClients = nonClients
      .filter(({ address }) => !isIpv6(address))
      .map((network) => getCidrBounds(network).map(Number) as [number, number]);
    this.#ipv6NonClients = nonClients.filter(({ address }) => isIpv6(address)).map(toPrefix);
    this.#unlocated = unlocated
      ? {
          networks: unlocated.networks.map(toPrefix),
          except: unlocated.except.map((address) => toPrefix(toHostCidr(address))),
          ports: unlocated.ports,
        }
      : null;
  }

  /**
   * Returns whether a peer may send a frame.
   * @param peer A negative name stands for an unproven sender, which may use no published port.
   * @param at The offset of the network header, which follows its EtherType.
   */
  allows(peer: PeerName, frame: FrameBytes, at: number): boolean {
    const { buffer, offset, bytes } = frame;
    const type = readU16(buffer, at - 2);
    const isV6 = type === ETHERTYPE_IPV6;
    const end = at + (isV6 ? 40 : 20);
    if (!(isV6 || type === ETHERTYPE_IPV4) || end > offset + bytes) return true;
    const unlocated = this.#unlocated;
    if (unlocated !== null && !this.#allowsPort(unlocated.ports, peer, frame, at, isV6)) {
      const size = isV6 ? 16 : 4;
      const isInside = isInPrefixes(unlocated.networks, buffer, end - size, size);
      if (isInside && !isInPrefixes(unlocated.except, buffer, end - size, size)) return false;
    }
    const targets = this.#targets.get(readU16(buffer, end - 2));
    if (targets === undefined) return true;
    // All matches count, so that a host opens nothing by announcing another's address.
    for (const { address, ports } of targets) {
      let i = address.length === (isV6 ? 16 : 4) ? address.length : -1;
      while (i > 0 && address[i - 1] === buffer[end - address.length + i - 1]) i--;
      if (i === 0 && !this.#allowsPort(ports, peer, frame, at, isV6)) return false;
    }
    return true;
  }

  #allowsPort(
    ports: readonly PublishedPort[],
    peer: PeerName,
    { buffer, offset, bytes }: FrameBytes,
    at: number,
    isV6: boolean,
  ): boolean {
    const end = offset + bytes;
    let protocol = buffer[at + (isV6 ? 6 : 9)] as number;
    let transportAt = at + (isV6 ? 40 : 4 * ((buffer[at] as number) & 0xf));
    // Only the first fragment has the port, and the kernel delivers nothing without it.
    if (!isV6 && (readU16(buffer, at + 6) & IPV4_FRAGMENT_OFFSET_MASK) !== 0) return true;
    if (isV6 && protocol === FRAGMENT_HEADER.type && transportAt + FRAGMENT_HEADER.bytes <= end) {
      if ((readU16(buffer, transportAt + 2) & FRAGMENT_HEADER.offsetMask) !== 0) return true;
      protocol = buffer[transportAt] as number;
      transportAt += FRAGMENT_HEADER.bytes;
    }
    if (isV6 && EXTENSION_HEADERS.includes(protocol)) {
      const isServer = ports.some(({ server }) => server === peer);
      return peer >= 0 && !isServer && !this.#isPublicIpv6(buffer, at + 8);
    }
    if (transportAt + 4 > end) return true;
    const port = readU16(buffer, transportAt + 2);
    for (const entry of ports) {
      if (entry.protocol !== protocol || port < entry.first || port > entry.last) continue;
      const isFromClient = isV6
        ? this.#isPublicIpv6(buffer, at + 8)
        : this.#isPublic(readU32(buffer, at + 12));
      if (peer === entry.server) return isFromClient && entry.clientFamilies.includes(isV6 ? 6 : 4);
      return peer >= 0 && !isFromClient;
    }
    return true;
  }

  #isPublic(address: number): boolean {
    for (const range of this.#nonClients)
      if (address >= range[0] && address <= range[1]) return false;
    return true;
  }

  #isPublicIpv6(buffer: Uint8Array, at: number): boolean {
    return !isInPrefixes(this.#ipv6NonClients, buffer, at, 16);
  }
}
