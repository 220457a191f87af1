/**
 * Publishes this host's DNS names as signed records in the mesh's record store, so that no host can
 * register or remove another host's names. Each name is stored in exactly one signed record. A name
 * is removed by republishing that record without it.
 *
 * A signed record is a sequence of names, each encoded as four strings and two integers:
 *
 *   hostname ‖ container ID ‖ DNS type ‖ DNS data ‖ flags u8 ‖ version u56
 *
 * Each string has a 16-bit length prefix. A Docker-style ID of 64 hex digits is instead written as
 * the HEX_ID marker followed by 32 bytes. Weave Net 2 peers publish no signed records, so their
 * names are accepted unsigned (legacy/nameserver-gossip-channel.ts).
 */

import { ByteReader, ByteWriter, decodeUtf8, encodeUtf8 } from '../lib/core/bytes.ts';
import { memoise } from '../lib/core/caches.ts';
import { canonicalizeDomainName } from '../lib/core/domain-name.ts';
import { DecodeError } from '../lib/core/errors.ts';
import type { PeerName } from '../lib/core/peer-name.ts';
import { HOST_RECORD_TYPE, type RecordPubSub } from '../mesh/records/signed-record.ts';
import {
  computeNameEntryKey,
  type DnsNameEntry,
  isLiveNameEntry,
  MAX_NAME_ENTRY_VERSION,
  parseNameEntryStrings,
} from './name-entry.ts';
import type { DnsNameRegistry } from './name-registry.ts';
import { type DnsRecordData, parseDnsRecordData } from './record-data.ts';

/**
 * Maximum number of DNS names per signed record. Records are kept small because every change
 * re-signs a whole record and sends it to all hosts.
 */
const MAX_DNS_NAMES_PER_SIGNED_RECORD = 16;
const HEX_ID = 0xffff;
const HEX_ID_BYTES = 32;
/** The flags and the version share one 64-bit word, in which the flags are the top byte. */
const VERSION_BITS = 56;
const AUTOMATIC_FLAG = 1n << BigInt(VERSION_BITS);

type NameRecord = readonly DnsNameEntry[];

export class DnsNameReplicator {
  readonly #store: RecordPubSub;
  /**
   * The local DNS names, grouped by the signed record in which they are published. Each map is
   * keyed by `computeNameEntryKey`. The total number of names is limited by the size of the name
   * table.
   */
  readonly #entriesByRecord: Map<string, DnsNameEntry>[] = [];
  /**
   * Maps the key of each local DNS name to the index in #entriesByRecord of the signed record that
   * contains it.
   */
  readonly #recordIndexes = new Map<string, number>();
  /** The decoded records of each host whose names are all in the table. */
  readonly #stored = new Map<PeerName, ReadonlySet<NameRecord>>();

  constructor(names: DnsNameRegistry, records: RecordPubSub) {
    this.#store = records;
    records.subscribe(HOST_RECORD_TYPE.names, {
      decode: (content, { origin }) => decodeDnsNameEntries(content, origin),
      onRecords: (host, entryLists) => {
        const before = names.table.hasEntriesOf(host) ? this.#stored.get(host) : undefined;
        this.#stored.delete(host);
        if (!names.isKnownPeer(host)) return names.table.dropPeer(host);
        const isComplete = storeRecords(names, host, entryLists, before);
        if (isComplete && entryLists.length > 0) this.#stored.set(host, new Set(entryLists));
      },
    });
    this.publishChanges(names.listLocalEntries());
  }

  /** Republishes each signed record that is affected by the given changes to local DNS names. */
  publishChanges(changed: readonly DnsNameEntry[]): void {
    const touched = new Set<number>();
    for (const entry of changed) {
      const identity = computeNameEntryKey(entry);
      const recordIndex = this.#recordIndexes.get(identity);
      const known =
        recordIndex === undefined ? undefined : this.#entriesByRecord[recordIndex]?.get(identity);
      if (isLiveNameEntry(entry) ? known?.version === entry.version : known === undefined) continue;
      const number = recordIndex ?? this.#findFreeRecord();
      const recordEntries = this.#entriesByRecord[number] as Map<string, DnsNameEntry>;
      if (isLiveNameEntry(entry)) {
        recordEntries.set(identity, entry);
        this.#recordIndexes.set(identity, number);
      } else {
        recordEntries.delete(identity);
        this.#recordIndexes.delete(identity);
      }
      touched.add(number);
    }
    for (const number of touched) {
      const names = this.#entriesByRecord[number]?.values() ?? [];
      this.#store.publish(HOST_RECORD_TYPE.names, number, encodeDnsNameEntries(names));
    }
  }

