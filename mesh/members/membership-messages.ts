/**
 * Encodes and decodes the membership messages that neighbours exchange in control messages with tag
 * 8. Sizes are in bytes, and `records` is a list of trust records (see trust-record.ts).
 *
 *   hello        00 ‖ CA key 32 ‖ flags 1 ‖ records
 *                flags: 01 has a snapshot, 02 has the password
 *   records      01 ‖ records
 *   accept       02
 *   refuse       03 ‖ reason 1
 *   name free    04
 *   stored       05 ‖ record ID 16
 *
 * Source: spec/protocol.md 5.4.
 */
import { ByteReader, ByteWriter } from '../../lib/core/bytes.ts';
import { SIGNING_KEY_BYTES } from '../../lib/core/crypto/host-key.ts';
import { decodeTrustRecordList, encodeTrustRecordList, type TrustRecord } from './trust-record.ts';

const KINDS = ['hello', 'records', 'accept', 'refuse', 'name-free', 'stored'] as const;
const REASONS = [
  'other-ca',
  'removed',
  'retired-ca',
  'no-certificate',
  'name-held',
  'unsupported',
] as const;
const HAS_SNAPSHOT = 1;
const HAS_PASSWORD = 2;
const RECORD_ID_BYTES = 16;

/**
 * Why a host refuses its peer.
 *
 * - `other-ca`: The peer's CA key is unknown, and no link leads to it.
 * - `removed`: The peer's host key is revoked.
 * - `retired-ca`: The peer's CA key is a former one, and the peer is not a member.
 * - `no-certificate`: The peer has the same CA key, but no certificate.
 * - `name-held`: Another key holds the peer's name.
 * - `unsupported`: The certificate of either end has a critical flag that the sender does not know.
 */
export type MembershipRefusalReason = (typeof REASONS)[number];

/** Announces the CA key that the sender trusts, and presents the sender's certificate. */
export interface MembershipHello {
  readonly kind: 'hello';
  /** The public CA key in hex. */
  readonly caKey: string;
  readonly hasSnapshot: boolean;
  readonly hasPassword: boolean;
  /** The records with the sender's certificates. It is empty if only the snapshot has one. */
  readonly records: readonly TrustRecord[];
}

export type MembershipMessage =
  | MembershipHello
  | { readonly kind: 'records'; readonly records: readonly TrustRecord[] }
  | { readonly kind: 'accept' }
  | { readonly kind: 'refuse'; readonly reason: MembershipRefusalReason }
  /** Tells an admin that no running host holds its peer name, so that it may revoke the old key. */
  | { readonly kind: 'name-free' }
  /** Confirms that the sender has the last record of a `records` message. */
  | { readonly kind: 'stored'; readonly recordId: string };

export function encodeMembershipMessage(message: MembershipMessage): Uint8Array {
  const writer = new ByteWriter().u8(KINDS.indexOf(message.kind));
  if (message.kind === 'hello') {
    const flags =
      (message.hasSnapshot ? HAS_SNAPSHOT : 0) | (message.hasPassword ? HAS_PASSWORD : 0);
    writer.bytes(Uint8Array.fromHex(message.caKey)).u8(flags);
  }
  if ('records' in message) writer.bytes(encodeTrustRecordList(message.records));
  if (message.kind === 'refuse') writer.u8(REASONS.indexOf(message.reason));
  if (message.kind === 'stored') writer.bytes(Uint8Array.fromHex(message.recordId));
  return writer.finish();
}

/**
 * Decodes a membership message. Returns null if its type is unknown.
 * @throws {DecodeError} If the message is malformed.
 */
export function decodeMembershipMessage(payload: Uint8Array): MembershipMessage | null {
  const reader = new ByteReader(payload);
  const kind = KINDS[reader.u8()];
  switch (kind) {
    case undefined:
      return null;
    case 'hello': {
      const caKey = reader.bytes(SIGNING_KEY_BYTES).toHex();
      const flags = reader.u8();
      const hasSnapshot = (flags & HAS_SNAPSHOT) !== 0;
      const hasPassword = (flags & HAS_PASSWORD) !== 0;
      return {
        kind,
        caKey,
        hasSnapshot,
        hasPassword,
        records: decodeTrustRecordList(reader.rest()),
      };
    }
    case 'records':
      return { kind, records: decodeTrustRecordList(reader.rest()) };
    case 'refuse':
      return { kind, reason: REASONS[reader.u8()] ?? 'other-ca' };
    case 'stored':
      return { kind, recordId: reader.bytes(RECORD_ID_BYTES).toHex() };
    default:
      return { kind };
  }
}
