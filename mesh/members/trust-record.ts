/**
 * Encodes and decodes trust records: the certificates, revocations, rules and routes that the
 * network's certificate authority (CA) has signed. Sizes are in bytes.
 *
 *   record        CA key 32 ‖ flags 1 ‖ author 6 ‖ entries ‖ signature 64
 *   entry         type 1 ‖ length 2 ‖ content
 *
 *   certificate   peer name 6 ‖ host key 64 ‖ flags 1 ‖ token ID 8 ‖ author 6 ‖ [host name] ‖
 *                 [ephemeral] ‖ extension
 *   host name     time 6 ‖ length 1 ‖ text
 *   ephemeral     serial ‖ timeout in seconds 4 ‖ flags 1 ‖ [first key ID 16]
 *   serial        series 8 ‖ number 6
 *   revocation    peer name 6 ‖ key ID 16 ‖ reason 1 ‖ author 6 ‖ [serial] ‖ [sequence 2]
 *   void range    series 8 ‖ first number 6 ‖ last number 6
 *   policy        version 6 ‖ flags 1 ‖ author 6 ‖ length 1 ‖ text
 *   link          former CA key 32 ‖ next CA key 32 ‖ signature by the former key 64
 *   revoked token token ID 8
 *
 * The `author` field is the peer name of the admin host that made the change. All admin hosts share
 * one CA key, so this field cannot be verified and is only informational. Each entry has its own
 * `author` field, so that the original author is preserved when a password rotation copies all
 * entries into a single record (a snapshot).
 *
 * Source: spec/protocol.md 5.1.
 */

import { hash } from 'node:crypto';
import {
  ByteReader,
  ByteWriter,
  concatBytes,
  decodeUtf8,
  encodeUtf8,
} from '../../lib/core/bytes.ts';
import {
  extractX25519PublicKey,
  HOST_KEY_BYTES,
  SIGNATURE_BYTES,
  SIGNING_KEY_BYTES,
  type SigningKey,
} from '../../lib/core/crypto/host-key.ts';
import { isCertifiableHostName } from '../../lib/core/domain-name.ts';
import { DecodeError } from '../../lib/core/errors.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { SignatureVerifier } from './keyring.ts';
import type { CertificateSerial, SerialRange } from './serial-ranges.ts';

/**
 * Maximum size of a trust record. The largest valid record, a snapshot of the complete membership
 * state, is about 4.1 MB.
 */
const MAX_RECORD_BYTES = 4 * 1024 * 1024;
/** Maximum number of entries in a record, which bounds the time needed to parse it. */
const MAX_ENTRIES = 32_768;
/** Maximum number of records in one message. Verifying this many signatures takes about 3 ms. */
export const MAX_TRUST_RECORDS_PER_MESSAGE = 16;
const RECORD_LABEL = 'weave-net 3 trust record';
const LINK_LABEL = 'weave-net 3 CA link';
export const KEY_ID_BYTES = 16;
const RECORD_ID_BYTES = 16;
const NO_TOKEN = '00'.repeat(8);
const ENTRY_TYPE = {
  certificate: 1,
  revocation: 2,
  rule: 3,
  route: 4,
  link: 5,
  revokedToken: 6,
  void: 7,
  grant: 8,
  publication: 9,
  placement: 128,
} as const;

/** An unknown entry type below this one is critical, which means that it may restrict access. */
const FIRST_OPTIONAL_ENTRY_TYPE = 128;
const SNAPSHOT_FLAG = 0x01;
/** `incomplete` marks a copy that lacks fields which the copying admin did not know. */
const POLICY_FLAG = { active: 0x01, incomplete: 0x80 } as const;
const CERTIFICATE_FLAG = { admin: 0x01, named: 0x02, ephemeral: 0x04, wasAdmin: 0x08 } as const;
const KNOWN_FLAGS = 0x0f;
const REVOCATION_REASONS = ['removed', 'replaced', 'expired'] as const;
export const SERIES_BYTES = 8;
/** The certificate flags that a router must understand in order to accept the host. */
const CRITICAL_FLAGS = 0xf0;
/** Maximum size of a certificate's extension. It ensures that all members fit in a snapshot. */
const MAX_EXTENSION_BYTES = 128;

