/**
 * The compact encoding for topology updates between version 3 routers. It can send just the links
 * that changed, instead of a peer's whole entry.
 *
 * The payload starts with a zero byte, which distinguishes it from a gob stream. Each peer then has
 * a header, followed by either a complete entry or a delta. Fields in brackets are present only if
 * a flag is set:
 *
 *   header     flags u8 ‖ name ‖ version
 *   complete   UID u64 ‖ [short ID u16] ‖ nickname ‖ links
 *   delta      low 16 bits of UID ‖ version minus base version ‖ checksum u32
 *              ‖ [count ‖ count × name of a removed link] ‖ links
 *   links      count ‖ count × (name ‖ flags u8 ‖ [host] ‖ [port u16])
 *
 * Peer names recur within a payload, so they are compressed. The first occurrence of a name is 0
 * followed by a u48. Later occurrences are the name's 1-based index in the payload. A link's host
 * address is omitted if it is the same as in the previous link to that peer. The port is omitted if
 * it is the default port. An IPv4 address takes four bytes.
 *
 * The checksum covers the whole entry, so the receiver can detect a delta that was applied to the
 * wrong base version. Versions, counts and indexes are LEB128 integers. Strings have a u16 length
 * prefix.
 */
import { ByteReader, ByteWriter, decodeUtf8, encodeUtf8 } from '../../lib/core/bytes.ts';
import { DecodeError } from '../../lib/core/errors.ts';
import { MAX_PEERS } from '../../lib/core/limits.ts';
import { DEFAULT_MESH_PORT } from '../../lib/core/mesh-ports.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { toSafeNickname } from '../../lib/core/untrusted-text.ts';
import { type DecodedPeer, MAX_CONNECTIONS_PER_PEER } from './legacy-topology-codec.ts';
import { toSafeLinkAddress } from './link-address.ts';
import type { PeerEntry, PeerLink } from './peer-entry.ts';

/** An update that contains a peer's complete entry. */
interface CompleteTopologyEntry {
  readonly kind: 'complete';
  readonly entry: PeerEntry;
}

/**
 * The changes to one peer's topology entry. The delta can be applied to any version of the entry
 * from `baseVersion` onwards. The `version` field is the entry's version after the changes.
 */
export interface TopologyEntryDelta extends Pick<PeerEntry, 'name' | 'version'> {
  readonly kind: 'changes';
  /** The low 16 bits of the entry's UID. */
  readonly truncatedUid: number;
  readonly baseVersion: bigint;
  readonly changedLinks: readonly PeerLink[];
  readonly removedLinks: readonly PeerName[];
  /** The checksum of the entry after the delta is applied. */
  readonly checksum: number;
}

export type TopologyEntryUpdate = CompleteTopologyEntry | TopologyEntryDelta;
export type DecodedTopologyEntryUpdate =
  { readonly kind: 'complete'; readonly entry: DecodedPeer } | TopologyEntryDelta;

/** The header fields of an entry, which precede its links. */
export type TopologyEntryHeader = Pick<PeerEntry, 'name' | 'uid' | 'version' | 'shortId'>;

export type ReceivedTopologyEntryHeader = (
  | (TopologyEntryHeader & { readonly kind: 'complete' })
  | Pick<TopologyEntryDelta, 'kind' | 'name' | 'version' | 'truncatedUid'>
) & {
  /**
   * Whether this is an advance copy of the update. A peer sends such a copy to a newly connected
   * neighbour, up to a second before it announces the update to all its neighbours.
   */
  readonly isEarly: boolean;
};

/**
 * Target size of one chunk of a topology update. A chunk takes 1 to 2 ms to process. Entries are
 * never split, so the last entry may take a chunk over this size.
 */
export const TOPOLOGY_UPDATE_CHUNK_BYTES = 12 * 1024;
/** Maximum number of links in one chunk. Each link takes at least two bytes. */
const MAX_PART_LINKS = TOPOLOGY_UPDATE_CHUNK_BYTES / 2 + MAX_CONNECTIONS_PER_PEER;
const MARK = 0;
const MAX_UINT64 = 2n ** 64n - 1n;
const MAX_SAFE = BigInt(Number.MAX_SAFE_INTEGER);
const FLAG = { complete: 1, shortId: 2, early: 4, gone: 8 } as const;
const LINK_FLAG = { outbound: 1, established: 2, host: 4, ipv4: 8, port: 16 } as const;

