/**
 * Parses, formats and compares IPv4 and IPv6 addresses, networks and endpoints. An address is
 * represented by its canonical string, so it can be compared with `===`, used as a map key, and
 * sent as JSON or between threads. Source: RFC 5952, RFC 4291.
 */
import { DecodeError } from './errors.ts';
import { truncateForErrorMessage } from './untrusted-text.ts';

declare const ipBrand: unique symbol;
/**
 * A canonical IP address without a zone, such as `192.0.2.1` or `2001:db8::7`. IPv4-mapped
 * addresses are represented as IPv4.
 */
export type Ip = string & { readonly [ipBrand]: true };

/**
 * An IP address with a prefix length, such as `10.2.1.5/24` or `fd00::5/64`. The address may be a
 * host address within the network; its host bits are not cleared.
 */
export interface Cidr {
  readonly address: Ip;
  readonly prefixLength: number;
}

export interface Endpoint {
  readonly ip: Ip;
  /** The port number, from 1 to 65535. */
  readonly port: number;
}

export type Family = 4 | 6;
export const FAMILIES: readonly Family[] = [4, 6];

const IPV4_BYTES = 4;
/**
 * Matches an IPv4 address. Leading zeros are rejected because some programs parse them as octal.
 */
const IPV4 = /^(?:(?:25[0-5]|2[0-4]\d|1\d\d|[1-9]?\d)(?:\.(?!$)|$)){4}$/;
const IPV6_GROUPS = 8;

export const isIpv6 = (ip: Ip): boolean => ip.includes(':');
export const ipFamily = (ip: Ip): Family => (isIpv6(ip) ? 6 : 4);
/** Returns the address length in bits: 32 for IPv4 or 128 for IPv6. */
export const getAddressBitLength = (ip: Ip): number => (isIpv6(ip) ? 128 : 32);

/**
 * Parses an IP address.
 * @throws {DecodeError} `ip-invalid` if the string is not a valid address.
 */
export function parseIp(text: string): Ip {
  const ip = parseIpOrNull(text);
  if (ip === null)
    throw new DecodeError('ip-invalid', `invalid IP address "${truncateForErrorMessage(text)}"`);
  return ip;
}

/** Parses an IP address, or returns null if the string is invalid. */
export function parseIpOrNull(text: string): Ip | null {
  // Fast path: a valid IPv4 string is already canonical. Large networks parse thousands of these
  // per second.
  if (IPV4.test(text)) return text as Ip;
  const bytes = text.includes(':') ? ipv6Bytes(text) : null;
  return bytes === null ? null : ipFromBytes(bytes);
}

/** Converts 4 or 16 bytes in network byte order to an IP address. */
export function ipFromBytes(bytes: Uint8Array): Ip {
  if (bytes.length === IPV4_BYTES) return bytes.join('.') as Ip;
  const groups = Array.from(
    { length: IPV6_GROUPS },
    (_, index) => ((bytes[index * 2] ?? 0) << 8) | (bytes[index * 2 + 1] ?? 0),
  );
  // Convert an IPv4-mapped address (::ffff:0:0/96) to IPv4.
  if (groups[5] === 0xffff && groups.slice(0, 5).every((group) => group === 0)) {
    return bytes.subarray(12, 16).join('.') as Ip;
  }
  return canonicalizeIpv6(groups.map((group) => group.toString(16)).join(':')) as Ip;
}

/** Returns the address as a new array of 4 or 16 bytes in network byte order. */
export function ipBytes(ip: Ip): Uint8Array {
  return isIpv6(ip) ? expandIpv6(ip) : (ipv4Bytes(ip) as Uint8Array);
}

/**
 * Parses an address in CIDR notation.
 * @throws {DecodeError} `cidr-invalid` if the string is malformed.
 */
