/**
 * How routers of ours tell each other of changes in the topology: the links that changed, not all
 * that a peer has. The payload begins with a zero, which no gob stream does. For each peer:
 *
 *   flags u8 ‖ name ‖ version
 *   complete   uid u64 ‖ [short id u16] ‖ nickname ‖ links
 *   changes    uid's lowest 16 bits ‖ versions since ‖ sum u32 ‖ [gone ‖ gone × name] ‖ links
 *   links      links × (name ‖ flags u8 ‖ [host] ‖ [port u16])
 *
 * A change concerns both ends of a link, and their neighbours, so the same few names come again and
 * again. The first time a name is 0 and a u48, later its place among the names of the payload, from
 * 1. A host is left out if it is the last one given for that name, a port if it is the usual one.
 * An IPv4 address takes four bytes. In brackets is what a flag announces. The sum is that of the
 * whole entry, so the receiver notices if it has applied changes to another one.
 *
 * Versions, counts and places are in LEB128: seven bits a byte, lowest first. Texts have their
 * length in front, u16.
 */
import { ByteReader, ByteWriter, fromUtf8, utf8 } from '../../core/bytes.js';
import { DecodeError } from '../../core/errors.js';
import { formatEndpoint, ipBytes, ipFromBytes, isIpv6, parseEndpoint } from '../../core/ip.js';
import { MAX_PEERS } from '../../core/limits.js';
import type { PeerName } from '../../core/peer-name.js';
import { BASE_PORT } from '../../core/ports.js';
import { clip } from '../../core/text.js';
import type { PeerEntry, PeerLink } from './peer-entry.js';
import {
  type DecodedPeer,
  MAX_CONNECTIONS_PER_PEER,
  MAX_NICKNAME_LENGTH,
  MAX_REMOTE_ADDRESS_LENGTH,
} from './topology-codec.js';

/** A complete entry. */
export interface CompleteEntry {
  readonly kind: 'complete';
  readonly entry: PeerEntry;
}

/** Makes an entry of `since` or later, up to `version`, one of `version`. */
export interface ChangedEntry extends Pick<PeerEntry, 'name' | 'version'> {
  readonly kind: 'changes';
  /** `uidMark` of the entry. */
  readonly uidMark: number;
  readonly since: bigint;
  readonly links: readonly PeerLink[];
  readonly gone: readonly PeerName[];
  /** `sumOfEntry` of the result. */
  readonly sum: number;
}

export type EntryNews = CompleteEntry | ChangedEntry;
export type DecodedNews = { readonly kind: 'complete'; readonly entry: DecodedPeer } | ChangedEntry;

/** What news says about an entry before its links. */
export type EntryHead = Pick<PeerEntry, 'name' | 'uid' | 'version' | 'shortId'>;

export type ReceivedHead = (
  | (EntryHead & { readonly kind: 'complete' })
  | Pick<ChangedEntry, 'kind' | 'name' | 'version' | 'uidMark'>
) & {
  /** The author tells only us, and all its neighbours within a second. */
  readonly isEarly: boolean;
};

/** Of an update that is sent or read at once, and one entry more: a millisecond or two. */
export const PART_BYTES = 12 * 1024;
/** A link takes two bytes at least. */
const MAX_PART_LINKS = PART_BYTES / 2 + MAX_CONNECTIONS_PER_PEER;
const MARK = 0;
const MAX_UINT64 = 2n ** 64n - 1n;
const MAX_SAFE = BigInt(Number.MAX_SAFE_INTEGER);
const FLAG = { complete: 1, shortId: 2, early: 4, gone: 8 } as const;
const LINK_FLAG = { outbound: 1, established: 2, host: 4, ipv4: 8, port: 16 } as const;

/** Tells incarnations of a peer apart, nearly always; `sumOfEntry` covers the rest. */
export const uidMark = (uid: bigint): number => Number(BigInt.asUintN(16, uid));

