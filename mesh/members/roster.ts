/**
 * A roster: the list of all members and the secret that only they know, which is the password of
 * the network. To remove a host is to write a roster without it. It says which ones it replaces by
 * their tags, and only who knew their secrets can name these. So a removed host, which doesn't get
 * the new roster, can't replace it.
 *
 *   number u48 ‖ secret 32
 *   ‖ count u16, for each replaced roster: number u48 ‖ tag 16             by number, at most 256
 *   ‖ count u32, for each member: name 6 ‖ id 16
 *   ‖ count u16, for each removed host: name 6 ‖ id 16 ‖ by whom 6 ‖ number u48        likewise
 *   ‖ author: name 6 ‖ public key 64 ‖ signature 64
 *
 * The id covers all but the last line, so hosts that join two rosters in the same way agree on it.
 */
import { createHash, createHmac } from 'node:crypto';
import { ByteReader, ByteWriter, concatBytes, fromHex, toHex, utf8 } from '../../core/bytes.js';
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
import type { Vote } from './card.js';
import type { SignatureCheck } from './key-book.js';

const MAX_REPLACED = 256;
export const MAX_REMOVED = 256;

const TAG_BYTES = 16;
const ALIAS_BYTES = 8;
const MEMBER_BYTES = 6 + HOST_ID_BYTES;
const AUTHOR_BYTES = 6 + HOST_KEY_BYTES + SIGNATURE_BYTES;
const MAX_EXTENSION_BYTES = 4096;
const LABEL = 'weave-net 3 roster';
const TAG_LABEL = utf8('weave-net 3 replaced');

export interface Removed {
  readonly name: PeerName;
  readonly by: PeerName;
  /** Of the roster that removed it. */
  readonly number: number;
}

export interface RosterContent {
  /** Higher than those of all that it replaces, so there are no circles. */
  readonly number: number;
  readonly secret: Uint8Array;
  /** Numbers by tag. */
  readonly replaced: ReadonlyMap<string, number>;
  /** Names by id. */
  readonly members: ReadonlyMap<string, PeerName>;
  /** By id. */
  readonly removed: ReadonlyMap<string, Removed>;
}

export interface Roster extends RosterContent {
  /** 32 hex digits: a hash of the content. Not secret. */
  readonly id: string;
  /** 32 hex digits that only those who know the secret can make. */
  readonly tag: string;
  /** Stands for the tag where others may read it. 16 hex digits. */
  readonly alias: string;
  /** Of this one and those that it replaces. */
  readonly aliases: ReadonlySet<string>;
  /** Id of the host; empty: the password with which the network began. */
  readonly author: string;
  /** As it travels; empty for the one without an author. */
  readonly bytes: Uint8Array;
}

/** What a network has before anybody was removed. */
export function firstRoster(secret: Uint8Array): Roster {
  const nothing = { members: new Map(), replaced: new Map(), removed: new Map() };
  const content = { ...nothing, number: 0, secret };
  const id = firstIdOf(tagOf(secret));
  return complete(content, { id, author: '', bytes: new Uint8Array() });
}

export function writeRoster(content: RosterContent, name: PeerName, hostKey: HostKey): Roster {
  const { number, secret, members } = content;
  const replaced = newest(content.replaced, (of) => of, MAX_REPLACED);
  const removed = newest(content.removed, (one) => one.number, MAX_REMOVED);
  const writer = new ByteWriter(512 + members.size * MEMBER_BYTES).u48be(number).bytes(secret);
  writer.u16be(replaced.size);
  for (const [tag, of] of replaced) writer.u48be(of).bytes(fromHex(tag));
  writer.u32be(members.size);
  for (const [id, member] of members) writer.u48be(member).bytes(fromHex(id));
  writer.u16be(removed.size);
  for (const [id, one] of removed) {
    writer.u48be(one.name).bytes(fromHex(id)).u48be(one.by).u48be(one.number);
  }
  const list = writer.finish();
  const unsigned = new ByteWriter().bytes(list).u48be(name).bytes(hostKey.publicKey).finish();
  const bytes = concatBytes(unsigned, hostKey.sign(LABEL, unsigned));
  const author = toHex(computeHostId(name, hostKey.publicKey));
  return complete({ ...content, replaced, removed }, { id: shortHash(list), author, bytes });
}

