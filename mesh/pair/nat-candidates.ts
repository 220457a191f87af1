/**
 * NAT traversal candidates are the IP addresses and ports at which a host may be directly
 * reachable. Two hosts exchange their candidates during the end-to-end key exchange
 * (pair-key-exchange.ts).
 *
 * A list of candidates is encoded as a one-byte count, followed by these fields for each candidate:
 *
 *   flags    1 byte (1: observed by a neighbour, 2: IPv6)
 *   address  4 or 16 bytes
 *   port     2 bytes, big-endian
 */
import { type ByteReader, ByteWriter } from '../../lib/core/bytes.ts';
import { DecodeError } from '../../lib/core/errors.ts';
import {
  cidrContains,
  type Endpoint,
  formatEndpoint,
  ipBytes,
  ipFromBytes,
  isIpv6,
  parseCidr,
} from '../../lib/core/ip.ts';

export interface NatCandidate extends Endpoint {
  /**
   * Whether a neighbour saw this as the source address of the host's datagrams (a reflexive
   * address). If false, it is the address of a local interface.
   */
  readonly isObserved: boolean;
}

const MAX_CANDIDATES = 8;
/**
 * Maximum number of candidate ports per IP address. A NAT may use more ports, but a higher limit
 * would let a peer aim a flood of probes at a third party.
 */
export const MAX_PORTS = 2;
const OBSERVED = 1;
const IPV6 = 2;

/**
 * Returns the endpoints that this host offers for hole punching.
 * @param mappings The sources of this host's datagrams, as its neighbours see them.
 * @param published This host's endpoint list, whose ports say nothing about its NAT's mappings.
 */
export function listLocalNatCandidates(
  mappings: readonly Endpoint[],
  published: readonly Endpoint[],
): readonly NatCandidate[] {
  const found = new Map<string, NatCandidate>();
  const add = (endpoint: Endpoint, isObserved: boolean): void => {
    const text = formatEndpoint(endpoint);
    const ports = [...found.values()].filter(({ ip }) => ip === endpoint.ip).length;
    // Limit the number of ports for each IP address. A NAT may assign a different port for each
    // neighbour, but the remote peer probes only MAX_PORTS of them.
    if (found.has(text) || ports >= MAX_PORTS || found.size >= MAX_CANDIDATES) return;
    found.set(text, { ...endpoint, isObserved });
  };
  for (const endpoint of mappings) add(endpoint, true);
  for (const endpoint of published) add(endpoint, false);
  return [...found.values()];
}

export function encodeNatCandidates(candidates: readonly NatCandidate[]): Uint8Array {
  const writer = new ByteWriter().u8(candidates.length);
  for (const { ip, port, isObserved } of candidates) {
    writer.u8((isObserved ? OBSERVED : 0) | (isIpv6(ip) ? IPV6 : 0)).bytes(ipBytes(ip));
    writer.u16be(port);
  }
  return writer.finish();
}

/**
 * Decodes a list of candidates.
 * @throws {DecodeError} If the list is truncated or too long.
 */
export function readNatCandidates(reader: ByteReader): readonly NatCandidate[] {
  const count = reader.u8();
  if (count > MAX_CANDIDATES)
    throw new DecodeError('pair-candidates', `too many NAT traversal candidates (${count})`);
  return Array.from({ length: count }, () => {
    const flags = reader.u8();
    const ip = ipFromBytes(reader.bytes((flags & IPV6) === 0 ? 4 : 16));
    return { ip, port: reader.u16be(), isObserved: (flags & OBSERVED) !== 0 };
  });
}

/**
 * Returns true if different neighbours see this host at the same IP address but with different
 * source ports. That indicates a symmetric NAT.
 */
export function isSymmetricNat(candidates: readonly NatCandidate[]): boolean {
  const seen = candidates.filter(({ isObserved }) => isObserved);
  return seen.some((a) => seen.some((b) => a.ip === b.ip && a.port !== b.port));
}

/** The addresses that carriers assign behind their NATs. Source: RFC 6598, RFC 7335. */
const CARRIER_RANGES = ['100.64.0.0/10', '192.0.0.0/29'].map(parseCidr);

/** Returns whether a host has a carrier-grade NAT's address. A home router in between hides it. */
export const isCarrierNat = (candidates: readonly NatCandidate[]): boolean =>
  candidates.some(({ ip }) => CARRIER_RANGES.some((range) => cidrContains(range, ip)));
