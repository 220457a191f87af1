/**
 * Defines the signed membership list, which holds all members and a secret that only they know. The
 * secret is the changeable part of the network password.
 *
 * A host is removed by writing a new list that excludes it. Each list names the lists that it
 * replaces by their tags, and a tag can only be computed from that list's secret. A removed host
 * never receives the new list, so it cannot replace that list in turn.
 *
 * A list is encoded as follows. Plain numbers are sizes in bytes, and `‖` means concatenation:
 *
 *   number u48 ‖ secret 32
 *   ‖ count u16, for each replaced list: number u48 ‖ tag 16          sorted by number, at most 256
 *   ‖ count u32, for each member: name 6 ‖ ID 16
 *   ‖ count u16, for each removed host: name 6 ‖ ID 16 ‖ removed by 6 ‖ number u48      at most 256
 *   ‖ author: name 6 ‖ public key 64 ‖ signature 64
 *
 * The list's ID is a hash of everything except the author. Hosts that merge two lists in the same
 * way therefore compute the same ID.
 */
import { createHash, createHmac } from 'node:crypto';
import {
  ByteReader,
  ByteWriter,
  concatBytes,
  encodeUtf8,
  fromHex,
  toHex,
} from '../../core/bytes.js';
import {
  computeHostId,
  HOST_ID_BYTES,
  HOST_KEY_BYTES,
  type HostKey,
  isSignedBy,
  SIGNATURE_BYTES,
} from '../../core/crypto/host-key.js';
import { NETWORK_SECRET_BYTES } from '../../core/crypto/network-password.js';
import { DecodeError } from '../../core/errors.js';
import { MAX_PEERS } from '../../core/limits.js';
import type { PeerName } from '../../core/peer-name.js';
import type { SignatureVerifier } from './keyring.js';
import type { MembershipVote } from './member-identity.js';

const MAX_REPLACED = 256;
export const MAX_REMOVED_HOSTS = 256;

const TAG_BYTES = 16;
const ALIAS_BYTES = 8;
const MEMBER_BYTES = 6 + HOST_ID_BYTES;
const AUTHOR_BYTES = 6 + HOST_KEY_BYTES + SIGNATURE_BYTES;
const MAX_EXTENSION_BYTES = 4096;
const LABEL = 'weave-net 3 roster';
const TAG_LABEL = encodeUtf8('weave-net 3 replaced');

export interface RemovedMember {
  readonly name: PeerName;
  readonly by: PeerName;
  /** The sequence number of the membership list that removed the host. */
  readonly number: number;
}

export interface MembershipListContent {
  /**
   * The list's sequence number. It is higher than that of every list it replaces, which rules out
   * cycles.
   */
  readonly number: number;
  readonly secret: Uint8Array;
  /**
   * The earlier lists that this list replaces. Maps each earlier list's `tag` to its sequence
   * number.
   */
  readonly replaced: ReadonlyMap<string, number>;
  /** The members' peer names, by host ID. */
  readonly members: ReadonlyMap<string, PeerName>;
  /** The removed hosts, by host ID. */
  readonly removed: ReadonlyMap<string, RemovedMember>;
}

export interface MembershipList extends MembershipListContent {
  /** A hash of the list's content, as 32 hex digits. It is not secret. */
  readonly id: string;
  /**
   * A value derived from the list's secret, as 32 hex digits. A later list includes this tag to
   * prove that its author knew the secret.
   */
  readonly tag: string;
  /**
   * A short public identifier for the list, for use in messages that non-members might read. It is
   * a hash of `tag`, as 16 hex digits.
   */
  readonly alias: string;
  /** The short identifiers (see `alias`) of this list and of all the lists that it replaces. */
  readonly aliases: ReadonlySet<string>;
  /** The ID of the host that wrote the list, or an empty string for the network's initial list. */
  readonly author: string;
  /** The list's wire encoding. It is empty for the initial list. */
  readonly bytes: Uint8Array;
}

/** Creates the empty membership list with which a network starts. */
export function createInitialMembershipList(secret: Uint8Array): MembershipList {
  const empty = { members: new Map(), replaced: new Map(), removed: new Map() };
  const content = { ...empty, number: 0, secret };
  const id = computeInitialListId(computeTag(secret));
  return complete(content, { id, author: '', bytes: new Uint8Array() });
}