/**
 * Returns the low 16 bits of a peer's UID. That is nearly always enough to detect that the peer has
 * restarted. If the bits happen to match, the entry's checksum detects the difference.
 */
export const truncateUid = (uid: bigint): number => Number(BigInt.asUintN(16, uid));

/**
 * Returns a checksum of an entry. It detects accidental divergence, but is not secure against
 * forgery.
 */
export function computeTopologyEntryChecksum(
  entry: Pick<PeerEntry, 'uid' | 'shortId'> & {
    readonly connections: ReadonlyMap<PeerName, PeerLink>;
  },
): number {
  const { uid, shortId, connections } = entry;
  const low = Number(BigInt.asUintN(32, uid));
  const high = Number(BigInt.asUintN(32, uid >> 32n));
  let sum = mix(low, high, 1) + mix(connections.size, shortId ?? -1, 3);
  for (const { remotePeer, outbound, established } of connections.values()) {
    const lowName = remotePeer % 0x1_0000_0000;
    const highName = (remotePeer - lowName) / 0x1_0000_0000;
    const state = (outbound ? 1 : 0) + (established ? 2 : 0);
    sum = (sum + mix(lowName, highName, 2 * state + 1)) | 0;
  }
  return sum >>> 0;
}

const mix = (low: number, high: number, factor: number): number =>
  Math.imul(low ^ Math.imul(high + 1, 0x9e3779b1), factor);

export const isCompactTopologyUpdate = (payload: Uint8Array): boolean => payload[0] === MARK;

export class CompactTopologyWriter {
  readonly #bytes = new ByteWriter().u8(MARK);
  /**
   * Maps each peer name written so far to its 1-based index. Later occurrences of the name are
   * written as that index.
   */
  readonly #indexes = new Map<PeerName, number>();
  /**
   * The host address that was last written for each peer, by the index of the peer's name. A
   * repeated address is omitted from the payload.
   */
  readonly #hosts: (LinkHost | undefined)[] = [];

  get length(): number {
    return this.#bytes.length;
  }