export function parseCidr(text: string): Cidr {
  const [host = '', length = '', more] = text.split('/');
  const address = parseIpOrNull(host);
  const prefixLength = /^\d{1,3}$/.test(length) ? Number(length) : Infinity;
  if (address === null || more !== undefined || prefixLength > getAddressBitLength(address)) {
    throw new DecodeError('cidr-invalid', `invalid CIDR address: ${truncateForErrorMessage(text)}`);
  }
  return { address, prefixLength };
}

export function formatCidr(cidr: Cidr): string {
  return `${cidr.address}/${cidr.prefixLength}`;
}

/** Returns the address part of text such as `10.32.0.1/12`, without validating it. */
export const stripPrefixLength = (cidr: string): string => cidr.replace(/\/.*/, '');

/** Returns the /32 or /128 network that contains only this address. */
export const toHostCidr = (address: Ip): Cidr => ({
  address,
  prefixLength: getAddressBitLength(address),
});

/** Returns the network of a CIDR by clearing its host bits. */
export function networkOf({ address, prefixLength }: Cidr): Cidr {
  const bytes = ipBytes(address);
  for (const index of bytes.keys()) bytes[index] = (bytes[index] ?? 0) & mask(prefixLength, index);
  return { address: ipFromBytes(bytes), prefixLength };
}

/**
 * Returns whether a network contains an address. The result is false if their address families
 * differ.
 */
export function cidrContains(network: Cidr, address: Ip): boolean {
  if (isIpv6(network.address) !== isIpv6(address)) return false;
  const a = ipBytes(network.address);
  const b = ipBytes(address);
  return a.every((byte, index) => {
    return ((byte ^ (b[index] ?? 0)) & mask(network.prefixLength, index)) === 0;
  });
}

export const anyCidrContains = (networks: readonly Cidr[], address: Ip): boolean =>
  networks.some((network) => cidrContains(network, address));

export const selectFamily = (family: Family, networks: readonly Cidr[]): Cidr[] =>
  networks.filter(({ address }) => ipFamily(address) === family);

/** Returns whether every address of `inner` is in `outer`. */
export const cidrCovers = (outer: Cidr, inner: Cidr): boolean =>
  outer.prefixLength <= inner.prefixLength && cidrContains(outer, inner.address);

/** Returns whether two networks have any address in common. */
export function cidrsOverlap(a: Cidr, b: Cidr): boolean {
  const [wide, narrow] = a.prefixLength <= b.prefixLength ? [a, b] : [b, a];
  return cidrContains(wide, narrow.address);
}

/**
 * Returns the first and last address of a network as integers. Values from different address
 * families are not comparable.
 */
export function getCidrBounds(network: Cidr): readonly [first: bigint, last: bigint] {
  const { address, prefixLength } = networkOf(network);
  const first = ipBytes(address).reduce((sum, byte) => (sum << 8n) | BigInt(byte), 0n);
  return [first, first + (1n << BigInt(getAddressBitLength(address) - prefixLength)) - 1n];
}

/** Returns whether an address is link-local (169.254.0.0/16 or fe80::/10). */
export function isLinkLocal({ address }: Pick<Cidr, 'address'>): boolean {
  return isIpv6(address) ? /^fe[89ab][0-9a-f]:/.test(address) : address.startsWith('169.254.');
}

export const isLoopbackIp = (address: string): boolean =>
  address.startsWith('127.') || address === '::1';

const PRIVATE = ['10.0.0.0/8', '172.16.0.0/12', '192.168.0.0/16', '100.64.0.0/10', 'fc00::/7'];
let privateNetworks: readonly Cidr[] | null = null;

/**
 * Returns whether an address is in a private, carrier-grade NAT or unique local range. Source: RFC
 * 6890.
 */
export function isPrivateAddress(ip: Ip): boolean {
  privateNetworks ??= PRIVATE.map(parseCidr);
  return anyCidrContains(privateNetworks, ip);
}

/** Formats an endpoint as `192.0.2.1:6783` or `[2001:db8::7]:6783`. */
export function formatEndpoint({ ip, port }: Endpoint): string {
  return joinHostPort(ip, port);
}

