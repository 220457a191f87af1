/**
 * One entry of the name table: a name, its record, the peer that registered it, and a version.
 * Entries are immutable; a newer version replaces the object.
 * Source: docs/reference/weavedns.md 2, 4.3.
 */
import { parseIpv4 } from '../core/ipv4.js';
import type { PeerName } from '../core/peer-name.js';
import type { RecordData } from './record-data.js';

/** Each change adds one, so only a hostile peer gets here. There is no next version above 2^53. */
export const MAX_VERSION = 2 ** 52;
/** The longest valid name has 254 characters; nobody can query a longer one. */
export const MAX_HOSTNAME_CHARS = 254;
/** Container ids have 64 characters, namespace paths a few more. */
export const MAX_CONTAINER_ID_CHARS = 1024;

export interface NameEntry extends RecordData {
  /** With final dot, in the spelling of its registration. */
  readonly hostname: string;
  /** The peer that registered it. Only this peer changes the entry. */
  readonly origin: PeerName;
  /** Container id, namespace, `weave:expose` for the host, `weave:extern` for the outside world. */
  readonly containerId: string;
  /** Starts at 0. */
  readonly version: number;
  /** 0 while the entry is live, else the Unix time of its removal in seconds. */
  readonly tombstone: number;
}

/** A batch of entries that one peer sends to another. */
export interface NamesMessage {
  /** Clock of the sender, Unix seconds. */
  readonly timestamp: number;
  readonly entries: readonly NameEntry[];
}

export const isLive = ({ tombstone }: NameEntry): boolean => tombstone === 0;

/** The same for all versions of an entry. Case-sensitive, as in the original. */
export function identityOf(entry: Omit<NameEntry, 'version' | 'tombstone'>): string {
  const { hostname, origin, containerId, type, data } = entry;
  return `${hostname}\0${origin}\0${containerId}\0${type}\0${data}`;
}

/** The higher version wins; of equal versions, the one with the later removal. */
export function supersedes(received: NameEntry, known: NameEntry): boolean {
  if (received.version !== known.version) return received.version > known.version;
  return received.tombstone > known.tombstone;
}

type Order = (a: NameEntry, b: NameEntry) => number;

const compareTexts = (a: string, b: string): number => (a === b ? 0 : a < b ? -1 : 1);

const orderWithin: Order = (a, b) =>
  a.origin - b.origin ||
  compareTexts(a.containerId, b.containerId) ||
  compareTexts(a.type, b.type) ||
  (a.type === 'A' ? parseIpv4(a.data) - parseIpv4(b.data) : compareTexts(a.data, b.data));

/** On the wire: the name as spelt, upper case first. */
export const orderOnWire: Order = (a, b) =>
  compareTexts(a.hostname, b.hostname) || orderWithin(a, b);

/** For listings: by name, ignoring case. */
export const orderInLists: Order = (a, b) =>
  compareTexts(a.hostname.toLowerCase(), b.hostname.toLowerCase()) || orderWithin(a, b);