/** The host name in a certificate. */
export interface CertifiedName {
  /** A DNS label that satisfies `isCertifiableHostName`. */
  readonly label: string;
  /**
   * The Unix time in milliseconds at which the host got this name. Zero marks a provisional name,
   * which an admin has given itself before learning which names are in use.
   */
  readonly signedAtMs: number;
}

/** The parts of a certificate that a later version defines. Signing it again preserves them. */
export interface UnknownCertificateFields {
  readonly flags: number;
  /** The bytes after the last known field, in hex. */
  readonly extension: string;
}

/** The part of a certificate that lets any admin remove the host automatically. */
export interface EphemeralTerms {
  readonly serial: CertificateSerial;
  /** How long the host may be absent. */
  readonly removeAfterSeconds: number;
  /**
   * For a host that has returned automatically after an expiry, the ID of the key with which it
   * first joined. It lets a removal of any of the host's keys apply to the later ones.
   */
  readonly firstKeyId?: string | undefined;
}

/** A certificate that binds a host's public key to a peer name and makes the host a member. */
export interface HostCertificate {
  readonly type: 'certificate';
  readonly name: PeerName;
  /** The 64-byte host key. */
  readonly publicKey: Uint8Array;
  /** Whether the host has the network password. */
  readonly isAdmin: boolean;
  /**
   * Whether a password rotation has demoted the host, and left it the grant `*`. This is not a
   * grant entry, because a snapshot has no room for one per member.
   */
  readonly wasAdmin?: boolean | undefined;
  /** The ID of the join token that the host used, in hex, or null if it used none. */
  readonly tokenId: string | null;
  readonly author: PeerName;
  readonly hostName?: CertifiedName | undefined;
  readonly ephemeral?: EphemeralTerms | undefined;
  readonly unknown?: UnknownCertificateFields | undefined;
}

/** Returns whether a certificate restricts its host in a way that this version cannot enforce. */
export const hasUnknownCriticalFlag = ({ unknown }: HostCertificate): boolean =>
  ((unknown?.flags ?? 0) & CRITICAL_FLAGS) !== 0;

/**
 * An entry that permanently revokes a host key, so that the key can no longer be used to connect.
 */
export interface KeyRevocation {
  readonly type: 'revocation';
  /** The peer name of the host whose key was revoked. The key is refused under any name. */
  readonly name: PeerName;
  /** The ID of the revoked key (see `computeHostKeyId`), or a random ID for a Weave Net 2 host. */
  readonly keyId: string;
  /**
   * Why the key was revoked: an operator removed the host (`removed`), the host was reinstalled
   * with a new key (`replaced`), or it was ephemeral and has left or stayed absent (`expired`).
   */
  readonly reason: (typeof REVOCATION_REASONS)[number];
  readonly author: PeerName;
  /** The serial of the expired certificate. It is present only if the reason is `expired`. */
  readonly serial?: CertificateSerial | undefined;
  /**
   * Orders the revocations of one peer name, because records can arrive in any order. It is absent
   * from the first one.
   */
  readonly sequence?: number | undefined;
}

/**
 * Declares that the ephemeral certificates with these serials have expired. It takes the place of
 * those certificates and of their revocations, which every host then discards.
 */
interface VoidRange extends SerialRange {
  readonly type: 'void';
}

export const POLICY_TYPES = ['rule', 'route', 'grant', 'publication', 'placement'] as const;

/** Adds or removes an entry of one of the `POLICY_TYPES`, whose text is opaque here. */
export interface PolicyEntry {
  readonly type: (typeof POLICY_TYPES)[number];
  /** The access rule or route approval in text form, as at most 255 bytes of UTF-8. */
  readonly text: string;
  /**
   * A change counter. If two entries have the same text, the entry with the higher version applies.
   * If the versions are equal, the inactive entry applies.
   */
  readonly version: number;
  readonly isActive: boolean;
  /** Marks unknown flags or trailing bytes. The entry is then active, but grants nothing. */
  readonly hasUnknownFields?: true | undefined;
  readonly author: PeerName;
}