/** Tells whether two have the same entry; a slip, not a forger, is what it is to find. */
export function sumOfEntry(
  entry: Pick<PeerEntry, 'uid' | 'shortId'> & {
    readonly connections: ReadonlyMap<PeerName, PeerLink>;
  },
): number {
  const { uid, shortId, connections } = entry;
  const [low, high] = [Number(BigInt.asUintN(32, uid)), Number(BigInt.asUintN(32, uid >> 32n))];
  let sum = mixed(low, high, 1) + mixed(connections.size, shortId ?? -1, 3);
  for (const { remotePeer, outbound, established } of connections.values()) {
    const lowName = remotePeer % 0x1_0000_0000;
    const highName = (remotePeer - lowName) / 0x1_0000_0000;
    const state = (outbound ? 1 : 0) + (established ? 2 : 0);
    sum = (sum + mixed(lowName, highName, 2 * state + 1)) | 0;
  }
  return sum >>> 0;
}

const mixed = (low: number, high: number, factor: number): number =>
  Math.imul(low ^ Math.imul(high + 1, 0x9e3779b1), factor);

export const isChangesPayload = (payload: Uint8Array): boolean => payload[0] === MARK;

export class ChangesWriter {
  readonly #bytes = new ByteWriter().u8(MARK);
  /** Each name so far, and its place. */
  readonly #places = new Map<PeerName, number>();
  /** The last one given for the name of that place. */
  readonly #hosts: (Host | undefined)[] = [];

  get length(): number {
    return this.#bytes.length;
  }

