/**
 * The replicated record store. Each host publishes its own signed records (signed-record.ts), and
 * every host stores the records of all hosts.
 *
 *   publish ──> signed record ──> broadcast; 1 s later, neighbours compare digests to repair losses
 *   received record ──> newer? key known? signature valid? ──> notify subscriber and relay
 *                         └─ origin unreachable, or key unknown: queued for up to 30 s
 *
 * After a restart, peers send back our old records, and we republish them with a higher version.
 */

import { strict as assert } from 'node:assert';
import { LRUCache } from 'lru-cache';
import { equalBytes } from '../../lib/core/bytes.ts';
import { ALL_ZERO_HOST_KEY, isSignedBy } from '../../lib/core/crypto/host-key.ts';
import { DecodeError } from '../../lib/core/errors.ts';
import { announce, dependOn } from '../../lib/core/facts.ts';
import { MAX_PEERS } from '../../lib/core/limits.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { TokenBucket } from '../../lib/core/rate-limits.ts';
import {
  type DigestSyncState,
  type GossipChannel,
  type GossipData,
  type GossipSender,
  NOOP_GOSSIP_SENDER,
} from '../gossip/gossip-channel.ts';
import type { MemberKeyring, SignatureVerifier } from '../members/keyring.ts';
import {
  computeRecordDigest,
  decodeSignedRecords,
  encodeSignedRecords,
  FIRST_PERSISTENT_RECORD_TYPE,
  HOST_RECORD_TYPE,
  isRecordSignedBy,
  MAX_RECORD_CONTENT_BYTES,
  MAX_RECORD_VERSION,
  MAX_RECORDS_PER_MESSAGE,
  RECORD_AUTHORITY,
  type RecordPubSub,
  type RecordSubscriber,
  type SignedRecord,
  signRecord,
} from './signed-record.ts';

/**
 * How long a host's records are kept after it becomes unreachable. The delay prevents a brief
 * outage from deleting them.
 */
const GRACE_MS = 5_000;
/**
 * A received record is queued if the host that published it is unreachable, or if that
 * host's key is unknown. The record is dropped after waiting this long.
 */
const WAITING_MS = 30_000;
/**
 * In a network without host keys, an absent host's persistent records expire when they reach this
 * age. With host keys, they are kept for as long as the host is a member.
 */
const KEEP_MS = 7 * 24 * 3600_000;
/** Interval between attempts to verify the queued records. */
const RETRY_MS = 500;
/**
 * Maximum number of items to process before yielding to the event loop, when verifying queued
 * records or expiring the records of departed hosts. The limit keeps the router responsive when
 * thousands of hosts join or leave together.
 */
const BATCH_SIZE = 32;
/** How long to yield to the event loop after processing BATCH_SIZE records or hosts. */
const PAUSE_MS = 5;
/** Debounce delay for topology and membership changes, which arrive in bursts. */
const DEBOUNCE_MS = 50;
const REPEAT_MS = 1_000;
/**
 * Per-neighbour rate limit for signature checks: a burst of 1,000, then 1,000 per second.
 *
 * Each host's first valid record of each type (record number 0) is exempt, because a router needs
 * all of these records at startup. The exemption is bounded, since there are only 256 record types.
 */
const SIGNATURE_CHECK_RATE = { capacity: 1_000, refillMs: 1 } as const;
const MAX_NEIGHBOURS = 1_024;
const MAX_WAITING_BYTES = 16 * 1024 * 1024;
/**
 * Maximum total size of the records stored for one publishing host. If a host exceeds this limit,
 * all its records are dropped, and new ones are refused until it leaves the topology.
 */
const MAX_ORIGIN_BYTES = 16 * 1024 * 1024;
/**
 * Maximum total size of all stored records. If it is exceeded, the records of the host that uses
 * the most space are dropped.
 */
const MAX_BYTES = 128 * 1024 * 1024;
/**
 * Maximum number of records to push to neighbours in one update. A larger update triggers a digest
 * comparison instead, because the neighbours have probably received the same records from other
 * peers.
 */