/**
 * A link in the chain of CA keys. It states that the key `to` replaces the key `from`, and is
 * signed with `from`. Both public keys are hex-encoded.
 */
export interface CaKeyLink {
  readonly type: 'link';
  readonly from: string;
  readonly to: string;
  readonly signature: Uint8Array;
}

/**
 * Revokes a join token. Any admin can sign this entry, and the token's issuer enforces it.
 * Snapshots omit it, because a rotation invalidates every token.
 */
interface TokenRevocation {
  readonly type: 'revokedToken';
  /** The token's ID, in hex. */
  readonly tokenId: string;
}

export type TrustEntry =
  HostCertificate | KeyRevocation | PolicyEntry | CaKeyLink | TokenRevocation | VoidRange;

export interface TrustRecordContent {
  /**
   * Whether this record is a snapshot. A snapshot is the first record that is signed with the new
   * CA key in a password rotation, and contains all entries that the rotation keeps.
   */
  readonly isSnapshot: boolean;
  readonly author: PeerName;
  readonly entries: readonly TrustEntry[];
}

/** A decoded record. Its signature has not necessarily been verified. */
export interface TrustRecord extends TrustRecordContent {
  /** The first 16 bytes of the SHA-256 hash of `bytes`, in hex. */
  readonly id: string;
  /** The public key of the CA that the record names as its signer, in hex. */
  readonly caKey: string;
  /** The number of entries in `bytes`. */
  readonly entryCount: number;
  /** The number of entries that are missing from `entries` because their type is unknown. */
  readonly unknownEntryCount: number;
  readonly bytes: Uint8Array;
}

/**
 * Returns the ID that identifies a host key in revocations: the first 16 bytes of its X25519 public
 * key, in hex. A host key also includes a signing key, but the handshake authenticates only the
 * X25519 key.
 */
export const computeHostKeyId = (publicKey: Uint8Array): string =>
  extractX25519PublicKey(publicKey).subarray(0, KEY_ID_BYTES).toHex();

/** Returns the ID of the key with which a host first joined. See `EphemeralTerms.firstKeyId`. */
export const firstKeyIdOf = (key: Pick<HostCertificate, 'ephemeral' | 'publicKey'>): string =>
  key.ephemeral?.firstKeyId ?? computeHostKeyId(key.publicKey);

export function signTrustRecord(caKey: SigningKey, content: TrustRecordContent): TrustRecord {
  const writer = new ByteWriter().bytes(caKey.publicKey);
  writer.u8(Number(content.isSnapshot)).u48be(content.author);
  for (const entry of content.entries) {
    const bytes = encodeEntry(entry);
    writer.u8(ENTRY_TYPE[entry.type]).u16be(bytes.length).bytes(bytes);
  }
  const unsigned = writer.finish();
  return decodeTrustRecord(concatBytes(unsigned, caKey.sign(RECORD_LABEL, unsigned)));
}

/** Verifies the record's signature against the 32-byte public key `caKey`. */
export function isTrustRecordSignedBy(
  caKey: Uint8Array,
  { bytes }: TrustRecord,
  isSigned: SignatureVerifier,
): boolean {
  const end = bytes.length - SIGNATURE_BYTES;
  return isSigned(caKey, bytes.subarray(end), RECORD_LABEL, bytes.subarray(0, end));
}

/**
 * Uses the old CA key `former` to sign a statement that the hex-encoded public key `to` replaces
 * it.
 */
export function signCaKeyLink(former: SigningKey, to: string): CaKeyLink {
  const signature = former.sign(LINK_LABEL, former.publicKey, Uint8Array.fromHex(to));
  return { type: 'link', from: former.publicKey.toHex(), to, signature };
}

