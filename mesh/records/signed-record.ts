/**
 * Defines the format of replicated records. A record is data of one type that a host publishes
 * about itself, signed with its host key. The publishing host is called the record's origin.
 *
 * A message on the `records` gossip channel is a sequence of records. Each record has these fields,
 * with sizes in bytes:
 *
 *   origin 6 ‖ type 1 ‖ number 2 ‖ version 6 ‖ length 1 ‖ signature ‖ length 2 ‖ content
 *
 * The signature covers the label "weave-net 3 host record" and the record without its signature. In
 * a network without a password, hosts have no keys and the signature is empty.
 */
import { ByteReader, ByteWriter } from '../../lib/core/bytes.ts';
import { sha256TruncatedTo64Bits } from '../../lib/core/crypto/digest.ts';
import type { HostKey, isSignedBy } from '../../lib/core/crypto/host-key.ts';
import { DecodeError } from '../../lib/core/errors.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';

/**
 * Record types from this value upwards are persistent: they are kept for as long as the publishing
 * host is a member. Records of lower types expire a few seconds after that host leaves the
 * topology. Because the type number decides this, a router can also handle record types that it
 * does not know.
 */
export const FIRST_PERSISTENT_RECORD_TYPE = 128;
export const HOST_RECORD_TYPE = {
  names: 1,
  groups: 2,
  facts: 4,
  roundTrips: 5,
  linkCosts: 6,
  endpoints: 7,
  ruleFault: 17,
  routes: 18,
  exitNode: 20,
  podPorts: 21,
  ruleNames: 24,
  verdicts: 25,
  host: 128,
  absent: 129,
  containers: 130,
  rollCall: 131,
  dockerNetworks: 132,
  projects: 133,
  versionLimit: 140,
} as const;

/**
 * The role that a host needs for its records of each type to take effect. The record store hides
 * all other records from subscribers. Without a password, every host has every role.
 *
 *   member        The record describes only its origin, or needs an admin's separate approval.
 *   admin         The record changes how hosts treat other hosts or their traffic.
 *
 * All records end when their origin's key is revoked. A subscriber that keeps a copy must delete it
 * once `Mesh.isRemoved` returns true.
 */
export const RECORD_AUTHORITY: Readonly<Record<keyof typeof HOST_RECORD_TYPE, RecordAuthority>> = {
  names: 'member',
  groups: 'member',
  facts: 'member',
  roundTrips: 'member',
  linkCosts: 'member',
  endpoints: 'member',
  ruleFault: 'member',
  routes: 'member',
  exitNode: 'member',
  podPorts: 'admin',
  ruleNames: 'member',
  verdicts: 'member',
  host: 'member',
  absent: 'admin',
  containers: 'member',
  rollCall: 'admin',
  dockerNetworks: 'member',
  projects: 'member',
  versionLimit: 'member',
};
export type RecordAuthority = 'member' | 'admin';

export interface SignedRecord {
  readonly origin: PeerName;
  readonly recordType: number;
  readonly number: number;
  /** The record's version. The highest version wins. */
  readonly version: number;
  /**
   * The signature of the host that published the record. It is null if the network has no password,
   * because hosts then have no keys.
   */
  readonly signature: Uint8Array | null;
  /**
   * The record's payload. An empty payload means that the publishing host has deleted the record.
   */
  readonly content: Uint8Array;
}

/** A component that consumes the records of one type. */
export interface RecordSubscriber<T> {
  /**
   * Decodes a record's content.
   * @throws {DecodeError} If the content is malformed. The record is then treated as empty.
   */
  readonly decode: (content: Uint8Array, record: SignedRecord) => T;
  /** Returns whether `decode` understood only a part of the record, which is then reported. */
  readonly isPartial?: (decoded: T) => boolean;
  /**
   * Called when a host's records of this type change or expire. `records` contains all of that
   * host's remaining non-empty records of this type, oldest first.
   */
  readonly onRecords: (origin: PeerName, records: readonly T[]) => void;
}