export function signMembershipList(
  content: MembershipListContent,
  name: PeerName,
  hostKey: HostKey,
): MembershipList {
  const { number, secret, members } = content;
  const replaced = keepNewest(content.replaced, (of) => of, MAX_REPLACED);
  const removed = keepNewest(content.removed, (removal) => removal.number, MAX_REMOVED_HOSTS);
  const writer = new ByteWriter(512 + members.size * MEMBER_BYTES).u48be(number).bytes(secret);
  writer.u16be(replaced.size);
  for (const [tag, of] of replaced) writer.u48be(of).bytes(fromHex(tag));
  writer.u32be(members.size);
  for (const [id, member] of members) writer.u48be(member).bytes(fromHex(id));
  writer.u16be(removed.size);
  for (const [id, removal] of removed) {
    writer.u48be(removal.name).bytes(fromHex(id)).u48be(removal.by).u48be(removal.number);
  }
  const list = writer.finish();
  const unsigned = new ByteWriter().bytes(list).u48be(name).bytes(hostKey.publicKey).finish();
  const bytes = concatBytes(unsigned, hostKey.sign(LABEL, unsigned));
  const author = toHex(computeHostId(name, hostKey.publicKey));
  return complete({ ...content, replaced, removed }, { id: shortHash(list), author, bytes });
}

/**
 * Decodes a membership list and verifies its signature. This takes a few milliseconds for thousands
 * of members.
 * @throws {DecodeError} If the list is malformed or its signature is invalid.
 */
export function decodeMembershipList(
  bytes: Uint8Array,
  isSigned: SignatureVerifier = isSignedBy,
): MembershipList {
  const reader = new ByteReader(bytes);
  const number = reader.u48be();
  const secret = reader.bytes(NETWORK_SECRET_BYTES).slice();
  const replaced = new Map<string, number>();
  for (let left = checkCount(reader.u16be(), MAX_REPLACED, 'replaced lists'); left > 0; left--) {
    const of = reader.u48be();
    replaced.set(toHex(reader.bytes(TAG_BYTES)), of);
  }
  const members = new Map<string, PeerName>();
  for (let left = checkCount(reader.u32be(), MAX_PEERS, 'members'); left > 0; left--) {
    const name = reader.u48be() as PeerName;
    members.set(toHex(reader.bytes(HOST_ID_BYTES)), name);
  }
  const removed = new Map<string, RemovedMember>();
  for (
    let left = checkCount(reader.u16be(), MAX_REMOVED_HOSTS, 'removed hosts');
    left > 0;
    left--
  ) {
    const name = reader.u48be() as PeerName;
    const id = toHex(reader.bytes(HOST_ID_BYTES));
    const by = reader.u48be() as PeerName;
    removed.set(id, { name, by, number: reader.u48be() });
  }
  // Later versions may add fields here. The ID and the signature cover those fields, and `bytes`
  // preserves them when the list is forwarded.
  const extensionBytes = Math.max(0, reader.remaining - AUTHOR_BYTES);
  reader.bytes(checkCount(extensionBytes, MAX_EXTENSION_BYTES, 'extension bytes'));
  const id = shortHash(bytes.subarray(0, reader.offset));
  const name = reader.u48be() as PeerName;
  const publicKey = reader.bytes(HOST_KEY_BYTES);
  const unsigned = bytes.subarray(0, reader.offset);
  if (!isSigned(publicKey, reader.rest(), LABEL, unsigned)) {
    throw new DecodeError('roster-invalid', 'the membership list has an invalid signature');
  }
  const author = toHex(computeHostId(name, publicKey));
  const content = { number, secret, replaced, members, removed };
  return complete(content, { id, author, bytes: bytes.slice() });
}

/**
 * Returns whether list `a` replaces list `b`: `a` has a higher number, and its author knew the
 * secret of `b`.
 */
export const supersedesMembershipList = (a: MembershipList, b: MembershipList): boolean =>
  a.number > b.number && (a.replaced.has(b.tag) || a.tag === b.tag);

/**
 * Returns the sequence number of the most recent list from which both membership lists descend. If
 * one list descends from the other, the result is the older list's number.
 */
