/**
 * Where another host may reach this one directly, as the two tell each other with their keys
 * (pair-key-exchange.ts):
 *
 *   count u8, then for each: flags u8 (1: seen, 2: IPv6) ‖ address 4 or 16 ‖ port u16be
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

export interface Candidate extends Endpoint {
  /** A neighbour gets our datagrams from there; else it is an address of the host itself. */
  readonly isSeen: boolean;
}

const MAX_CANDIDATES = 8;
/** A translating router may use several ports. More would let a host aim at somebody else. */
const MAX_PORTS = 2;
const SEEN = 1;
const IPV6 = 2;

/** Nobody is there, or everybody. */
const NOBODY = ['0.0.0.0/8', '127.0.0.0/8', '224.0.0.0/3', '::/127', 'ff00::/8'].map(parseCidr);

/** What a connection to a neighbour shows of our own addresses. */
export interface Sighting {
  /** Our end of it. */
  readonly local: Ip;
  /** Where the neighbour gets our datagrams from; null: it hasn't told. */
  readonly seen: Endpoint | null;
}

/** @param port of our router; translating routers keep it where they can */
export function ownCandidates(port: number, sightings: Iterable<Sighting>): readonly Candidate[] {
  const found = new Map<string, Candidate>();
  const add = (endpoint: Endpoint, isSeen: boolean): void => {
    const text = formatEndpoint(endpoint);
    const ports = [...found.values()].filter(({ ip }) => ip === endpoint.ip).length;
    // The other end tries no more, and a router may use a port for each neighbour.
    if (found.has(text) || ports >= MAX_PORTS || found.size >= MAX_CANDIDATES) return;
    found.set(text, { ...endpoint, isSeen });
  };
  const all = [...sightings];
  for (const { seen } of all) if (seen !== null) add(seen, true);
  for (const { local } of all) add({ ip: local, port }, false);
  return [...found.values()];
}

export function writeCandidates(candidates: readonly Candidate[]): Uint8Array {
  const writer = new ByteWriter().u8(candidates.length);
  for (const { ip, port, isSeen } of candidates) {
    writer.u8((isSeen ? SEEN : 0) | (isIpv6(ip) ? IPV6 : 0)).bytes(ipBytes(ip));
    writer.u16be(port);
  }
  return writer.finish();
}

/** @throws {DecodeError} `pair-candidates`, or for too few bytes */
export function readCandidates(reader: ByteReader): readonly Candidate[] {
  const count = reader.u8();
  if (count > MAX_CANDIDATES) throw new DecodeError('pair-candidates', `${count} endpoints`);
  return Array.from({ length: count }, () => {
    const flags = reader.u8();
    const ip = ipFromBytes(reader.bytes((flags & IPV6) === 0 ? 4 : 16));
    return { ip, port: reader.u16be(), isSeen: (flags & SEEN) !== 0 };
  });
}

/**
 * Those at which it is worth calling the other host. Private addresses lead to strangers, unless
 * both are behind the same public one.
 * @param isOwn an address of the overlay
 */
export function usable(
  theirs: readonly Candidate[],
  ours: readonly Candidate[],
  isOwn: (ip: Ip) => boolean,
): readonly Endpoint[] {
  const seenAs = new Set(ours.filter(({ isSeen }) => isSeen).map(({ ip }) => ip));
  const isNear = theirs.some(({ isSeen, ip }) => isSeen && seenAs.has(ip));
  const ports = new Map<Ip, number>();
  return theirs.filter((candidate) => {
    const { ip, isSeen } = candidate;
    const count = ports.get(ip) ?? 0;
    ports.set(ip, count + 1);
    const isReachable = isSeen || isNear || !isPrivate(ip);
    return isReachable && isSomebody(candidate, isOwn) && count < MAX_PORTS;
  });
}

/**
 * Where else a neighbour may be reached than at the address of its connection. Private addresses
 * are those of strangers, unless that one is private, too.
 */
export const besides = (
  remote: Ip,
  theirs: readonly Endpoint[],
  isOwn: (ip: Ip) => boolean,
): readonly Endpoint[] =>
  theirs.filter((endpoint) => {
    const { ip } = endpoint;
    return ip !== remote && (isPrivate(remote) || !isPrivate(ip)) && isSomebody(endpoint, isOwn);
  });

/** What a neighbour may tell others. @returns null: no address leads there from anywhere */
export const publicIpv4 = (theirs: readonly Endpoint[]): Ip | null =>
  theirs.find(({ ip }) => !isIpv6(ip) && !isPrivate(ip) && !isLinkLocal({ address: ip }))?.ip ??
  null;

function isSomebody({ ip, port }: Endpoint, isOwn: (ip: Ip) => boolean): boolean {
  const isNobody = NOBODY.some((network) => cidrContains(network, ip));
  return port > 0 && !isNobody && !isLinkLocal({ address: ip }) && !isOwn(ip);
}

/** Neighbours see other ports: a router in between uses a new one for each destination. */
export function changesPorts(candidates: readonly Candidate[]): boolean {
  const seen = candidates.filter(({ isSeen }) => isSeen);
  return seen.some((a) => seen.some((b) => a.ip === b.ip && a.port !== b.port));
}
