/**
 * The replicated record store. Each host publishes its own signed records (record.ts), and every
 * host stores the records of all hosts.
 *
 *   publish ──> signed record ──> broadcast; 1 s later, neighbours compare digests to repair losses
 *   received record ──> newer? key known? signature valid? ──> subscriber, other neighbours
 *                         └─ origin not in the topology, or key unknown: queued for up to 30 s
 *
 * After a restart, peers send back our old records, and we republish them with a higher version.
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
  type DigestibleState,
  type GossipChannel,
  type GossipData,
  type GossipSender,
  NOOP_GOSSIP_SENDER,
} from '../gossip-channel.js';
import type { KeyBook, SignatureCheck } from '../members/key-book.js';
import {
  decodeSignedRecords,
  encodeSignedRecords,
  FIRST_PERSISTENT_RECORD_TYPE,
  isRecordSignedBy,
  MAX_RECORD_CONTENT_BYTES,
  MAX_RECORD_VERSION,
  MAX_RECORDS_PER_MESSAGE,
  type RecordPubSub,
  type RecordSubscriber,
  recordDigest,
  type SignedRecord,
  signRecord,
} from './record.js';

/** How long records are kept after their origin leaves the topology, to ride out link flaps. */
const GRACE_MS = 5_000;
/**
 * How long a record stays queued while its origin is unreachable or the origin's key is unknown.
 */
const WAITING_MS = 30_000;
/** How long persistent records of absent hosts are kept in a network without host keys. */
const KEEP_MS = 7 * 24 * 3600_000;
const REVIEW_MS = 500;
/** Pause between two batches of signature checks. */
const PAUSE_MS = 5;
/** Debounce delay for topology and membership changes, which arrive in bursts. */
const DEBOUNCE_MS = 50;
const REPEAT_MS = 1_000;
/** Per-neighbour limit on signature checks: a burst of 1,000, then 1,000 per second. */
const SIGNATURE_CHECK_RATE = { capacity: 1_000, refillMs: 1 } as const;
const MAX_NEIGHBOURS = 1_024;
const MAX_WAITING_BYTES = 16 * 1024 * 1024;
/**
 * Storage limit per origin. If an origin exceeds the limit, all of its records are dropped until it
 * leaves the topology.
 */
const MAX_ORIGIN_BYTES = 16 * 1024 * 1024;
/**
 * Total storage limit. When the limit is exceeded, the records of the largest origin are dropped.
 */
const MAX_BYTES = 128 * 1024 * 1024;
/**
 * Updates with more records than this trigger a digest comparison instead of being sent, because
 * neighbours probably receive the same records from other peers.
 */
const MAX_PUSHED_RECORDS = 8;
/** Approximate memory overhead of a record, excluding its content. */
const RECORD_OVERHEAD_BYTES = 400;

export interface RecordStoreDeps {
  readonly self: PeerName;
  /** Host keys for signing and verification, or null if records are unsigned and always trusted. */
  readonly keys: KeyBook | null;
  readonly isSigned?: SignatureCheck | undefined;
  /** Whether the host is in the topology. */
  readonly isPresent: (host: PeerName) => boolean;
  readonly nowMs: () => number;
  /**
   * Wall clock. Versions start at the current time, so that they usually exceed the versions from
   * before a restart.
   */
  readonly wallMs: () => number;
  readonly count: (event: string) => void;
}

/** The storage slot for one record, which holds its latest version. */
interface Slot {
  page: SignedRecord;
  digest: bigint;
  /** The decoded content, or null if the record is empty, malformed or has no subscriber. */
  value: unknown;
}

interface Origin {
  /** The public key that this origin's records were verified with. */
  key: Uint8Array | null;
  /** Record slots, keyed by record type and number. BOUNDED by MAX_ORIGIN_BYTES. */
  readonly slots: Map<number, Slot>;
  digest: bigint;
  bytes: number;
  /** Whether the origin has exceeded a storage limit. */
  isRefused: boolean;
  goneMs: number | null;
}

