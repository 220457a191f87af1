/**
 * The table of known peers. Each peer has one entry, which lists the connections that it reports.
 * Only an entry's owner increments its version, and all other peers keep the highest version seen,
 * so the tables converge regardless of update order. Any member can forge another peer's entry. The
 * real owner then overrides the forgery by publishing a higher version (see
 * entry-version-limits.ts). Source: spec/weave-net-2/wire-protocol.md 3.10, 4.2, 4.3, 6.
 *
 * The set of peers, their nicknames and their UIDs are facts (lib/core/facts.ts). Links are not.
 */

import { hashNumbers } from '../../lib/core/crypto/digest.ts';
import { DecodeError, ProtocolError } from '../../lib/core/errors.ts';
import { announce, dependOn } from '../../lib/core/facts.ts';
import { MAX_PEERS } from '../../lib/core/limits.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { Random } from '../../lib/core/random.ts';
import { toSafeNickname } from '../../lib/core/untrusted-text.ts';
import {
  CompactTopologyWriter,
  type DecodedTopologyEntryUpdate,
  decodeCompactTopology,
  isCompactTopologyUpdate,
  type ReceivedTopologyEntryHeader,
  type TopologyEntryHeader,
  truncateUid,
} from './compact-topology-codec.ts';
import {
  applyTopologyDelta,
  listPeersWithChangedLinks,
  TopologyEntryHistory,
} from './entry-history.ts';
import type { TopologyVersionLimits } from './entry-version-limits.ts';
import {
  type DecodedPeer,
  decodeTopology,
  encodeTopology,
  estimateMaxEncodedBytes,
  MAX_TOTAL_LINKS,
} from './legacy-topology-codec.ts';
import type { PeerEntry, PeerIdentity, PeerLink } from './peer-entry.ts';
import { ShortIdRegistry } from './short-id-registry.ts';

export type { PeerEntry, PeerLink } from './peer-entry.ts';

export interface PeerTableOptions {
  /** This router. Its UID must not be 0. */
  readonly localPeer: PeerIdentity;
}

export interface PeerTableDeps {
  readonly random: Random;
  /** Maps an announced nickname to the one to store. See `CertifiedHostNames.displayName`. */
  readonly displayName?: (name: PeerName, nickname: string) => string;
  /**
   * The maximum version number that each host allows for its own topology entry. Hosts publish
   * these limits in cryptographically signed records (see entry-version-limits.ts). A network
   * without a password has no such limits, and accepts any version.
   */
  readonly versionLimits?: TopologyVersionLimits | null;
}

/** The side effects of a change, which the caller must handle. */
interface TopologyChangeEffects {
  /** Whether the local entry has changed and must be announced to neighbours. */
  readonly hasOwnEntryChanged: boolean;
}

export interface TopologyUpdateResult extends TopologyChangeEffects {
  /**
   * The peers whose entries were in the update. If the update was a broadcast, all these entries
   * are relayed.
   */
  readonly receivedPeers: ReadonlySet<PeerName>;
  /** The peers whose entries were new or newer. For plain gossip, these entries are relayed. */
  readonly updatedPeers: ReadonlySet<PeerName>;
  /**
   * The peers whose deltas could not be applied. Their complete entries must be fetched.
   */
  readonly peersNeedingFullEntry: ReadonlySet<PeerName>;
  /**
   * Previously unknown peers that the update mentions only as the far end of a link. A placeholder
   * entry was created for each of them.
   */
  readonly peersKnownOnlyFromLinks: ReadonlySet<PeerName>;
  /**
   * The peers for which the sender has the same entry version as this router. Their entries need
   * not be sent back to the sender.
   */
  readonly peersWithSameVersion: ReadonlySet<PeerName>;
  /**
   * The peers whose entries in this update are advance copies. Each of these peers will announce
   * the same entry to all its neighbours shortly.
   */
  readonly peersSentInAdvance: ReadonlySet<PeerName>;
  /**
   * Set if the update contained an entry with this router's peer name but a different UID, and that
   * entry was not outdated. The entry is either left over from before this router restarted, or
   * comes from another host with the same name.
   */
  readonly conflictingOwnEntry: Pick<PeerEntry, 'uid' | 'nickname'> | null;
}