export function isCaKeyLinkValid(link: CaKeyLink, isSigned: SignatureVerifier): boolean {
  const from = Uint8Array.fromHex(link.from);
  return isSigned(from, link.signature, LINK_LABEL, from, Uint8Array.fromHex(link.to));
}

/** Starts the text of the rule that stands for an unreadable record. The record's ID follows. */
export const RECORD_PREFIX = 'record:';

/**
 * Decodes a record without verifying its signature. The result does not share memory with `input`.
 * @throws {DecodeError} If the record is malformed or too large.
 */
export function decodeTrustRecord(input: Uint8Array): TrustRecord {
  if (input.length > MAX_RECORD_BYTES) throw invalid(`a record has ${input.length} bytes`);
  const bytes = new Uint8Array(input);
  const reader = new ByteReader(bytes.subarray(0, Math.max(0, bytes.length - SIGNATURE_BYTES)));
  const caKey = reader.bytes(SIGNING_KEY_BYTES).toHex();
  const flags = reader.u8();
  const author = readName(reader);
  const entries: TrustEntry[] = [];
  let count = 0;
  let isUnreadable = (flags & ~SNAPSHOT_FLAG) !== 0;
  while (reader.remainingBytes > 0) {
    if (++count > MAX_ENTRIES) throw invalid('a record has too many entries');
    const type = reader.u8();
    const entry = decodeEntry(type, new ByteReader(reader.bytes(reader.u16be())));
    if (entry !== null) entries.push(entry);
    else isUnreadable ||= type < FIRST_OPTIONAL_ENTRY_TYPE;
  }
  const id = hash('sha256', bytes).slice(0, 2 * RECORD_ID_BYTES);
  const unknownEntryCount = count - entries.length;
  // As a rule that no version can parse, the unknown restriction denies all access, is reported,
  // survives a rotation, and can be removed by an admin.
  if (isUnreadable)
    entries.push({ type: 'rule', text: RECORD_PREFIX + id, version: 0, isActive: true, author });
  const isSnapshot = (flags & SNAPSHOT_FLAG) !== 0;
  return { id, caKey, isSnapshot, author, entries, entryCount: count, unknownEntryCount, bytes };
}

/** Concatenates records, each prefixed with its length as a 32-bit big-endian integer. */
export function encodeTrustRecordList(records: readonly TrustRecord[]): Uint8Array {
  const writer = new ByteWriter();
  for (const { bytes } of records) writer.u32be(bytes.length).bytes(bytes);
  return writer.finish();
}

/**
 * Decodes the output of `encodeTrustRecordList`.
 * @throws {DecodeError} If a record is malformed, or if the list exceeds the limits for a message.
 */
export function decodeTrustRecordList(payload: Uint8Array): TrustRecord[] {
  const reader = new ByteReader(payload);
  const records: TrustRecord[] = [];
  let entries = 0;
  while (reader.remainingBytes > 0) {
    if (records.length >= MAX_TRUST_RECORDS_PER_MESSAGE || entries > MAX_ENTRIES) {
      throw invalid('a message has too many records or entries');
    }
    const record = decodeTrustRecord(reader.bytes(reader.u32be()));
    entries += record.entryCount;
    records.push(record);
  }
  return records;
}

/**
 * Splits trust records into batches that each fit in one message.
 * @param maxBytes A new batch is started once the current batch has reached this size.
 */
export function* batchTrustRecords(
  records: Iterable<TrustRecord>,
  maxBytes = MAX_RECORD_BYTES,
): Generator<TrustRecord[], void> {
  let batch: TrustRecord[] = [];
  let bytes = 0;
  let entries = 0;
  for (const record of records) {
    batch.push(record);
    bytes += record.bytes.length;
    entries += record.entryCount;
    const isFull = batch.length === MAX_TRUST_RECORDS_PER_MESSAGE || entries > MAX_ENTRIES;
    if (!isFull && bytes < maxBytes) continue;
    yield batch;
    batch = [];
    bytes = 0;
    entries = 0;
  }
  if (batch.length > 0) yield batch;
}

