/**
 * The book of the network: the pages of all hosts (page.ts). Each host writes its own, everybody
 * keeps them all.
 *
 *   write ─────────> signed page ──> all hosts; a second later neighbours compare, if one got lost
 *   page of another ──> newer? key known? signed with it? ──> its subject's reader, other neighbours
 *                         └─ author not in the topology yet, or without a key: it waits for 30 s
 *
 * After a restart others have pages of our last run. They tell us, and we overtake them.
 */
import { strict as assert } from 'node:assert';
import { equalBytes, toHex } from '../../core/bytes.js';
import type { Timeout } from '../../core/clock.js';
import { isSignedBy, NO_HOST_KEY } from '../../core/crypto/host-key.js';
import { DecodeError } from '../../core/errors.js';
import { MAX_PEERS } from '../../core/limits.js';
import type { PeerName } from '../../core/peer-name.js';
import { TokenBucket } from '../../core/rate-limit.js';
import {
  type GossipChannel,
  type GossipData,
  type GossipSender,
  NO_SENDER,
  type StateParts,
} from '../gossip-channel.js';
import type { KeyBook, SignatureCheck } from '../members/key-book.js';
import {
  decodePages,
  digestOfPage,
  encodePages,
  isPageSignedBy,
  LASTING,
  MAX_CONTENT_BYTES,
  MAX_PAGES_IN_MESSAGE,
  MAX_VERSION,
  type Page,
  type PageBook,
  type Reader,
  signPage,
} from './page.js';

/** Links that flap take no pages away. */
const GRACE_MS = 5_000;
/** Pages that wait for their author's key or links, or for their author to return. */
const WAITING_MS = 30_000;
/** What absent hosts have said last, in a network without keys. */
const KEEP_MS = 7 * 24 * 3600_000;
const REVIEW_MS = 500;
/** Between two lots of pages whose signatures are checked. */
const PAUSE_MS = 5;
/** Changes of the topology and of members come in bursts. */
const SOON_MS = 50;
const REPEAT_MS = 1_000;
/** Signatures checked for each neighbour: a stock, and one more a millisecond. */
const CHECK_STOCK = { capacity: 1_000, refillMs: 1 } as const;
const MAX_NEIGHBOURS = 1_024;
const MAX_WAITING_BYTES = 16 * 1024 * 1024;
/** More than all names of a host take. An author with more has no pages until it is gone. */
const MAX_AUTHOR_BYTES = 16 * 1024 * 1024;
/** Then the same happens to the author with most. */
const MAX_BYTES = 128 * 1024 * 1024;
/** Of more new pages neighbours are asked first what they lack: others tell them the same. */
const MAX_NEWS = 8;
/** Memory of a page beside its content. */
const PAGE_BYTES = 400;

export interface BookModules {
  readonly self: PeerName;
  /** null: the network has no password, and everybody is believed. */
  readonly keys: KeyBook | null;
  readonly isSigned?: SignatureCheck | undefined;
  /** Whether the host is in the topology. */
  readonly isPresent: (host: PeerName) => boolean;
  readonly nowMs: () => number;
  /** Versions begin with it, so that they are mostly above those of the last run. */
  readonly wallMs: () => number;
  readonly count: (event: string) => void;
}

/** One page, whatever its version. */
interface Place {
  page: Page;
  digest: bigint;
  /** null: empty, or its subject has no reader here. */
  value: unknown;
}

interface Author {
  /** With which the pages were checked. */
  key: Uint8Array | null;
  /** By subject and number. BOUNDED by MAX_AUTHOR_BYTES. */
  readonly places: Map<number, Place>;
  digest: bigint;
  bytes: number;
  /** It has written too much. */
  isRefused: boolean;
  goneMs: number | null;
}

interface Waiting {
  readonly page: Page;
  readonly sender: PeerName;
  readonly sinceMs: number;
}