export interface GarbageCollectionResult extends TopologyChangeEffects {
  readonly removed: readonly PeerName[];
}

/**
 * Maximum number of peers without a host key, such as Weave Net 2 peers. Their entries cannot be
 * authenticated, so a neighbour could invent any number of them. The limit only applies in networks
 * that use host keys.
 */
export const MAX_PEERS_WITHOUT_HOST_KEY = 1_000;
const MAX_PREMATURE = 100;
const MAX_VERSION = 2n ** 64n - 1n;
const MAX_UID = MAX_VERSION;

interface MutableEntry extends PeerEntry {
  nickname: string;
  uid: bigint;
  version: bigint;
  shortId: number | null;
  connections: Map<PeerName, PeerLink>;
  history: TopologyEntryHistory;
}

export class PeerTable {
  readonly shortIds = new ShortIdRegistry();
  readonly #self: MutableEntry;
  readonly #random: Random;
  readonly #displayName: NonNullable<PeerTableDeps['displayName']>;
  readonly #versionLimits: PeerTableDeps['versionLimits'];
  /**
   * Topology entries, keyed by peer name. The table holds at most MAX_PEERS entries. An update that
   * would exceed this limit is rejected entirely.
   */
  readonly #peers = new Map<PeerName, MutableEntry>();
  #linkCount = 0;
  #revision = 0;
  /**
   * The cached digest of each peer's entry. The digest omits the entry's links, because any change
   * to them also changes the version. The map holds at most MAX_PEERS entries.
   */
  readonly #digests = new Map<PeerName, bigint>();
  /** Entries whose cached digest must be recomputed. The set holds at most MAX_PEERS entries. */
  readonly #staleDigests = new Set<MutableEntry>();
  /**
   * Whether the table may contain unreachable peers, because links have been removed or peers have
   * been added since the last garbage collection.
   */
  #mayHaveGarbage = false;
  /**
   * The peers whose entries were added since unreachable peers were last removed. The set holds at
   * most MAX_PEERS entries.
   */
  readonly #recentlyAdded = new Set<PeerName>();
  /**
   * Topology entries that arrived before any link to their peer was known, and were therefore
   * removed as unreachable. They are restored if such a link arrives soon. At most MAX_PREMATURE
   * entries are kept.
   *
   * This is needed for Weave Net 2 neighbours. Such a neighbour may relay a peer's entry up to a
   * second before it announces its link to that peer, and there is no way to ask it to resend the
   * entry.
   */
  readonly #unlinkedEntries = new Map<PeerName, DecodedPeer>();
  readonly counters = {
    'topology-updates': 0,
    'topology-updates-refused': 0,
    'topology-entries-improved': 0,
    'topology-entries-stale': 0,
    'topology-entries-forged': 0,
    'topology-keyless-peers-refused': 0,
    'topology-own-incarnations': 0,
    'topology-own-entry-forged': 0,
    'topology-peers-collected': 0,
    'topology-short-id-moves': 0,
  };

