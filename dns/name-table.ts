/**
 * The name table: entries of all peers, with indexes of the live ones. Merging is commutative,
 * associative and idempotent (name-entry.ts, `supersedes`), so peers that have received the same
 * entries have equal tables, whatever the order.
 * Source: docs/reference/weavedns.md 2, 4.3, 5.
 */

import { canonical, parentOf, ROOT } from '../core/domain-name.js';
import type { PeerName } from '../core/peer-name.js';
import { identityOf, isLive, type NameEntry, supersedes } from './name-entry.js';
import { reverseName } from './record-data.js';

/** Entries of one peer, tombstones included. A host has some hundred workloads with few names. */
export const MAX_ENTRIES_PER_PEER = 10_000;
/** Entries of all other peers; about 100 MB at most. */
export const MAX_ENTRIES = 200_000;
/** Domains above live names. Names with more labels than ROOMY_LABELS may not add any beyond it. */
const MAX_DOMAINS = 200_000;
const ROOMY_LABELS = 4;
/** Tombstones are kept for twice the clock skew that is allowed between peers. */
export const TOMBSTONE_LIFETIME_S = 1800;

/** Tombstones dropped at once when a peer has no room left: one at a time would be slow. */
const TOMBSTONES_PER_EVICTION = 1000;

type Entries = Map<string, NameEntry>;

export interface MergeResult {
  /** New or changed, as they are now. */
  readonly changed: readonly NameEntry[];
  /** Refused, because the origin has too many entries or the table is full. */
  readonly refused: number;
}

export class NameTable {
  /** Called for each entry that changes, in the middle of the change. */
  onChange: () => void = () => {};
  /** By origin and identity. BOUNDED by MAX_ENTRIES_PER_PEER and MAX_ENTRIES. */
  readonly #byOrigin = new Map<PeerName, Entries>();
  /** Live entries by canonical name. BOUNDED as #byOrigin, like the next two. */
  readonly #byName = new Map<string, Entries>();
  /** Live addresses by their reverse name. */
  readonly #byReverse = new Map<string, Entries>();
  /** Live entries of the local peer by their container. */
  readonly #byContainer = new Map<string, Entries>();
  readonly localPeer: PeerName | null;
  /** The number of live names below a name. BOUNDED by MAX_DOMAINS and a few for each entry. */
  readonly #below = new Map<string, number>();
  /** When entries of an origin last changed. BOUNDED as #byOrigin. */
  readonly #revisions = new Map<PeerName, number>();
  /** The number of tombstones of an origin that has some. */
  readonly #tombstones = new Map<PeerName, number>();
  #size = 0;
  #revision = 0;

  /**
   * @param localPeer its entries can be looked up by their container, and have room whatever others
   *   register
   */
  constructor(localPeer: PeerName | null = null) {
    this.localPeer = localPeer;
  }

  /** Rises with every change: data derived from the table before is stale then. */
  get revision(): number {
    return this.#revision;
  }

  get size(): number {
    return this.#size;
  }

