/**
 * The original's gossip channel of names, `nameserver`: it carries the addresses of all hosts to
 * original routers. What it says of hosts with pages (name-pages.ts) is only passed on.
 * Source: docs/reference/weavedns.md 4.
 */
import type { Clock } from '../../core/clock.js';
import { digestOf } from '../../core/crypto/digest.js';
import { cutList } from '../../core/gob/cut.js';
import type { PeerName } from '../../core/peer-name.js';
import type { PageBook } from '../../mesh/book/page.js';
import type {
  AnyChannel,
  GossipChannel,
  GossipData,
  GossipSender,
  StateParts,
} from '../../mesh/gossip-channel.js';
import { identityOf, isLive, type NameEntry, supersedes } from '../name-entry.js';
import { NamePages } from '../name-pages.js';
import type { Names } from '../names.js';
import { addressCodec } from './gossip-codec.js';

/** A few megabytes at most, so that a message stays below the largest control frame. */
const ENTRIES_PER_MESSAGE = 5_000;
/** Approximate memory of a reference to an entry; the entry itself is shared with the table. */
const BYTES_PER_ENTRY = 150;
/** Of a large message, processed at once. */
const PART_BYTES = 32 * 1024;
/** News of more entries comes from a neighbour's complete table, which others have, too. */
const MAX_NEWS = 32;

/** BOUNDED by the entries of the table, since merging keeps one version of each. */
export class NamesNews implements GossipData {
  readonly #entries: Map<string, NameEntry>;
  /** Unix seconds. */
  #timestamp: number;
  #encoded: readonly Uint8Array[] | null = null;
  /** The result of a merge, not shared with another connection: the next merge may change it. */
  #isOwn = false;

