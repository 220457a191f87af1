/**
 * The IPv6 half of the IPAM driver. It allocates nothing: a container's address is its network's
 * IPv6 prefix followed by its IPv4 address, unless the user has fixed another one. A network
 * without an IPv6 subnet of its own uses the overlay's prefix (lib/core/ipv6-mapping.ts).
 *
 * A request names no container. But an engine creates one endpoint of a network at a time, and asks
 * for the IPv4 address first. Source: libnetwork, `CreateEndpoint` and `assignAddress`.
 */
import { randomBytes } from 'node:crypto';
import { explainUnusableIpv6 } from '../../../lib/core/docker-ipv6-subnets.ts';
import { RequestError } from '../../../lib/core/errors.ts';
import {
  type Cidr,
  cidrContains,
  cidrCovers,
  cidrsOverlap,
  formatCidr,
  type Ip,
  ipBytes,
  ipFromBytes,
  isIpv6,
  networkOf,
  parseCidr,
  parseIp,
  toHostCidr,
} from '../../../lib/core/ip.ts';
import { findTokenInGateway } from '../address-pool.ts';
import { type DockerContext, isOpen } from '../context.ts';

const POOL_ID = /^weave6-([\da-f:/]+)-([\da-f:/]+)$/;
/** Placeholders come from the discard prefix of RFC 6666, so they match no client. */
const PLACEHOLDERS = parseCidr('100::/64');

export const isIpv6PoolId = (id: string): boolean => POOL_ID.test(id);
const isPlaceholder = (pool: Cidr): boolean => cidrCovers(PLACEHOLDERS, pool);
const refuse = (text: string): RequestError => new RequestError('pool-invalid', text);

/**
 * Returns a new pool's ID and subnet. Without a subnet, it gets a unique placeholder.
 * @throws {RequestError} `pool-invalid`
 */
export function createIpv6Pool({ hostDeps }: DockerContext, given: string, givenRange: string) {
  const overlay = hostDeps.ipv6Mapping.range;
  if (given === '' && overlay === null)
    throw refuse(
      "the network needs an IPv6 subnet, because the router's --ipalloc-range6 is empty or this host has no IPv6",
    );
  const subnet =
    given === ''
      ? toHostCidr(appendBits(PLACEHOLDERS, randomBytes(8)))
      : networkOf(parseCidr(given));
  const range = givenRange === '' ? subnet : networkOf(parseCidr(givenRange));
  if (!isIpv6(subnet.address) || !cidrCovers(subnet, range))
    throw refuse(`${formatCidr(range)} is not within an IPv6 subnet of the network`);
  if (overlay !== null && cidrsOverlap(overlay, subnet))
    throw refuse(
      `the IPv6 subnet ${formatCidr(subnet)} overlaps the overlay's, ${formatCidr(overlay)}; choose another, or omit it`,
    );
  const reason = explainUnusableIpv6([], range.prefixLength > subnet.prefixLength ? [range] : []);
  if (reason !== null) throw refuse(reason);
  return { id: `weave6-${formatCidr(subnet)}-${formatCidr(range)}`, subnet: formatCidr(subnet) };
}

/**
 * Checks that the pools of a new network with IPv6 fit together.
 * @throws {RequestError} `pool-invalid`
 */
export function assertUsablePools(context: DockerContext, pools: readonly string[]): void {
  const all = pools.map(parseCidr);
  if (all.every(({ address }) => isIpv6(address)))
    throw refuse("the network also needs IPv4; remove 'enable_ipv4: false' (--ipv4=false)");
  if (all.some((cidr) => isOpen(context, { cidr })))
    throw refuse(
      "containers in the default subnet get an IPv6 address anyway; remove 'enable_ipv6' (--ipv6), or choose another subnet",
    );
  const chosen = all.filter(
    (pool) => !isPlaceholder(pool) && findTokenInGateway(pool.address) === null,
  );
  const reason = explainUnusableIpv6(chosen, []);
  if (reason !== null) throw refuse(reason);
}

/**
 * Returns the address for a request. Whether it is in use is checked with the endpoint, because an
 * engine does not release the IPv4 address if this request fails.
 * @param fixed The address that the user chose, or an empty string.
 * @throws {RequestError} `pool-invalid` or `address-outside`.
 */
export function chooseIpv6Address(context: DockerContext, poolId: string, fixed: string): Cidr {
  const [, pool = '', range = ''] = POOL_ID.exec(poolId) ?? [];
  const subnet = parseCidr(pool);
  if (fixed !== '') {
    if (cidrContains(subnet, parseIp(fixed))) return { ...subnet, address: parseIp(fixed) };
    throw new RequestError('address-outside', `${fixed} is outside the network's subnet ${pool}`);
  }
  const ipv4 = findNewestLease(context, pool);
  const address = isPlaceholder(subnet)
    ? ipv4 && context.hostDeps.ipv6Mapping.toIpv6(ipv4)
    : ipv4 && { ...subnet, address: appendBits(parseCidr(range), ipBytes(ipv4.address)) };
  if (address !== null) return address;
  throw refuse(
    ipv4 === null
      ? 'cannot choose an IPv6 address, because the router has not loaded this network yet; start the container again'
      : "cannot choose an IPv6 address, because the router's --ipalloc-range6 is empty; give the network an IPv6 subnet",
  );
}

/** Returns the IPv4 address that was last given out on the network that has an IPv6 pool. */
function findNewestLease({ networks, leases }: DockerContext, pool: string): Cidr | null {
  const subnets = networks
    .list()
    .flatMap(([, { dualStackPools = [], subnet }]) =>
      dualStackPools.includes(pool) ? [...dualStackPools, subnet] : [],
    );
  // The list's own order would not do, because a container that stops moves to its end.
  const lease = leases
    .list()
    .filter(({ cidr }) => subnets.includes(formatCidr(networkOf(cidr))))
    .toSorted((a, b) => a.leasedAtMs - b.leasedAtMs)
    .at(-1);
  return lease?.cidr ?? null;
}

/** Returns the address in an IPv6 network that ends with as many bits of `suffix` as fit. */
function appendBits(network: Cidr, suffix: Uint8Array): Ip {
  const padded = new Uint8Array(16);
  padded.set(suffix, padded.length - suffix.length);
  const prefix = ipBytes(network.address);
  const toMask = (index: number): number =>
    0xff >> Math.min(Math.max(network.prefixLength - 8 * index, 0), 8);
  return ipFromBytes(padded.map((byte, index) => (prefix[index] ?? 0) | (byte & toMask(index))));
}