  #findFreeRecord(): number {
    const number = this.#entriesByRecord.findIndex(
      ({ size }) => size < MAX_DNS_NAMES_PER_SIGNED_RECORD,
    );
    return number >= 0 ? number : this.#entriesByRecord.push(new Map()) - 1;
  }
}

const hostnamesOf = memoise((record: NameRecord): readonly string[] => [
  ...new Set(record.map(({ hostname }) => canonicalizeDomainName(hostname))),
]);

/** Stores a host's names. If its previous records are known, only the changed ones are compared. */
function storeRecords(
  names: DnsNameRegistry,
  host: PeerName,
  records: readonly NameRecord[],
  before: ReadonlySet<NameRecord> | undefined,
): boolean {
  if (before === undefined) return names.replaceEntriesOf(host, records.flat());
  const gone = new Set(before);
  const added = records.filter((record) => !gone.delete(record));
  const hostnames = new Set([...added, ...gone].flatMap(hostnamesOf));
  // A name can move to another record, and the two records can arrive in either order.
  const entries = records
    .filter((record) => hostnamesOf(record).some((name) => hostnames.has(name)))
    .flat()
    .filter(({ hostname }) => hostnames.has(canonicalizeDomainName(hostname)));
  return names.replaceEntriesOf(host, entries, hostnames);
}

/**
 * Encodes a list of DNS names as the content of one signed record. An empty list encodes to zero
 * bytes.
 */
export function encodeDnsNameEntries(names: Iterable<DnsNameEntry>): Uint8Array {
  const writer = new ByteWriter();
  const text = (value: string): void => {
    const bytes = encodeUtf8(value);
    writer.u16be(bytes.length).bytes(bytes);
  };
  for (const { hostname, containerId, type, data, version, isAutomatic } of names) {
    text(hostname);
    if (/^[0-9a-f]{64}$/.test(containerId))
      writer.u16be(HEX_ID).bytes(Uint8Array.fromHex(containerId));
    else text(containerId);
    text(type);
    text(data);
    writer.u64be(BigInt(version) | (isAutomatic ? AUTOMATIC_FLAG : 0n));
  }
  return writer.finish();
}

/**
 * Decodes the names in one record, skipping those with an unsupported type or an invalid field.
 * @throws {DecodeError} `truncated` or `names-invalid`.
 */
export function decodeDnsNameEntries(content: Uint8Array, origin: PeerName): DnsNameEntry[] {
  const reader = new ByteReader(content);
  const text = (): string => {
    const length = reader.u16be();
    return length === HEX_ID
      ? reader.bytes(HEX_ID_BYTES).toHex()
      : decodeUtf8(reader.bytes(length));
  };
  const names: DnsNameEntry[] = [];
  for (let count = 1; reader.remainingBytes > 0; count++) {
    const hostname = text();
    const containerId = text();
    const type = text();
    const data = text();
    const word = reader.u64be();
    const version = Number(BigInt.asUintN(VERSION_BITS, word));
    if (count > MAX_DNS_NAMES_PER_SIGNED_RECORD || version > MAX_NAME_ENTRY_VERSION) {
      throw new DecodeError(
        'names-invalid',
        'DNS update from a peer exceeds a limit (number of names or version number)',
      );
    }
    const record = parseForeign(type, data);
    const strings = parseNameEntryStrings(hostname, containerId);
    if (record === null || strings === null) continue;
    const flags = (word & AUTOMATIC_FLAG) === 0n ? {} : { isAutomatic: true };
    names.push({ ...record, ...flags, ...strings, origin, version, tombstone: 0 });
  }
  return names;
}

/**
 * Parses DNS record data from a peer. Returns null if the type or data is not recognised, for
 * example because the peer runs a later version.
 */
function parseForeign(type: string, data: string): DnsRecordData | null {
  try {
    return parseDnsRecordData(type, data);
  } catch (error) {
    if (error instanceof DecodeError) return null;
    throw error;
  }
}