  constructor(entries: Iterable<NameEntry>, timestamp: number) {
    this.#entries = new Map();
    for (const entry of entries) addNewer(this.#entries, entry);
    this.#timestamp = timestamp;
  }

  /** Encoded once for all neighbours. */
  encode(): Iterable<Uint8Array> {
    this.#encoded ??= this.#encode();
    return this.#encoded;
  }

  #encode(): Uint8Array[] {
    const all = [...this.#entries.values()];
    const payloads: Uint8Array[] = [];
    for (let start = 0; start === 0 || start < all.length; start += ENTRIES_PER_MESSAGE) {
      const entries = all.slice(start, start + ENTRIES_PER_MESSAGE);
      payloads.push(addressCodec.encode({ timestamp: this.#timestamp, entries }));
    }
    return payloads;
  }

  merge(other: GossipData): GossipData {
    if (!(other instanceof NamesNews)) throw new Error('names merged with data of another channel');
    let merged: NamesNews = this;
    if (!this.#isOwn) {
      merged = new NamesNews(this.#entries.values(), this.#timestamp);
      merged.#isOwn = true;
    }
    for (const entry of other.#entries.values()) addNewer(merged.#entries, entry);
    merged.#timestamp = Math.max(merged.#timestamp, other.#timestamp);
    merged.#encoded = null;
    return merged;
  }

  get heldBytes(): number {
    return this.#entries.size * BYTES_PER_ENTRY;
  }

  get isBulk(): boolean {
    return this.#entries.size > MAX_NEWS;
  }
}

function addNewer(entries: Map<string, NameEntry>, entry: NameEntry): void {
  const identity = identityOf(entry);
  const known = entries.get(identity);
  if (known === undefined || supersedes(entry, known)) entries.set(identity, entry);
}

export interface NameChannelModules {
  readonly names: Names;
  readonly clock: Clock;
}

class NameChannel implements GossipChannel {
  readonly name = addressCodec.channel;
  /** One for each peer that has registered names, but for those that speak for themselves. */
  readonly parts: StateParts;
  readonly #modules: NameChannelModules;
  /** BOUNDED by the origins in the table. */
  readonly #digests = new Map<PeerName, { readonly revision: number; readonly digest: bigint }>();

  constructor(modules: NameChannelModules) {
    this.#modules = modules;
    const { table } = modules.names;
    this.parts = {
      digests: () => this.#digestAll(),
      stateOf: (keys) =>
        this.news([...keys].flatMap((origin) => [...table.entriesOf(origin as PeerName)])),
    };
  }

  cut(payload: Uint8Array): Iterable<Uint8Array> {
    return cutList(payload, PART_BYTES);
  }

  /** @throws {DecodeError} codes of gob; the table is unchanged then. */
  onGossip(payload: Uint8Array, _sender: PeerName, nowMs: number): GossipData | null {
    const result = this.#modules.names.handleGossip(addressCodec.decode(payload), nowMs);
    return result === null ? null : this.news(result.news);
  }

  /** Relayed with the author's timestamp, so that a wrong clock stays visible. */
  onGossipBroadcast(payload: Uint8Array, _source: PeerName, nowMs: number): GossipData | null {
    const message = addressCodec.decode(payload);
    const result = this.#modules.names.handleGossip(message, nowMs);
    return result === null ? null : this.news(result.relayed, message.timestamp);
  }

  /** No router sends these. */
  onGossipUnicast(): void {}

  completeState(): GossipData | null {
    return this.news(this.#modules.names.table.all());
  }

  /** @returns null if there is nothing that this channel carries. */
  news(entries: Iterable<NameEntry>, timestamp = this.#nowS()): GossipData | null {
    const carried = [...entries].filter(addressCodec.carries);
    return carried.length === 0 ? null : new NamesNews(carried, timestamp);
  }

  #digestAll(): ReadonlyMap<PeerName, bigint> {
    const { table, speaksForItself } = this.#modules.names;
    const digests = new Map<PeerName, bigint>();
    for (const origin of this.#digests.keys()) {
      if (!table.origins.has(origin)) this.#digests.delete(origin);
    }
    for (const [origin, revision] of table.origins) {
      if (speaksForItself(origin)) continue;
      let known = this.#digests.get(origin);
      if (known?.revision !== revision) {
        known = { revision, digest: this.#digest(table.entriesOf(origin)) };
        this.#digests.set(origin, known);
      }
      if (known.digest !== 0n) digests.set(origin, known.digest);
    }
    return digests;
  }

  /**
   * Of live entries: peers forget removed ones at different times, and who has never heard of a
   * name need not hear of its end. 0: there are none.
   */
  #digest(entries: Iterable<NameEntry>): bigint {
    const live = [...entries].filter((entry) => isLive(entry) && addressCodec.carries(entry));
    if (live.length === 0) return 0n;
    const texts = live.map((entry) => `${identityOf(entry)}\0${entry.version}`);
    return digestOf(texts.sort().join('\n'));
  }

  #nowS(): number {
    return Math.floor(this.#modules.clock.wallMs() / 1000);
  }
}

/** What names need of the mesh. */
export interface NamesMesh {
  readonly book: PageBook;
  readonly topology: { readonly peers: ReadonlyMap<PeerName, unknown> };
  registerChannel(channel: AnyChannel): GossipSender;
}

/** Connects the names with the mesh: own ones go out, and those of others come in. */
export function registerNames(mesh: NamesMesh, modules: NameChannelModules): void {
  const { names } = modules;
  const { book, topology } = mesh;
  names.speaksForItself = (peer) => book.isAuthor(peer);
  const pages = new NamePages(names, book);
  const channel = new NameChannel(modules);
  const forOriginals = mesh.registerChannel(channel);
  names.onBroadcast = (entries) => {
    // An original that joins later hears all names from its neighbours.
    const hasOriginals = [...topology.peers.keys()].some((peer) => !book.isAuthor(peer));
    const news = hasOriginals ? channel.news(entries) : null;
    if (news !== null) forOriginals.broadcast(news);
    pages.write(entries);
  };
  names.onNews = (entries) => {
    const news = channel.news(entries);
    if (news !== null) forOriginals.neighbours(news);
  };
}