/** Returns a subscriber that keeps each host's only record of a type in a map. */
export const keepOnePerHost = <T>(
  byHost: Pick<Map<PeerName, T>, 'set' | 'delete'>,
  decode: (content: Uint8Array) => T,
): RecordSubscriber<T> => ({
  decode,
  onRecords: (host, [record]) =>
    record === undefined ? byHost.delete(host) : byHost.set(host, record),
});

/** The interface through which components publish and subscribe to records. */
export interface RecordPubSub {
  /** Registers the subscriber for a record type, and passes it the stored records. */
  subscribe<T>(recordType: number, reader: RecordSubscriber<T>): void;
  /** Replaces a local record and broadcasts it. Empty content withdraws the record. */
  publish(recordType: number, number: number, content: Uint8Array): void;
  /**
   * Returns whether the host publishes signed records itself. If so, other peers' claims about that
   * host must be ignored.
   */
  publishesRecords(host: PeerName): boolean;
}

export type UnsignedRecord = Omit<SignedRecord, 'signature'>;

export const MAX_RECORD_VERSION = 2 ** 48 - 1;
export const MAX_RECORD_CONTENT_BYTES = 32 * 1024;
/** Maximum number of records per message. Verifying this many signatures takes about 2 ms. */
export const MAX_RECORDS_PER_MESSAGE = 8;
const LABEL = 'weave-net 3 host record';

export function* encodeSignedRecords(records: readonly SignedRecord[]): Generator<Uint8Array> {
  for (let at = 0; at < records.length; at += MAX_RECORDS_PER_MESSAGE) {
    const writer = new ByteWriter();
    for (const record of records.slice(at, at + MAX_RECORDS_PER_MESSAGE))
      writeRecord(writer, record);
    yield writer.finish();
  }
}

/**
 * Decodes the records in a gossip message.
 * @throws {DecodeError} With code `truncated` or `record-invalid`.
 */
export function decodeSignedRecords(payload: Uint8Array): SignedRecord[] {
  // Copy the payload, because the decoded records outlive the receive buffer.
  const reader = new ByteReader(new Uint8Array(payload));
  const records: SignedRecord[] = [];
  while (reader.remainingBytes > 0) {
    const origin = reader.u48be() as PeerName;
    const recordType = reader.u8();
    const number = reader.u16be();
    const version = reader.u48be();
    const signature = reader.bytes(reader.u8());
    const content = reader.bytes(reader.u16be());
    records.push({
      origin,
      recordType,
      number,
      version,
      content,
      signature: signature.length === 0 ? null : signature,
    });
    if (records.length > MAX_RECORDS_PER_MESSAGE || content.length > MAX_RECORD_CONTENT_BYTES) {
      throw new DecodeError(
        'record-invalid',
        'gossip message has too many records, or a record is too large',
      );
    }
  }
  return records;
}

export const signRecord = (key: HostKey, record: UnsignedRecord): Uint8Array =>
  key.sign(LABEL, unsigned(record));

/**
 * Verifies a record's signature. This takes about 0.2 ms, so callers must rate-limit it per
 * neighbour.
 */
export const isRecordSignedBy = (
  publicKey: Uint8Array,
  record: SignedRecord,
  isSigned: typeof isSignedBy,
): boolean =>
  record.signature !== null && isSigned(publicKey, record.signature, LABEL, unsigned(record));

/** Returns the digest that neighbours use to compare their copies of a record. */
export const computeRecordDigest = (record: UnsignedRecord): bigint =>
  sha256TruncatedTo64Bits(unsigned(record));

function unsigned(record: UnsignedRecord): Uint8Array {
  const writer = new ByteWriter();
  writeRecord(writer, { ...record, signature: null });
  return writer.finish();
}

function writeRecord(writer: ByteWriter, record: SignedRecord): void {
  const { origin, recordType, number, version, signature, content } = record;
  writer.u48be(origin).u8(recordType).u16be(number).u48be(version);
  writer.u8(signature?.length ?? 0).bytes(signature ?? new Uint8Array(0));
  writer.u16be(content.length).bytes(content);
}