interface Waiting {
  readonly page: SignedRecord;
  readonly sender: PeerName;
  readonly sinceMs: number;
}

export class RecordStore implements GossipChannel, RecordPubSub {
  readonly name = 'book';
  /** Exposes one digest per origin for state comparison. */
  readonly parts: DigestibleState = {
    digests: () =>
      new Map([...this.#origins].flatMap(([name, { digest }]) => (digest ? [[name, digest]] : []))),
    stateOf: (authors) => toUpdate([...authors].flatMap((name) => this.#slotsOf(name as PeerName))),
  };
  /** The gossip sender, which the mesh sets when it registers this channel. */
  sender: GossipSender = NOOP_GOSSIP_SENDER;
  readonly #deps: RecordStoreDeps;
  /** Subscribers by record type. BOUNDED by the number of record types. */
  readonly #subscribers = new Map<number, RecordSubscriber<unknown>>();
  /** Stored records by origin. BOUNDED by the number of peers and members. */
  readonly #origins = new Map<PeerName, Origin>();
  #bytes = 0;
  /** The version of the most recently published local record. */
  #version: number;
  /**
   * Records awaiting verification, oldest first. Several versions of a record may be queued,
   * because some could be forged. BOUNDED by MAX_WAITING_BYTES.
   */
  readonly #waiting = new Map<string, Waiting>();
  #waitingBytes = 0;
  /** Signature check rate limiters, by neighbour. BOUNDED by MAX_NEIGHBOURS. */
  readonly #checks = new Map<PeerName, TokenBucket>();
  #reviewAtMs: number | null = null;
  #repeatAtMs: number | null = null;

  constructor(deps: RecordStoreDeps) {
    this.#deps = deps;
    this.#version = Math.floor(deps.wallMs());
  }

  subscribe<T>(subject: number, reader: RecordSubscriber<T>): void {
    this.#subscribers.set(subject, reader as RecordSubscriber<unknown>);
  }

  isOrigin(host: PeerName): boolean {
    const { keys, self } = this.#deps;
    return host === self || (keys === null ? this.#origins.has(host) : keys.keyOf(host) !== null);
  }

  recordsFrom(author: PeerName, subject: number): SignedRecord[] {
    const pages = this.#slotsOf(author).map(({ page }) => page);
    return pages.filter((page) => page.recordType === subject);
  }

  publish(subject: number, number: number, content: Uint8Array): void {
    const slot = this.#write(subject, number, content);
    this.sender.broadcast(new RecordUpdate([slot]));
    this.#repeatAtMs ??= this.#deps.nowMs() + REPEAT_MS;
  }

  /** Schedules a re-check of stored and queued records after a topology or membership change. */
  reviewSoon(): void {
    this.#reviewBy(this.#deps.nowMs() + DEBOUNCE_MS);
  }

  handleTimeout(nowMs: number): void {
    if (nowMs >= (this.#repeatAtMs ?? Infinity)) {
      this.#repeatAtMs = null;
      // Trigger a digest comparison, which is cheap if the neighbours already have every record.
      this.sender.neighbours(new RecordUpdate([], true));
    }
    if (nowMs < (this.#reviewAtMs ?? Infinity)) return;
    this.#reviewAtMs = null;
    for (const [name, author] of this.#origins) this.#review(name, author, nowMs);
    const updates = this.#retry(nowMs);
    if (updates !== null) this.sender.neighbours(updates);
    if (this.#waiting.size > 0) this.#reviewBy(nowMs + REVIEW_MS);
  }

  nextTimeout(): Timeout | null {
    const atMs = Math.min(this.#repeatAtMs ?? Infinity, this.#reviewAtMs ?? Infinity);
    return atMs === Infinity ? null : { atMs, reason: 'record store maintenance' };
  }

  /**
   * Merges received records and returns the new ones for relaying.
   * @throws {DecodeError} If the payload is malformed.
   */
  onGossip(payload: Uint8Array, sender: PeerName, nowMs: number): GossipData | null {
    return toUpdate(this.#merge(decodeSignedRecords(payload), sender, nowMs));
  }

  /**
   * Merges a broadcast. Records that are already stored are relayed too, because peers further down
   * the broadcast tree may lack them.
   * @throws {DecodeError} If the payload is malformed.
   */
  onGossipBroadcast(payload: Uint8Array, source: PeerName, nowMs: number): GossipData | null {
    const pages = decodeSignedRecords(payload);
    this.#merge(pages, source, nowMs);
    return toUpdate(pages.flatMap((page) => (this.#isNew(page) ? [] : (this.#find(page) ?? []))));
  }

  /** Ignores unicasts, which this channel does not use. */
  onGossipUnicast(): void {}

  completeState(): GossipData | null {
    return toUpdate([...this.#origins.keys()].flatMap((name) => this.#slotsOf(name)));
  }

  #reviewBy(atMs: number): void {
    this.#reviewAtMs = Math.min(this.#reviewAtMs ?? Infinity, atMs);
  }

  #write(subject: number, number: number, content: Uint8Array): Slot {
    const { self: author, keys } = this.#deps;
    assert(content.length <= MAX_RECORD_CONTENT_BYTES, 'record content exceeds the size limit');
    this.#version = Math.min(this.#version + 1, MAX_RECORD_VERSION);
    const page = { origin: author, recordType: subject, number, version: this.#version, content };
    const signature = keys === null ? null : signRecord(keys.hostKey, page);
    return this.#put({ ...page, signature });
  }

  /** Verifies and stores received records. Returns the new records from other hosts. */
  #merge(pages: readonly SignedRecord[], sender: PeerName, nowMs: number): Slot[] {
    const [updates, own]: [Slot[], Slot[]] = [[], []];
    const changed = new Map<string, SignedRecord>();
    for (const page of pages) {
      if (!this.#isNew(page) || !this.#verify(page, sender, nowMs)) continue;
      changed.set(`${page.origin} ${page.recordType}`, page);
      if (page.origin === this.#deps.self) {
        // This is our own record from before a restart. Republish the current content with a higher
        // version. If there is none, keep a persistent record and clear any other.
        this.#version = Math.max(this.#version, page.version);
        const old =
          page.recordType < FIRST_PERSISTENT_RECORD_TYPE ? new Uint8Array(0) : page.content;
        const content = this.#find(page)?.page.content ?? old;
        own.push(this.#write(page.recordType, page.number, content));
      } else updates.push(this.#put(page));
    }
    // Broadcast the replacements, because other peers have the old records too.
    if (own.length > 0) this.sender.broadcast(new RecordUpdate(own));
    for (const { origin: author, recordType: subject } of changed.values())
      this.#notifySubscriber(author, subject);
    this.#enforceLimits();
    return updates;
  }

  #slotsOf(name: PeerName): Slot[] {
    return [...(this.#origins.get(name)?.slots.values() ?? [])];
  }

  #find({ origin: author, recordType: subject, number }: SignedRecord): Slot | undefined {
    return this.#origins.get(author)?.slots.get(slotKey(subject, number));
  }

  /**
   * Returns true if the record is newer than the stored one. The digest breaks ties, because a host
   * that was restored from a backup may reuse a version.
   */
  #isNew(page: SignedRecord): boolean {
    if (this.#origins.get(page.origin)?.isRefused === true) return false;
    const known = this.#find(page);
    if (known === undefined || page.version !== known.page.version) {
      return page.version > (known?.page.version ?? -1);
    }
    return recordDigest(page) > known.digest;
  }

  /**
   * Returns the origin's public key, undefined if the key is not known yet, or null if the network
   * has no host keys.
   */
  #keyOf(author: PeerName): Uint8Array | null | undefined {
    const { keys, self } = this.#deps;
    if (author === self) return keys?.hostKey.publicKey ?? null;
    return keys === null ? null : (keys.keyOf(author) ?? undefined);
  }

  /**
   * Returns true if the record should be stored: its origin is present, or the record is
   * persistent.
   */
  #isRetainable({ origin: author, recordType: subject, version }: SignedRecord): boolean {
    const { self, keys, isPresent, wallMs } = this.#deps;
    if (author === self || isPresent(author)) return true;
    if (subject < FIRST_PERSISTENT_RECORD_TYPE) return false;
    // Without host keys there is no membership list, so expire records by age instead.
    return keys !== null || (version > wallMs() - KEEP_MS && this.#origins.size < MAX_PEERS);
  }

  #verify(page: SignedRecord, sender: PeerName, nowMs: number): boolean {
    const key = this.#keyOf(page.origin);
    const isWaiting = key === undefined || !this.#isRetainable(page);
    if (key === null && !isWaiting) return true;
    if (isWaiting || !this.#rateLimiterFor(sender, nowMs).tryTake(nowMs)) {
      this.#enqueue({ page, sender, sinceMs: nowMs });
      return false;
    }
    const isValid = isRecordSignedBy(key ?? NO_HOST_KEY, page, this.#deps.isSigned ?? isSignedBy);
    if (!isValid) this.#deps.count('records-forged');
    return isValid;
  }

  #put(page: SignedRecord): Slot {
    const author = this.#getOrCreateOrigin(page.origin);
    const at = slotKey(page.recordType, page.number);
    const slot = author.slots.get(at) ?? { page, digest: 0n, value: null };
    const before = author.slots.has(at) ? sizeOf(slot.page) : 0;
    author.digest ^= slot.digest;
    Object.assign(slot, { page, digest: recordDigest(page), value: this.#decode(page) });
    author.digest ^= slot.digest;
    author.slots.set(at, slot);
    author.bytes += sizeOf(page) - before;
    this.#bytes += sizeOf(page) - before;
    return slot;
  }

  #getOrCreateOrigin(name: PeerName): Origin {
    let author = this.#origins.get(name);
    if (author === undefined) {
      const key = this.#keyOf(name) ?? null;
      author = { key, slots: new Map(), digest: 0n, bytes: 0, isRefused: false, goneMs: null };
      this.#origins.set(name, author);
    }
    return author;
  }

  #decode(page: SignedRecord): unknown {
    const reader = this.#subscribers.get(page.recordType);
    if (reader === undefined || page.content.length === 0) return null;
    try {
      return reader.decode(page.content, page);
    } catch (error) {
      if (!(error instanceof DecodeError)) throw error;
      this.#deps.count('records-unreadable');
      return null;
    }
  }

  #notifySubscriber(name: PeerName, subject: number): void {
    const reader = this.#subscribers.get(subject);
    if (
      reader === undefined ||
      (name === this.#deps.self && subject < FIRST_PERSISTENT_RECORD_TYPE)
    )
      return;
    const slots = this.#slotsOf(name).filter(({ page }) => page.recordType === subject);
    const read = slots.filter(({ value }) => value !== null);
    read.sort((a, b) => a.page.version - b.page.version);
    reader.onRecords(
      name,
      read.map(({ value }) => value),
    );
  }

  /**
   * Drops an origin's records if its key has changed, and its non-persistent records if it has left
   * the topology.
   */
  #review(name: PeerName, author: Origin, nowMs: number): void {
    const { self, isPresent } = this.#deps;
    if (name === self) return;
    author.goneMs = isPresent(name) ? null : (author.goneMs ?? nowMs);
    const leftMs = (author.goneMs ?? Number.NEGATIVE_INFINITY) + GRACE_MS - nowMs;
    if (leftMs > 0) this.#reviewBy(nowMs + leftMs);
    const hasKeyChanged = !equalBytes(this.#keyOf(name) ?? NO_HOST_KEY, author.key ?? NO_HOST_KEY);
    const gone = this.#slotsOf(name).filter(
      ({ page }) => hasKeyChanged || (leftMs <= 0 && !this.#isRetainable(page)),
    );
    this.#remove(name, author, gone);
    if (author.slots.size === 0 && (author.goneMs !== null || !author.isRefused)) {
      this.#origins.delete(name);
    }
    // Queue the dropped records in case the origin returns, because neighbours will not resend
    // them.
    for (const { page } of gone) this.#enqueue({ page, sender: name, sinceMs: nowMs });
  }

  #remove(name: PeerName, author: Origin, slots: readonly Slot[]): void {
    if (slots.length === 0) return;
    for (const { page, digest } of slots) {
      author.slots.delete(slotKey(page.recordType, page.number));
      author.digest ^= digest;
      author.bytes -= sizeOf(page);
      this.#bytes -= sizeOf(page);
    }
    for (const subject of this.#subscribers.keys()) this.#notifySubscriber(name, subject);
  }

  #enforceLimits(): void {
    const others = (): [PeerName, Origin][] =>
      [...this.#origins].filter(([name]) => name !== this.#deps.self);
    const refuse = ([name, author]: [PeerName, Origin]): void => {
      author.isRefused = true;
      this.#deps.count('records-too-many');
      this.#remove(name, author, [...author.slots.values()]);
    };
    while (this.#bytes > MAX_BYTES) {
      refuse(others().reduce((most, one) => (one[1].bytes > most[1].bytes ? one : most)));
    }
    if (this.#bytes > MAX_ORIGIN_BYTES) {
      for (const one of others()) if (one[1].bytes > MAX_ORIGIN_BYTES) refuse(one);
    }
  }

  #rateLimiterFor(sender: PeerName, nowMs: number): TokenBucket {
    let checks = this.#checks.get(sender);
    if (checks === undefined) {
      if (this.#checks.size >= MAX_NEIGHBOURS) this.#checks.clear();
      checks = new TokenBucket(SIGNATURE_CHECK_RATE, nowMs);
      this.#checks.set(sender, checks);
    }
    return checks;
  }

  #enqueue(waiting: Waiting): void {
    const { page } = waiting;
    const id = `${recordDigest(page)} ${toHex(page.signature ?? NO_HOST_KEY)}`;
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

  /** Retries one batch of queued records, and returns the records that were accepted. */
  #retry(nowMs: number): GossipData | null {
    const ready: Waiting[] = [];
    for (const [id, one] of this.#waiting) {
      const isReady = this.#keyOf(one.page.origin) !== undefined && this.#isRetainable(one.page);
      if (isReady && ready.length >= MAX_RECORDS_PER_MESSAGE) {
        this.#reviewBy(nowMs + PAUSE_MS);
        break;
      }
      if (!isReady && nowMs - one.sinceMs <= WAITING_MS) continue;
      this.#forget(id);
      if (isReady) ready.push(one);
    }
    return toUpdate(ready.flatMap(({ page, sender }) => this.#merge([page], sender, nowMs)));
  }
}

const slotKey = (subject: number, number: number): number => subject * 0x1_0000 + number;
const sizeOf = ({ content }: SignedRecord): number => RECORD_OVERHEAD_BYTES + content.length;

/**
 * A pending record update. Records are encoded at send time, so a neighbour always receives the
 * latest versions.
 */
class RecordUpdate implements GossipData {
  /** The records to send. BOUNDED by the size of the store. */
  readonly #places: ReadonlySet<Slot>;
  /** Whether neighbours should compare digests instead of receiving the records. */
  readonly isBulk: boolean;

  constructor(slots: Iterable<Slot>, isBulk = false) {
    this.#places = new Set(slots);
    this.isBulk = isBulk || this.#places.size > MAX_PUSHED_RECORDS;
  }

  encode(): Iterable<Uint8Array> {
    return encodeSignedRecords([...this.#places].map(({ page }) => page));
  }

  merge(other: GossipData): GossipData {
    return new RecordUpdate([...this.#places, ...(other as RecordUpdate).#places]);
  }
}

const toUpdate = (slots: readonly Slot[]): GossipData | null =>
  slots.length === 0 ? null : new RecordUpdate(slots);
