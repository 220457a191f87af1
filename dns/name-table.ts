/**
 * Stores the DNS entries of all peers, and indexes the entries that have not been deleted. Peers
 * that have received the same entries have equal tables, whatever the order of arrival. See
 * `isNewerNameEntry` in name-entry.ts for the merge rule.
 * Source: spec/weave-net-2/weavedns.md 2, 4.3, 5.
 *
 * Each key of an index is a fact (lib/core/facts.ts), so a lookup depends only on its own name,
 * address, container or peer. `all` and `revision` depend on the whole table.
 */

import { HOST_DNS_PSEUDO_CONTAINER_ID } from '../lib/core/containers.ts';
import { canonicalizeDomainName, parentDomain, ROOT_DOMAIN } from '../lib/core/domain-name.ts';
import { announce, dependOn, OwnedFact } from '../lib/core/facts.ts';
import type { PeerName } from '../lib/core/peer-name.ts';
import type { HostNameGuard } from './host-name-guard.ts';
import {
  compareNameEntriesInWireOrder,
  computeNameEntryKey,
  type DnsNameEntry,
  isAddressRecord,
  isLiveNameEntry,
  isNewerNameEntry,
} from './name-entry.ts';
import { toReverseLookupName } from './record-data.ts';

/**
 * Maximum entries per peer, including tombstones. A typical host has a few hundred workloads with a
 * few names each.
 */
export const MAX_DNS_ENTRIES_PER_PEER = 10_000;
/** Maximum total number of entries from remote peers. A full table uses about 100 MB of memory. */
export const MAX_REMOTE_DNS_ENTRIES = 200_000;
/**
 * Maximum number of parent domains to index. For example, `web.weave.local.` has the parent domains
 * `weave.local.` and `local.`. Once the limit is reached, a name with a new parent domain is
 * accepted only if it has at most ALWAYS_ALLOWED_LABELS labels.
 */
const MAX_DOMAINS = 200_000;
const ALWAYS_ALLOWED_LABELS = 4;
/**
 * How long to keep the marker (tombstone) for a deleted DNS name. This is twice the clock skew that
 * is allowed between peers.
 */
export const TOMBSTONE_LIFETIME_SECONDS = 1800;

/**
 * Number of tombstones to evict in one batch when a peer reaches its entry limit. Evicting them
 * individually would be slow.
 */
const TOMBSTONES_PER_EVICTION = 1000;

/** Maximum number of address records to remember for hosts that have disappeared. */
const MAX_LAST_SEEN_ENTRIES = 5_000;

type EntriesByKey = Map<string, DnsNameEntry>;

export interface NameMergeResult {
  /** The entries that were added or updated. */
  readonly changedEntries: readonly DnsNameEntry[];
  /**
   * Number of entries that were rejected because a size limit was reached, either for the peer that
   * registered them or for the whole table.
   */
  readonly refusedCount: number;
}

export class DnsNameTable {
  /**
   * All DNS entries, keyed first by the peer that registered them and then by
   * `computeNameEntryKey`. The table holds at most MAX_DNS_ENTRIES_PER_PEER entries for each peer,
   * and at most MAX_REMOTE_DNS_ENTRIES for all remote peers together.
   */
  readonly #byOrigin = new Map<PeerName, EntriesByKey>();
  /** An index of the entries that have not been deleted, keyed by lower-case DNS name. */
  readonly #byName = new Map<string, EntriesByKey>();
  /** Live A and AAAA entries, keyed by reverse lookup name. */
  readonly #byReverseName = new Map<string, EntriesByKey>();
  /** The local peer's live entries, keyed by container ID. */
  readonly #byContainer = new Map<string, EntriesByKey>();
  /** The live entries that hosts have registered for themselves, keyed by record type. */
  readonly #hostEntriesByType = new Map<string, EntriesByKey>();
  readonly localPeer: PeerName | null;
  /** Hides records that misuse a certified host name. Null in a network without a password. */
  readonly guard: HostNameGuard | null;
  /**
   * The number of registered names under each parent domain. MAX_DOMAINS limits the size of the
   * map, although short names may exceed that limit (see ALWAYS_ALLOWED_LABELS).
   */
  readonly #subdomainCounts = new Map<string, number>();
  /**
   * Records when each peer's DNS entries last changed, as a value of the table's `revision`
   * counter. Only peers that have entries in the table are included.
   */
  readonly #revisions = new Map<PeerName, number>();
  /**
   * Number of deleted entries (tombstones) stored for each peer. Peers that have none are omitted.
   */
  readonly #tombstoneCountByPeer = new Map<PeerName, number>();
  /** The last A records of the peers that were dropped, oldest first. They are never served. */
  readonly #droppedPeerEntries = new OwnedFact<readonly DnsNameEntry[]>([]);
  #size = 0;
  #revision = 0;