/** Takes some milliseconds for thousands of members. @throws {DecodeError} */
export function readRoster(bytes: Uint8Array, isSigned: SignatureCheck = isSignedBy): Roster {
  const reader = new ByteReader(bytes);
  const number = reader.u48be();
  const secret = reader.bytes(NETWORK_SECRET_BYTES).slice();
  const replaced = new Map<string, number>();
  for (let left = countUpTo(reader.u16be(), MAX_REPLACED, 'replaced rosters'); left > 0; left--) {
    const of = reader.u48be();
    replaced.set(toHex(reader.bytes(TAG_BYTES)), of);
  }
  const members = new Map<string, PeerName>();
  for (let left = countUpTo(reader.u32be(), MAX_PEERS, 'members'); left > 0; left--) {
    const name = reader.u48be() as PeerName;
    members.set(toHex(reader.bytes(HOST_ID_BYTES)), name);
  }
  const removed = new Map<string, Removed>();
  for (let left = countUpTo(reader.u16be(), MAX_REMOVED, 'removed hosts'); left > 0; left--) {
    const name = reader.u48be() as PeerName;
    const id = toHex(reader.bytes(HOST_ID_BYTES));
    const by = reader.u48be() as PeerName;
    removed.set(id, { name, by, number: reader.u48be() });
  }
  // Newer routers may add fields here. Id and signature cover them, and they travel on in `bytes`.
  const extensionBytes = Math.max(0, reader.remaining - AUTHOR_BYTES);
  reader.bytes(countUpTo(extensionBytes, MAX_EXTENSION_BYTES, 'unknown bytes'));
  const id = shortHash(bytes.subarray(0, reader.offset));
  const name = reader.u48be() as PeerName;
  const publicKey = reader.bytes(HOST_KEY_BYTES);
  const unsigned = bytes.subarray(0, reader.offset);
  if (!isSigned(publicKey, reader.rest(), LABEL, unsigned)) {
    throw new DecodeError('roster-invalid', 'a list of members is not signed by its author');
  }
  const author = toHex(computeHostId(name, publicKey));
  const content = { number, secret, replaced, members, removed };
  return complete(content, { id, author, bytes: bytes.slice() });
}

/** The author of the first one knew the secret of the other, and wrote it later. */
export const replaces = (a: Roster, b: Roster): boolean =>
  a.number > b.number && (a.replaced.has(b.tag) || a.tag === b.tag);

/** The latest that both replace, or are. */
export function commonNumber(a: Roster, b: Roster): number {
  if (a.tag === b.tag) return Math.min(a.number, b.number);
  const shared = [...a.replaced].filter(([tag]) => tag === b.tag || b.replaced.has(tag));
  return Math.max(0, b.replaced.get(a.tag) ?? 0, ...shared.map(([, number]) => number));
}

/** The host follows this one, or has followed it, or one that it replaces. */
export const isFor = (vote: Vote, { alias, aliases }: Roster): boolean =>
  vote.follows.includes(alias) || aliases.has(vote.follows[0] ?? '');

/**
 * Hosts that know two rosters write the same one in their place. Of the second one only the
 * removals count, if members of the first one have made them.
 */
export function joinRosters(first: Roster, second: Roster): RosterContent {
  const names = new Set(first.members.values());
  const others = [...second.removed].filter(([, { by }]) => names.has(by));
  const removed = new Map([...first.removed, ...others]);
  const members = new Map([...first.members].filter(([id]) => !removed.has(id)));
  // Who knows both secrets may be out by the other one of two ways to join them.
  const secrets = [toHex(first.secret), toHex(second.secret)].sort();
  const joined = createHash('sha256').update('weave-net 3 joined').update(secrets.join());
  joined.update([...members.keys()].sort().join());
  return {
    number: Math.max(first.number, second.number) + 1,
    secret: first.tag === second.tag ? first.secret : new Uint8Array(joined.digest()),
    replaced: new Map([...replacedBy(first), ...replacedBy(second)]),
    members,
    removed,
  };
}

/** For a roster that replaces this one. */
export const replacedBy = ({ replaced, tag, number }: Roster): ReadonlyMap<string, number> =>
  new Map([...replaced, [tag, number]]);

/** Whether all that were removed since are still named. */
export const reachesBackTo = (number: number, removed: ReadonlyMap<string, Removed>): boolean =>
  removed.size < MAX_REMOVED || [...removed.values()].some((one) => one.number <= number);

/** The entries with the highest numbers, in an order that doesn't depend on theirs. */
function newest<T>(
  entries: ReadonlyMap<string, T>,
  numberOf: (entry: T) => number,
  limit: number,
): Map<string, T> {
  const sorted = [...entries].sort(
    ([x, a], [y, b]) => numberOf(a) - numberOf(b) || (x < y ? -1 : 1),
  );
  return new Map(sorted.slice(-limit));
}

function complete(content: RosterContent, rest: Pick<Roster, 'id' | 'author' | 'bytes'>): Roster {
  const tag = tagOf(content.secret);
  const aliases = new Set([...content.replaced.keys(), tag].map(aliasOf));
  return { ...content, ...rest, tag, alias: aliasOf(tag), aliases };
}

/** Of the roster that a host follows while it knows nothing but the password. */
export const firstIdOf = (tag: string): string => shortHash(fromHex(tag));

const tagOf = (secret: Uint8Array): string =>
  toHex(createHmac('sha256', secret).update(TAG_LABEL).digest().subarray(0, TAG_BYTES));

const aliasOf = (tag: string): string => shortHash(fromHex(tag)).slice(0, 2 * ALIAS_BYTES);

const shortHash = (bytes: Uint8Array): string =>
  toHex(createHash('sha256').update(bytes).digest().subarray(0, 16));

function countUpTo(count: number, limit: number, what: string): number {
  if (count <= limit) return count;
  throw new DecodeError('roster-invalid', `a list of members has ${count} ${what}`);
}