const MAX_PUSHED_RECORDS = 8;
/**
 * Rate limit for relaying full messages, which contain the maximum number of records. A higher rate
 * means that this router is receiving a bulk transfer of records that its other neighbours probably
 * have already. The router then stops relaying, and compares digests with its neighbours REPEAT_MS
 * after the transfer ends.
 */
const FULL_MESSAGE_RELAY_RATE = { capacity: 16, refillMs: 1_000 } as const;
/** Maximum time to postpone a digest comparison while a bulk transfer of records is arriving. */
const MAX_TRANSFER_MS = 10_000;
/** Approximate memory overhead of a record, excluding its content. */
const RECORD_OVERHEAD_BYTES = 400;
const AUTHORITY_BY_TYPE = new Map(
  Object.entries(RECORD_AUTHORITY).map(([name, authority]) => [
    HOST_RECORD_TYPE[name as keyof typeof HOST_RECORD_TYPE] as number,
    authority,
  ]),
);

export interface RecordStoreDeps {
  readonly localPeer: PeerName;
  /** Host keys for signing and verification, or null if records are unsigned and always trusted. */
  readonly keys: MemberKeyring | null;
  readonly verifySignature?: SignatureVerifier | undefined;
  /** The members' roles. Null or absent if the network has no password. */
  readonly roles?: { hasAdminCertificate(host: PeerName): boolean } | null;
  /** Whether the host is reachable. */
  readonly isPresent: (host: PeerName) => boolean;
  readonly nowMs: () => number;
  /**
   * Returns the wall-clock time in milliseconds. A record's version is at least this time, so that
   * it tells the record's age and normally supersedes the records from before a restart.
   */
  readonly wallMs: () => number;
  readonly countEvent: (event: string) => void;
}

/** The storage slot for one record, which holds its latest version. */
interface RecordSlot {
  record: SignedRecord;
  digest: bigint;
  /** The decoded content, or null if the record is empty, malformed or has no subscriber. */
  decodedContent: unknown;
}

interface OriginRecords {
  /**
   * The public key with which this host's records were verified, or null if the network has no host
   * keys.
   */
  publicKey: Uint8Array | null;
  /** Whether the host was an admin when the origins were last checked. */
  isAdmin: boolean;
  /** Record slots, keyed by record type and number. At most MAX_ORIGIN_BYTES bytes are stored. */
  readonly slots: Map<number, RecordSlot>;
  bytes: number;
  /** Whether this host's records are being rejected because they exceeded a storage limit. */
  isOverLimit: boolean;
  absentSinceMs: number | null;
}

interface UnverifiedRecord {
  readonly record: SignedRecord;
  readonly sender: PeerName;
  readonly queuedAtMs: number;
}

/** The progress of one scan of the queue of unverified records. The scan runs in batches. */
interface RetryPass {
  readonly cursor: Iterator<[string, UnverifiedRecord]>;
  readonly accepted: Set<RecordSlot>;
  resumeAtMs: number;
}

