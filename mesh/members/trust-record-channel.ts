/**
 * Replicates trust records (CA-signed certificates, revocations and policies) on the `members`
 * gossip channel. Each payload is a list of records; see trust-record.ts. Neighbours detect missing
 * records by comparing per-record digests. Weave Net 2 routers relay these messages without parsing
 * them.
 */

import { LRUCache } from 'lru-cache';
import { DecodeError } from '../../lib/core/errors.ts';
import { OwnedFact } from '../../lib/core/facts.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { TokenBucket } from '../../lib/core/rate-limits.ts';
import type {
  DigestSyncState,
  GossipData,
  PartialGossipChannel,
  TopologyGossipSender,
} from '../gossip/gossip-channel.ts';
import type { NetworkMembership } from './network-membership.ts';
import {
  batchTrustRecords,
  decodeTrustRecordList,
  encodeTrustRecordList,
  type TrustRecord,
} from './trust-record.ts';
import { isVoidRecord } from './trust-store.ts';

/**
 * How long to wait after a membership change before comparing digests with the neighbours. The
 * comparison finds any records that gossip failed to deliver.
 */
const REPAIR_DELAY_MS = 1_000;
/**
 * Maximum number of records to push to neighbours in one update. A larger update triggers a digest
 * comparison instead, so that each neighbour receives only the records that it lacks.
 */
const MAX_PUSHED_RECORDS = 8;
const BATCH_BYTES = 32 * 1024;
/**
 * Per-neighbour rate limit for messages that contain a forged record. Valid records need no rate
 * limit, because the signature of each valid record is verified only once.
 */
const FORGERY_RATE = { capacity: 100, refillMs: 10 } as const;
const MAX_LIMITED_NEIGHBOURS = 1_024;

export class TrustRecordChannel implements PartialGossipChannel {
  readonly name = 'members';
  readonly digestSync: DigestSyncState = {
    digests: () => this.#digests,
    partCount: () => this.#digests.size,
    stateOf: (keys) => toUpdate(this.#records().filter(({ id }) => keys.has(partKeyOf(id)))),
    onDigestsMatch: () => {
      this.#isSynced.value = true;
    },
  };
  /** The gossip sender, which the mesh sets when it registers this channel. */
  sender: TopologyGossipSender | null = null;
  readonly #members: NetworkMembership;
  readonly #legacyNeighbours: () => readonly PeerName[];
  readonly #digests = new Map<number, bigint>();
  readonly #forgeryLimiters = new LRUCache<PeerName, TokenBucket>({ max: MAX_LIMITED_NEIGHBOURS });
  /**
   * The new trust records that `sendPending` still has to send to the neighbours. Records received by
   * gossip are not included, because the gossip layer relays them.
   */
  #unsentRecords: TrustRecord[] = [];
  readonly #isSynced = new OwnedFact(false);
  #hasChanged = false;
  #hasNewCertificate = false;
  #repairAtMs: number | null = null;

  constructor(members: NetworkMembership, legacyNeighbours: () => readonly PeerName[]) {
    this.#members = members;
    this.#legacyNeighbours = legacyNeighbours;
    this.#addDigests(this.#records());
    members.subscribe(({ records, source, caKeyChange }) => {
      if (caKeyChange !== null) {
        this.#digests.clear();
        this.#isSynced.value = false;
        this.#unsentRecords = [];
      }
      // A void record makes the store discard other records.
      const isCompacted = records.some(isVoidRecord);
      if (isCompacted) this.#digests.clear();
      this.#addDigests(isCompacted ? this.#records() : records);
      this.#hasChanged = true;
      this.#hasNewCertificate ||= records.some(({ entries }) =>
        entries.some(({ type }) => type === 'certificate'),
      );
      // Do not push the snapshot records that password rotations create. A neighbour that needs a
      // snapshot receives it during the connection's membership check.
      if (source !== 'gossip')
        this.#unsentRecords.push(...records.filter((record) => !record.isSnapshot));
    });
  }

  /**
   * Whether a digest comparison has shown that this host has the same trust records as a neighbour.
   * It is false at startup, and is reset when the CA key changes.
   */
  get isSynced(): boolean {
    return this.#isSynced.value;
  }