function encodeEntry(entry: TrustEntry): Uint8Array {
  const writer = new ByteWriter(128);
  switch (entry.type) {
    case 'certificate':
      writeCertificate(writer, entry);
      break;
    case 'revocation':
      writer.u48be(entry.name).bytes(Uint8Array.fromHex(entry.keyId));
      writer.u8(REVOCATION_REASONS.indexOf(entry.reason)).u48be(entry.author);
      if (entry.serial !== undefined) writeSerial(writer, entry.serial);
      if (entry.sequence !== undefined) writer.u16be(entry.sequence);
      break;
    case 'void':
      writer.bytes(Uint8Array.fromHex(entry.series)).u48be(entry.first).u48be(entry.last);
      break;
    case 'link':
      writer
        .bytes(Uint8Array.fromHex(entry.from))
        .bytes(Uint8Array.fromHex(entry.to))
        .bytes(entry.signature);
      break;
    case 'revokedToken':
      writer.bytes(Uint8Array.fromHex(entry.tokenId));
      break;
    default: {
      const text = encodeUtf8(entry.text);
      if (text.length > 255) throw new RangeError('a rule or route is longer than 255 bytes');
      const flags = Number(entry.isActive) | (entry.hasUnknownFields ? POLICY_FLAG.incomplete : 0);
      writer.u48be(entry.version).u8(flags).u48be(entry.author);
      writer.u8(text.length).bytes(text);
    }
  }
  return writer.finish();
}

/** Decodes one entry of a trust record, or returns null if its type is unknown. */
function decodeEntry(type: number, reader: ByteReader): TrustEntry | null {
  switch (type) {
    case ENTRY_TYPE.certificate:
      return readCertificate(reader);
    case ENTRY_TYPE.revocation: {
      const name = readName(reader);
      const keyId = reader.bytes(KEY_ID_BYTES).toHex();
      const reason = REVOCATION_REASONS[reader.u8()] ?? 'removed';
      const entry = { type: 'revocation', name, keyId, reason, author: readName(reader) } as const;
      return {
        ...entry,
        ...(reason === 'expired' && { serial: readSerial(reader) }),
        ...(reader.remainingBytes >= 2 && { sequence: reader.u16be() }),
      };
    }
    case ENTRY_TYPE.void: {
      const { series, number: first } = readSerial(reader);
      const last = reader.u48be();
      if (last < first) throw invalid('a range of serials is empty');
      return { type: 'void', series, first, last };
    }
    case ENTRY_TYPE.rule:
    case ENTRY_TYPE.route:
    case ENTRY_TYPE.grant:
    case ENTRY_TYPE.publication:
    case ENTRY_TYPE.placement: {
      const version = reader.u48be();
      const flags = reader.u8();
      const author = readName(reader);
      const text = decodeUtf8(reader.bytes(reader.u8()));
      // Decoding replaces invalid UTF-8 bytes with three-byte replacement characters. The text
      // could then be too long to encode again during a password rotation.
      if (Buffer.byteLength(text) > 255) throw invalid('a rule or route is not valid UTF-8');
      const hasUnknownFields = (flags & ~POLICY_FLAG.active) !== 0 || reader.remainingBytes > 0;
      return {
        type: POLICY_TYPES.find((name) => ENTRY_TYPE[name] === type) as PolicyEntry['type'],
        text,
        version,
        isActive: flags === POLICY_FLAG.active || hasUnknownFields,
        author,
        ...(hasUnknownFields && { hasUnknownFields }),
      };
    }
    case ENTRY_TYPE.link: {
      const from = reader.bytes(SIGNING_KEY_BYTES).toHex();
      const to = reader.bytes(SIGNING_KEY_BYTES).toHex();
      return { type: 'link', from, to, signature: reader.bytes(SIGNATURE_BYTES) };
    }
    case ENTRY_TYPE.revokedToken:
      return { type: 'revokedToken', tokenId: reader.bytes(NO_TOKEN.length / 2).toHex() };
    default:
      return null;
  }
}