  /**
   * Creates an empty table. The entries of `localPeer` are indexed by container and do not count
   * towards MAX_REMOTE_DNS_ENTRIES.
   */
  constructor(localPeer: PeerName | null = null, guard: HostNameGuard | null = null) {
    this.guard = guard;
    this.localPeer = localPeer;
  }

  /**
   * A counter that is incremented on every change to the table. Callers can use it to detect that
   * cached data is out of date.
   */
  get revision(): number {
    dependOn(this);
    return this.#revision;
  }

  get size(): number {
    dependOn(this);
    return this.#size;
  }

  get tombstoneCount(): number {
    dependOn(this);
    let count = 0;
    for (const ofOrigin of this.#tombstoneCountByPeer.values()) count += ofOrigin;
    return count;
  }

  /** Yields all entries, including tombstones, in no particular order. */
  *all(): IterableIterator<DnsNameEntry> {
    dependOn(this);
    for (const entries of this.#byOrigin.values()) yield* entries.values();
  }

  /**
   * Maps each peer that has DNS entries to the value of `revision` when its entries last changed.
   */
  get revisionByOrigin(): ReadonlyMap<PeerName, number> {
    return this.#revisions;
  }

  entriesOf(origin: PeerName): Iterable<DnsNameEntry> {
    return read(this.#byOrigin, origin)?.values() ?? [];
  }

  find(entry: Omit<DnsNameEntry, 'version' | 'tombstone'>): DnsNameEntry | undefined {
    return read(this.#byOrigin, entry.origin)?.get(computeNameEntryKey(entry));
  }

  /**
   * Returns the live (not deleted) entries for a name. The name must be in lower case and end with
   * a dot.
   */
  lookUp(name: string): Iterable<DnsNameEntry> {
    return this.#filterVisible(this.lookUpWithHidden(name));
  }

  /** Like `lookUp`, but includes the entries that `guard` hides. */
  lookUpWithHidden(name: string): Iterable<DnsNameEntry> {
    return listSorted(read(this.#byName, name));
  }

  /** Like `all`, but omits the entries that `guard` hides. */
  allVisible(): Iterable<DnsNameEntry> {
    return this.#filterVisible(this.all());
  }

  /** Raises the revision. Call this when `guard` may hide other entries than before. */
  handleHostNamesChanged(): void {
    this.#revision++;
    announce(this);
  }

  #filterVisible(entries: Iterable<DnsNameEntry>): Iterable<DnsNameEntry> {
    const { guard } = this;
    return guard === null ? entries : [...entries].filter((entry) => guard.allows(entry));
  }

  /** Returns the visible A records that hosts have registered for themselves. */
  listHostEntries(): Iterable<DnsNameEntry> {
    return this.#filterVisible(listSorted(read(this.#hostEntriesByType, 'A')));
  }

  /** Returns the local peer's live entries for a container. */
  entriesOfContainer(containerId: string): Iterable<DnsNameEntry> {
    return read(this.#byContainer, containerId)?.values() ?? [];
  }

  /**
   * Returns whether any live name is a subdomain of `name`, which must be in lower case and end
   * with a dot.
   */
  hasNamesBelow(name: string): boolean {
    return read(this.#subdomainCounts, name) !== undefined;
  }

  /**
   * Returns the live A or AAAA entries for a reverse lookup. `name` must be in lower case and end
   * with `in-addr.arpa.` or `ip6.arpa.`.
   */
  lookUpReverse(name: string): Iterable<DnsNameEntry> {
    return this.#filterVisible(this.lookUpReverseWithHidden(name));
  }

  lookUpReverseWithHidden(name: string): Iterable<DnsNameEntry> {
    return listSorted(read(this.#byReverseName, name));
  }

  /**
   * Merges entries into the table. If `isAuthoritative` is set, they replace existing entries
   * regardless of version.
   */
  merge(received: readonly DnsNameEntry[], isAuthoritative = false): NameMergeResult {
    const changed = new Map<string, DnsNameEntry>();
    let refusedCount = 0;
    for (const entry of received) {
      const identity = computeNameEntryKey(entry);
      const known = this.#byOrigin.get(entry.origin)?.get(identity);
      const isKnown =
        known !== undefined &&
        (isAuthoritative ? isSameVersion(entry, known) : !isNewerNameEntry(entry, known));
      if (isKnown) continue;
      if (
        (known === undefined && !this.#hasRoom(entry.origin)) ||
        !this.#hasRoomForParents(entry)
      ) {
        refusedCount++;
        continue;
      }
      this.#put(identity, entry, known);
      changed.set(identity, entry);
    }
    return { changedEntries: [...changed.values()], refusedCount };
  }

  /** Removes all entries of a peer, without leaving tombstones. */
  dropPeer(origin: PeerName): void {
    const entries = this.#byOrigin.get(origin);
    if (entries === undefined) return;
    this.#droppedPeerEntries.value = [
      ...this.#droppedPeerEntries.value.filter((entry) => entry.origin !== origin),
      ...[...entries.values()].filter((entry) => entry.type === 'A' && isLiveNameEntry(entry)),
    ].slice(-MAX_LAST_SEEN_ENTRIES);
    for (const [identity, entry] of entries) this.#drop(identity, entry);
  }

  /**
   * The A records that peers had when they were dropped, unless they have published since. Entries
   * that `guard` hides are omitted.
   */
  get droppedPeerEntries(): readonly DnsNameEntry[] {
    const entries = this.#droppedPeerEntries.value.filter(
      ({ origin }) => !this.hasEntriesOf(origin),
    );
    return [...this.#filterVisible(entries)];
  }

  /** Discards the `droppedPeerEntries` of the peers that will not return. */
  forgetDroppedPeers(isRemoved: (peer: PeerName) => boolean): void {
    this.#droppedPeerEntries.value = this.#droppedPeerEntries.value.filter(
      ({ origin }) => !isRemoved(origin),
    );
  }

  hasEntriesOf(origin: PeerName): boolean {
    dependOn(this, origin);
    return this.#byOrigin.has(origin);
  }

  /**
   * Removes expired tombstones, which are the markers for deleted DNS names. A tombstone expires
   * once every peer has had time to learn of the deletion. Tombstones with a timestamp far in the
   * future are also removed, because they come from a peer with a wrong clock.
   */
  expireTombstones(nowS: number): void {
    for (const entries of this.#byOrigin.values()) {
      for (const [identity, entry] of entries) {
        const ageS = nowS - entry.tombstone;
        if (!isLiveNameEntry(entry) && Math.abs(ageS) > TOMBSTONE_LIFETIME_SECONDS) {
          this.#drop(identity, entry);
        }
      }
    }
  }

  #hasRoom(origin: PeerName): boolean {
    const sizeOf = (peer: PeerName): number => this.#byOrigin.get(peer)?.size ?? 0;
    const own = this.localPeer;
    const isFull = (): boolean =>
      sizeOf(origin) >= MAX_DNS_ENTRIES_PER_PEER ||
      (origin !== own && this.#size - (own === null ? 0 : sizeOf(own)) >= MAX_REMOTE_DNS_ENTRIES);
    if (!isFull()) return true;
    // Return early if there is nothing to evict, to avoid scanning all of the peer's entries on
    // every insert.
    if (!this.#tombstoneCountByPeer.has(origin)) return false;
    this.#evictTombstones(origin);
    return !isFull();
  }

  /**
   * Returns whether the entry can be added without overfilling the index of parent domains. The
   * index needs its own limit, because a single 254-character name can add 126 parent domains.
   */
  #hasRoomForParents(entry: DnsNameEntry): boolean {
    if (!isLiveNameEntry(entry) || this.#subdomainCounts.size < MAX_DOMAINS) return true;
    const name = canonicalizeDomainName(entry.hostname);
    return (
      this.#subdomainCounts.has(parentDomain(name)) ||
      name.split('.').length - 1 <= ALWAYS_ALLOWED_LABELS
    );
  }

  /** Drops the oldest tombstones of a peer to make room for live entries. */
  #evictTombstones(origin: PeerName): void {
    const dead = [...(this.#byOrigin.get(origin) ?? [])].filter(
      ([, entry]) => !isLiveNameEntry(entry),
    );
    dead.sort(([, a], [, b]) => a.tombstone - b.tombstone);
    for (const [identity, entry] of dead.slice(0, TOMBSTONES_PER_EVICTION)) {
      this.#drop(identity, entry);
    }
  }

  #put(identity: string, entry: DnsNameEntry, known: DnsNameEntry | undefined): void {
    if (known !== undefined) this.#removeFromIndexes(identity, known);
    if (addTo(this.#byOrigin, entry.origin, identity, entry)) announce(this, entry.origin);
    this.#size++;
    if (isLiveNameEntry(entry)) this.#addToIndexes(identity, entry);
    else addToCount(this.#tombstoneCountByPeer, entry.origin, 1);
    this.#revisions.set(entry.origin, ++this.#revision);
    announce(this);
  }

  #drop(identity: string, entry: DnsNameEntry): void {
    this.#removeFromIndexes(identity, entry);
    const isLast = removeFrom(this.#byOrigin, entry.origin, identity);
    this.#revisions.set(entry.origin, ++this.#revision);
    announce(this);
    if (!isLast) return;
    announce(this, entry.origin);
    this.#revisions.delete(entry.origin);
  }

  /** Removes an entry from counts and indexes. The caller removes it from #byOrigin. */
  #removeFromIndexes(identity: string, entry: DnsNameEntry): void {
    this.#size--;
    if (!isLiveNameEntry(entry)) {
      addToCount(this.#tombstoneCountByPeer, entry.origin, -1);
      return;
    }
    const name = canonicalizeDomainName(entry.hostname);
    if (removeFrom(this.#byName, name, identity)) this.#countSubdomain(name, -1);
    if (isAddressRecord(entry))
      removeFrom(this.#byReverseName, toReverseLookupName(entry.data), identity);
    if (entry.containerId === HOST_DNS_PSEUDO_CONTAINER_ID)
      removeFrom(this.#hostEntriesByType, entry.type, identity);
    if (entry.origin === this.localPeer) {
      removeFrom(this.#byContainer, entry.containerId, identity);
    }
  }

  #addToIndexes(identity: string, entry: DnsNameEntry): void {
    const name = canonicalizeDomainName(entry.hostname);
    if (addTo(this.#byName, name, identity, entry)) this.#countSubdomain(name, 1);
    if (isAddressRecord(entry))
      addTo(this.#byReverseName, toReverseLookupName(entry.data), identity, entry);
    if (entry.containerId === HOST_DNS_PSEUDO_CONTAINER_ID)
      addTo(this.#hostEntriesByType, entry.type, identity, entry);
    if (entry.origin === this.localPeer) {
      addTo(this.#byContainer, entry.containerId, identity, entry);
    }
  }

  #countSubdomain(name: string, step: 1 | -1): void {
    for (let above = parentDomain(name); above !== ROOT_DOMAIN; above = parentDomain(above)) {
      addToCount(this.#subdomainCounts, above, step);
    }
  }
}

const isSameVersion = (a: DnsNameEntry, b: DnsNameEntry): boolean =>
  a.version === b.version && a.tombstone === b.tombstone;

/** The sorted entries of each index key. They are discarded when the key's entries change. */
const sortedEntries = new WeakMap<EntriesByKey, readonly DnsNameEntry[]>();

/** Lists entries in a fixed order, so that no choice among them depends on their arrival. */
function listSorted(entries: EntriesByKey | undefined): readonly DnsNameEntry[] {
  if (entries === undefined) return [];
  return sortedEntries.getOrInsertComputed(entries, () =>
    [...entries.values()].sort(compareNameEntriesInWireOrder),
  );
}

/** Looks up a key of an index, and depends on it. */
function read<Key, Value>(index: ReadonlyMap<Key, Value>, key: Key): Value | undefined {
  dependOn(index, key);
  return index.get(key);
}

/** Adds an entry to an index under `key`. Returns true if it is the first entry with that key. */
function addTo<Key>(
  index: Map<Key, EntriesByKey>,
  key: Key,
  identity: string,
  entry: DnsNameEntry,
): boolean {
  announce(index, key);
  const entries = index.get(key);
  if (entries !== undefined) {
    entries.set(identity, entry);
    sortedEntries.delete(entries);
    return false;
  }
  index.set(key, new Map([[identity, entry]]));
  return true;
}

/** Removes an entry from an index. Returns true if it was the last entry stored under `key`. */
function removeFrom<Key>(index: Map<Key, EntriesByKey>, key: Key, identity: string): boolean {
  const entries = index.get(key);
  if (entries === undefined) return false;
  announce(index, key);
  entries.delete(identity);
  sortedEntries.delete(entries);
  return entries.size === 0 && index.delete(key);
}

/** Adjusts the count for a key, and removes the key when its count reaches zero. */
function addToCount<Key>(counts: Map<Key, number>, key: Key, step: 1 | -1): void {
  const count = (counts.get(key) ?? 0) + step;
  // Readers only ask whether there is a count.
  if (count === 0 || count === step) announce(counts, key);
  if (count === 0) counts.delete(key);
  else counts.set(key, count);
}