  get tombstoneCount(): number {
    let count = 0;
    for (const ofOrigin of this.#tombstones.values()) count += ofOrigin;
    return count;
  }

  /** All entries, in no order. */
  *all(): IterableIterator<NameEntry> {
    for (const entries of this.#byOrigin.values()) yield* entries.values();
  }

  /** Peers with entries, and the revision of the last change of theirs. */
  get origins(): ReadonlyMap<PeerName, number> {
    return this.#revisions;
  }

  entriesOf(origin: PeerName): Iterable<NameEntry> {
    return this.#byOrigin.get(origin)?.values() ?? [];
  }

  find(entry: Omit<NameEntry, 'version' | 'tombstone'>): NameEntry | undefined {
    return this.#byOrigin.get(entry.origin)?.get(identityOf(entry));
  }

  /** Live entries. @param name canonical */
  lookUp(name: string): Iterable<NameEntry> {
    return this.#byName.get(name)?.values() ?? [];
  }

  /** Live entries of the local peer. */
  entriesOfContainer(containerId: string): Iterable<NameEntry> {
    return this.#byContainer.get(containerId)?.values() ?? [];
  }

  /** Whether there are live names below this one. @param name canonical */
  hasNamesBelow(name: string): boolean {
    return this.#below.has(name);
  }

  /** Live addresses. @param name canonical, below `in-addr.arpa.` or `ip6.arpa.` */
  lookUpReverse(name: string): Iterable<NameEntry> {
    return this.#byReverse.get(name)?.values() ?? [];
  }

  /** @param isFinal these count, whatever versions are known */
  merge(received: readonly NameEntry[], isFinal = false): MergeResult {
    const changed = new Map<string, NameEntry>();
    let refused = 0;
    for (const entry of received) {
      const identity = identityOf(entry);
      const known = this.#byOrigin.get(entry.origin)?.get(identity);
      const isKnown = isFinal ? isSameVersion : (a: NameEntry, b: NameEntry) => !supersedes(a, b);
      if (known !== undefined && isKnown(entry, known)) continue;
      if ((known === undefined && !this.#hasRoom(entry.origin)) || !this.#hasRoomAbove(entry)) {
        refused++;
        continue;
      }
      this.#put(identity, entry, known);
      changed.set(identity, entry);
    }
    return { changed: [...changed.values()], refused };
  }

  /** Removes all entries of a peer, without leaving tombstones. */
  dropPeer(origin: PeerName): void {
    const entries = this.#byOrigin.get(origin);
    if (entries === undefined) return;
    for (const [identity, entry] of entries) this.#drop(identity, entry);
  }

  hasEntriesOf(origin: PeerName): boolean {
    return this.#byOrigin.has(origin);
  }

  /**
   * Drops tombstones so old that no peer can still have a live version of the entry, and those of a
   * time when our clock was ahead.
   */
  expire(nowS: number): void {
    for (const entries of this.#byOrigin.values()) {
      for (const [identity, entry] of entries) {
        const ageS = nowS - entry.tombstone;
        if (!isLive(entry) && Math.abs(ageS) > TOMBSTONE_LIFETIME_S) {
          this.#drop(identity, entry);
        }
      }
    }
  }

  #hasRoom(origin: PeerName): boolean {
    const sizeOf = (peer: PeerName): number => this.#byOrigin.get(peer)?.size ?? 0;
    const own = this.localPeer;
    const isFull = (): boolean =>
      sizeOf(origin) >= MAX_ENTRIES_PER_PEER ||
      (origin !== own && this.#size - (own === null ? 0 : sizeOf(own)) >= MAX_ENTRIES);
    if (!isFull()) return true;
    // Else all names of a full peer would be searched again for each one more.
    if (!this.#tombstones.has(origin)) return false;
    this.#evictTombstones(origin);
    return !isFull();
  }

  /** A name of 254 characters has up to 126 domains above it. */
  #hasRoomAbove(entry: NameEntry): boolean {
    if (!isLive(entry) || this.#below.size < MAX_DOMAINS) return true;
    const name = canonical(entry.hostname);
    return this.#below.has(parentOf(name)) || name.split('.').length - 1 <= ROOMY_LABELS;
  }

  /** Drops the oldest tombstones of a peer to make room for live entries. */
  #evictTombstones(origin: PeerName): void {
    const dead = [...(this.#byOrigin.get(origin) ?? [])].filter(([, entry]) => !isLive(entry));
    dead.sort(([, a], [, b]) => a.tombstone - b.tombstone);
    for (const [identity, entry] of dead.slice(0, TOMBSTONES_PER_EVICTION)) {
      this.#drop(identity, entry);
    }
  }

  #put(identity: string, entry: NameEntry, known: NameEntry | undefined): void {
    if (known !== undefined) this.#forget(identity, known);
    let entries = this.#byOrigin.get(entry.origin);
    if (entries === undefined) {
      entries = new Map();
      this.#byOrigin.set(entry.origin, entries);
    }
    entries.set(identity, entry);
    this.#size++;
    if (isLive(entry)) this.#index(identity, entry);
    else this.#countTombstones(entry.origin, 1);
    this.#revisions.set(entry.origin, ++this.#revision);
    this.onChange();
  }

  #drop(identity: string, entry: NameEntry): void {
    this.#forget(identity, entry);
    const entries = this.#byOrigin.get(entry.origin);
    entries?.delete(identity);
    this.#revisions.set(entry.origin, ++this.#revision);
    this.onChange();
    if (entries?.size !== 0) return;
    this.#byOrigin.delete(entry.origin);
    this.#revisions.delete(entry.origin);
  }

  /** Removes an entry from counts and indexes. The caller removes it from #byOrigin. */
  #forget(identity: string, entry: NameEntry): void {
    this.#size--;
    if (!isLive(entry)) {
      this.#countTombstones(entry.origin, -1);
      return;
    }
    const name = canonical(entry.hostname);
    if (removeFrom(this.#byName, name, identity)) this.#countBelow(name, -1);
    if (isAddress(entry)) removeFrom(this.#byReverse, reverseName(entry), identity);
    if (entry.origin === this.localPeer) {
      removeFrom(this.#byContainer, entry.containerId, identity);
    }
  }

  #index(identity: string, entry: NameEntry): void {
    const name = canonical(entry.hostname);
    if (addTo(this.#byName, name, identity, entry)) this.#countBelow(name, 1);
    if (isAddress(entry)) addTo(this.#byReverse, reverseName(entry), identity, entry);
    if (entry.origin === this.localPeer) {
      addTo(this.#byContainer, entry.containerId, identity, entry);
    }
  }

  #countTombstones(origin: PeerName, step: 1 | -1): void {
    const count = (this.#tombstones.get(origin) ?? 0) + step;
    if (count === 0) this.#tombstones.delete(origin);
    else this.#tombstones.set(origin, count);
  }

  #countBelow(name: string, step: 1 | -1): void {
    for (let above = parentOf(name); above !== ROOT; above = parentOf(above)) {
      const count = (this.#below.get(above) ?? 0) + step;
      if (count === 0) this.#below.delete(above);
      else this.#below.set(above, count);
    }
  }
}

const isSameVersion = (a: NameEntry, b: NameEntry): boolean =>
  a.version === b.version && a.tombstone === b.tombstone;

const isAddress = ({ type }: NameEntry): boolean => type === 'A' || type === 'AAAA';

/** @returns whether the key is new. */
function addTo(
  index: Map<string, Entries>,
  key: string,
  identity: string,
  entry: NameEntry,
): boolean {
  const entries = index.get(key);
  if (entries !== undefined) {
    entries.set(identity, entry);
    return false;
  }
  index.set(key, new Map([[identity, entry]]));
  return true;
}

/** @returns whether the key is gone. */
function removeFrom(index: Map<string, Entries>, key: string, identity: string): boolean {
  const entries = index.get(key);
  entries?.delete(identity);
  return entries?.size === 0 && index.delete(key);
}