  constructor(options: PeerTableOptions, deps: PeerTableDeps) {
    this.#random = deps.random;
    this.#displayName = deps.displayName ?? ((_name, nickname) => nickname);
    this.#versionLimits = deps.versionLimits;
    const nickname = toSafeNickname(options.localPeer.nickname);
    this.#self = { ...emptyEntry(options.localPeer.name), ...options.localPeer, nickname };
    this.#staleDigests.add(this.#self);
    this.#peers.set(this.#self.name, this.#self);
    this.shortIds.add(this.#self.name, this.#self.shortId);
  }

  get self(): PeerEntry {
    dependOn(this, this.#self.name);
    return this.#self;
  }

  get peers(): ReadonlyMap<PeerName, PeerEntry> {
    dependOn(this);
    return this.#peers;
  }

  /** Like `peers.get`, but depends on no other peer. */
  find(name: PeerName): PeerEntry | undefined {
    dependOn(this, name);
    return this.#peers.get(name);
  }

  /**
   * A counter that increases whenever an entry may have changed, for invalidating cached encodings.
   */
  get revision(): number {
    return this.#revision;
  }

  /** Whether `collectGarbage` may find unreachable peers. */
  get mayHaveGarbage(): boolean {
    return this.#mayHaveGarbage;
  }

  /** Whether the table has reached MAX_PEERS. */
  get isFull(): boolean {
    return this.#peers.size >= MAX_PEERS;
  }

  /**
   * Creates a peer's entry from its handshake, or fills in a placeholder. Any other existing entry
   * is left unchanged, because only topology gossip may modify it (wire-protocol.md C27).
   * @returns Whether the table had an entry with a different UID: a placeholder, or one from before
   *   the peer restarted. In both cases the peer needs the complete gossip state.
   * @throws {ProtocolError} With code `too-many-peers`. The table is unchanged in that case.
   */
  addFromHandshake(name: PeerName, nickname: string, uid: bigint, shortId: number | null): boolean {
    const known = this.#peers.get(name);
    const hasRestarted = known !== undefined && known.uid !== uid;
    if (known !== undefined && !isPlaceholder(known)) return hasRestarted;
    if (known === undefined && this.isFull) {
      throw new ProtocolError('too-many-peers', `the topology is full (limit: ${MAX_PEERS} peers)`);
    }
    const entry = known ?? this.#addPlaceholder(name);
    this.#mayHaveGarbage = true;
    this.#noteChange(entry);
    this.#setIdentity(entry, this.#displayName(name, toSafeNickname(nickname)), uid);
    this.#setShortId(entry, shortId);
    this.#claimShortId();
    return hasRestarted;
  }

  /**
   * Adds a connection that is not yet established to the local entry, and increments the entry's
   * version.
   */
  addConnection(connection: Omit<PeerLink, 'established'>): void {
    const { remotePeer, remoteTcpAddr, outbound } = connection;
    if (!this.#self.connections.has(remotePeer)) this.#linkCount += 1;
    const link = { remotePeer, remoteTcpAddr, outbound, established: false };
    this.#self.connections.set(remotePeer, link);
    this.#raiseVersion([remotePeer]);
  }

  /**
   * Sets whether a local connection is established. Returns false if the connection does not exist
   * or is already in that state.
   */
  setEstablished(remotePeer: PeerName, established: boolean): boolean {
    const link = this.#self.connections.get(remotePeer);
    if (link === undefined || link.established === established) return false;
    this.#self.connections.set(remotePeer, { ...link, established });
    this.#raiseVersion([remotePeer]);
    return true;
  }

  /** Removes a connection from the local entry. Returns false if it does not exist. */
  removeConnection(remotePeer: PeerName): boolean {
    if (!this.#self.connections.delete(remotePeer)) return false;
    this.#linkCount -= 1;
    this.#mayHaveGarbage = true;
    this.#raiseVersion([remotePeer]);
    return true;
  }

  /**
   * Merges a topology update in either the gob or the compact encoding.
   * @throws {DecodeError} If the update is malformed or exceeds a limit. The table is unchanged in
   *   that case.
   */
  applyUpdate(payload: Uint8Array): TopologyUpdateResult {
    let update: readonly DecodedPeer[];
    let refused: ReadonlySet<PeerName>;
    const peersNeedingFullEntry = new Set<PeerName>();
    const peersWithSameVersion = new Set<PeerName>();
    const peersSentInAdvance = new Set<PeerName>();
    let stale = 0;
    try {
      const isKnown = (head: ReceivedTopologyEntryHeader): boolean => {
        if (head.isEarly) peersSentInAdvance.add(head.name);
        const known = this.#peers.get(head.name);
        if (known === undefined || !isStale(head, known) || !this.#isVersionAllowed(known))
          return false;
        if (isSameVersion(head, known)) peersWithSameVersion.add(head.name);
        stale++;
        return true;
      };
      const incoming = isCompactTopologyUpdate(payload)
        ? decodeCompactTopology(payload, isKnown)
        : decodeTopology(payload).map((entry) => ({ kind: 'complete', entry }) as const);
      update = this.#restoreUnlinkedEntries(
        this.#expandAndValidate(incoming, peersNeedingFullEntry),
      );
      refused = this.#excessKeylessPeers(update);
      if (refused.size > 0) update = update.filter(({ name }) => !refused.has(name));
      this.#checkLimits(update, refused);
    } catch (error) {
      if (error instanceof DecodeError) this.counters['topology-updates-refused'] += 1;
      throw error;
    }
    this.counters['topology-updates'] += 1;
    this.counters['topology-entries-stale'] += stale;
    let hasOwnEntryChanged = false;
    let conflictingOwnEntry: DecodedPeer | null = null;
    const receivedPeers = new Set<PeerName>();
    const updatedPeers = new Set<PeerName>();
    for (const peer of update) {
      receivedPeers.add(peer.name);
      if (peer.name === this.#self.name) {
        const outcome = this.#handleOwnEntry(peer);
        if (outcome !== 'stale') hasOwnEntryChanged = true;
        if (outcome === 'conflicting') conflictingOwnEntry = peer;
      } else if (this.#store(peer)) updatedPeers.add(peer.name);
    }
    const peersKnownOnlyFromLinks = this.#addMissingTargets(update, refused);
    if (this.#claimShortId()) hasOwnEntryChanged = true;
    this.counters['topology-entries-improved'] += updatedPeers.size;
    for (const { name, uid, version } of update) {
      const entry = this.#peers.get(name);
      if (entry?.version === version && entry.uid === uid) peersWithSameVersion.add(name);
    }
    return {
      receivedPeers,
      updatedPeers,
      peersNeedingFullEntry,
      peersKnownOnlyFromLinks,
      peersWithSameVersion,
      peersSentInAdvance,
      conflictingOwnEntry,
      hasOwnEntryChanged,
    };
  }

  /**
   * Encodes the given peers' entries as gob. Returns an empty array if none of the peers is known.
   */
  encode(names: Iterable<PeerName>): Uint8Array {
    const entries: PeerEntry[] = [];
    for (const name of names) {
      const entry = this.#peers.get(name);
      if (entry !== undefined) entries.push(entry);
    }
    return encodeTopology(entries);
  }

  /**
   * Encodes entries in the compact format for v3 peers. Returns an empty array if none of the peers
   * is known.
   * @param names The peers to encode. To encode them in several chunks, pass the same iterator to
   *   each call.
   * @param isComplete Whether to send complete entries instead of deltas.
   * @param options.maxBytes The size at which to stop adding entries. The last entry may take the
   *   result over this size.
   * @param options.isEarly Whether this update precedes the announcement to all neighbours.
   */
  encodeCompact(
    names: Iterable<PeerName>,
    isComplete: boolean,
    options: { readonly maxBytes?: number; readonly isEarly?: boolean } = {},
  ): Uint8Array {
    const { maxBytes = Number.POSITIVE_INFINITY, isEarly = false } = options;
    const rest = names[Symbol.iterator]();
    const writer = new CompactTopologyWriter();
    while (writer.length < maxBytes) {
      const { done, value: name } = rest.next();
      if (done) break;
      const entry = this.#peers.get(name);
      if (entry === undefined) continue;
      writer.write(
        isComplete ? { kind: 'complete', entry } : entry.history.updateFor(entry),
        isEarly,
      );
    }
    return writer.finish();
  }

  /** Records that the current versions of these entries are about to be announced. */
  noteAnnounced(names: Iterable<PeerName>, nowMs: number): void {
    for (const name of names) {
      const entry = this.#peers.get(name);
      entry?.history.noteAnnounced(entry, nowMs);
    }
  }

  /** Returns how many of these peers are new and have not been announced to neighbours before. */
  countNew(names: Iterable<PeerName>): number {
    let count = 0;
    for (const name of names) if (this.#peers.get(name)?.history.isNew !== false) count++;
    return count;
  }

  /**
   * Returns the digest of every entry, by peer name. Placeholders are omitted, because they carry
   * no data.
   */
  digests(): ReadonlyMap<PeerName, bigint> {
    for (const entry of this.#staleDigests) {
      if (isPlaceholder(entry)) this.#digests.delete(entry.name);
      else this.#digests.set(entry.name, digestOfEntry(entry));
    }
    this.#staleDigests.clear();
    return this.#digests;
  }

  /**
   * Splits the known peers in `names` into batches whose encoded size is at most `maxBytes`. A
   * larger entry, which can be up to about 8 MB, gets a batch of its own.
   */
  *splitIntoBatches(names: Iterable<PeerName>, maxBytes: number): Generator<readonly PeerName[]> {
    let batch: PeerName[] = [];
    let bytes = 0;
    for (const name of names) {
      const entry = this.#peers.get(name);
      if (entry === undefined) continue;
      const size = estimateMaxEncodedBytes(entry);
      if (batch.length > 0 && bytes + size > maxBytes) {
        yield batch;
        batch = [];
        bytes = 0;
      }
      batch.push(name);
      bytes += size;
    }
    if (batch.length > 0) yield batch;
  }

  /**
   * Removes the peers to which the topology has no path. Links that are not established yet also
   * count as part of a path.
   */
  collectGarbage(): GarbageCollectionResult {
    if (!this.#mayHaveGarbage) return { removed: [], hasOwnEntryChanged: false };
    this.#mayHaveGarbage = false;
    const reached = new Set<PeerName>([this.#self.name]);
    // Set iteration visits elements added during the loop, so this is a breadth-first search.
    for (const name of reached) {
      for (const target of this.#peers.get(name)?.connections.keys() ?? []) reached.add(target);
    }
    const removed: PeerName[] = [];
    for (const entry of this.#peers.values()) {
      if (reached.has(entry.name)) continue;
      removed.push(entry.name);
      if (this.#recentlyAdded.has(entry.name) && this.#unlinkedEntries.size < MAX_PREMATURE) {
        this.#unlinkedEntries.set(entry.name, { ...entry });
      }
      this.#peers.delete(entry.name);
      this.#announce(entry.name);
      this.#digests.delete(entry.name);
      this.#staleDigests.delete(entry);
      this.#linkCount -= entry.connections.size;
      this.#setShortId(entry, null);
    }
    this.#recentlyAdded.clear();
    this.counters['topology-peers-collected'] += removed.length;
    if (removed.length === 0) return { removed, hasOwnEntryChanged: false };
    this.#revision += 1;
    return { removed, hasOwnEntryChanged: this.#claimShortId() };
  }

  /**
   * Discards the entries that were set aside until a link to their peer arrives. They must not be
   * kept for long, because the peer may restart in the meantime.
   */
  discardUnlinkedEntries(): void {
    this.#unlinkedEntries.clear();
  }

  /**
   * Restores entries that were removed as unreachable, if this update contains a link to their
   * peer. The restored entries are appended to `update`.
   */
  #restoreUnlinkedEntries(update: DecodedPeer[]): DecodedPeer[] {
    if (this.#unlinkedEntries.size === 0) return update;
    // The loop also visits the entries that it appends.
    for (const { connections } of update) {
      for (const target of connections.keys()) {
        const entry = this.#unlinkedEntries.get(target);
        if (entry !== undefined) update.push(entry);
        this.#unlinkedEntries.delete(target);
      }
    }
    return update;
  }

  /**
   * Converts received deltas to complete entries. Drops any entry whose version is above the limit
   * that its host has published (see entry-version-limits.ts), because such an entry must be
   * forged.
   * @param missing An output parameter, to which the peers whose deltas could not be applied are
   *   added.
   */
  #expandAndValidate(
    incoming: readonly DecodedTopologyEntryUpdate[],
    missing: Set<PeerName>,
  ): DecodedPeer[] {
    const peers: DecodedPeer[] = [];
    const changed = new Set<PeerName>();
    for (const update of incoming) {
      const isComplete = update.kind === 'complete';
      const { name } = isComplete ? update.entry : update;
      // A delta of a few bytes costs a copy of the whole entry.
      if (!isComplete && changed.has(name)) {
        throw new DecodeError('delta-repeated', 'topology update changes a peer twice');
      }
      changed.add(name);
      const known = this.#peers.get(name);
      const peer = isComplete
        ? update.entry
        : known === undefined
          ? null
          : applyTopologyDelta(known, update);
      if (peer === null) missing.add(name);
      else if (this.#isVersionAllowed(peer)) peers.push(peer);
      else this.counters['topology-entries-forged'] += 1;
    }
    return peers;
  }

  /**
   * Returns true if an entry's version is within the limit that its host has published (see
   * entry-version-limits.ts). An entry that is already stored can fail this check, because no limit
   * applies until the host's key is known.
   */
  #isVersionAllowed({ name, version }: TopologyEntryHeader): boolean {
    return this.#versionLimits?.allowsVersion(name, version) ?? true;
  }

  /**
   * Enforces MAX_PEERS_WITHOUT_HOST_KEY, the limit on peers without a host key. Returns the new
   * peers in the update that exceed the limit. They get no entry in the table, so links to them are
   * not used for routing.
   */
  #excessKeylessPeers(update: readonly DecodedPeer[]): ReadonlySet<PeerName> {
    const fresh = new Set<PeerName>();
    const isKeyless = (name: PeerName): boolean => this.#versionLimits?.hasKey(name) === false;
    for (const { name, connections } of update) {
      for (const peer of [name, ...connections.keys()]) {
        if (!this.#peers.has(peer) && isKeyless(peer)) fresh.add(peer);
      }
    }
    if (fresh.size === 0 || this.#peers.size + fresh.size <= MAX_PEERS_WITHOUT_HOST_KEY)
      return new Set();
    const known = [...this.#peers.keys()].filter(isKeyless).length;
    const refused = [...fresh].slice(Math.max(0, MAX_PEERS_WITHOUT_HOST_KEY - known));
    this.counters['topology-keyless-peers-refused'] += refused.length;
    return new Set(refused);
  }

  #checkLimits(update: readonly DecodedPeer[], refused: ReadonlySet<PeerName>): void {
    const incoming = update.reduce((sum, { connections }) => sum + 1 + connections.size, 0);
    if (this.#peers.size + incoming <= MAX_PEERS && this.#linkCount + incoming <= MAX_TOTAL_LINKS)
      return;
    const names = new Set<PeerName>();
    let links = this.#linkCount;
    for (const peer of update) {
      names.add(peer.name);
      for (const target of peer.connections.keys()) if (!refused.has(target)) names.add(target);
      links += peer.connections.size - (this.#peers.get(peer.name)?.connections.size ?? 0);
    }
    let total = this.#peers.size;
    for (const name of names) if (!this.#peers.has(name)) total += 1;
    if (total > MAX_PEERS) {
      throw new DecodeError(
        'too-many-peers',
        `topology update would exceed the peer limit (${total} peers)`,
      );
    }
    if (links > MAX_TOTAL_LINKS) {
      throw new DecodeError(
        'too-many-connections',
        `topology update would exceed the connection limit (${links} connections)`,
      );
    }
  }

  /**
   * Handles a received entry that has this router's own peer name. Unless that entry is outdated,
   * this router raises its own version above the entry's version. Without this step, peers would
   * prefer the received entry and ignore this router's updates.
   *
   * An entry with a different UID dates from before a restart, or comes from another host. A newer
   * entry with this router's UID is forged, is corrupt, or comes from a clone of this VM.
   *
   * Returns `conflicting` or `forged` for these two cases, or `stale` if nothing had to change.
   */
  #handleOwnEntry(peer: DecodedPeer): 'stale' | 'forged' | 'conflicting' {
    const self = this.#self;
    const isForged = peer.uid === self.uid;
    if (isForged) {
      if (peer.version <= self.version) return 'stale';
      this.counters['topology-own-entry-forged'] += 1;
    } else {
      this.counters['topology-own-incarnations'] += 1;
      const isLast = self.version === MAX_VERSION;
      if (peer.version < self.version || (isLast && peer.uid < self.uid)) return 'stale';
    }
    self.version = peer.version;
    if (peer.version === MAX_VERSION && peer.uid > self.uid)
      this.#setIdentity(self, self.nickname, peer.uid);
    this.#advance();
    this.#noteChange(self);
    return isForged ? 'forged' : 'conflicting';
  }

  /** Picks a new UID, so that two clones of a running VM become distinct routers. */
  renewUid(): void {
    this.#setIdentity(this.#self, this.#self.nickname, this.#random.uint64() || 1n);
    this.republishOwnEntry();
  }

  /** Updates the nicknames of the other peers after the certified host names have changed. */
  refreshNicknames(): void {
    for (const entry of this.#peers.values()) {
      if (entry === this.#self || isPlaceholder(entry)) continue;
      this.#setIdentity(entry, this.#displayName(entry.name, entry.nickname), entry.uid);
    }
  }

  /** Changes the local nickname. */
  rename(nickname: string): void {
    this.#setIdentity(this.#self, toSafeNickname(nickname), this.#self.uid);
    this.republishOwnEntry();
  }

  /**
   * Increments the local entry's version and clears its history, so that the complete entry is
   * announced.
   */
  republishOwnEntry(): void {
    const self = this.#self;
    this.#advance();
    self.history = new TopologyEntryHistory(self.version);
    this.#noteChange(self);
  }

  /** Stores a received entry unless it is stale. Returns true if the entry was stored. */
  #store(peer: DecodedPeer): boolean {
    const known = this.#peers.get(peer.name);
    if (known !== undefined && !isNewer(peer, known) && this.#isVersionAllowed(known)) {
      this.counters['topology-entries-stale'] += 1;
      return false;
    }
    const entry = known ?? this.#addPlaceholder(peer.name);
    this.#noteChange(entry);
    if (known === undefined) {
      this.#mayHaveGarbage = true;
      this.#recentlyAdded.add(peer.name);
    }
    for (const remote of entry.connections.keys()) {
      if (!peer.connections.has(remote)) this.#mayHaveGarbage = true;
    }
    const nickname = this.#displayName(entry.name, peer.nickname);
    // A delta cannot carry a new UID or nickname.
    if (entry.uid === peer.uid && entry.nickname === nickname && entry.version <= peer.version)
      entry.history.noteLinks(peer.version, listPeersWithChangedLinks(entry, peer));
    else entry.history = new TopologyEntryHistory(peer.version);
    this.#linkCount += peer.connections.size - entry.connections.size;
    entry.version = peer.version;
    this.#setIdentity(entry, nickname, peer.uid);
    entry.connections = peer.connections;
    this.#setShortId(entry, peer.shortId);
    return true;
  }

  /** Adds placeholders for unknown peers that the update links to, and returns their names. */
  #addMissingTargets(
    update: readonly DecodedPeer[],
    refused: ReadonlySet<PeerName>,
  ): ReadonlySet<PeerName> {
    const added = new Set<PeerName>();
    for (const peer of update) {
      for (const target of peer.connections.keys()) {
        if (this.#peers.has(target) || refused.has(target)) continue;
        this.#addPlaceholder(target);
        added.add(target);
        // The links of an outdated entry are not stored, so they may lead nowhere.
        this.#mayHaveGarbage ||= this.#peers.get(peer.name)?.connections !== peer.connections;
      }
    }
    return added;
  }

  #addPlaceholder(name: PeerName): MutableEntry {
    const entry = emptyEntry(name);
    this.#peers.set(name, entry);
    this.#announce(name);
    return entry;
  }

  #setIdentity(entry: MutableEntry, nickname: string, uid: bigint): void {
    if (entry.nickname === nickname && entry.uid === uid) return;
    entry.nickname = nickname;
    entry.uid = uid;
    this.#announce(entry.name);
  }

  #announce(name: PeerName): void {
    announce(this, name);
    announce(this);
  }

  /**
   * Increments the local entry's version. At the maximum version, the UID is incremented instead,
   * because the higher UID wins a tie. Wrapping to 0 would make all older entries look newer.
   */
  #advance(): void {
    const self = this.#self;
    if (self.version < MAX_VERSION) self.version += 1n;
    else if (self.uid < MAX_UID) this.#setIdentity(self, self.nickname, self.uid + 1n);
  }

  #setShortId(entry: MutableEntry, shortId: number | null): void {
    if (entry.shortId === shortId) return;
    this.shortIds.remove(entry.name, entry.shortId);
    this.shortIds.add(entry.name, shortId);
    entry.shortId = shortId;
  }

  /**
   * Picks a new short ID (the ID in VXLAN headers) for this router if it has lost its current ID to
   * another peer in a collision. Call this only after applying a whole update, so that all IDs in
   * use are known. Returns whether the ID has changed.
   */
  #claimShortId(): boolean {
    const { name, shortId } = this.#self;
    if (shortId === null || this.shortIds.owns(name, shortId)) return false;
    const chosen = this.shortIds.chooseUnused(this.#random);
    if (chosen === null) return false;
    this.#setShortId(this.#self, chosen);
    this.#raiseVersion([]);
    this.counters['topology-short-id-moves'] += 1;
    return true;
  }

  #noteChange(entry: MutableEntry): void {
    this.#revision += 1;
    this.#staleDigests.add(entry);
    if (entry === this.#self) this.#versionLimits?.raiseOwnLimitTo(entry.version);
  }

  /** Increments the local entry's version, and records which links have changed. */
  #raiseVersion(links: readonly PeerName[]): void {
    this.#advance();
    this.#noteChange(this.#self);
    this.#self.history.noteLinks(this.#self.version, links);
  }
}

function emptyEntry(name: PeerName): MutableEntry {
  const history = new TopologyEntryHistory(0n);
  return {
    name,
    nickname: '',
    uid: 0n,
    version: 0n,
    shortId: null,
    connections: new Map(),
    history,
  };
}

/**
 * Returns an entry's digest. It need not be collision-resistant, because only the entry's owner
 * could gain from a collision.
 */
function digestOfEntry({ name, uid, version, shortId }: PeerEntry): bigint {
  const low = name % 0x1_0000_0000;
  const high = Math.floor(name / 0x1_0000_0000);
  const words = [uid, uid >> 32n, version, version >> 32n];
  const numbers = words.map((word) => Number(BigInt.asUintN(32, word)));
  return hashNumbers(low, high, shortId ?? -1, ...numbers);
}

function isPlaceholder(entry: PeerEntry): boolean {
  return entry.uid === 0n && entry.version === 0n && entry.connections.size === 0;
}

/**
 * Returns true if a received topology entry is no newer than the stored entry. A delta with the
 * same version but a different UID is not considered stale. In that case the higher UID wins, and
 * the complete entry must be fetched because a delta contains only part of the UID.
 */
function isStale(head: ReceivedTopologyEntryHeader, known: PeerEntry): boolean {
  if (head.kind === 'complete') return !isNewer(head, known);
  return head.version < known.version || isSameVersion(head, known);
}

function isSameVersion(head: ReceivedTopologyEntryHeader, { uid, version }: PeerEntry): boolean {
  const isSame =
    head.kind === 'complete' ? head.uid === uid : head.truncatedUid === truncateUid(uid);
  return isSame && head.version === version;
}

function isNewer(peer: TopologyEntryHeader, known: PeerEntry): boolean {
  if (peer.version !== known.version) return peer.version > known.version;
  if (peer.uid !== known.uid) return peer.uid > known.uid;
  // With the same version and UID, an entry still counts as newer if it adds a short ID. The
  // short ID is optional in the handshake, so it may arrive later by gossip.
  return peer.shortId !== null && known.shortId === null;
}
