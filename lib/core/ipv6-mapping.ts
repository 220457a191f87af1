/**
 * Derives overlay IPv6 addresses from IPv4 addresses. A derived address is a network-wide /96
 * prefix followed by the IPv4 address, so it needs no separate allocation, storage or gossip. It is
 * unique whenever the IPv4 address is, and subnets map one to one: 10.32.0.0/12 becomes
 * PREFIX:a20:0/108.
 *
 * An interface may have both addresses or only one. The allocator always tracks the IPv4 address,
 * even for an IPv6-only interface.
 */

import { cidrListIncludesAddress, cidrListIncludesCidr } from './cidr-validation.ts';
import { sha256TruncatedTo64Bits } from './crypto/digest.ts';
import { RequestError } from './errors.ts';
import {
  type Cidr,
  cidrContains,
  formatCidr,
  type Ip,
  ipBytes,
  ipFromBytes,
  isIpv6,
  networkOf,
  parseCidr,
  toHostCidr,
} from './ip.ts';

/** Length of the IPv6 prefix that precedes the embedded IPv4 address. */
export const DERIVED_IPV6_PREFIX_BITS = 96;
const PREFIX_BYTES = DERIVED_IPV6_PREFIX_BITS / 8;

/**
 * Derives the default IPv6 unique local prefix (RFC 4193) by hashing the IPv4 allocation range.
 * Nothing else is hashed, for two reasons. If the hash included a secret, workloads could use the
 * prefix to test guesses of that secret. If it included the identity of a host, two networks with
 * the same IPv4 range would have different prefixes, and could not merge without renumbering their
 * workloads.
 */
export function deriveDefaultIpv6Range(ipv4Range: Cidr): Cidr {
  const digest = sha256TruncatedTo64Bits(`weave-net ${formatCidr(networkOf(ipv4Range))}`);
  const bytes = Buffer.alloc(16);
  bytes.writeBigUInt64BE(digest, 1);
  bytes[0] = 0xfd;
  bytes.fill(0, 6);
  return { address: ipFromBytes(bytes), prefixLength: DERIVED_IPV6_PREFIX_BITS };
}

export class Ipv4ToIpv6Mapping {
  /** The /96 prefix of the derived addresses, or null if IPv6 is disabled. */
  readonly range: Cidr | null;

  /** Creates a mapping that uses the first /96 of `range`. A null range disables IPv6. */
  constructor(range: Cidr | null) {
    this.range = range && { address: range.address, prefixLength: DERIVED_IPV6_PREFIX_BITS };
  }

  /**
   * Returns the derived IPv6 address, such as `PREFIX:a20:5/108` for `10.32.0.5/12`, or null if
   * IPv6 is disabled.
   */
  toIpv6({ address, prefixLength }: Cidr): Cidr | null {
    if (this.range === null) return null;
    const bytes = ipBytes(this.range.address);
    bytes.set(ipBytes(address), PREFIX_BYTES);
    return { address: ipFromBytes(bytes), prefixLength: prefixLength + DERIVED_IPV6_PREFIX_BITS };
  }

  /**
   * Returns the IPv4 address from which an IPv6 address was derived. An IPv4 address is returned
   * unchanged. Returns null for an IPv6 address outside the overlay's IPv6 prefix.
   */
  toIpv4(address: Ip): Ip | null {
    if (!isIpv6(address)) return address;
    if (this.range === null || !cidrContains(this.range, address)) return null;
    return ipFromBytes(ipBytes(address).subarray(PREFIX_BYTES));
  }

  /**
   * Converts an overlay IPv6 CIDR to the IPv4 CIDR from which it was derived. An IPv4 CIDR is
   * returned unchanged. Returns null for an IPv6 CIDR that is not within the overlay's IPv6 prefix.
   */
  toIpv4Cidr({ address, prefixLength }: Cidr): Cidr | null {
    if (!isIpv6(address)) return { address, prefixLength };
    const ipv4 = prefixLength < DERIVED_IPV6_PREFIX_BITS ? null : this.toIpv4(address);
    return ipv4 && { address: ipv4, prefixLength: prefixLength - DERIVED_IPV6_PREFIX_BITS };
  }

