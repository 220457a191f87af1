/**
 * Arithmetic on IPv4 address ranges. Bounds go up to 2^32, so that a range can include
 * 255.255.255.255 without wrapping. Source: spec/weave-net-2/ipam.md 2.1.
 */

import { describeReservedRangeOverlap } from '../../lib/core/cidr-validation.ts';
import { RequestError } from '../../lib/core/errors.ts';
import {
  formatIpv4,
  formatIpv4Cidr,
  fromNumericIpv4Cidr,
  type Ipv4,
  type NumericIpv4Cidr,
  parseIpv4Cidr,
} from '../../lib/core/numeric-ipv4.ts';

export const IPV4_ADDRESS_COUNT = 2 ** 32;
/**
 * Size of the smallest subnet: the network address, the broadcast address and two host addresses.
 */
export const MIN_SUBNET_ADDRESSES = 4;

/** A half-open range of addresses, [start, end). `end` is at most 2^32. */
export interface AddressRange {
  readonly start: number;
  readonly end: number;
}

export function rangeSize(range: AddressRange): number {
  return range.end - range.start;
}

export function cidrSize(cidr: NumericIpv4Cidr): number {
  return 2 ** (32 - cidr.prefixLength);
}

/**
 * Converts a CIDR to an address range. The range starts at the CIDR's address exactly as given, so
 * the caller must clear any host bits first.
 */
export function cidrToRange(cidr: NumericIpv4Cidr): AddressRange {
  return { start: cidr.address, end: cidr.address + cidrSize(cidr) };
}

/** Returns the CIDR's range without the network and broadcast addresses. */
export function cidrToHostRange(cidr: NumericIpv4Cidr): AddressRange {
  const { start, end } = cidrToRange(cidr);
  return { start: start + 1, end: Math.max(start + 1, end - 1) };
}

export function rangeContains(range: AddressRange, address: number): boolean {
  return address >= range.start && address < range.end;
}

export function isSameRange(a: AddressRange, b: AddressRange): boolean {
  return a.start === b.start && a.end === b.end;
}

export function rangesOverlap(a: AddressRange, b: AddressRange): boolean {
  return a.start < b.end && b.start < a.end;
}

/** Returns the addresses that are in both ranges. The result is empty if they do not overlap. */
export function intersectRanges(a: AddressRange, b: AddressRange): AddressRange {
  const start = Math.max(a.start, b.start);
  return { start, end: Math.max(start, Math.min(a.end, b.end)) };
}

/** Formats a range with inclusive bounds, such as `10.32.0.0-10.32.0.9`. */
export function formatRange(range: AddressRange): string {
  return `${formatIpv4(range.start as Ipv4)}-${formatIpv4((range.end - 1) as Ipv4)}`;
}

/** Formats a range as a CIDR if its size is a power of two, and as `first-last` otherwise. */
export function formatRangeAsCidr(range: AddressRange): string {
  const bits = Math.log2(rangeSize(range));
  if (!Number.isInteger(bits)) return formatRange(range);
  return formatIpv4Cidr({ address: range.start as Ipv4, prefixLength: 32 - bits });
}

export function isAlignedToPrefix(cidr: NumericIpv4Cidr): boolean {
  return cidr.address % cidrSize(cidr) === 0;
}

/**
 * Parses a subnet that addresses can be allocated from.
 * @throws {DecodeError} `cidr-invalid` if the text is not a valid CIDR.
 * @throws {RequestError} `ipam-subnet-invalid` if the subnet is too small, has host bits set or is
 *   reserved.
 */
export function parseSubnet(text: string): NumericIpv4Cidr {
  const cidr = parseIpv4Cidr(text);
  const invalid = (why: string): RequestError =>
    new RequestError('ipam-subnet-invalid', `invalid subnet - ${why}: ${text.slice(0, 64)}`);
  if (cidrSize(cidr) < MIN_SUBNET_ADDRESSES) throw invalid('smaller than minimum size 4');
  if (!isAlignedToPrefix(cidr)) throw invalid('bits after network prefix are not all zero');
  const reserved = describeReservedRangeOverlap(fromNumericIpv4Cidr(cidr));
  if (reserved !== null) throw invalid(`${reserved}; choose a network like 10.32.0.0/12`);
  return cidr;
}

/** Rounds down to a power of two. */
export function powerBelow(value: number): number {
  return 2 ** Math.floor(Math.log2(value));
}

/** Returns the largest CIDR-aligned block within a range. */
export function findLargestAlignedBlock(range: AddressRange): AddressRange {
  const size = rangeSize(range);
  const most = powerBelow(size);
  const past = range.start % most;
  const rest = size - most;
  const block = (offset: number, length: number): AddressRange => ({
    start: range.start + offset,
    end: range.start + offset + length,
  });
  if (past === 0) return block(0, most);
  if (most - past <= rest) return block(most - past, most);
  if (most / 2 >= past) return block(most / 2 - past, most / 2);
  return block(most - past, most / 2);
}

/** Merges adjacent ranges. The input must be sorted and disjoint. */
export function mergeAdjacentRanges(ranges: readonly AddressRange[]): AddressRange[] {
  const merged: AddressRange[] = [];
  for (const range of ranges) {
    const last = merged.at(-1);
    if (last !== undefined && last.end === range.start) {
      merged[merged.length - 1] = { start: last.start, end: range.end };
    } else merged.push(range);
  }
  return merged;
}
