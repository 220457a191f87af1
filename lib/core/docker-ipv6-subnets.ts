/**
 * Decides which IPv6 subnets a Docker network can have. A container's IPv6 address ends with the
 * bits of its IPv4 address, so it is unique on all hosts without an allocation of its own.
 */
import { type Cidr, cidrCovers, formatCidr, isIpv6, parseCidr } from './ip.ts';
import { DERIVED_IPV6_PREFIX_BITS } from './ipv6-mapping.ts';

/** The unique local and the global unicast addresses. */
const UNICAST_RANGES = ['fc00::/7', '2000::/3'].map(parseCidr);
/** The prefix length of the largest IPv4 subnet that a router chooses. */
const AUTOMATIC_PREFIX_LENGTH = 24;

export const isIpv6UnicastSubnet = (subnet: Cidr): boolean =>
  UNICAST_RANGES.some((range) => cidrCovers(range, subnet));

/**
 * Explains why a network cannot have the subnets that the user has given it, or returns null.
 * @param ranges The parts of those subnets to which allocation is restricted (`--ip-range`).
 */
export function explainUnusableIpv6(
  subnets: readonly Cidr[],
  ranges: readonly Cidr[],
): string | null {
  const ipv4 = subnets.filter(({ address }) => !isIpv6(address));
  // The addresses of two IPv4 subnets may differ in any bit.
  const sharedBits = ipv4.length > 1 ? 0 : (ipv4[0]?.prefixLength ?? AUTOMATIC_PREFIX_LENGTH);
  const longest = DERIVED_IPV6_PREFIX_BITS + sharedBits;
  for (const subnet of subnets.filter(({ address }) => isIpv6(address))) {
    if (!isIpv6UnicastSubnet(subnet))
      return `the IPv6 subnet ${formatCidr(subnet)} is not for unicast; choose one in fd00::/8`;
    if (subnet.prefixLength > longest)
      return `the IPv6 subnet ${formatCidr(subnet)} has fewer addresses than the IPv4 subnet; make it a /${longest} or larger`;
  }
  const narrow = ranges.find(({ prefixLength }) => prefixLength > DERIVED_IPV6_PREFIX_BITS);
  return narrow === undefined
    ? null
    : `the IPv6 range ${formatCidr(narrow)} is too small; remove it, or make it a /${DERIVED_IPV6_PREFIX_BITS} or larger`;
}