export class RecordStore implements GossipChannel, RecordPubSub {
  readonly name = 'records';
  /**
   * Lets neighbours compare their record stores efficiently. There is one digest for all the
   * records of each publishing host.
   */
  readonly digestSync: DigestSyncState = {
    digests: () => this.#digests,
    partCount: () => this.#digests.size,
    stateOf: (origins) => toUpdate([...origins].flatMap((name) => this.#slotsOf(name as PeerName))),
  };
  /** The gossip sender, which the mesh sets when it registers this channel. */
  sender: GossipSender = NOOP_GOSSIP_SENDER;
  /** The stored records that their subscribers could not decode completely. */
  readonly #unreadableSlots = new Set<RecordSlot>();
  readonly #deps: RecordStoreDeps;
  /** The subscriber for each record type. */
  readonly #subscribers = new Map<number, RecordSubscriber<unknown>>();
  /**
   * The stored records, grouped by the host that published them. The map has at most one entry per
   * known peer or member.
   */
  readonly #origins = new Map<PeerName, OriginRecords>();
  /** One combined digest per host, calculated by XORing the digests of all that host's records. */
  readonly #digests = new Map<PeerName, bigint>();
  #totalBytes = 0;
  #revision = 0;
  /** The version of the most recently published local record. */
  #lastPublishedVersion: number;
  /**
   * Received records whose signatures have not been verified yet, oldest first. Several versions of
   * a record may be queued, because some could be forged. The queue holds at most MAX_WAITING_BYTES
   * bytes.
   */
  readonly #unverifiedRecords = new Map<string, UnverifiedRecord>();
  #unverifiedBytes = 0;
  #retryPass: RetryPass | null = null;
  /** The time at which the next pass over `#unverifiedRecords` starts. */
  #retryAtMs: number | null = null;
  readonly #signatureLimiters = new LRUCache<PeerName, TokenBucket>({ max: MAX_NEIGHBOURS });
  #originCheckAtMs: number | null = null;
  #compareAtMs: number | null = null;
  #fullMessageRelays: TokenBucket | null = null;
  /**
   * The start time of an incoming bulk transfer of records, and the time at which to compare
   * digests with the neighbours. Null if there is no such transfer.
   */
  #bulkTransfer: { readonly startMs: number; readonly compareAtMs: number } | null = null;
  /**
   * The records from a bulk transfer that have not been relayed yet. They are later sent to
   * Weave Net 2 neighbours, which do not support digest comparison.
   */
  readonly #unrelayedSlots = new Set<RecordSlot>();

  constructor(deps: RecordStoreDeps) {
    this.#deps = deps;
    this.#lastPublishedVersion = Math.floor(deps.wallMs());
  }

  /** A fact that grows whenever a record is stored or removed. */
  get revision(): number {
    dependOn(this);
    return this.#revision;
  }

  subscribe<T>(recordType: number, subscriber: RecordSubscriber<T>): void {
    this.#subscribers.set(recordType, subscriber as RecordSubscriber<unknown>);
    for (const name of this.#origins.keys()) {
      const slots = this.#slotsOf(name).filter(({ record }) => record.recordType === recordType);
      for (const slot of slots) this.#decode(slot);
      if (slots.length > 0) this.#notifySubscriber(name, recordType);
    }
  }

  publishesRecords(host: PeerName): boolean {
    const { keys, localPeer } = this.#deps;
    if (host === localPeer) return true;
    if (keys !== null) return keys.keyOf(host) !== null;
    dependOn(this, host);
    // Saved records prove nothing, because their host may have gone back to Weave Net 2 since.
    return this.#origins.get(host)?.slots.has(slotKey(HOST_RECORD_TYPE.host, 0)) === true;
  }

  /** Lists the other hosts whose records are stored. */
  listRemoteOrigins(): PeerName[] {
    return [...this.#origins.keys()].filter((name) => name !== this.#deps.localPeer);
  }

  /** Lists the other hosts that have published a record which this version does not understand. */
  listUnreadableOrigins(): PeerName[] {
    const origins = new Set([...this.#unreadableSlots].map(({ record }) => record.origin));
    return [...origins].filter((name) => name !== this.#deps.localPeer);
  }

  recordsFrom(origin: PeerName, recordType: number): SignedRecord[] {
    const records = this.#slotsOf(origin).map(({ record }) => record);
    return records.filter((record) => record.recordType === recordType);
  }

  publish(recordType: number, number: number, content: Uint8Array): void {
    const slot = this.#writeLocalRecord(recordType, number, content);
    this.sender.broadcast(new RecordUpdate([slot]));
    this.#compareAtMs ??= this.#deps.nowMs() + REPEAT_MS;
  }

  /** Schedules a re-check of stored and queued records after a topology or membership change. */
  scheduleRecheck(): void {
    const atMs = this.#deps.nowMs() + DEBOUNCE_MS;
    this.#checkOriginsBy(atMs);
    this.#retryBy(atMs);
  }

  handleTimeout(nowMs: number): void {
    if (nowMs >= this.#nextComparisonMs) {
      this.#bulkTransfer = null;
      this.#compareAtMs = null;
      // Trigger a digest comparison, which is cheap if the neighbours already have every record.
      this.sender.sendToRandomNeighbours(new RecordUpdate(this.#unrelayedSlots, true));
      this.#unrelayedSlots.clear();
    }
    if (nowMs >= (this.#originCheckAtMs ?? Infinity)) this.#dropInvalidRecords(nowMs);
    if (nowMs < this.#nextRetryMs) return;
    const updates = this.#retryUnverified(nowMs);
    if (updates !== null) this.sender.sendToRandomNeighbours(updates);
  }

  nextTimeoutMs(): number {
    return Math.min(this.#nextComparisonMs, this.#originCheckAtMs ?? Infinity, this.#nextRetryMs);
  }

  /**
   * Merges received records and returns the new ones for relaying.
   * @throws {DecodeError} If the payload is malformed.
   */
  onGossip(payload: Uint8Array, sender: PeerName, nowMs: number): GossipData | null {
    const records = decodeSignedRecords(payload);
    const slots = this.#merge(records, sender, nowMs);
    const update = toUpdate(slots);
    if (update === null || records.length < MAX_RECORDS_PER_MESSAGE) return update;
    this.#fullMessageRelays ??= new TokenBucket(FULL_MESSAGE_RELAY_RATE, nowMs);
    if (this.#fullMessageRelays.tryTake(nowMs)) return update;
    for (const slot of slots) if (this.#find(slot.record) === slot) this.#unrelayedSlots.add(slot);
    const startMs = this.#bulkTransfer?.startMs ?? nowMs;
    this.#bulkTransfer = {
      startMs,
      compareAtMs: Math.min(nowMs + REPEAT_MS, startMs + MAX_TRANSFER_MS),
    };
    return null;
  }

  /**
   * Merges a broadcast. The broadcast is relayed even if this router already has its records,
   * because peers further down the broadcast tree may lack them.
   * @throws {DecodeError} If the payload is malformed.
   */
  onGossipBroadcast(payload: Uint8Array, source: PeerName, nowMs: number): GossipData | null {
    const records = decodeSignedRecords(payload);
    this.#merge(records, source, nowMs);
    return toUpdate(
      records.flatMap((record) => (this.#isNew(record) ? [] : (this.#find(record) ?? []))),
    );
  }

  /** Ignores unicasts, which this channel does not use. */
  onGossipUnicast(): void {}

  completeState(): GossipData | null {
    return toUpdate([...this.#origins.keys()].flatMap((name) => this.#slotsOf(name)));
  }

  #checkOriginsBy(atMs: number): void {
    this.#originCheckAtMs = Math.min(this.#originCheckAtMs ?? Infinity, atMs);
  }

  #retryBy(atMs: number): void {
    this.#retryAtMs = Math.min(this.#retryAtMs ?? Infinity, atMs);
  }

  get #nextComparisonMs(): number {
    return Math.min(this.#compareAtMs ?? Infinity, this.#bulkTransfer?.compareAtMs ?? Infinity);
  }

  get #nextRetryMs(): number {
    return this.#retryPass?.resumeAtMs ?? this.#retryAtMs ?? Infinity;
  }

  #writeLocalRecord(recordType: number, number: number, content: Uint8Array): RecordSlot {
    const { localPeer: origin, keys } = this.#deps;
    assert(content.length <= MAX_RECORD_CONTENT_BYTES, 'record content exceeds the size limit');
    const version = Math.max(this.#lastPublishedVersion + 1, Math.floor(this.#deps.wallMs()));
    this.#lastPublishedVersion = Math.min(version, MAX_RECORD_VERSION);
    const record = { origin, recordType, number, version: this.#lastPublishedVersion, content };
    const signature = keys === null ? null : signRecord(keys.hostKey, record);
    return this.#put({ ...record, signature });
  }

  /** Verifies and stores received records. Returns the new records from other hosts. */
  #merge(records: readonly SignedRecord[], sender: PeerName, nowMs: number): RecordSlot[] {
    const updates: RecordSlot[] = [];
    const republished: RecordSlot[] = [];
    const changed = new Map<string, SignedRecord>();
    for (const record of records) {
      if (!this.#isNew(record) || !this.#verify(record, sender, nowMs)) continue;
      changed.set(`${record.origin} ${record.recordType}`, record);
      if (record.origin === this.#deps.localPeer) {
        // A peer has sent back a record that this router published before it restarted. Supersede
        // that record by publishing a higher version. The new version has the current content, if
        // there is any. Otherwise, a persistent record keeps its old content, and any other record
        // is deleted by publishing it empty.
        this.#lastPublishedVersion = Math.max(this.#lastPublishedVersion, record.version);
        const old =
          record.recordType < FIRST_PERSISTENT_RECORD_TYPE ? new Uint8Array(0) : record.content;
        const content = this.#find(record)?.record.content ?? old;
        republished.push(this.#writeLocalRecord(record.recordType, record.number, content));
      } else updates.push(this.#put(record));
    }
    // Broadcast the republished records, because other peers also have the old versions.
    if (republished.length > 0) this.sender.broadcast(new RecordUpdate(republished));
    for (const { origin, recordType } of changed.values())
      this.#notifySubscriber(origin, recordType);
    this.#enforceLimits(updates);
    return updates;
  }

  #slotsOf(name: PeerName): RecordSlot[] {
    return [...(this.#origins.get(name)?.slots.values() ?? [])];
  }

  #find({ origin, recordType, number }: SignedRecord): RecordSlot | undefined {
    return this.#origins.get(origin)?.slots.get(slotKey(recordType, number));
  }

  /**
   * Returns true if the record is newer than the stored one. If the versions are equal, the
   * records' digests break the tie. That can happen when a host is restored from a backup and
   * reuses a version number.
   */
  #isNew(record: SignedRecord): boolean {
    if (this.#origins.get(record.origin)?.isOverLimit === true) return false;
    const known = this.#find(record);
    if (known === undefined || record.version !== known.record.version) {
      return record.version > (known?.record.version ?? -1);
    }
    if (equalBytes(record.content, known.record.content)) return false;
    return computeRecordDigest(record) > known.digest;
  }

  /**
   * Returns the public key for verifying a host's records. Returns undefined if the key is not
   * known yet, and null if the network does not use host keys.
   */
  #keyOf(origin: PeerName): Uint8Array | null | undefined {
    const { keys, localPeer } = this.#deps;
    if (origin === localPeer) return keys?.hostKey.publicKey ?? null;
    return keys === null ? null : (keys.keyOf(origin) ?? undefined);
  }

  /**
   * Returns true if the record should be kept. Most records are only kept while the host that
   * published them is reachable. Persistent record types are also kept while that host is
   * absent.
   */
  #isRetainable({ origin, recordType, version }: SignedRecord): boolean {
    const { localPeer, keys, isPresent, wallMs } = this.#deps;
    if (origin === localPeer || isPresent(origin)) return true;
    if (recordType < FIRST_PERSISTENT_RECORD_TYPE) return false;
    // A network without host keys does not track membership, so expire its records by age.
    return keys !== null || (version > wallMs() - KEEP_MS && this.#origins.size < MAX_PEERS);
  }

  #verify(record: SignedRecord, sender: PeerName, nowMs: number): boolean {
    const key = this.#keyOf(record.origin);
    const isWaiting = key === undefined || !this.#isRetainable(record);
    if (key === null && !isWaiting) return true;
    if (isWaiting || this.#isRateLimited(sender, nowMs)) {
      this.#enqueue({ record, sender, queuedAtMs: nowMs });
      return false;
    }
    const isValid = isRecordSignedBy(
      key ?? ALL_ZERO_HOST_KEY,
      record,
      this.#deps.verifySignature ?? isSignedBy,
    );
    const isFirst = isValid && record.number === 0 && this.#find(record) === undefined;
    if (!isFirst) this.#rateLimiterFor(sender, nowMs).tryTake(nowMs);
    if (!isValid) this.#deps.countEvent('records-forged');
    return isValid;
  }

  #put(record: SignedRecord): RecordSlot {
    const origin = this.#getOrCreateOrigin(record.origin);
    const at = slotKey(record.recordType, record.number);
    const slot = origin.slots.get(at) ?? { record, digest: 0n, decodedContent: null };
    const before = origin.slots.has(at) ? sizeOfRecord(slot.record) : 0;
    const digest = computeRecordDigest(record);
    this.#toggleDigest(record.origin, slot.digest ^ digest);
    slot.record = record;
    slot.digest = digest;
    this.#decode(slot);
    if (before === 0 && record.recordType === HOST_RECORD_TYPE.host) announce(this, record.origin);
    origin.slots.set(at, slot);
    this.#revision += 1;
    announce(this);
    origin.bytes += sizeOfRecord(record) - before;
    this.#totalBytes += sizeOfRecord(record) - before;
    return slot;
  }

  #toggleDigest(name: PeerName, change: bigint): void {
    const digest = (this.#digests.get(name) ?? 0n) ^ change;
    if (digest === 0n) this.#digests.delete(name);
    else this.#digests.set(name, digest);
  }

  #getOrCreateOrigin(name: PeerName): OriginRecords {
    return this.#origins.getOrInsertComputed(name, () => ({
      publicKey: this.#keyOf(name) ?? null,
      isAdmin: this.#isAdmin(name),
      slots: new Map(),
      bytes: 0,
      isOverLimit: false,
      absentSinceMs: null,
    }));
  }

  #decode(slot: RecordSlot): void {
    const { record } = slot;
    slot.decodedContent = null;
    this.#unreadableSlots.delete(slot);
    const subscriber = this.#subscribers.get(record.recordType);
    if (subscriber === undefined || record.content.length === 0) return;
    try {
      slot.decodedContent = subscriber.decode(record.content, record);
      if (!subscriber.isPartial?.(slot.decodedContent)) return;
    } catch (error) {
      if (!(error instanceof DecodeError)) throw error;
    }
    this.#deps.countEvent('records-unreadable');
    this.#unreadableSlots.add(slot);
  }

  #isAdmin(name: PeerName): boolean {
    return this.#deps.roles?.hasAdminCertificate(name) ?? true;
  }

  #hasAuthority(name: PeerName, recordType: number): boolean {
    if (!this.#deps.roles || name === this.#deps.localPeer) return true;
    const needed = AUTHORITY_BY_TYPE.get(recordType) ?? 'member';
    return needed === 'member' || this.#origins.get(name)?.isAdmin === true;
  }

  /** Shows or hides a host's records after its promotion or demotion. */
  #updateRole(name: PeerName, origin: OriginRecords): void {
    if (origin.isAdmin === this.#isAdmin(name)) return;
    origin.isAdmin = !origin.isAdmin;
    for (const [recordType, needed] of AUTHORITY_BY_TYPE)
      if (needed === 'admin') this.#notifySubscriber(name, recordType);
  }

  #notifySubscriber(name: PeerName, recordType: number): void {
    const subscriber = this.#subscribers.get(recordType);
    if (
      subscriber === undefined ||
      (name === this.#deps.localPeer && recordType < FIRST_PERSISTENT_RECORD_TYPE)
    )
      return;
    const slots = this.#slotsOf(name).filter(({ record }) => record.recordType === recordType);
    const read = this.#hasAuthority(name, recordType)
      ? slots.filter(({ decodedContent }) => decodedContent !== null)
      : [];
    read.sort((a, b) => a.record.version - b.record.version);
    subscriber.onRecords(
      name,
      read.map(({ decodedContent }) => decodedContent),
    );
  }

  /**
   * Drops the records that are no longer valid. If a host's key has changed, all its records are
   * dropped immediately. If it is unreachable, only its persistent records are kept.
   */
  #dropInvalidRecords(nowMs: number): void {
    const { localPeer, isPresent } = this.#deps;
    this.#originCheckAtMs = null;
    let expiredHosts = 0;
    for (const [name, origin] of this.#origins) {
      if (name === localPeer) continue;
      origin.absentSinceMs = isPresent(name) ? null : (origin.absentSinceMs ?? nowMs);
      if (this.#hasKeyChanged(name, origin) || origin.slots.size === 0) {
        this.#expire(name, origin, this.#slotsOf(name), nowMs);
        continue;
      }
      this.#updateRole(name, origin);
      if (origin.absentSinceMs === null) continue;
      const expiryMs = origin.absentSinceMs + GRACE_MS;
      if (nowMs < expiryMs) this.#checkOriginsBy(expiryMs);
      else if (expiredHosts >= BATCH_SIZE) this.#checkOriginsBy(nowMs + PAUSE_MS);
      else {
        const gone = this.#slotsOf(name).filter(({ record }) => !this.#isRetainable(record));
        if (gone.length > 0) expiredHosts++;
        this.#expire(name, origin, gone, nowMs);
      }
    }
  }

  #hasKeyChanged(name: PeerName, origin: OriginRecords): boolean {
    const key = this.#keyOf(name) ?? ALL_ZERO_HOST_KEY;
    return key !== origin.publicKey && !equalBytes(key, origin.publicKey ?? ALL_ZERO_HOST_KEY);
  }

  #expire(name: PeerName, origin: OriginRecords, gone: readonly RecordSlot[], nowMs: number): void {
    this.#remove(name, origin, gone);
    if (origin.slots.size === 0 && (origin.absentSinceMs !== null || !origin.isOverLimit)) {
      this.#origins.delete(name);
    }
    // Keep the dropped records in the retry queue for a while. If their host comes back, the
    // neighbours will not send these records again.
    for (const { record } of gone) this.#enqueue({ record, sender: name, queuedAtMs: nowMs });
  }

  #remove(name: PeerName, origin: OriginRecords, slots: readonly RecordSlot[]): void {
    if (slots.length === 0) return;
    this.#revision += 1;
    announce(this);
    for (const slot of slots) {
      const { record, digest } = slot;
      this.#unrelayedSlots.delete(slot);
      this.#unreadableSlots.delete(slot);
      origin.slots.delete(slotKey(record.recordType, record.number));
      if (record.recordType === HOST_RECORD_TYPE.host) announce(this, name);
      this.#toggleDigest(name, digest);
      origin.bytes -= sizeOfRecord(record);
      this.#totalBytes -= sizeOfRecord(record);
    }
    for (const recordType of this.#subscribers.keys()) this.#notifySubscriber(name, recordType);
  }

  #enforceLimits(updates: readonly RecordSlot[]): void {
    const others = (): [PeerName, OriginRecords][] =>
      [...this.#origins].filter(([name]) => name !== this.#deps.localPeer);
    const refuse = ([name, origin]: [PeerName, OriginRecords]): void => {
      origin.isOverLimit = true;
      this.#deps.countEvent('records-too-many');
      this.#remove(name, origin, [...origin.slots.values()]);
    };
    while (this.#totalBytes > MAX_BYTES) {
      refuse(others().reduce((most, next) => (next[1].bytes > most[1].bytes ? next : most)));
    }
    for (const { record } of updates) {
      const origin = this.#getOrCreateOrigin(record.origin);
      if (origin.bytes > MAX_ORIGIN_BYTES) refuse([record.origin, origin]);
    }
  }

  #isRateLimited(sender: PeerName, nowMs: number): boolean {
    return (this.#signatureLimiters.get(sender)?.nextTokenMs(nowMs) ?? nowMs) > nowMs;
  }

  #rateLimiterFor(sender: PeerName, nowMs: number): TokenBucket {
    let limiter = this.#signatureLimiters.get(sender);
    if (limiter === undefined) {
      limiter = new TokenBucket(SIGNATURE_CHECK_RATE, nowMs);
      this.#signatureLimiters.set(sender, limiter);
    }
    return limiter;
  }

  #enqueue(waiting: UnverifiedRecord): void {
    const { record } = waiting;
    const id = `${computeRecordDigest(record)} ${(record.signature ?? ALL_ZERO_HOST_KEY).toHex()}`;
    if (this.#unverifiedRecords.has(id)) return;
    this.#unverifiedRecords.set(id, waiting);
    this.#unverifiedBytes += sizeOfRecord(record);
    this.#retryBy(waiting.queuedAtMs + RETRY_MS);
    for (const oldest of this.#unverifiedRecords.keys()) {
      if (this.#unverifiedBytes <= MAX_WAITING_BYTES) break;
      this.#dequeue(oldest);
    }
  }

  #dequeue(id: string): void {
    const waiting = this.#unverifiedRecords.get(id);
    if (waiting !== undefined) this.#unverifiedBytes -= sizeOfRecord(waiting.record);
    this.#unverifiedRecords.delete(id);
  }

  /**
   * Tries again to verify one batch of queued records. Accepted records are returned for relaying
   * only after the whole queue has been scanned. Relaying them earlier could trigger a digest
   * comparison, which would download the records that are still queued a second time.
   */
  #retryUnverified(nowMs: number): GossipData | null {
    if (this.#retryPass === null) {
      this.#retryPass = {
        cursor: this.#unverifiedRecords.entries(),
        accepted: new Set(),
        resumeAtMs: nowMs,
      };
      this.#retryAtMs = null;
    }
    const { cursor, accepted } = this.#retryPass;
    this.#retryPass.resumeAtMs = nowMs + PAUSE_MS;
    for (let merged = 0; merged < BATCH_SIZE;) {
      const next = cursor.next();
      if (next.done) {
        this.#retryPass = null;
        if (this.#unverifiedRecords.size > 0) this.#retryBy(nowMs + RETRY_MS);
        // Skip any records that have been removed from the store since this scan accepted them.
        return toUpdate([...accepted].filter((slot) => this.#find(slot.record) === slot));
      }
      const [id, { record, sender, queuedAtMs }] = next.value;
      const isWaiting = this.#keyOf(record.origin) === undefined || !this.#isRetainable(record);
      if (isWaiting && nowMs - queuedAtMs > WAITING_MS) this.#dequeue(id);
      else if (!isWaiting && !this.#isRateLimited(sender, nowMs)) {
        this.#dequeue(id);
        for (const slot of this.#merge([record], sender, nowMs)) accepted.add(slot);
        merged++;
      }
    }
    return null;
  }
}

const slotKey = (recordType: number, number: number): number => recordType * 0x1_0000 + number;
/** Returns the size with which a record counts towards the storage limits. */
export const sizeOfRecord = ({ content }: SignedRecord): number =>
  RECORD_OVERHEAD_BYTES + content.length;

/**
 * A pending record update. Records are encoded at send time, so a neighbour always receives the
 * latest versions.
 */
class RecordUpdate implements GossipData {
  /** The records to send. The set is never larger than the record store. */
  readonly #slots: ReadonlySet<RecordSlot>;
  /** Whether neighbours should compare digests instead of receiving the records. */
  readonly isBulk: boolean;

  constructor(slots: Iterable<RecordSlot>, isBulk = false) {
    this.#slots = new Set(slots);
    this.isBulk = isBulk || this.#slots.size > MAX_PUSHED_RECORDS;
  }

  encode(): Iterable<Uint8Array> {
    const records = [...this.#slots].map(({ record }) => record);
    // A container's health must arrive before its names, or it would briefly count as healthy.
    const rank = ({ recordType }: SignedRecord): number =>
      recordType === HOST_RECORD_TYPE.containers ? 0 : 1;
    return encodeSignedRecords(records.sort((a, b) => rank(a) - rank(b)));
  }

  merge(other: GossipData): GossipData {
    return new RecordUpdate([...this.#slots, ...(other as RecordUpdate).#slots]);
  }
}

const toUpdate = (slots: readonly RecordSlot[]): GossipData | null =>
  slots.length === 0 ? null : new RecordUpdate(slots);