/** Parses an IP address and a non-zero port. Returns null if the string is invalid. */
export function parseEndpoint(text: string): Endpoint | null {
  const match = /^(?:\[([^[\]]*:[^[\]]*)\]|([^:]+)):(\d{1,5})$/.exec(text);
  const ip = parseIpOrNull(match?.[1] ?? match?.[2] ?? '');
  const port = Number(match?.[3] ?? 0);
  return ip === null || port < 1 || port > 65535 ? null : { ip, port };
}

/**
 * Returns the IP address of an endpoint such as `192.0.2.1:6783`, or null if the endpoint is
 * invalid.
 */
export const parseEndpointIp = (endpoint: string): Ip | null => parseEndpoint(endpoint)?.ip ?? null;

/** Returns the byte of the netmask at the given index. */
function mask(prefixLength: number, index: number): number {
  const bits = Math.min(8, Math.max(0, prefixLength - index * 8));
  return (0xff00 >> bits) & 0xff;
}

function ipv4Bytes(text: string): Uint8Array | null {
  if (!IPV4.test(text)) return null;
  // This loop is several times faster than splitting the string.
  const bytes = new Uint8Array(IPV4_BYTES);
  for (let at = 0, index = 0; at < text.length; at++) {
    if (text[at] === '.') index++;
    else bytes[index] = 10 * (bytes[index] as number) + Number(text[at]);
  }
  return bytes;
}

/**
 * Parses an IPv6 address: eight groups, or fewer with one `::`. The last two groups may be written
 * as an IPv4 address.
 */
export function ipv6Bytes(text: string): Uint8Array | null {
  if (!/^[\da-f:.]+$/i.test(text) || !URL.canParse(`http://[${text}]`)) return null;
  return expandIpv6(canonicalizeIpv6(text));
}

/** Returns the 16 bytes of an IPv6 address in canonical form. */
function expandIpv6(text: string): Uint8Array {
  const groups = text.split(':');
  const bytes = new Uint8Array(2 * IPV6_GROUPS);
  let isTail = false;
  for (let index = 0; index < groups.length; index++) {
    isTail ||= groups[index] === '';
    const value = Number.parseInt(groups[index] as string, 16);
    // The groups after `::` are counted from the end. An empty group and a zero change nothing.
    if (!value) continue;
    const at = 2 * (isTail ? IPV6_GROUPS - groups.length + index : index);
    bytes[at] = value >> 8;
    bytes[at + 1] = value;
  }
  return bytes;
}

/**
 * Rewrites a valid IPv6 address in lower-case hexadecimal groups, with `::` in place of the first
 * longest run of two or more zero groups. Source: URL Standard, "IPv6 serializer".
 */
const canonicalizeIpv6 = (text: string): string =>
  new URL(`http://[${text}]`).hostname.slice(1, -1);

export const IP_PROTOCOLS = { tcp: 6, udp: 17 } as const;

/** Mask for the IPv4 More Fragments flag and the fragment offset. */
export const IPV4_FRAGMENT_MASK = 0x3fff;
/** The IPv6 extension headers with a common layout: hop-by-hop, routing and destination options. */
export const IPV6_OPTION_HEADERS: readonly number[] = [0, 43, 60];
/**
 * The IP protocols whose payload the firewall reads, and whose checksums are never offloaded: ICMP,
 * IGMP, IPv6 fragments, AH and ICMPv6.
 */
export const PROTOCOLS_WITHOUT_OFFLOADS: readonly number[] = [1, 2, 44, 51, 58];

/** Formats HOST:PORT, with an IPv6 address in brackets. */
export function joinHostPort(host: string, port: number): string {
  return host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`;
}

/** Formats a port as `80`, or a range as `8000-8010`. */
export const formatPortRange = ({ first, last }: { first: number; last: number }): string =>
  first === last ? `${first}` : `${first}-${last}`;
