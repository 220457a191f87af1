/**
 * NAT traversal candidates: the endpoints at which a host may be directly reachable. Two hosts swap
 * their candidates during the pair key exchange (pair-key-exchange.ts):
 *
 *   count u8, then for each: flags u8 (1: observed, 2: IPv6) ‖ address 4 or 16 ‖ port u16be
 */
import type { ByteReader } from '../../core/bytes.js';
import { ByteWriter } from '../../core/bytes.js';
import { DecodeError } from '../../core/errors.js';
import {
  cidrContains,
  type Endpoint,
  formatEndpoint,
  type Ip,
  ipBytes,
  ipFromBytes,
  isIpv6,
  isLinkLocal,
  isPrivate,
  parseCidr,
} from '../../core/ip.js';

export interface NatCandidate extends Endpoint {
  /** Whether this is a reflexive address that a neighbour observed, rather than a local address. */
  readonly isObserved: boolean;
}

const MAX_CANDIDATES = 8;
/**
 * Maximum number of ports per address. A NAT may use several, but allowing more would let a peer
 * direct our probes at a third party.
 */
const MAX_PORTS = 2;
const SEEN = 1;
const IPV6 = 2;

/** Unspecified, loopback, multicast and reserved ranges, which never identify a remote host. */
const NON_UNICAST_RANGES = ['0.0.0.0/8', '127.0.0.0/8', '224.0.0.0/3', '::/127', 'ff00::/8'].map(
  parseCidr,
);

/** This host's local and observed address on one connection to a neighbour. */
export interface AddressObservation {
  /** The local address of the connection. */
  readonly local: Ip;
  /** The source address that the neighbour observes, or null if it has not reported one. */
  readonly seen: Endpoint | null;
}

/**
 * Returns this host's candidates, observed addresses first.
 * @param port The router's port, which NATs usually preserve when they can.
 */
export function localCandidates(
  port: number,
  observations: Iterable<AddressObservation>,
): readonly NatCandidate[] {
  const found = new Map<string, NatCandidate>();
  const add = (endpoint: Endpoint, isSeen: boolean): void => {
    const text = formatEndpoint(endpoint);
    const ports = [...found.values()].filter(({ ip }) => ip === endpoint.ip).length;
    // A NAT may use a different port for each neighbour, but the peer tries at most MAX_PORTS of
    // them.
    if (found.has(text) || ports >= MAX_PORTS || found.size >= MAX_CANDIDATES) return;
    found.set(text, { ...endpoint, isObserved: isSeen });
  };
  const all = [...observations];
  for (const { seen } of all) if (seen !== null) add(seen, true);
  for (const { local } of all) add({ ip: local, port }, false);
  return [...found.values()];
}

export function writeCandidates(candidates: readonly NatCandidate[]): Uint8Array {
  const writer = new ByteWriter().u8(candidates.length);
  for (const { ip, port, isObserved: isSeen } of candidates) {
    writer.u8((isSeen ? SEEN : 0) | (isIpv6(ip) ? IPV6 : 0)).bytes(ipBytes(ip));
    writer.u16be(port);
  }
  return writer.finish();
}

/**
 * Decodes a list of candidates.
 * @throws {DecodeError} If the list is truncated or too long.
 */
export function readCandidates(reader: ByteReader): readonly NatCandidate[] {
  const count = reader.u8();
  if (count > MAX_CANDIDATES) throw new DecodeError('pair-candidates', `${count} endpoints`);
  return Array.from({ length: count }, () => {
    const flags = reader.u8();
    const ip = ipFromBytes(reader.bytes((flags & IPV6) === 0 ? 4 : 16));
    return { ip, port: reader.u16be(), isObserved: (flags & SEEN) !== 0 };
  });
}

/**
 * Returns the peer's candidates that are worth probing. Private addresses are skipped unless both
 * hosts share a public address, because they would reach unrelated hosts.
 * @param isOwn Whether an address belongs to the overlay.
 */
export function usableCandidates(
  theirs: readonly NatCandidate[],
  ours: readonly NatCandidate[],
  isOwn: (ip: Ip) => boolean,
): readonly Endpoint[] {
  const observedEndpoint = new Set(
    ours.filter(({ isObserved: isSeen }) => isSeen).map(({ ip }) => ip),
  );
  const isBehindSameNat = theirs.some(
    ({ isObserved: isSeen, ip }) => isSeen && observedEndpoint.has(ip),
  );
  const ports = new Map<Ip, number>();
  return theirs.filter((candidate) => {
    const { ip, isObserved: isSeen } = candidate;
    const count = ports.get(ip) ?? 0;
    ports.set(ip, count + 1);
    const isReachable = isSeen || isBehindSameNat || !isPrivate(ip);
    return isReachable && isValidRemote(candidate, isOwn) && count < MAX_PORTS;
  });
}

/**
 * Returns a neighbour's usable endpoints other than the connection's remote address. Private
 * addresses are only included if the remote address is private too.
 */
export const alternativeEndpoints = (
  remote: Ip,
  theirs: readonly Endpoint[],
  isOwn: (ip: Ip) => boolean,
): readonly Endpoint[] =>
  theirs.filter((endpoint) => {
    const { ip } = endpoint;
    return ip !== remote && (isPrivate(remote) || !isPrivate(ip)) && isValidRemote(endpoint, isOwn);
  });

/**
 * Returns a neighbour's public IPv4 address for advertising to other peers, or null if it has none.
 */
export const publicIpv4 = (theirs: readonly Endpoint[]): Ip | null =>
  theirs.find(({ ip }) => !isIpv6(ip) && !isPrivate(ip) && !isLinkLocal({ address: ip }))?.ip ??
  null;

function isValidRemote({ ip, port }: Endpoint, isOwn: (ip: Ip) => boolean): boolean {
  const isNonUnicast = NON_UNICAST_RANGES.some((network) => cidrContains(network, ip));
  return port > 0 && !isNonUnicast && !isLinkLocal({ address: ip }) && !isOwn(ip);
}

/**
 * Returns true if neighbours observe different ports on one address, which indicates a symmetric
 * NAT.
 */
export function isSymmetricNat(candidates: readonly NatCandidate[]): boolean {
  const seen = candidates.filter(({ isObserved: isSeen }) => isSeen);
  return seen.some((a) => seen.some((b) => a.ip === b.ip && a.port !== b.port));
}
