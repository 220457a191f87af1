/** Parses, validates and compares the CIDR addresses that users assign to workloads and hosts. */
import { RequestError } from './errors.ts';
import {
  type Cidr,
  cidrContains,
  cidrCovers,
  cidrsOverlap,
  formatCidr,
  type Ip,
  isIpv6,
  networkOf,
  parseCidr,
  parseIpOrNull,
  toHostCidr,
} from './ip.ts';
import { toIpv4 } from './numeric-ipv4.ts';

export const MULTICAST_NETWORK = '224.0.0.0/4';

const RESERVED: readonly (readonly [Cidr, string])[] = [
  [parseCidr('0.0.0.0/8'), 'a reserved address ("this network", RFC 1122)'],
  [parseCidr('127.0.0.0/8'), 'a loopback address'],
  [parseCidr(MULTICAST_NETWORK), 'a multicast address'],
  [parseCidr('240.0.0.0/4'), 'a reserved address'],
  [parseCidr('::/128'), 'the unspecified address'],
  [parseCidr('::1/128'), 'a loopback address'],
  [parseCidr('ff00::/8'), 'a multicast address'],
];
/** Multicast and reserved ranges, which never contain a host's unicast address. */
const NON_UNICAST_RANGES = [MULTICAST_NETWORK, '240.0.0.0/4', 'ff00::/8'].map(parseCidr);

/** Returns whether a network can contain unicast source addresses. */
export const isUnicastNetwork = (network: Cidr): boolean =>
  !NON_UNICAST_RANGES.some((range) => cidrCovers(range, network));

/**
 * Parses a unicast IP address. Returns null if the string is invalid, or is a multicast or reserved
 * address.
 */
export function parseUnicastIpOrNull(text: string): Ip | null {
  const ip = parseIpOrNull(text);
  return ip !== null && isUnicastNetwork(toHostCidr(ip)) ? ip : null;
}

/**
 * Checks whether a network overlaps a reserved range, such as loopback or multicast. Returns null
 * if it does not, or otherwise a message that names the reserved range.
 */
export function describeReservedRangeOverlap(network: Cidr): string | null {
  const [part, what] = RESERVED.find(([reserved]) => cidrsOverlap(reserved, network)) ?? [];
  return part === undefined
    ? null
    : `the network overlaps ${formatCidr(part)} and therefore contains ${what}`;
}

/**
 * Parses an IPv4 or IPv6 interface address in CIDR notation.
 * @throws {RequestError} `cidr-invalid` if the string is malformed, or `address-unusable` for a
 *   loopback, multicast or broadcast address.
 */
export function parseInterfaceCidr(text: string): Cidr {
  let cidr: Cidr;
  try {
    cidr = parseCidr(text);
  } catch (error) {
    throw new RequestError('cidr-invalid', (error as Error).message);
  }
  assertAssignableAddress(cidr);
  return cidr;
}

/**
 * Checks that an address can be assigned to an interface. The lowest address of a subnet is
 * allowed, as it is by Linux and Weave Net 2.
 * @throws {RequestError} `address-unusable` for a reserved or broadcast address.
 */
export function assertAssignableAddress(cidr: Cidr): void {
  const reserved = RESERVED.find(([network]) => cidrContains(network, cidr.address));
  if (reserved !== undefined) throw unusable(cidr, reserved[1]);
  if (cidr.prefixLength === 0)
    throw new RequestError(
      'address-unusable',
      `${formatCidr(cidr)} cannot be assigned to an interface because its prefix length is 0`,
    );
  if (!isIpv6(cidr.address) && cidr.prefixLength < 31) {
    const hostBits = 2 ** (32 - cidr.prefixLength);
    const host = toIpv4(cidr.address) % hostBits;
    if (host === hostBits - 1) throw unusable(cidr, "the network's broadcast address");
  }
}

function unusable(cidr: Cidr, what: string): RequestError {
  return new RequestError('address-unusable', `${formatCidr(cidr)} is ${what}`);
}

/**
 * Returns the distinct networks of the given addresses as strings, in order of first appearance.
 */
export function formatUniqueSubnets(cidrs: readonly Cidr[]): string[] {
  return [...new Set(cidrs.map((cidr) => formatCidr(networkOf(cidr))))];
}

/** Returns whether the list contains the address, ignoring the prefix length. */
export function cidrListIncludesAddress(list: readonly Cidr[], cidr: Cidr): boolean {
  return list.some((other) => other.address === cidr.address);
}

/** Returns whether the list contains the address with the same prefix length. */
export function cidrListIncludesCidr(list: readonly Cidr[], cidr: Cidr): boolean {
  return list.some(
    (other) => other.address === cidr.address && other.prefixLength === cidr.prefixLength,
  );
}
