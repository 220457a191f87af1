/**
 * Defines an entry of the name table: a DNS name, its record data, the peer that registered it, and
 * a version. Entries are immutable, so a newer version replaces the whole object.
 * Source: spec/weave-net-2/weavedns.md 2, 4.3.
 */
import { parseIpv4 } from '../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../lib/core/peer-name.ts';
import { toSafeWord } from '../lib/core/untrusted-text.ts';
import type { DnsRecordData } from './record-data.ts';

/**
 * Maximum version number of an entry. Versions only get this high if a malicious peer inflates
 * them. The limit is well below 2^53, where JavaScript numbers lose precision.
 */
export const MAX_NAME_ENTRY_VERSION = 2 ** 52;
/** Maximum length of a valid DNS name, including the trailing dot. */
const MAX_HOSTNAME_CHARS = 254;
/**
 * Maximum container ID length. Container IDs have 64 characters, and namespace paths can be longer.
 */
export const MAX_CONTAINER_ID_CHARS = 1024;

export interface DnsNameEntry extends DnsRecordData {
  /** The name with a trailing dot, in the letter case in which it was registered. */
  readonly hostname: string;
  /** The peer that registered the entry. No other peer changes it. */
  readonly origin: PeerName;
  /**
   * The ID of the workload that the name belongs to, such as a container ID or a network namespace.
   * The special value `weave:expose` stands for the host, and `weave:extern` for an external
   * address.
   */
  readonly containerId: string;
  /**
   * The container ID as a peer sent it, if `containerId` had to be percent-encoded. Never display
   * it. It identifies the entry in gossip, because an origin deletes entries that it does not
   * recognise.
   */
  readonly wireContainerId?: string;
  /**
   * Whether the router derived the name from a container. Reverse lookups prefer other names. Weave
   * Net 2's gossip does not carry this flag.
   */
  readonly isAutomatic?: boolean;
  /** Version number, starting at 0 and incremented on every change. */
  readonly version: number;
  /** The Unix time in seconds at which the entry was removed, or 0 while the entry is live. */
  readonly tombstone: number;
}

/** A batch of entries that one peer sends to another. */
export interface DnsGossipMessage {
  /** The sender's clock, in Unix seconds. */
  readonly timestamp: number;
  readonly entries: readonly DnsNameEntry[];
}

/** Matches a DNS name. Weave Net 2 registers container names, whose labels may end with "-". */
const DNS_LABELS = /^(?!-)(?:[\w-]{1,63}\.)+$/;

/** Validates the strings of an entry from a peer. Returns null if the entry must be skipped. */
export function parseNameEntryStrings(
  hostname: string,
  wireContainerId: string,
): Pick<DnsNameEntry, 'hostname' | 'containerId' | 'wireContainerId'> | null {
  if (hostname.length > MAX_HOSTNAME_CHARS || !DNS_LABELS.test(hostname)) return null;
  if (wireContainerId.length > MAX_CONTAINER_ID_CHARS) return null;
  const containerId = toSafeWord(wireContainerId, MAX_CONTAINER_ID_CHARS);
  return { hostname, containerId, ...(containerId !== wireContainerId && { wireContainerId }) };
}

/** Returns the container ID that identifies an entry in gossip. */
export const getWireContainerId = (
  entry: Pick<DnsNameEntry, 'containerId' | 'wireContainerId'>,
): string => entry.wireContainerId ?? entry.containerId;

export const isLiveNameEntry = ({ tombstone }: DnsNameEntry): boolean => tombstone === 0;

/**
 * Returns a string that identifies a DNS entry regardless of its version. As in Weave Net 2, names
 * that differ only in letter case have different keys.
 */
export function computeNameEntryKey(entry: Omit<DnsNameEntry, 'version' | 'tombstone'>): string {
  const { hostname, origin, type, data } = entry;
  return `${hostname}\0${origin}\0${getWireContainerId(entry)}\0${type}\0${data}`;
}

/**
 * Returns whether `received` is newer than `known` and should replace it. The entry with the higher
 * version is newer. If the versions are equal, the entry with the later deletion time is newer, and
 * a deleted entry is newer than a live one.
 */
export function isNewerNameEntry(received: DnsNameEntry, known: DnsNameEntry): boolean {
  if (received.version !== known.version) return received.version > known.version;
  return received.tombstone > known.tombstone;
}

type NameEntryComparator = (a: DnsNameEntry, b: DnsNameEntry) => number;

const compareTexts = (a: string, b: string): number => (a === b ? 0 : a < b ? -1 : 1);

const orderWithin: NameEntryComparator = (a, b) =>
  a.origin - b.origin ||
  compareTexts(getWireContainerId(a), getWireContainerId(b)) ||
  compareTexts(a.type, b.type) ||
  (a.type === 'A' ? parseIpv4(a.data) - parseIpv4(b.data) : compareTexts(a.data, b.data));

/**
 * Compares DNS entries in the order in which they are sent in gossip messages. Names are compared
 * case-sensitively, so upper case sorts first.
 */
export const compareNameEntriesInWireOrder: NameEntryComparator = (a, b) =>
  compareTexts(a.hostname, b.hostname) || orderWithin(a, b);

/** Compares entries for display, sorting names case-insensitively. */
export const compareNameEntriesForDisplay: NameEntryComparator = (a, b) =>
  compareTexts(a.hostname.toLowerCase(), b.hostname.toLowerCase()) || orderWithin(a, b);

export const isAddressRecord = ({ type }: DnsNameEntry): boolean => type === 'A' || type === 'AAAA';