  write(one: EntryNews, isEarly = false): this {
    const { name, version } = one.kind === 'complete' ? one.entry : one;
    const common = isEarly ? FLAG.early : 0;
    if (one.kind === 'complete') {
      const { uid, shortId, nickname, connections } = one.entry;
      this.#bytes.u8(FLAG.complete + common + (shortId === null ? 0 : FLAG.shortId));
      this.#writeName(name);
      writeLeb128(this.#bytes, version);
      this.#bytes.u64be(uid);
      if (shortId !== null) this.#bytes.u16be(shortId);
      writeText(this.#bytes, nickname);
      this.#writeLinks([...connections.values()]);
      return this;
    }
    const { uidMark, since, sum, gone, links } = one;
    this.#bytes.u8(common + (gone.length === 0 ? 0 : FLAG.gone));
    this.#writeName(name);
    writeLeb128(this.#bytes, version);
    this.#bytes.u16be(uidMark);
    writeLeb128(this.#bytes, version - since);
    this.#bytes.u32be(sum);
    if (gone.length > 0) writeLeb128(this.#bytes, gone.length);
    for (const peer of gone) this.#writeName(peer);
    this.#writeLinks(links);
    return this;
  }

  /** @returns a copy of the exact size; zero bytes if nothing was written. */
  finish(): Uint8Array {
    const payload = this.#bytes.finish();
    return payload.length === 1 ? new Uint8Array(0) : payload;
  }

  /** @returns its place, from 1. */
  #writeName(name: PeerName): number {
    const known = this.#places.get(name);
    writeLeb128(this.#bytes, known ?? 0);
    if (known !== undefined) return known;
    this.#bytes.u48be(name);
    this.#places.set(name, this.#places.size + 1);
    return this.#places.size;
  }

  #writeLinks(links: readonly PeerLink[]): void {
    writeLeb128(this.#bytes, links.length);
    for (const { remotePeer, remoteTcpAddr, outbound, established } of links) {
      const place = this.#writeName(remotePeer);
      const { host, port } = splitAddress(remoteTcpAddr);
      const isKnown = this.#hosts[place] === host;
      const isIpv4 = typeof host === 'number';
      this.#bytes.u8(
        (outbound ? LINK_FLAG.outbound : 0) +
          (established ? LINK_FLAG.established : 0) +
          (isKnown ? 0 : LINK_FLAG.host + (isIpv4 ? LINK_FLAG.ipv4 : 0)) +
          (port === BASE_PORT ? 0 : LINK_FLAG.port),
      );
      if (!isKnown) {
        this.#hosts[place] = host;
        if (isIpv4) this.#bytes.u32be(host);
        else writeText(this.#bytes, host);
      }
      if (port !== BASE_PORT) this.#bytes.u16be(port);
    }
  }
}

export function encodeChanges(news: Iterable<EntryNews>): Uint8Array {
  const writer = new ChangesWriter();
  for (const one of news) writer.write(one);
  return writer.finish();
}

/**
 * @param isKnown tells from the beginning of an entry that the rest need not be read: most news
 *   comes from several neighbours
 * @throws {DecodeError} `truncated`, `too-many-peers`, `too-many-connections`, `place-unknown`,
 *   `number-too-large`
 */
export function decodeChanges(
  payload: Uint8Array,
  isKnown: (head: ReceivedHead) => boolean = () => false,
): DecodedNews[] {
  const reader = new ChangesReader(payload);
  const news: DecodedNews[] = [];
  for (let count = 0; reader.remaining > 0; count++) {
    if (count >= MAX_PEERS) {
      throw new DecodeError('too-many-peers', `topology update of more than ${MAX_PEERS} peers`);
    }
    const one = reader.read(isKnown);
    if (one !== null) news.push(one);
  }
  return news;
}

class ChangesReader {
  readonly #bytes: ByteReader;
  /** BOUNDED by the bytes of the payload, as #hosts. */
  readonly #names: PeerName[] = [];
  readonly #hosts: (Host | undefined)[] = [];
  #linkCount = 0;

  constructor(payload: Uint8Array) {
    this.#bytes = new ByteReader(payload, 1);
  }

  get remaining(): number {
    return this.#bytes.remaining;
  }

  /** The next entry. @returns null if it is known. */
  read(isKnown: (head: ReceivedHead) => boolean): DecodedNews | null {
    const bytes = this.#bytes;
    const flags = bytes.u8();
    const name = this.#names[this.#readPlace()] as PeerName;
    const version = readLeb128(bytes);
    const isEarly = (flags & FLAG.early) !== 0;
    if ((flags & FLAG.complete) !== 0) {
      const uid = bytes.u64be();
      const shortId = (flags & FLAG.shortId) === 0 ? null : bytes.u16be();
      const nickname = bytes.bytes(bytes.u16be());
      if (isKnown({ kind: 'complete', name, uid, version, shortId, isEarly })) {
        this.#readLinks(null);
        return null;
      }
      const connections = new Map<PeerName, PeerLink>();
      this.#readLinks((link) => connections.set(link.remotePeer, link));
      const known = { name, uid, version, shortId, connections };
      const text = clip(fromUtf8(nickname), MAX_NICKNAME_LENGTH);
      return { kind: 'complete', entry: { ...known, nickname: text } };
    }
    const head = { kind: 'changes', name, version, uidMark: bytes.u16be() } as const;
    const since = version - readLeb128(bytes);
    const sum = bytes.u32be();
    const gone: PeerName[] = [];
    const goneCount = (flags & FLAG.gone) === 0 ? 0 : countOf(bytes);
    while (gone.length < goneCount) gone.push(this.#names[this.#readPlace()] as PeerName);
    if (isKnown({ ...head, isEarly })) {
      this.#readLinks(null);
      return null;
    }
    const links: PeerLink[] = [];
    this.#readLinks((link) => links.push(link));
    return { ...head, since, sum, gone, links };
  }

  /** @returns an index of #names. */
  #readPlace(): number {
    const place = Number(readLeb128(this.#bytes));
    if (place === 0) return this.#names.push(this.#bytes.u48be() as PeerName) - 1;
    if (place > this.#names.length) throw new DecodeError('place-unknown', `name ${place}`);
    return place - 1;
  }

  /** @param take null: they are known, but later ones may refer to their names and hosts. */
  #readLinks(take: ((link: PeerLink) => void) | null): void {
    const bytes = this.#bytes;
    const count = countOf(bytes);
    this.#linkCount += count;
    if (this.#linkCount > MAX_PART_LINKS) throw tooManyLinks(this.#linkCount);
    for (let left = count; left > 0; left--) {
      const place = this.#readPlace();
      const flags = bytes.u8();
      if ((flags & LINK_FLAG.host) !== 0) {
        // Cut here, as a payload may refer to one text a million times.
        this.#hosts[place] =
          (flags & LINK_FLAG.ipv4) === 0
            ? clip(fromUtf8(bytes.bytes(bytes.u16be())), MAX_REMOTE_ADDRESS_LENGTH)
            : bytes.u32be();
      }
      const port = (flags & LINK_FLAG.port) === 0 ? BASE_PORT : bytes.u16be();
      take?.({
        remotePeer: this.#names[place] as PeerName,
        remoteTcpAddr: joinAddress(this.#hosts[place] ?? '', port),
        outbound: (flags & LINK_FLAG.outbound) !== 0,
        established: (flags & LINK_FLAG.established) !== 0,
      });
    }
  }
}

function writeLeb128(writer: ByteWriter, value: bigint | number): void {
  let rest = value;
  if (typeof rest === 'bigint') {
    for (; rest > MAX_SAFE; rest >>= 7n) writer.u8(Number(rest & 0x7fn) | 0x80);
    rest = Number(rest);
  }
  for (; rest > 0x7f; rest = Math.floor(rest / 0x80)) writer.u8((rest % 0x80) | 0x80);
  writer.u8(rest);
}

/** 64 bits. @throws {DecodeError} `number-too-large`, `truncated` */
function readLeb128(reader: ByteReader): bigint {
  const first = reader.u8();
  let value = BigInt(first & 0x7f);
  if (first < 0x80) return value;
  for (let shift = 7n; shift < 64n; shift += 7n) {
    const byte = reader.u8();
    value |= BigInt(byte & 0x7f) << shift;
    if (value <= MAX_UINT64 && byte < 0x80) return value;
  }
  throw new DecodeError('number-too-large', 'more than 64 bits');
}

function writeText(writer: ByteWriter, text: string): void {
  const bytes = utf8(text);
  writer.u16be(bytes.length).bytes(bytes);
}

/** An IPv4 address, or any other text. */
type Host = number | string;

interface Address {
  readonly host: Host;
  /** 0: none */
  readonly port: number;
}

/**
 * Each address is written and read for many neighbours and versions. BOUNDED by MAX_TEXTS: emptied
 * when they are full.
 */
const addressByText = new Map<string, Address>();
const textByPacked = new Map<number, string>();
const MAX_TEXTS = 65_536;
const HOST_AND_PORT = /^(.*):([1-9]\d{0,4})$/s;

function remember<K, V>(map: Map<K, V>, key: K, value: V): V {
  if (map.size >= MAX_TEXTS) map.clear();
  map.set(key, value);
  return value;
}

/** `joinAddress` makes the same text of it again, whatever it is. */
function splitAddress(text: string): Address {
  const known = addressByText.get(text);
  if (known !== undefined) return known;
  const address = parseEndpoint(text);
  if (address !== null && !isIpv6(address.ip) && formatEndpoint(address) === text) {
    const host = new DataView(ipBytes(address.ip).buffer).getUint32(0);
    return remember(addressByText, text, { host, port: address.port });
  }
  const [, host = '', digits] = HOST_AND_PORT.exec(text) ?? [];
  const port = Number(digits);
  const isPort = port <= 65_535;
  return remember(addressByText, text, isPort ? { host, port } : { host: text, port: 0 });
}

function joinAddress(host: Host, port: number): string {
  if (typeof host === 'string') {
    return clip(port === 0 ? host : `${host}:${port}`, MAX_REMOTE_ADDRESS_LENGTH);
  }
  const packed = host * 0x1_0000 + port;
  const known = textByPacked.get(packed);
  if (known !== undefined) return known;
  const ip = ipFromBytes(new ByteWriter(4).u32be(host).finish());
  return remember(textByPacked, packed, formatEndpoint({ ip, port }));
}

/** Checked before anything of that length is made. */
function countOf(reader: ByteReader): number {
  const count = Number(readLeb128(reader));
  if (count > MAX_CONNECTIONS_PER_PEER || count > reader.remaining) throw tooManyLinks(count);
  return count;
}

const tooManyLinks = (count: number): DecodeError =>
  new DecodeError('too-many-connections', `${count} connections in a topology update`);
