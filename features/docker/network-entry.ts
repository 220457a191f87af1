/**
 * A host publishes its Docker networks and their containers in records. A record is a sequence of
 * entries:
 *
 *   kind u8 ‖ subnet 4 ‖ prefix length u8 ‖ network ‖ address 4 ‖ container ID ‖
 *   count u8 ‖ count × name
 *
 * Each string has an 8-bit length prefix. One more record lists the containers that have IPv6:
 *
 *   IPv4 address 4 ‖ IPv6 address 16 ‖ prefix length u8
 *
 * Source: spec/protocol.md 8.2.
 */
import {
  ByteReader,
  ByteWriter,
  concatBytes,
  decodeUtf8,
  encodeUtf8,
} from '../../lib/core/bytes.ts';
import { isIpv6UnicastSubnet } from '../../lib/core/docker-ipv6-subnets.ts';
import { DecodeError } from '../../lib/core/errors.ts';
import { type Cidr, type Ip, ipBytes, ipFromBytes, networkOf } from '../../lib/core/ip.ts';
import { toSafeWord } from '../../lib/core/untrusted-text.ts';
import { MAX_RECORD_CONTENT_BYTES } from '../../mesh/records/signed-record.ts';

const NETWORK_KINDS = ['open', 'explicit', 'automatic'] as const;
const MAX_TEXT_CHARS = 255;
/** Maximum number of names per container. With more, its entry might not fit in a record. */
const MAX_NAMES = 120;
/** Maximum number of records per host. They hold 2,000 bytes for each port of a Linux bridge. */
export const MAX_NETWORK_RECORDS = 64;
/** The number of the record with the IPv6 addresses. It has room for every port of a bridge. */
export const IPV6_RECORD_NUMBER = 64;
const IPV6_ENTRY_BYTES = 21;
const NO_ADDRESS = new Uint8Array(4);

/**
 * Where a network's subnet comes from. An `open` network has the default subnet, as `weave` does.
 * The user chose an `explicit` subnet, and a router chose an `automatic` one.
 */
export type NetworkKind = (typeof NETWORK_KINDS)[number];

export interface NetworkEntry {
  /** The network's name in Docker, which identifies it on all hosts. */
  readonly network: string;
  readonly kind: NetworkKind;
  readonly subnet: Cidr;
  /** The container's address, or null if the entry only reserves the subnet. */
  readonly address: Ip | null;
  /** The container's IPv6 address, with the prefix length of its subnet. */
  readonly ipv6?: Cidr | undefined;
  /** Empty until the engine has identified the container. */
  readonly containerId: string;
  /** The names by which the network's containers resolve it, in lower case. Its own comes first. */
  readonly names: readonly string[];
}

/** Returns a name in the form in which every host sees it. */
export const toPublishedName = (name: string): string => toSafeWord(name, MAX_TEXT_CHARS);

/** Returns the contents of the records that hold the entries. */
export function encodeNetworkEntries(entries: readonly NetworkEntry[]): Uint8Array[] {
  const records: Uint8Array[][] = [];
  let freeBytes = 0;
  for (const bytes of entries.map(encodeEntry)) {
    if (bytes.length > freeBytes) {
      records.push([]);
      freeBytes = MAX_RECORD_CONTENT_BYTES;
    }
    records.at(-1)?.push(bytes);
    freeBytes -= bytes.length;
  }
  return records.slice(0, MAX_NETWORK_RECORDS).map((parts) => concatBytes(...parts));
}

function encodeEntry(entry: NetworkEntry): Uint8Array {
  const { kind, subnet, address } = entry;
  const writer = new ByteWriter();
  const writeText = (text: string): void => {
    const bytes = encodeUtf8(toPublishedName(text));
    writer.u8(bytes.length).bytes(bytes);
  };
  writer.u8(NETWORK_KINDS.indexOf(kind)).bytes(ipBytes(subnet.address)).u8(subnet.prefixLength);
  writeText(entry.network);
  writer.bytes(address === null ? NO_ADDRESS : ipBytes(address));
  writeText(entry.containerId);
  const names = entry.names.slice(0, MAX_NAMES);
  writer.u8(names.length);
  for (const name of names) writeText(name);
  return writer.finish();
}

