/**
 * Represents IPv4 addresses as integers, for IPAM arithmetic and packet header parsing. All other
 * code uses the string representation in ip.ts.
 */
import { DecodeError } from './errors.ts';
import {
  formatCidr as formatAnyCidr,
  type Ip,
  ipBytes,
  isIpv6,
  parseCidr as parseAnyCidr,
  parseIp,
  type Cidr as TextCidr,
} from './ip.ts';

import { truncateForErrorMessage } from './untrusted-text.ts';

declare const ipv4Brand: unique symbol;
/** An IPv4 address as an unsigned 32-bit integer, with the first octet most significant. */
export type Ipv4 = number & { readonly [ipv4Brand]: true };

/**
 * A numeric IPv4 address with a prefix length. The address may be a host address within the
 * network; its host bits are not cleared.
 */
export interface NumericIpv4Cidr {
  readonly address: Ipv4;
  readonly prefixLength: number;
}

/**
 * Converts an IPv4 address to an integer.
 * @throws {DecodeError} `ip-invalid` for an IPv6 address.
 */
export function toIpv4(ip: Ip): Ipv4 {
  if (isIpv6(ip)) throw new DecodeError('ip-invalid', `${ip} is not an IPv4 address`);
  return ipBytes(ip).reduce((value, octet) => value * 256 + octet, 0) as Ipv4;
}

export function formatIpv4(address: Ipv4): Ip {
  return `${address >>> 24}.${(address >>> 16) & 255}.${(address >>> 8) & 255}.${address & 255}` as Ip;
}

/**
 * Parses an IPv4 address as an integer.
 * @throws {DecodeError} `ip-invalid` if the string is not a valid IPv4 address.
 */
export function parseIpv4(text: string): Ipv4 {
  if (!text.includes(':')) return toIpv4(parseIp(text));
  throw new DecodeError('ip-invalid', `invalid IPv4 address "${truncateForErrorMessage(text)}"`);
}

/**
 * Converts an IPv4 CIDR to its integer form.
 * @throws {DecodeError} `ip-invalid` for an IPv6 network.
 */
export const toIpv4Cidr = ({ address, prefixLength }: TextCidr): NumericIpv4Cidr => ({
  address: toIpv4(address),
  prefixLength,
});

export const fromNumericIpv4Cidr = ({ address, prefixLength }: NumericIpv4Cidr): TextCidr => ({
  address: formatIpv4(address),
  prefixLength,
});

/**
 * Parses an IPv4 address in CIDR notation.
 * @throws {DecodeError} `cidr-invalid` if the string is malformed or is an IPv6 network.
 */
export function parseIpv4Cidr(text: string): NumericIpv4Cidr {
  if (!text.includes(':')) return toIpv4Cidr(parseAnyCidr(text));
  throw new DecodeError('cidr-invalid', `${truncateForErrorMessage(text)} is not an IPv4 network`);
}
export const formatIpv4Cidr = (cidr: NumericIpv4Cidr): string =>
  formatAnyCidr(fromNumericIpv4Cidr(cidr));