  /**
   * Converts a user-supplied CIDR to the corresponding IPv4 CIDR.
   * @throws {RequestError} `ipv6-outside` if it is an IPv6 CIDR outside the overlay's IPv6 prefix.
   */
  requireIpv4Cidr(cidr: Cidr): Cidr {
    const ipv4 = this.toIpv4Cidr(cidr);
    if (ipv4 !== null) return ipv4;
    throw new RequestError(
      'ipv6-outside',
      this.range === null
        ? `${formatCidr(cidr)} can't be used because IPv6 is disabled for workloads: this host has no IPv6 support, or --ipalloc-range or --ipalloc-range6 is empty`
        : `${formatCidr(cidr)} can't be used because it is outside the IPv6 range for workloads, ${formatCidr(this.range)}`,
    );
  }

  /**
   * Compares an interface's IPv6 addresses with those that should be derived from its IPv4
   * addresses. They can differ if IPv6 has been enabled, disabled or given a new prefix since the
   * interface was created. Returns the addresses to add (`missing`) and to remove (`stale`).
   * @param present The addresses that the interface has now.
   * @param given The addresses that Weave Net assigned to the interface.
   */
  diffDerived(present: readonly Cidr[], given: readonly Cidr[]) {
    const assigned = present.filter((cidr) => cidrListIncludesAddress(given, cidr));
    const expected = this.withDerived(assigned);
    const wasDerived = (cidr: Cidr): boolean => {
      const former = new Ipv4ToIpv6Mapping(isIpv6(cidr.address) ? cidr : null);
      const derived = assigned.flatMap((entry) =>
        isIpv6(entry.address) ? [] : (former.toIpv6(entry) ?? []),
      );
      return cidrListIncludesCidr(derived, cidr);
    };
    return {
      missing: expected.filter((cidr) => !cidrListIncludesAddress(present, cidr)),
      stale: present.filter((cidr) => wasDerived(cidr) && !cidrListIncludesAddress(expected, cidr)),
    };
  }

  /**
   * Returns the given addresses plus the derived IPv6 address of each IPv4 address, without
   * duplicates.
   */
  withDerived(cidrs: readonly Cidr[]): readonly Cidr[] {
    const derived = cidrs
      .filter(({ address }) => !isIpv6(address))
      .map((cidr) => this.toIpv6(cidr));
    const all = new Map(
      [...cidrs, ...derived].flatMap((entry) => (entry ? [[entry.address, entry]] : [])),
    );
    return [...all.values()];
  }

  /** Returns an address and its derived IPv6 address, or an empty list for null. */
  withDerivedAddress(address: Ip | null): Ip[] {
    return this.withDerived(address === null ? [] : [toHostCidr(address)]).map((it) => it.address);
  }

  /**
   * Like `withDerived`, but for CIDR strings. Entries that start with `net:` are allocation
   * requests rather than addresses, so they are passed through unchanged.
   */
  withDerivedStrings(cidrs: readonly string[]): readonly string[] {
    const all = cidrs.flatMap((text) =>
      text.startsWith('net:') ? text : this.withDerived([parseCidr(text)]).map(formatCidr),
    );
    return [...new Set(all)];
  }

  /**
   * Removes each derived IPv6 address whose IPv4 address is also in the list, leaving one address
   * per allocation. Also removes IPv6 addresses outside the overlay's IPv6 prefix.
   */
  withoutDerived(cidrs: readonly Cidr[]): readonly Cidr[] {
    const present = new Set(cidrs.map(({ address }) => address));
    return cidrs.filter(({ address }) => {
      const ipv4 = this.toIpv4(address);
      return ipv4 === address || (ipv4 !== null && !present.has(ipv4));
    });
  }

  /**
   * Returns the IPv4 addresses under which IPAM tracks the given interface addresses. A derived
   * IPv6 address is tracked under the IPv4 address that it embeds, so an IPv4 address and its
   * derived address yield a single entry.
   */
  toIpamCidrs(cidrs: readonly Cidr[]): readonly Cidr[] {
    return this.withoutDerived(cidrs).flatMap((cidr) => this.toIpv4Cidr(cidr) ?? []);
  }
}