export function encodeIpv6Record(entries: readonly NetworkEntry[]): Uint8Array {
  const writer = new ByteWriter();
  for (const { address, ipv6 } of entries) {
    if (address !== null && ipv6 !== undefined)
      writer.bytes(ipBytes(address)).bytes(ipBytes(ipv6.address)).u8(ipv6.prefixLength);
  }
  return writer.finish();
}

/** Leaves out the subnets that no network can have, such as a link-local one. */
export function decodeIpv6Record(content: Uint8Array): NetworkRecord {
  const reader = new ByteReader(content);
  const ipv6ByAddress = new Map<Ip, Cidr>();
  while (reader.remainingBytes >= IPV6_ENTRY_BYTES) {
    const address = ipFromBytes(reader.bytes(4));
    const ipv6 = { address: ipFromBytes(reader.bytes(16)), prefixLength: reader.u8() };
    if (ipv6.prefixLength <= 128 && isIpv6UnicastSubnet(ipv6)) ipv6ByAddress.set(address, ipv6);
  }
  return { entries: [], ipv6ByAddress, hasUnknownKind: false, hasUnreadableEnd: false };
}

/** Returns the entries of one host's records, with their IPv6 addresses. */
export function joinNetworkRecords(records: readonly NetworkRecord[]): NetworkEntry[] {
  const ipv6ByAddress = records.find((record) => record.ipv6ByAddress)?.ipv6ByAddress;
  return records
    .flatMap(({ entries }) => entries)
    .map((entry) => {
      const ipv6 = entry.address && entry.kind !== 'open' && ipv6ByAddress?.get(entry.address);
      return ipv6 ? { ...entry, ipv6 } : entry;
    });
}

interface NetworkRecord {
  readonly entries: readonly NetworkEntry[];
  readonly ipv6ByAddress?: ReadonlyMap<Ip, Cidr>;
  /** Whether an entry has an unknown kind. Its subnet is closed, and its names are left out. */
  readonly hasUnknownKind: boolean;
  /** Whether the bytes after the last entry are unreadable. */
  readonly hasUnreadableEnd: boolean;
}

/** Decodes as much as possible, because ignoring an entry would leave its subnet unprotected. */
export function decodeNetworkRecord(content: Uint8Array): NetworkRecord {
  const reader = new ByteReader(content);
  const entries: NetworkEntry[] = [];
  let hasUnknownKind = false;
  try {
    while (reader.remainingBytes > 0) {
      const kind = NETWORK_KINDS[reader.u8()];
      const entry = readEntry(reader, kind ?? 'explicit');
      entries.push(kind === undefined ? withoutNames(entry) : entry);
      hasUnknownKind ||= kind === undefined;
    }
  } catch (error) {
    if (!(error instanceof DecodeError)) throw error;
    return { entries, hasUnknownKind, hasUnreadableEnd: true };
  }
  return { entries, hasUnknownKind, hasUnreadableEnd: false };
}

/** Returns an entry that still closes its subnet, but that no name resolves to. */
export const withoutNames = (entry: NetworkEntry): NetworkEntry => ({
  ...entry,
  containerId: '',
  names: [],
});

function readEntry(reader: ByteReader, kind: NetworkKind): NetworkEntry {
  const readText = (): string => toPublishedName(decodeUtf8(reader.bytes(reader.u8())));
  const subnet = { address: ipFromBytes(reader.bytes(4)), prefixLength: reader.u8() };
  if (subnet.prefixLength > 32)
    throw new DecodeError('record-invalid', 'prefix length is above 32');
  const network = readText();
  const address = ipFromBytes(reader.bytes(4));
  return {
    network,
    kind,
    subnet: networkOf(subnet),
    address: address === '0.0.0.0' ? null : address,
    containerId: readText(),
    names: Array.from({ length: reader.u8() }, readText),
  };
}
