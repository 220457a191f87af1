/**
 * Chooses the subnet of a network that was created without one, so that all hosts choose the same.
 *
 * These subnets lie outside the allocation range. Docker refuses to connect a container to
 * overlapping subnets, and `weave` normally covers the whole range. Each address is still unique,
 * because it stands for the allocated address at the same offset: 10.53.4.7 for 10.37.4.7.
 */
import { sha256TruncatedTo64Bits } from '../../../lib/core/crypto/digest.ts';
import {
  anyCidrContains,
  type Cidr,
  cidrsOverlap,
  type Ip,
  parseCidr,
} from '../../../lib/core/ip.ts';
import { formatIpv4, type Ipv4, toIpv4 } from '../../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { AddressPool } from '../address-pool.ts';
import type { SubnetClaim } from '../network-directory.ts';

const RANGE_PREFIX_LENGTH = 12;
/**
 * The ranges of new subnets. The second is for hosts that have another use for the first. Docker's
 * own pools start at 172.17.0.0.
 */
const NEW_RANGES = ['10.48.0.0/12', '172.16.0.0/16'].map(parseCidr);
/**
 * The ranges of all automatic subnets. Stored networks and older hosts may have subnets in the last
 * one, which belongs to Tailscale and to carrier-grade NAT.
 */
export const AUTOMATIC_RANGES = [...NEW_RANGES, parseCidr('100.112.0.0/12')];
/** The share of a new subnet's addresses that other workloads must have left free. */
const MIN_FREE_SHARE = 0.75;

/** A part of the allocation range, as the IPAM ring describes it. */
interface OwnedRange {
  readonly token: number;
  readonly size: number;
  readonly free: number;
  /** Whether the owner is reachable. */
  readonly known: boolean;
}

export interface SubnetChoiceInput {
  readonly localPeer: PeerName;
  readonly universe: Cidr;
  readonly ranges: readonly OwnedRange[];
  readonly claims: readonly SubnetClaim[];
  /** Reports whether this host routes a part of the subnet elsewhere. */
  readonly isRouted: (subnet: Cidr) => boolean;
}

const sizeOf = (prefixLength: number): number => 2 ** (32 - prefixLength);

/** Returns the address in the allocation range that an automatic subnet's address stands for. */
export const toAllocatedAddress = (address: Ip, universe: Cidr): Ip =>
  formatIpv4((toIpv4(universe.address) + (toIpv4(address) % sizeOf(RANGE_PREFIX_LENGTH))) as Ipv4);

/** Returns 24, unless the allocation range is too small for sixteen such subnets. */
const getPrefixLength = ({ prefixLength }: Cidr): number =>
  Math.min(Math.max(prefixLength + 4, 24), 30);

/**
 * Lets a pool outside the allocation range allocate addresses. No host owns these, so each needs a
 * stand-in from the allocation range, which only one side of a partition can obtain. The stand-in
 * depends on nothing but the address, so the hosts need not agree on anything.
 */
export function addStandIns(pool: AddressPool, universe: Cidr): AddressPool {
  const { subnet, range } = pool;
  if (cidrsOverlap(range, universe)) return pool;
  // Hosts allocate from anywhere in a range, and users tend to fix addresses at a subnet's ends.
  const usesThirdQuarter = range.prefixLength === subnet.prefixLength && range.prefixLength <= 24;
  const start = toIpv4(range.address) + (usesThirdQuarter ? sizeOf(range.prefixLength + 1) : 0);
  const blockLength = getPrefixLength(universe);
  const prefixLength = Math.max(range.prefixLength + (usesThirdQuarter ? 2 : 0), blockLength);
  const size = sizeOf(blockLength);
  const hash = Number(sha256TruncatedTo64Bits(`${Math.floor(start / size)}`) >> 32n);
  const offset = (hash * size + (start % size)) % sizeOf(universe.prefixLength);
  const toCidr = (first: number): Cidr => ({ address: formatIpv4(first as Ipv4), prefixLength });
  return { subnet, range: toCidr(start), standIns: toCidr(toIpv4(universe.address) + offset) };
}