export function findCommonAncestorNumber(a: MembershipList, b: MembershipList): number {
  if (a.tag === b.tag) return Math.min(a.number, b.number);
  const shared = [...a.replaced].filter(([tag]) => tag === b.tag || b.replaced.has(tag));
  return Math.max(0, b.replaced.get(a.tag) ?? 0, ...shared.map(([, number]) => number));
}

/**
 * Returns whether a host's vote counts in favour of the given membership list. It counts if the
 * host has adopted that list, or if the host currently uses a predecessor of that list.
 */
export const isVoteForList = (vote: MembershipVote, { alias, aliases }: MembershipList): boolean =>
  vote.follows.includes(alias) || aliases.has(vote.follows[0] ?? '');

/**
 * Merges two conflicting membership lists deterministically. The result has the members of the
 * first list. The second list contributes only the removals that were made by members of the first
 * list.
 */
export function mergeMembershipLists(
  first: MembershipList,
  second: MembershipList,
): MembershipListContent {
  const names = new Set(first.members.values());
  const others = [...second.removed].filter(([, { by }]) => names.has(by));
  const removed = new Map([...first.removed, ...others]);
  const members = new Map([...first.members].filter(([id]) => !removed.has(id)));
  // Mix the member IDs into the new secret. Merging the same two lists in the opposite order can
  // give a different set of members. The two results must have different secrets, because a host
  // may be excluded from only one of them.
  const secrets = [toHex(first.secret), toHex(second.secret)].sort();
  const joined = createHash('sha256').update('weave-net 3 joined').update(secrets.join());
  joined.update([...members.keys()].sort().join());
  return {
    number: Math.max(first.number, second.number) + 1,
    secret: first.tag === second.tag ? first.secret : new Uint8Array(joined.digest()),
    replaced: new Map([...listSupersededTags(first), ...listSupersededTags(second)]),
    members,
    removed,
  };
}

/**
 * Returns the tags and sequence numbers of the given membership list and all its predecessors. A
 * new list that replaces the given list stores the result in its `replaced` field.
 */
export const listSupersededTags = ({
  replaced,
  tag,
  number,
}: MembershipList): ReadonlyMap<string, number> => new Map([...replaced, [tag, number]]);

/**
 * Returns whether `removed` is complete for all membership lists after the given sequence number.
 * It may be incomplete, because a list keeps only the last MAX_REMOVED_HOSTS removals.
 */
export const hasAllRemovalsSince = (
  number: number,
  removed: ReadonlyMap<string, RemovedMember>,
): boolean =>
  removed.size < MAX_REMOVED_HOSTS ||
  [...removed.values()].some((removal) => removal.number <= number);

/** Returns up to `limit` entries with the highest numbers, in a deterministic order. */
function keepNewest<T>(
  entries: ReadonlyMap<string, T>,
  numberOf: (entry: T) => number,
  limit: number,
): Map<string, T> {
  const sorted = [...entries].sort(
    ([x, a], [y, b]) => numberOf(a) - numberOf(b) || (x < y ? -1 : 1),
  );
  return new Map(sorted.slice(-limit));
}

function complete(
  content: MembershipListContent,
  rest: Pick<MembershipList, 'id' | 'author' | 'bytes'>,
): MembershipList {
  const tag = computeTag(content.secret);
  const aliases = new Set([...content.replaced.keys(), tag].map(computeAlias));
  return { ...content, ...rest, tag, alias: computeAlias(tag), aliases };
}

/**
 * Computes the ID of the empty, initial membership list that has the given tag. A host uses such a
 * list while it knows the network password but has not received a signed list.
 */
export const computeInitialListId = (tag: string): string => shortHash(fromHex(tag));

const computeTag = (secret: Uint8Array): string =>
  toHex(createHmac('sha256', secret).update(TAG_LABEL).digest().subarray(0, TAG_BYTES));

const computeAlias = (tag: string): string => shortHash(fromHex(tag)).slice(0, 2 * ALIAS_BYTES);

const shortHash = (bytes: Uint8Array): string =>
  toHex(createHash('sha256').update(bytes).digest().subarray(0, 16));

function checkCount(count: number, limit: number, what: string): number {
  if (count <= limit) return count;
  throw new DecodeError('roster-invalid', `the membership list has too many ${what} (${count})`);
}