  write(update: TopologyEntryUpdate, isEarly = false): this {
    const { name, version } = update.kind === 'complete' ? update.entry : update;
    const common = isEarly ? FLAG.early : 0;
    if (update.kind === 'complete') {
      const { uid, shortId, nickname, connections } = update.entry;
      this.#bytes.u8(FLAG.complete + common + (shortId === null ? 0 : FLAG.shortId));
      this.#writeName(name);
      writeLeb128(this.#bytes, version);
      this.#bytes.u64be(uid);
      if (shortId !== null) this.#bytes.u16be(shortId);
      writeText(this.#bytes, nickname);
      this.#writeLinks([...connections.values()]);
      return this;
    }
    const { truncatedUid, baseVersion, checksum, removedLinks, changedLinks } = update;
    this.#bytes.u8(common + (removedLinks.length === 0 ? 0 : FLAG.gone));
    this.#writeName(name);
    writeLeb128(this.#bytes, version);
    this.#bytes.u16be(truncatedUid);
    writeLeb128(this.#bytes, version - baseVersion);
    this.#bytes.u32be(checksum);
    if (removedLinks.length > 0) writeLeb128(this.#bytes, removedLinks.length);
    for (const peer of removedLinks) this.#writeName(peer);
    this.#writeLinks(changedLinks);
    return this;
  }

  /** Returns a copy of the payload, or an empty array if nothing was written. */
  finish(): Uint8Array {
    const payload = this.#bytes.finish();
    return payload.length === 1 ? new Uint8Array(0) : payload;
  }

  /**
   * Writes a peer name, or only its index if the name has been written before. Returns the name's
   * 1-based index.
   */
  #writeName(name: PeerName): number {
    const known = this.#indexes.get(name);
    writeLeb128(this.#bytes, known ?? 0);
    if (known !== undefined) return known;
    this.#bytes.u48be(name);
    this.#indexes.set(name, this.#indexes.size + 1);
    return this.#indexes.size;
  }

  #writeLinks(links: readonly PeerLink[]): void {
    writeLeb128(this.#bytes, links.length);
    for (const { remotePeer, remoteTcpAddr, outbound, established } of links) {
      const nameIndex = this.#writeName(remotePeer);
      const { host, port } = splitAddress(remoteTcpAddr);
      const isKnown = this.#hosts[nameIndex] === host;
      const isIpv4 = typeof host === 'number';
      this.#bytes.u8(
        (outbound ? LINK_FLAG.outbound : 0) +
          (established ? LINK_FLAG.established : 0) +
          (isKnown ? 0 : LINK_FLAG.host + (isIpv4 ? LINK_FLAG.ipv4 : 0)) +
          (port === DEFAULT_MESH_PORT ? 0 : LINK_FLAG.port),
      );
      if (!isKnown) {
        this.#hosts[nameIndex] = host;
        if (isIpv4) this.#bytes.u32be(host);
        else writeText(this.#bytes, host);
      }
      if (port !== DEFAULT_MESH_PORT) this.#bytes.u16be(port);
    }
  }
}

/**
 * Decodes a compact topology update.
 * @param isKnown Returns true if an entry can be skipped, given its header. Most updates arrive
 *   from several neighbours.
 * @throws {DecodeError} With code `truncated`, `too-many-peers`, `too-many-connections`,
 *   `name-index-unknown` or `number-too-large`.
 */
export function decodeCompactTopology(
  payload: Uint8Array,
  isKnown: (head: ReceivedTopologyEntryHeader) => boolean = () => false,
): DecodedTopologyEntryUpdate[] {
  const reader = new CompactTopologyReader(payload);
  const updates: DecodedTopologyEntryUpdate[] = [];
  for (let count = 0; reader.remainingBytes > 0; count++) {
    if (count >= MAX_PEERS) {
      throw new DecodeError('too-many-peers', `topology update has more than ${MAX_PEERS} peers`);
    }
    const update = reader.read(isKnown);
    if (update !== null) updates.push(update);
  }
  return updates;
}

class CompactTopologyReader {
  readonly #bytes: ByteReader;
  /**
   * The peer names read so far. Later parts of the payload refer to these names by index. The size
   * of the payload limits the length of this list and of `#hosts`.
   */
  readonly #names: PeerName[] = [];
  readonly #hosts: (LinkHost | undefined)[] = [];
  #linkCount = 0;

  constructor(payload: Uint8Array) {
    this.#bytes = new ByteReader(payload, 1);
  }

  get remainingBytes(): number {
    return this.#bytes.remainingBytes;
  }

  /** Reads the next entry. Returns null if the entry is already known. */
  read(isKnown: (head: ReceivedTopologyEntryHeader) => boolean): DecodedTopologyEntryUpdate | null {
    const bytes = this.#bytes;
    const flags = bytes.u8();
    const name = this.#names[this.#readNameIndex()] as PeerName;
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
      const text = toSafeNickname(decodeUtf8(nickname));
      return {
        kind: 'complete',
        entry: { name, uid, version, shortId, connections, nickname: text },
      };
    }
    const head = { kind: 'changes', name, version, truncatedUid: bytes.u16be() } as const;
    const baseVersion = version - readLeb128(bytes);
    const checksum = bytes.u32be();
    const removedLinks: PeerName[] = [];
    const goneCount = (flags & FLAG.gone) === 0 ? 0 : readCount(bytes);
    while (removedLinks.length < goneCount)
      removedLinks.push(this.#names[this.#readNameIndex()] as PeerName);
    if (isKnown({ ...head, isEarly })) {
      this.#readLinks(null);
      return null;
    }
    const changedLinks: PeerLink[] = [];
    this.#readLinks((link) => changedLinks.push(link));
    return { ...head, baseVersion, checksum, removedLinks, changedLinks };
  }

  /** Reads a peer name, or a reference to an earlier one. Returns the name's index in `#names`. */
  #readNameIndex(): number {
    const nameIndex = Number(readLeb128(this.#bytes));
    if (nameIndex === 0) return this.#names.push(this.#bytes.u48be() as PeerName) - 1;
    if (nameIndex > this.#names.length)
      throw new DecodeError(
        'name-index-unknown',
        `topology update refers to unknown peer name index ${nameIndex}`,
      );
    return nameIndex - 1;
  }

  /**
   * Reads a list of links and passes each one to `take`. If `take` is null, the links are
   * discarded. Their peer names and addresses are recorded either way, because later entries in the
   * payload may refer to them.
   */
  #readLinks(take: ((link: PeerLink) => void) | null): void {
    const bytes = this.#bytes;
    const count = readCount(bytes);
    this.#linkCount += count;
    if (this.#linkCount > MAX_PART_LINKS) throw tooManyLinks(this.#linkCount);
    for (let left = count; left > 0; left--) {
      const nameIndex = this.#readNameIndex();
      const flags = bytes.u8();
      if ((flags & LINK_FLAG.host) !== 0) {
        // Discard a long host string here, because a payload may refer to it many times.
        this.#hosts[nameIndex] =
          (flags & LINK_FLAG.ipv4) === 0
            ? toSafeLinkAddress(decodeUtf8(bytes.bytes(bytes.u16be())))
            : bytes.u32be();
      }
      const port = (flags & LINK_FLAG.port) === 0 ? DEFAULT_MESH_PORT : bytes.u16be();
      take?.({
        remotePeer: this.#names[nameIndex] as PeerName,
        remoteTcpAddr: joinAddress(this.#hosts[nameIndex] ?? '', port),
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

/**
 * Reads a LEB128 integer of up to 64 bits.
 * @throws {DecodeError} With code `number-too-large` or `truncated`.
 */
function readLeb128(reader: ByteReader): bigint {
  const first = reader.u8();
  let value = BigInt(first & 0x7f);
  if (first < 0x80) return value;
  for (let shift = 7n; shift < 64n; shift += 7n) {
    const byte = reader.u8();
    value |= BigInt(byte & 0x7f) << shift;
    if (value <= MAX_UINT64 && byte < 0x80) return value;
  }
  throw new DecodeError('number-too-large', 'integer in topology update exceeds 64 bits');
}

function writeText(writer: ByteWriter, text: string): void {
  const bytes = encodeUtf8(text);
  writer.u16be(bytes.length).bytes(bytes);
}

/** An IPv4 address as a number, or any other host as a string. */
type LinkHost = number | string;

interface LinkEndpoint {
  readonly host: LinkHost;
  /** The port, or 0 if the address has none. */
  readonly port: number;
}

const IPV4_AND_PORT = /^(\d+)\.(\d+)\.(\d+)\.(\d+):(\d+)$/;
const HOST_AND_PORT = /^(.*):([1-9]\d{0,4})$/s;

/**
 * Splits an address into a host and a port. The split is lossless for any valid address:
 * `joinAddress` restores the input.
 */
function splitAddress(text: string): LinkEndpoint {
  const match = IPV4_AND_PORT.exec(text);
  if (match !== null) {
    let host = 0;
    for (let group = 1; group <= 4; group++) host = host * 256 + (Number(match[group]) & 255);
    const port = Number(match[5]) & 0xffff;
    if (port !== 0 && joinAddress(host, port) === text) return { host, port };
  }
  const [, host = '', digits] = HOST_AND_PORT.exec(text) ?? [];
  const port = Number(digits);
  const isPort = port <= 65_535;
  return isPort ? { host, port } : { host: text, port: 0 };
}

function joinAddress(host: LinkHost, port: number): string {
  if (typeof host === 'string') {
    return toSafeLinkAddress(port === 0 ? host : `${host}:${port}`);
  }
  // `join` creates a flat string, which needs less memory than the result of a concatenation.
  return [host >>> 24, (host >> 16) & 255, (host >> 8) & 255, `${host & 255}:${port}`].join('.');
}

/** Reads a link count and validates it before anything is allocated. */
function readCount(reader: ByteReader): number {
  const count = Number(readLeb128(reader));
  if (count > MAX_CONNECTIONS_PER_PEER || count > reader.remainingBytes) throw tooManyLinks(count);
  return count;
}

const tooManyLinks = (count: number): DecodeError =>
  new DecodeError('too-many-connections', `topology update has too many connections (${count})`);