export class Book implements GossipChannel, PageBook {
  readonly name = 'book';
  /** One for each author. */
  readonly parts: StateParts = {
    digests: () =>
      new Map([...this.#authors].flatMap(([name, { digest }]) => (digest ? [[name, digest]] : []))),
    stateOf: (authors) => newsOf([...authors].flatMap((name) => this.#placesOf(name as PeerName))),
  };
  /** Set by the owner of this channel. */
  sender: GossipSender = NO_SENDER;
  readonly #modules: BookModules;
  /** BOUNDED by the parts of the router. */
  readonly #readers = new Map<number, Reader<unknown>>();
  /** BOUNDED by the peers in the topology, and the members. */
  readonly #authors = new Map<PeerName, Author>();
  #bytes = 0;
  /** Of our newest page. */
  #version: number;
  /** Oldest first, also several versions of a page, as some may be forged. BOUNDED by its bytes. */
  readonly #waiting = new Map<string, Waiting>();
  #waitingBytes = 0;
  /** BOUNDED by MAX_NEIGHBOURS. */
  readonly #checks = new Map<PeerName, TokenBucket>();
  #reviewAtMs: number | null = null;
  #repeatAtMs: number | null = null;

  constructor(modules: BookModules) {
    this.#modules = modules;
    this.#version = Math.floor(modules.wallMs());
  }

  follow<T>(subject: number, reader: Reader<T>): void {
    this.#readers.set(subject, reader as Reader<unknown>);
  }

  isAuthor(host: PeerName): boolean {
    const { keys, self } = this.#modules;
    return host === self || (keys === null ? this.#authors.has(host) : keys.keyOf(host) !== null);
  }

  pagesOf(author: PeerName, subject: number): Page[] {
    const pages = this.#placesOf(author).map(({ page }) => page);
    return pages.filter((page) => page.subject === subject);
  }

  write(subject: number, number: number, content: Uint8Array): void {
    const place = this.#write(subject, number, content);
    this.sender.broadcast(new PageNews([place]));
    this.#repeatAtMs ??= this.#modules.nowMs() + REPEAT_MS;
  }

  /** Hosts have come or left, or their keys are known by now. */
  reviewSoon(): void {
    this.#reviewBy(this.#modules.nowMs() + SOON_MS);
  }

  handleTimeout(nowMs: number): void {
    if (nowMs >= (this.#repeatAtMs ?? Infinity)) {
      this.#repeatAtMs = null;
      // Which is short, if they have all.
      this.sender.neighbours(new PageNews([], true));
    }
    if (nowMs < (this.#reviewAtMs ?? Infinity)) return;
    this.#reviewAtMs = null;
    for (const [name, author] of this.#authors) this.#review(name, author, nowMs);
    const news = this.#retry(nowMs);
    if (news !== null) this.sender.neighbours(news);
    if (this.#waiting.size > 0) this.#reviewBy(nowMs + REVIEW_MS);
  }

  nextTimeout(): Timeout | null {
    const atMs = Math.min(this.#repeatAtMs ?? Infinity, this.#reviewAtMs ?? Infinity);
    return atMs === Infinity ? null : { atMs, reason: 'pages of hosts' };
  }

  /** @throws {DecodeError} */
  onGossip(payload: Uint8Array, sender: PeerName, nowMs: number): GossipData | null {
    return newsOf(this.#take(decodePages(payload), sender, nowMs));
  }

  /** What is known already is passed on, too: other branches may lack it. @throws {DecodeError} */
  onGossipBroadcast(payload: Uint8Array, source: PeerName, nowMs: number): GossipData | null {
    const pages = decodePages(payload);
    this.#take(pages, source, nowMs);
    return newsOf(pages.flatMap((page) => (this.#isNew(page) ? [] : (this.#find(page) ?? []))));
  }

  /** No router sends these. */
  onGossipUnicast(): void {}

  completeState(): GossipData | null {
    return newsOf([...this.#authors.keys()].flatMap((name) => this.#placesOf(name)));
  }

  #reviewBy(atMs: number): void {
    this.#reviewAtMs = Math.min(this.#reviewAtMs ?? Infinity, atMs);
  }

  #write(subject: number, number: number, content: Uint8Array): Place {
    const { self: author, keys } = this.#modules;
    assert(content.length <= MAX_CONTENT_BYTES, 'a page is too long');
    this.#version = Math.min(this.#version + 1, MAX_VERSION);
    const page = { author, subject, number, version: this.#version, content };
    const signature = keys === null ? null : signPage(keys.hostKey, page);
    return this.#put({ ...page, signature });
  }

  /** @returns what is new of others */
  #take(pages: readonly Page[], sender: PeerName, nowMs: number): Place[] {
    const [news, own]: [Place[], Place[]] = [[], []];
    const changed = new Map<string, Page>();
    for (const page of pages) {
      if (!this.#isNew(page) || !this.#isTrue(page, sender, nowMs)) continue;
      changed.set(`${page.author} ${page.subject}`, page);
      if (page.author === this.#modules.self) {
        // Of our last run. What lasts is still true, unless we have said something else.
        this.#version = Math.max(this.#version, page.version);
        const old = page.subject < LASTING ? new Uint8Array(0) : page.content;
        const content = this.#find(page)?.page.content ?? old;
        own.push(this.#write(page.subject, page.number, content));
      } else news.push(this.#put(page));
    }
    // Whoever has told us has told others as well.
    if (own.length > 0) this.sender.broadcast(new PageNews(own));
    for (const { author, subject } of changed.values()) this.#tell(author, subject);
    this.#limit();
    return news;
  }

  #placesOf(name: PeerName): Place[] {
    return [...(this.#authors.get(name)?.places.values() ?? [])];
  }

  #find({ author, subject, number }: Page): Place | undefined {
    return this.#authors.get(author)?.places.get(placeOf(subject, number));
  }

  /** An author may use a version twice, after its disk was set back. */
  #isNew(page: Page): boolean {
    if (this.#authors.get(page.author)?.isRefused === true) return false;
    const known = this.#find(page);
    if (known === undefined || page.version !== known.page.version) {
      return page.version > (known?.page.version ?? -1);
    }
    return digestOfPage(page) > known.digest;
  }

  /** @returns undefined: not known yet; null: nobody has any */
  #keyOf(author: PeerName): Uint8Array | null | undefined {
    const { keys, self } = this.#modules;
    if (author === self) return keys?.hostKey.publicKey ?? null;
    return keys === null ? null : (keys.keyOf(author) ?? undefined);
  }

  /** Its author is there, or it counts all the same. */
  #isTimely({ author, subject, version }: Page): boolean {
    const { self, keys, isPresent, wallMs } = this.#modules;
    if (author === self || isPresent(author)) return true;
    if (subject < LASTING) return false;
    // Without keys nobody can tell whether it still belongs to the network.
    return keys !== null || (version > wallMs() - KEEP_MS && this.#authors.size < MAX_PEERS);
  }

  #isTrue(page: Page, sender: PeerName, nowMs: number): boolean {
    const key = this.#keyOf(page.author);
    const isWaiting = key === undefined || !this.#isTimely(page);
    if (key === null && !isWaiting) return true;
    if (isWaiting || !this.#checksOf(sender, nowMs).tryTake(nowMs)) {
      this.#wait({ page, sender, sinceMs: nowMs });
      return false;
    }
    const isTrue = isPageSignedBy(key ?? NO_HOST_KEY, page, this.#modules.isSigned ?? isSignedBy);
    if (!isTrue) this.#modules.count('pages-forged');
    return isTrue;
  }

  #put(page: Page): Place {
    const author = this.#authorOf(page.author);
    const at = placeOf(page.subject, page.number);
    const place = author.places.get(at) ?? { page, digest: 0n, value: null };
    const before = author.places.has(at) ? sizeOf(place.page) : 0;
    author.digest ^= place.digest;
    Object.assign(place, { page, digest: digestOfPage(page), value: this.#read(page) });
    author.digest ^= place.digest;
    author.places.set(at, place);
    author.bytes += sizeOf(page) - before;
    this.#bytes += sizeOf(page) - before;
    return place;
  }

  #authorOf(name: PeerName): Author {
    let author = this.#authors.get(name);
    if (author === undefined) {
      const key = this.#keyOf(name) ?? null;
      author = { key, places: new Map(), digest: 0n, bytes: 0, isRefused: false, goneMs: null };
      this.#authors.set(name, author);
    }
    return author;
  }

  #read(page: Page): unknown {
    const reader = this.#readers.get(page.subject);
    if (reader === undefined || page.content.length === 0) return null;
    try {
      return reader.decode(page.content, page);
    } catch (error) {
      if (!(error instanceof DecodeError)) throw error;
      this.#modules.count('pages-unreadable');
      return null;
    }
  }

  #tell(name: PeerName, subject: number): void {
    const reader = this.#readers.get(subject);
    if (reader === undefined || (name === this.#modules.self && subject < LASTING)) return;
    const places = this.#placesOf(name).filter(({ page }) => page.subject === subject);
    const read = places.filter(({ value }) => value !== null);
    read.sort((a, b) => a.page.version - b.page.version);
    reader.onPages(
      name,
      read.map(({ value }) => value),
    );
  }

  /** Pages go if their author has left, or has another key by now. */
  #review(name: PeerName, author: Author, nowMs: number): void {
    const { self, isPresent } = this.#modules;
    if (name === self) return;
    author.goneMs = isPresent(name) ? null : (author.goneMs ?? nowMs);
    const leftMs = (author.goneMs ?? Number.NEGATIVE_INFINITY) + GRACE_MS - nowMs;
    if (leftMs > 0) this.#reviewBy(nowMs + leftMs);
    const isOther = !equalBytes(this.#keyOf(name) ?? NO_HOST_KEY, author.key ?? NO_HOST_KEY);
    const gone = this.#placesOf(name).filter(
      ({ page }) => isOther || (leftMs <= 0 && !this.#isTimely(page)),
    );
    this.#remove(name, author, gone);
    if (author.places.size === 0 && (author.goneMs !== null || !author.isRefused)) {
      this.#authors.delete(name);
    }
    // Neighbours would not tell them again, as they have told them before.
    for (const { page } of gone) this.#wait({ page, sender: name, sinceMs: nowMs });
  }

  #remove(name: PeerName, author: Author, places: readonly Place[]): void {
    if (places.length === 0) return;
    for (const { page, digest } of places) {
      author.places.delete(placeOf(page.subject, page.number));
      author.digest ^= digest;
      author.bytes -= sizeOf(page);
      this.#bytes -= sizeOf(page);
    }
    for (const subject of this.#readers.keys()) this.#tell(name, subject);
  }

  #limit(): void {
    const others = (): [PeerName, Author][] =>
      [...this.#authors].filter(([name]) => name !== this.#modules.self);
    const refuse = ([name, author]: [PeerName, Author]): void => {
      author.isRefused = true;
      this.#modules.count('pages-too-many');
      this.#remove(name, author, [...author.places.values()]);
    };
    while (this.#bytes > MAX_BYTES) {
      refuse(others().reduce((most, one) => (one[1].bytes > most[1].bytes ? one : most)));
    }
    if (this.#bytes > MAX_AUTHOR_BYTES) {
      for (const one of others()) if (one[1].bytes > MAX_AUTHOR_BYTES) refuse(one);
    }
  }

  #checksOf(sender: PeerName, nowMs: number): TokenBucket {
    let checks = this.#checks.get(sender);
    if (checks === undefined) {
      if (this.#checks.size >= MAX_NEIGHBOURS) this.#checks.clear();
      checks = new TokenBucket(CHECK_STOCK, nowMs);
      this.#checks.set(sender, checks);
    }
    return checks;
  }

  #wait(waiting: Waiting): void {
    const { page } = waiting;
    const id = `${digestOfPage(page)} ${toHex(page.signature ?? NO_HOST_KEY)}`;
    if (this.#waiting.has(id)) return;
    this.#waiting.set(id, waiting);
    this.#waitingBytes += sizeOf(page);
    this.#reviewBy(waiting.sinceMs + REVIEW_MS);
    for (const oldest of this.#waiting.keys()) {
      if (this.#waitingBytes <= MAX_WAITING_BYTES) break;
      this.#forget(oldest);
    }
  }

  #forget(id: string): void {
    const waiting = this.#waiting.get(id);
    if (waiting !== undefined) this.#waitingBytes -= sizeOf(waiting.page);
    this.#waiting.delete(id);
  }

  /** As many as one message may have. @returns what is known by now */
  #retry(nowMs: number): GossipData | null {
    const ready: Waiting[] = [];
    for (const [id, one] of this.#waiting) {
      const isReady = this.#keyOf(one.page.author) !== undefined && this.#isTimely(one.page);
      if (isReady && ready.length >= MAX_PAGES_IN_MESSAGE) {
        this.#reviewBy(nowMs + PAUSE_MS);
        break;
      }
      if (!isReady && nowMs - one.sinceMs <= WAITING_MS) continue;
      this.#forget(id);
      if (isReady) ready.push(one);
    }
    return newsOf(ready.flatMap(({ page, sender }) => this.#take([page], sender, nowMs)));
  }
}

const placeOf = (subject: number, number: number): number => subject * 0x1_0000 + number;
const sizeOf = ({ content }: Page): number => PAGE_BYTES + content.length;

/** Pages that wait for a neighbour: it gets those that are the newest then. */
class PageNews implements GossipData {
  /** BOUNDED by the book. */
  readonly #places: ReadonlySet<Place>;
  /** Neighbours compare their books with ours. */
  readonly isBulk: boolean;

  constructor(places: Iterable<Place>, isBulk = false) {
    this.#places = new Set(places);
    this.isBulk = isBulk || this.#places.size > MAX_NEWS;
  }

  encode(): Iterable<Uint8Array> {
    return encodePages([...this.#places].map(({ page }) => page));
  }

  merge(other: GossipData): GossipData {
    return new PageNews([...this.#places, ...(other as PageNews).#places]);
  }
}

const newsOf = (places: readonly Place[]): GossipData | null =>
  places.length === 0 ? null : new PageNews(places);