  /**
   * Sends pending trust records to the neighbours. Call this after every membership change, and
   * when the deadline from `nextTimeoutMs` expires.
   */
  sendPending(nowMs: number): void {
    if (this.#hasChanged) {
      this.#hasChanged = false;
      this.#repairAtMs ??= nowMs + REPAIR_DELAY_MS;
      const update = toUpdate(this.#unsentRecords.splice(0));
      if (update !== null) this.sender?.sendToRandomNeighbours(update);
    }
    if (this.#repairAtMs === null || nowMs < this.#repairAtMs) return;
    this.#repairAtMs = null;
    this.sender?.sendToRandomNeighbours(new TrustRecordUpdate([], true));
    if (!this.#hasNewCertificate) return;
    this.#hasNewCertificate = false;
    // Weave Net 2 peers do not support digest comparison. Send them all records, so that they relay
    // the records to any new member that is reachable only through them.
    for (const peer of this.#legacyNeighbours()) {
      const state = this.completeState();
      if (state !== null) this.sender?.sendToNeighbour(peer, state);
    }
  }

  nextTimeoutMs(): number {
    return this.#repairAtMs ?? Infinity;
  }

  /**
   * Stores the received trust records, and returns the new ones for relaying.
   * @throws {DecodeError} If the payload is malformed, or if it contains a forged record and none
   *   of its records could be added.
   */
  onGossip(payload: Uint8Array, sender: PeerName, nowMs: number): GossipData | null {
    if ((this.#forgeryLimiters.get(sender)?.nextTokenMs(nowMs) ?? nowMs) > nowMs) return null;
    const { added, isForged } = this.#members.receive(decodeTrustRecordList(payload), 'gossip');
    if (isForged) {
      const bucket = this.#forgeryLimiters.get(sender) ?? new TokenBucket(FORGERY_RATE, nowMs);
      this.#forgeryLimiters.set(sender, bucket);
      bucket.tryTake(nowMs);
      if (added.length === 0) {
        throw new DecodeError(
          'trust-record-forged',
          'a membership record has an invalid signature',
        );
      }
    }
    // Relaying a large batch starts a digest comparison. If a comparison is already scheduled, wait
    // for that one, unless the batch has urgent entries such as revocations.
    const isTransfer = added.length > MAX_PUSHED_RECORDS && this.#repairAtMs !== null;
    if (isTransfer && added.every(hasOnlyCertificates)) return null;
    return toUpdate(added.filter(({ isSnapshot }) => !isSnapshot));
  }

  /**
   * Returns all trust records, newest first. The order matters because a Weave Net 2 peer drops any
   * payload that it has relayed recently. Putting a new record first shifts all the other records,
   * so every payload changes and is relayed again.
   */
  completeState(): GossipData | null {
    return toUpdate(this.#records().reverse());
  }

  #records(): TrustRecord[] {
    return [...this.#members.store.records.values()];
  }

  #addDigests(records: readonly TrustRecord[]): void {
    for (const { id } of records) {
      const key = partKeyOf(id);
      this.#digests.set(key, (this.#digests.get(key) ?? 0n) ^ BigInt(`0x${id.slice(-16)}`));
    }
  }
}

class TrustRecordUpdate implements GossipData {
  readonly isBulk: boolean;
  readonly #records: ReadonlySet<TrustRecord>;

  constructor(records: Iterable<TrustRecord>, isBulk = false) {
    this.#records = new Set(records);
    this.isBulk = isBulk || this.#records.size > MAX_PUSHED_RECORDS;
  }

  /**
   * Whether to send this update even while the initial sync is in progress. Certificates can wait,
   * but other entries, such as revocations and policy changes, cannot.
   */
  get isUrgent(): boolean {
    return ![...this.#records].every(hasOnlyCertificates);
  }

  *encode(): Iterable<Uint8Array> {
    for (const batch of batchTrustRecords(this.#records, BATCH_BYTES)) {
      yield encodeTrustRecordList(batch);
    }
  }

  merge(other: GossipData): GossipData {
    return new TrustRecordUpdate([...this.#records, ...(other as TrustRecordUpdate).#records]);
  }
}

const hasOnlyCertificates = ({ entries }: TrustRecord): boolean =>
  entries.every(({ type }) => type === 'certificate');

const toUpdate = (records: readonly TrustRecord[]): GossipData | null =>
  records.length === 0 ? null : new TrustRecordUpdate(records);

/** Returns the first six bytes of a record ID as a number. */
const partKeyOf = (id: string): number => Number.parseInt(id.slice(0, 12), 16);