/** Returns the subnet for a network's next container, or null if none is available. */
export function chooseSubnet(network: string, input: SubnetChoiceInput): Cidr | null {
  const [first, second] = NEW_RANGES.filter((range) => !cidrsOverlap(range, input.universe));
  const subnet = findKnownSubnet(network, input) ?? findNewSubnet(network, first, input);
  if (subnet !== null) return subnet;
  // A route such as 10.0.0.0/8 may cover the whole range. Its subnets are then the last resort.
  const routed = findNewSubnet(network, first, { ...input, isRouted: () => false });
  return routed && (findNewSubnet(network, second, input) ?? routed);
}

/** Prefers the subnet of the local containers, then those that other hosts' containers use. */
function findKnownSubnet(network: string, input: SubnetChoiceInput): Cidr | null {
  const { localPeer, claims, universe } = input;
  const taken = claims.filter((claim) => claim.network !== network && claim.isInUse);
  const rank = ({ isInUse, origin }: SubnetClaim): number =>
    isInUse ? Number(origin !== localPeer) : 2;
  const isUsable = ({ kind, subnet }: SubnetClaim): boolean =>
    kind === 'automatic' &&
    subnet.prefixLength === getPrefixLength(universe) &&
    anyCidrContains(AUTOMATIC_RANGES, subnet.address) &&
    !taken.some((claim) => cidrsOverlap(claim.subnet, subnet)) &&
    listOwnedParts(subnet, input).some(({ known }) => known);
  const best = claims
    .filter((claim) => claim.network === network)
    .sort((a, b) => rank(a) - rank(b) || toIpv4(a.subnet.address) - toIpv4(b.subnet.address))
    .find(isUsable);
  return best?.subnet ?? null;
}

/**
 * Tries all subnets in an order that depends only on the network's name. A subnet must belong
 * entirely to reachable hosts, so the two sides of a partition never choose the same one.
 */
function findNewSubnet(
  network: string,
  range: Cidr | undefined,
  input: SubnetChoiceInput,
): Cidr | null {
  const { universe, claims, isRouted } = input;
  if (range === undefined) return null;
  const prefixLength = getPrefixLength(universe);
  const size = sizeOf(prefixLength);
  const count = sizeOf(Math.max(universe.prefixLength, range.prefixLength)) / size;
  const hash = sha256TruncatedTo64Bits(network);
  const first = Number(hash % BigInt(count));
  // The count is a power of two, so an odd stride visits every subnet.
  const stride = Number((hash >> 32n) % BigInt(count)) | 1;
  for (let step = 0; step < count; step++) {
    const start = toIpv4(range.address) + ((first + step * stride) % count) * size;
    const subnet = { address: formatIpv4(start as Ipv4), prefixLength };
    if (isRouted(subnet)) continue;
    const parts = listOwnedParts(subnet, input);
    const free = parts.reduce((sum, part) => sum + part.free, 0);
    if (free < MIN_FREE_SHARE * size || parts.some(({ known }) => !known)) continue;
    if (!claims.some((claim) => cidrsOverlap(claim.subnet, subnet))) return subnet;
  }
  return null;
}

/** Returns each owner's part of a subnet, with an estimate of the free addresses in that part. */
function listOwnedParts(subnet: Cidr, { ranges, universe }: SubnetChoiceInput) {
  const start = toIpv4(toAllocatedAddress(subnet.address, universe));
  const end = start + sizeOf(subnet.prefixLength);
  return ranges
    .filter(({ token, size }) => token < end && start < token + size)
    .map(({ token, size, free, known }) => {
      const overlap = Math.min(end, token + size) - Math.max(start, token);
      return { known, free: overlap * Math.min(free / size, 1) };
    });
}
