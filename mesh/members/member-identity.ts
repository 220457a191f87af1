/**
 * Defines the record that the network keeps for each member host. A record has three parts, which
 * are encoded in this order (sizes are in bytes):
 *
 *   identity        name 6 ‖ public key 64 ‖ key generation 6 ‖ name of the admitting host 6
 *   admission tag   16, all zeros if there is no tag
 *   vote            version 6 ‖ count 1 ‖ count × list alias 8 ‖ signature 64
 *
 * The identity is not signed. The admission tag is a MAC over the host ID, which is a hash of the
 * name and the key. The tag proves that the member was admitted by a host that knows the membership
 * list's secret. Members that are on the list need no tag.
 *
 * A vote is a host's signed statement of which membership list it uses. Votes resolve conflicts
 * between two lists. A missing vote is encoded as version 0 with no further fields.
 */
import { createHmac } from 'node:crypto';
import { ByteReader, ByteWriter, encodeUtf8, fromHex, toHex } from '../../core/bytes.js';
import {
  computeHostId,
  HOST_KEY_BYTES,
  type HostKey,
  SIGNATURE_BYTES,
} from '../../core/crypto/host-key.js';
import { DecodeError } from '../../core/errors.js';
import { type PeerName, UNKNOWN_PEER } from '../../core/peer-name.js';
import type { SignatureVerifier } from './keyring.js';

const ADMISSION_TAG_BYTES = 16;
const LIST_ALIAS_BYTES = 8;
/**
 * Maximum number of membership lists that a host's vote can name. A vote names the list that the
 * host currently uses, followed by the lists that it used before.
 */
export const MAX_LISTS_PER_VOTE = 4;
const ADMISSION_TAG_LABEL = encodeUtf8('weave-net 3 let in');
const VOTE_LABEL = 'weave-net 3 vote';
const NO_ADMISSION_TAG = '0'.repeat(2 * ADMISSION_TAG_BYTES);

export interface MemberIdentity {
  readonly name: PeerName;
  readonly publicKey: Uint8Array;
  /**
   * A counter that decides between several keys that claim the same peer name. When another key
   * claims its name, a host raises this counter to show that it is still running.
   */
  readonly turn: number;
  /**
   * The host that issued this member's join token, or UNKNOWN_PEER if the member joined with the
   * network password. This field is not authenticated.
   */
  readonly letInBy: PeerName;
  /**
   * The host ID in hex (see `computeHostId`). It is not serialised, because it can be computed from
   * the name and the public key.
   */
  readonly id: string;
}

export interface MembershipVote {
  /** The version of the vote. It starts at 1 and increases with every change. */
  readonly version: number;
  /**
   * Short identifiers of the membership lists that the host has adopted, newest first. BOUNDED by
   * MAX_LISTS_PER_VOTE.
   */
  readonly follows: readonly string[];
  readonly signature: Uint8Array;
}

export interface MemberRecord {
  readonly card: MemberIdentity;
  /**
   * The MAC that proves that this host was admitted to the network (see `computeAdmissionTag`), or
   * an empty string if the host has none.
   */
  readonly mark: string;
  readonly vote: MembershipVote | null;
}

export const createMemberIdentity = (
  name: PeerName,
  publicKey: Uint8Array,
  letInBy: PeerName = UNKNOWN_PEER,
  turn = 0,
): MemberIdentity => ({
  name,
  publicKey,
  turn,
  letInBy,
  id: toHex(computeHostId(name, publicKey)),
});

/** Merges two identities that have the same key. The order of the arguments does not matter. */
export function mergeMemberIdentities(a: MemberIdentity, b: MemberIdentity): MemberIdentity {
  const turn = Math.max(a.turn, b.turn);
  const admitters = [a.letInBy, b.letInBy].filter((name) => name !== UNKNOWN_PEER);
  const letInBy = admitters.length === 0 ? UNKNOWN_PEER : (Math.min(...admitters) as PeerName);
  return turn === a.turn && letInBy === a.letInBy ? a : { ...a, turn, letInBy };
}

/**
 * Computes a host's admission tag, and returns it as 32 hex digits.
 * @param secret The secret of the membership list.
 * @param id The host ID in hex.
 */
export function computeAdmissionTag(secret: Uint8Array, id: string): string {
  const mac = createHmac('sha256', secret).update(ADMISSION_TAG_LABEL).update(id, 'hex').digest();
  return toHex(mac.subarray(0, ADMISSION_TAG_BYTES));
}

export function signMembershipVote(
  key: HostKey,
  id: string,
  vote: Omit<MembershipVote, 'signature'>,
): MembershipVote {
  return { ...vote, signature: key.sign(VOTE_LABEL, fromHex(id), encodeVote(vote)) };
}

/** Verifies that the given member signed the vote. This takes about 0.15 ms. */
export const isVoteSignedBy = (
  { id, publicKey }: MemberIdentity,
  vote: MembershipVote,
  isSigned: SignatureVerifier,
): boolean => isSigned(publicKey, vote.signature, VOTE_LABEL, fromHex(id), encodeVote(vote));

function encodeVote({ version, follows }: Omit<MembershipVote, 'signature'>): Uint8Array {
  const writer = new ByteWriter().u48be(version).u8(follows.length);
  for (const alias of follows) writer.bytes(fromHex(alias));
  return writer.finish();
}

export function writeMemberRecord(writer: ByteWriter, { card, mark, vote }: MemberRecord): void {
  writer.u48be(card.name).bytes(card.publicKey).u48be(card.turn).u48be(card.letInBy);
  writer.bytes(fromHex(mark || NO_ADMISSION_TAG));
  if (vote === null) writer.u48be(0);
  else writer.bytes(encodeVote(vote)).bytes(vote.signature);
}

/**
 * Reads one member record.
 * @throws {DecodeError} If the record is malformed.
 */
export function readMemberRecord(reader: ByteReader): MemberRecord {
  const name = reader.u48be() as PeerName;
  const publicKey = reader.bytes(HOST_KEY_BYTES).slice();
  const turn = reader.u48be();
  const card = createMemberIdentity(name, publicKey, reader.u48be() as PeerName, turn);
  const mark = toHex(reader.bytes(ADMISSION_TAG_BYTES));
  return { card, mark: mark === NO_ADMISSION_TAG ? '' : mark, vote: readVote(reader) };
}

function readVote(reader: ByteReader): MembershipVote | null {
  const version = reader.u48be();
  if (version === 0) return null;
  const count = reader.u8();
  if (count > MAX_LISTS_PER_VOTE) {
    throw new DecodeError(
      'members-message',
      `a membership vote refers to too many membership lists (${count})`,
    );
  }
  const follows = Array.from({ length: count }, () => toHex(reader.bytes(LIST_ALIAS_BYTES)));
  return { version, follows, signature: reader.bytes(SIGNATURE_BYTES).slice() };
}

/** Encodes a member record as hex for the state file. */
export function encodeMemberRecordHex(host: MemberRecord): string {
  const writer = new ByteWriter();
  writeMemberRecord(writer, host);
  return toHex(writer.finish());
}

/**
 * Decodes a member record from the state file.
 * @throws {DecodeError} If the record is malformed.
 */
export const decodeMemberRecordHex = (hex: string): MemberRecord =>
  readMemberRecord(new ByteReader(fromHex(hex)));