function writeCertificate(writer: ByteWriter, certificate: HostCertificate): void {
  const { name, publicKey, isAdmin, tokenId, author, hostName, ephemeral, unknown } = certificate;
  const flags =
    (isAdmin ? CERTIFICATE_FLAG.admin : 0) |
    (certificate.wasAdmin ? CERTIFICATE_FLAG.wasAdmin : 0) |
    (hostName ? CERTIFICATE_FLAG.named : 0) |
    (ephemeral ? CERTIFICATE_FLAG.ephemeral : 0);
  writer.u48be(name).bytes(publicKey);
  writer.u8(flags | (unknown?.flags ?? 0));
  writer.bytes(Uint8Array.fromHex(tokenId ?? NO_TOKEN)).u48be(author);
  if (hostName !== undefined) {
    writer.u48be(hostName.signedAtMs).u8(hostName.label.length).bytes(encodeUtf8(hostName.label));
  }
  if (ephemeral !== undefined) {
    const { serial, removeAfterSeconds, firstKeyId = '' } = ephemeral;
    writeSerial(writer, serial).u32be(removeAfterSeconds);
    writer.u8(Number(firstKeyId !== '')).bytes(Uint8Array.fromHex(firstKeyId));
  }
  writer.bytes(Uint8Array.fromHex(unknown?.extension ?? ''));
}

function readCertificate(reader: ByteReader): HostCertificate {
  const name = readName(reader);
  const publicKey = reader.bytes(HOST_KEY_BYTES);
  const allFlags = reader.u8();
  const token = reader.bytes(NO_TOKEN.length / 2).toHex();
  const author = readName(reader);
  const hostName = (allFlags & CERTIFICATE_FLAG.named) === 0 ? null : readHostName(reader);
  const ephemeral = (allFlags & CERTIFICATE_FLAG.ephemeral) === 0 ? null : readTerms(reader);
  if (reader.remainingBytes > MAX_EXTENSION_BYTES) throw invalid('a certificate is too long');
  const flags = allFlags & ~KNOWN_FLAGS;
  const extension = reader.rest().toHex();
  return {
    type: 'certificate',
    name,
    publicKey,
    isAdmin: (allFlags & CERTIFICATE_FLAG.admin) !== 0,
    tokenId: token === NO_TOKEN ? null : token,
    author,
    ...((allFlags & CERTIFICATE_FLAG.wasAdmin) !== 0 && { wasAdmin: true }),
    ...(hostName !== null && { hostName }),
    ...(ephemeral !== null && { ephemeral }),
    ...((flags !== 0 || extension !== '') && { unknown: { flags, extension } }),
  };
}

function readTerms(reader: ByteReader): EphemeralTerms {
  const terms = { serial: readSerial(reader), removeAfterSeconds: reader.u32be() };
  return readFlag(reader) ? { ...terms, firstKeyId: reader.bytes(KEY_ID_BYTES).toHex() } : terms;
}

function readHostName(reader: ByteReader): CertifiedName {
  const signedAtMs = reader.u48be();
  const label = decodeUtf8(reader.bytes(reader.u8()));
  if (!isCertifiableHostName(label)) throw invalid('a certificate has an invalid host name');
  return { label, signedAtMs };
}

const writeSerial = (writer: ByteWriter, { series, number }: CertificateSerial): ByteWriter =>
  writer.bytes(Uint8Array.fromHex(series)).u48be(number);
const readSerial = (reader: ByteReader): CertificateSerial => ({
  series: reader.bytes(SERIES_BYTES).toHex(),
  number: reader.u48be(),
});
const readName = (reader: ByteReader): PeerName => reader.u48be() as PeerName;
const readFlag = (reader: ByteReader): boolean => (reader.u8() & 1) === 1;
const invalid = (reason: string): DecodeError =>
  new DecodeError('trust-record-invalid', `invalid membership data: ${reason}`);
