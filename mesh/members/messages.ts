/**
 * What neighbours tell each other about members, in control messages with the tag `members`:
 *
 *   0 digest ‖ 16 ‖ own host, if that is new              what I know has changed
 *   1 ask    ‖ digest 16 ‖ own host ‖ id of the roster 16 ‖ after u32 ‖ count u16, parts u64
 *   2 tell   ‖ more u8 ‖ length u32, roster ‖ count u16, hosts                    what you lack
 *   3 refuse ‖ reason u8
 *
 * A host is written as in card.ts. For comparison, hosts are divided into parts by the first 32
 * bits of their ids. Each part has 64 bits, the exclusive or of those of its hosts. Answers go
 * through them in this order, and the next question says where the last answer has ended.
 */
import { ByteReader, ByteWriter, fromHex, toHex } from '../../core/bytes.js';
import { HOST_ID_BYTES } from '../../core/crypto/host-key.js';
import { DecodeError } from '../../core/errors.js';
import { type HostRecord, readHost, writeHost } from './card.js';

/** In one message, so that its work is bounded: an id and a mark take some microseconds. */
export const MAX_HOSTS = 100;
/** Likewise: a vote takes 0.15 to 0.3 ms. */
export const MAX_VOTES = 12;
const MAX_PARTS = 1024;
const HOSTS_PER_PART = 4;
const DIGEST_BYTES = 16;

/** `removed`: by name. `new-password`: not on the list, and it doesn't know the newest password. */
export const REFUSALS = ['removed', 'new-password'] as const;
export type Refusal = (typeof REFUSALS)[number];

export interface Ask {
  readonly kind: 'ask';
  /** Hex. */
  readonly digest: string;
  readonly self: HostRecord;
  /** Id of the one that it follows. */
  readonly roster: string;
  /** See `placeOf`. 0: from the beginning. */
  readonly after: number;
  /** Of its hosts, see `partsOf`. */
  readonly parts: readonly bigint[];
}

export interface Tell {
  readonly kind: 'tell';
  /** There was too much for one message. */
  readonly hasMore: boolean;
  /** As written by `writeRoster`; null: the other end has it. */
  readonly roster: Uint8Array | null;
  readonly hosts: readonly HostRecord[];
}

export type MembersMessage =
  | { readonly kind: 'digest'; readonly digest: string; readonly self: HostRecord | null }
  | Ask
  | Tell
  | { readonly kind: 'refuse'; readonly reason: Refusal };

const KINDS = ['digest', 'ask', 'tell', 'refuse'] as const;

/** Only newer routers know its kind. */
export const isUnknownMessage = ([code = 0]: Uint8Array): boolean => code >= KINDS.length;

export function encodeMessage(message: MembersMessage): Uint8Array {
  const writer = new ByteWriter().u8(KINDS.indexOf(message.kind));
  switch (message.kind) {
    case 'digest':
      writer.bytes(fromHex(message.digest));
      if (message.self !== null) writeHost(writer, message.self);
      return writer.finish();
    case 'ask':
      writer.bytes(fromHex(message.digest));
      writeHost(writer, message.self);
      writer.bytes(fromHex(message.roster)).u32be(message.after).u16be(message.parts.length);
      for (const part of message.parts) writer.u64be(part);
      return writer.finish();
    case 'tell':
      writer.u8(message.hasMore ? 1 : 0).u32be(message.roster?.length ?? 0);
      writer.bytes(message.roster ?? new Uint8Array()).u16be(message.hosts.length);
      for (const host of message.hosts) writeHost(writer, host);
      return writer.finish();
    case 'refuse':
      return writer.u8(REFUSALS.indexOf(message.reason)).finish();
  }
}

/** @throws {DecodeError} */
export function decodeMessage(payload: Uint8Array): MembersMessage {
  const reader = new ByteReader(payload);
  const code = reader.u8();
  const kind = KINDS[code];
  switch (kind) {
    case 'digest': {
      const digest = toHex(reader.bytes(DIGEST_BYTES));
      return { kind, digest, self: reader.remaining > 0 ? readHost(reader) : null };
    }
    case 'ask':
      return {
        kind,
        digest: toHex(reader.bytes(DIGEST_BYTES)),
        self: readHost(reader),
        roster: toHex(reader.bytes(HOST_ID_BYTES)),
        after: reader.u32be(),
        parts: repeat(reader.u16be(), MAX_PARTS, () => reader.u64be()),
      };
    case 'tell': {
      const hasMore = reader.u8() === 1;
      const roster = reader.bytes(reader.u32be());
      const hosts = repeat(reader.u16be(), MAX_HOSTS, () => readHost(reader));
      // More would keep the main thread busy.
      countUpTo(hosts.filter(({ vote }) => vote !== null).length, MAX_VOTES);
      return { kind, hasMore, roster: roster.length === 0 ? null : roster, hosts };
    }
    case 'refuse':
      return { kind, reason: REFUSALS[reader.u8()] ?? 'new-password' };
    default:
      throw new DecodeError('members-message', `unknown message ${code} about members`);
  }
}

/** @param count 0: as many as fit the hosts */
export function partsOf(
  hosts: ReadonlyMap<string, { readonly digest: bigint }>,
  count = 0,
): readonly bigint[] {
  const fitting = Math.min(MAX_PARTS, Math.ceil(hosts.size / HOSTS_PER_PART));
  const wanted = Math.max(1, count || fitting);
  const parts = new Array<bigint>(wanted).fill(0n);
  for (const [id, { digest }] of hosts) {
    const at = partOf(id, wanted);
    parts[at] = (parts[at] ?? 0n) ^ digest;
  }
  return parts;
}

export const placeOf = (id: string): number => Number.parseInt(id.slice(0, 8), 16);

export const partOf = (id: string, count: number): number =>
  Math.floor((placeOf(id) * count) / 2 ** 32);

function repeat<T>(count: number, limit: number, read: () => T): T[] {
  countUpTo(count, limit);
  return Array.from({ length: count }, read);
}

function countUpTo(count: number, limit: number): void {
  if (count <= limit) return;
  throw new DecodeError('members-message', `a message about members has ${count} entries`);
}
