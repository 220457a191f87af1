/**
 * Encodes the membership messages that neighbours exchange in control messages tagged `members`.
 * Each message starts with a one-byte type. In the layouts below, plain numbers after a field name
 * are sizes in bytes, and `‖` means concatenation:
 *
 *   0 digest ‖ digest 16 ‖ sender's record, if it has changed                 announces a change
 *   1 ask    ‖ digest 16 ‖ sender's record ‖ list ID 16 ‖ after u32 ‖ count u16, buckets u64
 *   2 tell   ‖ more u8 ‖ length u32, list ‖ count u16, records                responds to an ask
 *   3 refuse ‖ reason u8
 *
 * To compare their state cheaply, hosts divide the members into buckets by the first 32 bits of the
 * host ID. A bucket's 64-bit digest is the XOR of its members' digests. A response lists members in
 * ID order, and the next request says where the previous response ended.
 */
import { ByteReader, ByteWriter, fromHex, toHex } from '../../core/bytes.js';
import { HOST_ID_BYTES } from '../../core/crypto/host-key.js';
import { DecodeError } from '../../core/errors.js';
import { type MemberRecord, readMemberRecord, writeMemberRecord } from './member-identity.js';

/**
 * Maximum number of member records per message. It bounds the processing time, which is a few
 * microseconds per record.
 */
export const MAX_MEMBERS_PER_MESSAGE = 100;
/** Maximum number of votes per message. Verifying a vote takes 0.15 to 0.3 ms. */
export const MAX_VOTES_PER_MESSAGE = 12;
const MAX_BUCKETS = 1024;
const HOSTS_PER_BUCKET = 4;
const DIGEST_BYTES = 16;

/**
 * The reasons for refusing a peer. `removed` means that the peer was explicitly removed.
 * `new-password` means that it is not listed and does not know the current network password.
 */
export const MEMBERSHIP_REFUSAL_REASONS = ['removed', 'new-password'] as const;
export type MembershipRefusalReason = (typeof MEMBERSHIP_REFUSAL_REASONS)[number];

export interface MembershipRequest {
  readonly kind: 'ask';
  /** The digest of the sender's membership state, in hex. */
  readonly digest: string;
  readonly self: MemberRecord;
  /** The ID of the membership list that the sender uses. */
  readonly roster: string;
  /**
   * The pagination cursor. The response starts at the first host whose ID prefix (see
   * `parseHostIdPrefix`) is at least this value. The first request uses 0.
   */
  readonly after: number;
  /**
   * The sender's member records, summarised as one digest per hash bucket (see
   * `computeMemberBucketDigests`). The receiver replies with its records from the buckets that
   * differ.
   */
  readonly parts: readonly bigint[];
}

export interface MembershipResponse {
  readonly kind: 'tell';
  /** Whether more records remain that did not fit in this message. */
  readonly hasMore: boolean;
  /** The encoded, signed membership list, or null if the receiver already has it. */
  readonly roster: Uint8Array | null;
  readonly hosts: readonly MemberRecord[];
}

export type MembershipMessage =
  | { readonly kind: 'digest'; readonly digest: string; readonly self: MemberRecord | null }
  | MembershipRequest
  | MembershipResponse
  | { readonly kind: 'refuse'; readonly reason: MembershipRefusalReason };

const KINDS = ['digest', 'ask', 'tell', 'refuse'] as const;

/** Returns whether the message has a type that this version of the router does not know. */
export const isUnknownMembershipMessage = ([code = 0]: Uint8Array): boolean => code >= KINDS.length;

export function encodeMembershipMessage(message: MembershipMessage): Uint8Array {
  const writer = new ByteWriter().u8(KINDS.indexOf(message.kind));
  switch (message.kind) {
    case 'digest':
      writer.bytes(fromHex(message.digest));
      if (message.self !== null) writeMemberRecord(writer, message.self);
      return writer.finish();
    case 'ask':
      writer.bytes(fromHex(message.digest));
      writeMemberRecord(writer, message.self);
      writer.bytes(fromHex(message.roster)).u32be(message.after).u16be(message.parts.length);
      for (const part of message.parts) writer.u64be(part);
      return writer.finish();
    case 'tell':
      writer.u8(message.hasMore ? 1 : 0).u32be(message.roster?.length ?? 0);
      writer.bytes(message.roster ?? new Uint8Array()).u16be(message.hosts.length);
      for (const host of message.hosts) writeMemberRecord(writer, host);
      return writer.finish();
    case 'refuse':
      return writer.u8(MEMBERSHIP_REFUSAL_REASONS.indexOf(message.reason)).finish();
  }
}

/**
 * Decodes a membership message.
 * @throws {DecodeError} If the message is malformed.
 */
export function decodeMembershipMessage(payload: Uint8Array): MembershipMessage {
  const reader = new ByteReader(payload);
  const code = reader.u8();
  const kind = KINDS[code];
  switch (kind) {
    case 'digest': {
      const digest = toHex(reader.bytes(DIGEST_BYTES));
      return { kind, digest, self: reader.remaining > 0 ? readMemberRecord(reader) : null };
    }
    case 'ask':
      return {
        kind,
        digest: toHex(reader.bytes(DIGEST_BYTES)),
        self: readMemberRecord(reader),
        roster: toHex(reader.bytes(HOST_ID_BYTES)),
        after: reader.u32be(),
        parts: repeat(reader.u16be(), MAX_BUCKETS, () => reader.u64be()),
      };
    case 'tell': {
      const hasMore = reader.u8() === 1;
      const roster = reader.bytes(reader.u32be());
      const hosts = repeat(reader.u16be(), MAX_MEMBERS_PER_MESSAGE, () => readMemberRecord(reader));
      // Limit the number of votes, because verifying their signatures blocks the main thread.
      checkCount(hosts.filter(({ vote }) => vote !== null).length, MAX_VOTES_PER_MESSAGE);
      return { kind, hasMore, roster: roster.length === 0 ? null : roster, hosts };
    }
    case 'refuse':
      return { kind, reason: MEMBERSHIP_REFUSAL_REASONS[reader.u8()] ?? 'new-password' };
    default:
      throw new DecodeError('members-message', `unknown membership message type ${code}`);
  }
}

/**
 * Divides the members into buckets and returns the digest of each bucket.
 * @param count The number of buckets, or 0 to derive it from the number of members.
 */
export function computeMemberBucketDigests(
  hosts: ReadonlyMap<string, { readonly digest: bigint }>,
  count = 0,
): readonly bigint[] {
  const fitting = Math.min(MAX_BUCKETS, Math.ceil(hosts.size / HOSTS_PER_BUCKET));
  const wanted = Math.max(1, count || fitting);
  const parts = new Array<bigint>(wanted).fill(0n);
  for (const [id, { digest }] of hosts) {
    const index = computeMemberBucketIndex(id, wanted);
    parts[index] = (parts[index] ?? 0n) ^ digest;
  }
  return parts;
}

export const parseHostIdPrefix = (id: string): number => Number.parseInt(id.slice(0, 8), 16);

export const computeMemberBucketIndex = (id: string, count: number): number =>
  Math.floor((parseHostIdPrefix(id) * count) / 2 ** 32);

function repeat<T>(count: number, limit: number, read: () => T): T[] {
  checkCount(count, limit);
  return Array.from({ length: count }, read);
}

function checkCount(count: number, limit: number): void {
  if (count <= limit) return;
  throw new DecodeError('members-message', `a membership message has too many entries (${count})`);
}
