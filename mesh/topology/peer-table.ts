/**
 * The table of known peers: one entry per peer, with the connections that this peer itself reports.
 * Only the owner of an entry raises its version; all others keep the newest version seen, so
 * that all copies converge in whatever order updates arrive. Any member can invent a version, which
 * the owner then overtakes: see version-limits.ts.
 * Source: docs/reference/wire-protocol.md 3.10, 4.2, 4.3, 6.
 */
import { digestOfNumbers } from '../../core/crypto/digest.js';
import { DecodeError, ProtocolError } from '../../core/errors.js';
import { MAX_PEERS } from '../../core/limits.js';
import type { PeerName } from '../../core/peer-name.js';
import type { Random } from '../../core/random.js';
import { clip } from '../../core/text.js';
import {
  ChangesWriter,
  type DecodedNews,
  decodeChanges,
  type EntryHead,
  isChangesPayload,
  type ReceivedHead,
  uidMark,
} from './changes-codec.js';
import { applyChanges, changedLinks, EntryHistory } from './entry-history.js';
import type { PeerEntry, PeerLink } from './peer-entry.js';
import { ShortIds } from './short-ids.js';
import {
  type DecodedPeer,
  decodeTopology,
  encodeTopology,
  MAX_NICKNAME_LENGTH,
  MAX_TOTAL_LINKS,
  maxEncodedBytes,
} from './topology-codec.js';
import type { VersionLimits } from './version-limits.js';

export type { PeerEntry, PeerLink } from './peer-entry.js';

export interface PeerTableOptions {
  readonly self: {
    readonly name: PeerName;
    readonly nickname: string;
    /** Not 0. */
    readonly uid: bigint;
    readonly shortId: number | null;
  };
}

export interface PeerTableModules {
  readonly random: Random;
  /** Of a network with a password; without one, everybody is believed. */
  readonly members?: VersionLimits | null;
}

/** Consequences of a change that the caller has to deal with. */
export interface TopologyEffects {
  /** Our own entry changed: neighbours must be told. */
  readonly selfChanged: boolean;
  /** A short id belongs to another peer now. */
  readonly mappingChanged: boolean;
}

export interface UpdateResult extends TopologyEffects {
  /** All names in an update of the original's kind; relayed if it came as a broadcast. */
  readonly received: ReadonlySet<PeerName>;
  /** Names of new or newer entries; relayed if the update came as gossip. */
  readonly improved: ReadonlySet<PeerName>;
  /** Names of entries of which we lack more than what the update had. */
  readonly missing: ReadonlySet<PeerName>;
  /** Names of peers that are known from the links of others only, since this update. */
  readonly linked: ReadonlySet<PeerName>;
  /** Names of entries that the sender has in the version that we have now. */
  readonly shared: ReadonlySet<PeerName>;
  /** Names of entries that their authors will tell to all neighbours in a moment. */
  readonly early: ReadonlySet<PeerName>;
  /** A newer entry of ours that our last run, or another host, has written. */
  readonly rival: Pick<PeerEntry, 'uid' | 'nickname'> | null;
}

export interface IntroduceResult extends TopologyEffects {
  readonly entry: PeerEntry;
  readonly created: boolean;
  /**
   * The table had an entry of a previous run, or a placeholder: the peer needs the complete state.
   */
  readonly restarted: boolean;
}

export interface CollectResult extends TopologyEffects {
  readonly removed: readonly PeerName[];
}

/**
 * Peers without a key that others tell of, such as originals: any neighbour can make up as many as
 * it likes. Only where there are keys at all.
 */
export const MAX_STRANGERS = 1_000;
const MAX_PREMATURE = 100;
const MAX_VERSION = 2n ** 64n - 1n;
const MAX_UID = MAX_VERSION;

interface MutableEntry extends PeerEntry {
  nickname: string;
  uid: bigint;
  version: bigint;
  shortId: number | null;
  connections: Map<PeerName, PeerLink>;
  history: EntryHistory;
}

interface MutableEffects {
  selfChanged: boolean;
  mappingChanged: boolean;
}

export class PeerTable {
  readonly self: PeerEntry;
  readonly shortIds = new ShortIds();
  readonly #self: MutableEntry;
  readonly #random: Random;
  readonly #members: PeerTableModules['members'];
  /** BOUNDED by MAX_PEERS: an update that would exceed it is refused completely. */
  readonly #peers = new Map<PeerName, MutableEntry>();
  #linkCount = 0;
  /** Since the last `takeChangedLinks`. BOUNDED by the known peers. */
  #changedLinks: Set<PeerName> | null = null;
  #revision = 0;
  /** Hosts with the same version of an entry have the same links. BOUNDED as #peers. */
  readonly #digests = new Map<PeerName, bigint>();
  /** Entries whose digest is out of date. BOUNDED as #peers. */
  readonly #undigested = new Set<MutableEntry>();
  /** Links have ended, or entries came, since the last collection. */
  #mayHaveGarbage = false;
  /** Have come since the last collection. BOUNDED as #peers. */
  readonly #unproven = new Set<PeerName>();
  /**
   * Collected before any link led to them. An original announces its own links up to a second after
   * it has relayed the entries behind them, and can't be asked again. BOUNDED by MAX_PREMATURE.
   */
  readonly #premature = new Map<PeerName, DecodedPeer>();
  readonly #counters = {
    'topology-updates': 0,
    'topology-updates-refused': 0,
    'topology-entries-improved': 0,
    'topology-entries-stale': 0,
    'topology-entries-forged': 0,
    'topology-strangers-refused': 0,
    'topology-own-incarnations': 0,
    'topology-own-entry-forged': 0,
    'topology-peers-collected': 0,
    'topology-short-id-moves': 0,
  };

  constructor(options: PeerTableOptions, modules: PeerTableModules) {
    this.#random = modules.random;
    this.#members = modules.members;
    const nickname = clip(options.self.nickname, MAX_NICKNAME_LENGTH);
    this.#self = { ...emptyEntry(options.self.name), ...options.self, nickname };
    this.self = this.#self;
    this.#undigested.add(this.#self);
    this.#peers.set(this.#self.name, this.#self);
    this.shortIds.add(this.#self.name, this.#self.shortId);
  }

  get peers(): ReadonlyMap<PeerName, PeerEntry> {
    return this.#peers;
  }

  /** Rises whenever an entry may have changed: what was encoded before is stale then. */
  get revision(): number {
    return this.#revision;
  }

  /** For the calculation of routes, see TopologyView. */
  takeChangedLinks(): ReadonlySet<PeerName> | null {
    const changed = this.#changedLinks;
    this.#changedLinks = new Set();
    return changed;
  }

  /** `collectGarbage` may find something. */
  get mayHaveGarbage(): boolean {
    return this.#mayHaveGarbage;
  }

  /** There is no room for another peer. */
  get full(): boolean {
    return this.#peers.size >= MAX_PEERS;
  }

  /** By stable name. */
  get counters(): Readonly<Record<string, number>> {
    return this.#counters;
  }

  /**
   * Creates the entry of a peer from its handshake, or fills a placeholder. Other existing entries
   * stay unchanged, because only topology gossip may change them (C27).
   * @throws {ProtocolError} `too-many-peers`; nothing changed then.
   */
  introduce(
    name: PeerName,
    nickname: string,
    uid: bigint,
    shortId: number | null,
  ): IntroduceResult {
    const effects: MutableEffects = { selfChanged: false, mappingChanged: false };
    const known = this.#peers.get(name);
    const restarted = known !== undefined && known.uid !== uid;
    if (known !== undefined && !isPlaceholder(known)) {
      return { entry: known, created: false, restarted, ...effects };
    }
    if (known === undefined && this.full) {
      throw new ProtocolError('too-many-peers', `more than ${MAX_PEERS} peers known`);
    }
    const entry = known ?? this.#addPlaceholder(name);
    this.#mayHaveGarbage = true;
    this.#noteChange(entry);
    entry.nickname = clip(nickname, MAX_NICKNAME_LENGTH);
    entry.uid = uid;
    this.#setShortId(entry, shortId, effects);
    this.#claimShortId(effects);
    return { entry, created: known === undefined, restarted, ...effects };
  }

  /** Adds a connection to our own entry, not established yet. Raises our version. */
  addConnection(connection: Omit<PeerLink, 'established'>): void {
    const { remotePeer, remoteTcpAddr, outbound } = connection;
    if (!this.#self.connections.has(remotePeer)) this.#linkCount += 1;
    const link = { remotePeer, remoteTcpAddr, outbound, established: false };
    this.#self.connections.set(remotePeer, link);
    this.#raiseVersion([remotePeer]);
  }

  /** @returns false if there is no such connection or nothing changes. */
  setEstablished(remotePeer: PeerName, established: boolean): boolean {
    const link = this.#self.connections.get(remotePeer);
    if (link === undefined || link.established === established) return false;
    this.#self.connections.set(remotePeer, { ...link, established });
    this.#raiseVersion([remotePeer]);
    return true;
  }

  /** @returns false if there is no such connection. */
  removeConnection(remotePeer: PeerName): boolean {
    if (!this.#self.connections.delete(remotePeer)) return false;
    this.#linkCount -= 1;
    this.#mayHaveGarbage = true;
    this.#raiseVersion([remotePeer]);
    return true;
  }

  /**
   * Merges a topology payload into the table, of either kind (topology-codec, changes-codec).
   * @throws {DecodeError} if it is malformed or exceeds a limit; the table is unchanged then.
   */
  applyUpdate(payload: Uint8Array): UpdateResult {
    let update: readonly DecodedPeer[];
    let refused: ReadonlySet<PeerName>;
    const missing = new Set<PeerName>();
    const shared = new Set<PeerName>();
    const early = new Set<PeerName>();
    let stale = 0;
    try {
      const isKnown = (head: ReceivedHead): boolean => {
        if (head.isEarly) early.add(head.name);
        const known = this.#peers.get(head.name);
        if (known === undefined || !isStale(head, known) || !this.#isCredible(known)) return false;
        if (isSameVersion(head, known)) shared.add(head.name);
        stale++;
        return true;
      };
      const news = isChangesPayload(payload)
        ? decodeChanges(payload, isKnown)
        : decodeTopology(payload).map((entry) => ({ kind: 'complete', entry }) as const);
      update = this.#withPremature(this.#credible(news, missing));
      refused = this.#refuseStrangers(update);
      if (refused.size > 0) update = update.filter(({ name }) => !refused.has(name));
      this.#checkLimits(update, refused);
    } catch (error) {
      if (error instanceof DecodeError) this.#counters['topology-updates-refused'] += 1;
      throw error;
    }
    this.#counters['topology-updates'] += 1;
    this.#counters['topology-entries-stale'] += stale;
    const effects: MutableEffects = { selfChanged: false, mappingChanged: false };
    let rival: DecodedPeer | null = null;
    const received = new Set<PeerName>();
    const improved = new Set<PeerName>();
    for (const peer of update) {
      received.add(peer.name);
      if (peer.name === this.#self.name) {
        if (this.#meetOurselves(peer, effects)) rival = peer;
      } else if (this.#take(peer, effects)) improved.add(peer.name);
    }
    const linked = this.#addMissingTargets(update, refused);
    this.#claimShortId(effects);
    this.#counters['topology-entries-improved'] += improved.size;
    for (const { name, uid, version } of update) {
      const entry = this.#peers.get(name);
      if (entry?.version === version && entry.uid === uid) shared.add(name);
    }
    return { received, improved, missing, linked, shared, early, rival, ...effects };
  }

  /** Encodes the current entries of the given peers; zero bytes if none of them is known. */
  encode(names: Iterable<PeerName>): Uint8Array {
    const entries: PeerEntry[] = [];
    for (const name of names) {
      const entry = this.#peers.get(name);
      if (entry !== undefined) entries.push(entry);
    }
    return encodeTopology(entries);
  }

  /**
   * For neighbours of our kind. Zero bytes if none of the peers is known.
   * @param names an iterator goes on with the next call where this one ends
   * @param isComplete false: what changed lately is enough
   * @param options.maxBytes exceeded by one entry at most
   * @param options.isEarly we tell all neighbours shortly
   */
  encodeNews(
    names: Iterable<PeerName>,
    isComplete: boolean,
    options: { readonly maxBytes?: number; readonly isEarly?: boolean } = {},
  ): Uint8Array {
    const { maxBytes = Number.POSITIVE_INFINITY, isEarly = false } = options;
    const rest = names[Symbol.iterator]();
    const writer = new ChangesWriter();
    while (writer.length < maxBytes) {
      const { done, value: name } = rest.next();
      if (done) break;
      const entry = this.#peers.get(name);
      if (entry === undefined) continue;
      writer.write(isComplete ? { kind: 'complete', entry } : entry.history.newsOf(entry), isEarly);
    }
    return writer.finish();
  }

  /** Neighbours are about to be told of the present versions. */
  noteTold(names: Iterable<PeerName>, nowMs: number): void {
    for (const name of names) {
      const entry = this.#peers.get(name);
      entry?.history.noteTold(entry, nowMs);
    }
  }

  /** How many of the peers are new to us, so that neighbours have not been told of them before. */
  countNew(names: Iterable<PeerName>): number {
    let count = 0;
    for (const name of names) if (this.#peers.get(name)?.history.isNew !== false) count++;
    return count;
  }

  /** Of all entries, by name. Placeholders have none: they say nothing that others could lack. */
  digests(): ReadonlyMap<PeerName, bigint> {
    for (const entry of this.#undigested) {
      if (isPlaceholder(entry)) this.#digests.delete(entry.name);
      else this.#digests.set(entry.name, digestOfEntry(entry));
    }
    this.#undigested.clear();
    return this.#digests;
  }

  /**
   * Splits the known names into groups whose entries take up to `maxBytes` each, by the codec's
   * upper bound. An entry that takes more is in a group of its own; the largest takes about 8 MB.
   */
  *batches(names: Iterable<PeerName>, maxBytes: number): Generator<readonly PeerName[]> {
    let batch: PeerName[] = [];
    let bytes = 0;
    for (const name of names) {
      const entry = this.#peers.get(name);
      if (entry === undefined) continue;
      const size = maxEncodedBytes(entry);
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
   * Removes peers that we do not reach over listed connections, established or not. Whoever is
   * listed by a remaining entry keeps its own entry.
   */
  collectGarbage(): CollectResult {
    const effects: MutableEffects = { selfChanged: false, mappingChanged: false };
    if (!this.#mayHaveGarbage) return { removed: [], ...effects };
    this.#mayHaveGarbage = false;
    const reached = new Set<PeerName>([this.#self.name]);
    // Iterating over a set also visits elements that are added meanwhile, so this loop is a search.
    for (const name of reached) {
      for (const target of this.#peers.get(name)?.connections.keys() ?? []) reached.add(target);
    }
    const removed: PeerName[] = [];
    for (const entry of this.#peers.values()) {
      if (reached.has(entry.name)) continue;
      removed.push(entry.name);
      if (this.#unproven.has(entry.name) && this.#premature.size < MAX_PREMATURE) {
        this.#premature.set(entry.name, { ...entry });
      }
      this.#peers.delete(entry.name);
      this.#digests.delete(entry.name);
      this.#undigested.delete(entry);
      this.#linkCount -= entry.connections.size;
      this.#setShortId(entry, null, effects);
    }
    this.#unproven.clear();
    this.#counters['topology-peers-collected'] += removed.length;
    if (removed.length > 0) {
      this.#changedLinks = null;
      this.#revision += 1;
      this.#claimShortId(effects);
    }
    return { removed, ...effects };
  }

  /** They are too old by now: their hosts may have started again. */
  forgetPremature(): void {
    this.#premature.clear();
  }

  /** @param update gets the entries that have come before its links to them */
  #withPremature(update: DecodedPeer[]): DecodedPeer[] {
    // The loop also visits what it adds.
    for (const { connections } of this.#premature.size === 0 ? [] : update) {
      for (const target of connections.keys()) {
        const entry = this.#premature.get(target);
        if (entry !== undefined) update.push(entry);
        this.#premature.delete(target);
      }
    }
    return update;
  }

  /**
   * Adds to news what we have already, and leaves out what can't be of the hosts themselves.
   * @param missing receives entries of which the complete one may help
   */
  #credible(news: readonly DecodedNews[], missing: Set<PeerName>): DecodedPeer[] {
    const peers: DecodedPeer[] = [];
    for (const one of news) {
      const isComplete = one.kind === 'complete';
      const { name } = isComplete ? one.entry : one;
      const known = this.#peers.get(name);
      const peer = isComplete ? one.entry : known === undefined ? null : applyChanges(known, one);
      if (peer === null) missing.add(name);
      else if (this.#isCredible(peer)) peers.push(peer);
      else this.#counters['topology-entries-forged'] += 1;
    }
    return peers;
  }

  /** An entry in the table may not be, if it came before the key of its host. */
  #isCredible({ name, version }: EntryHead): boolean {
    return this.#members?.allows(name, version) ?? true;
  }

  /** @returns names that get no entry here. Links to them stay, and lead nowhere. */
  #refuseStrangers(update: readonly DecodedPeer[]): ReadonlySet<PeerName> {
    const fresh = new Set<PeerName>();
    const isStranger = (name: PeerName): boolean => this.#members?.hasKey(name) === false;
    for (const { name, connections } of update) {
      for (const one of [name, ...connections.keys()]) {
        if (!this.#peers.has(one) && isStranger(one)) fresh.add(one);
      }
    }
    if (fresh.size === 0 || this.#peers.size + fresh.size <= MAX_STRANGERS) return new Set();
    const known = [...this.#peers.keys()].filter(isStranger).length;
    const refused = [...fresh].slice(Math.max(0, MAX_STRANGERS - known));
    this.#counters['topology-strangers-refused'] += refused.length;
    return new Set(refused);
  }

  #checkLimits(update: readonly DecodedPeer[], refused: ReadonlySet<PeerName>): void {
    const news = update.reduce((sum, { connections }) => sum + 1 + connections.size, 0);
    if (this.#peers.size + news <= MAX_PEERS && this.#linkCount + news <= MAX_TOTAL_LINKS) return;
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
      throw new DecodeError('too-many-peers', `topology update leads to ${total} peers`);
    }
    if (links > MAX_TOTAL_LINKS) {
      throw new DecodeError(
        'too-many-connections',
        `topology update leads to ${links} connections`,
      );
    }
  }

  /**
   * An entry with our name and another UID is from our previous run or from another host. One with
   * our UID that is newer than ours was made up, or damaged, or it is from a copy of this virtual
   * machine, memory included: whoever has it would believe nothing that we say, until our version
   * is there, so we overtake it like the others.
   * @returns whether it is newer than ours, and of another run.
   */
  #meetOurselves(peer: DecodedPeer, effects: MutableEffects): boolean {
    const self = this.#self;
    const isForged = peer.uid === self.uid;
    if (isForged) {
      if (peer.version <= self.version) return false;
      this.#counters['topology-own-entry-forged'] += 1;
    } else {
      this.#counters['topology-own-incarnations'] += 1;
      const isLast = self.version === MAX_VERSION;
      if (peer.version < self.version || (isLast && peer.uid < self.uid)) return false;
    }
    self.version = peer.version;
    if (peer.version === MAX_VERSION && peer.uid > self.uid) self.uid = peer.uid;
    advance(self);
    this.#noteChange(self);
    effects.selfChanged = true;
    return !isForged;
  }

  /** Of two copies of this machine, memory included, each becomes a run of its own. */
  renew(): void {
    this.#self.uid = this.#random.uint64() || 1n;
    this.repeat();
  }

  /** This host is called otherwise from now on. */
  rename(nickname: string): void {
    this.#self.nickname = clip(nickname, MAX_NICKNAME_LENGTH);
    this.repeat();
  }

  /** All are to get our complete entry, in a new version. */
  repeat(): void {
    const self = this.#self;
    advance(self);
    self.history = new EntryHistory(self.version);
    this.#noteChange(self);
  }

  /** @returns true if the entry was new or newer. */
  #take(peer: DecodedPeer, effects: MutableEffects): boolean {
    const known = this.#peers.get(peer.name);
    if (known !== undefined && !isNewer(peer, known) && this.#isCredible(known)) {
      this.#counters['topology-entries-stale'] += 1;
      return false;
    }
    const entry = known ?? this.#addPlaceholder(peer.name);
    this.#noteChange(entry);
    if (known === undefined) {
      this.#mayHaveGarbage = true;
      this.#unproven.add(peer.name);
    }
    for (const remote of entry.connections.keys()) {
      if (!peer.connections.has(remote)) this.#mayHaveGarbage = true;
    }
    if (entry.uid === peer.uid && entry.version <= peer.version)
      entry.history.noteLinks(peer.version, changedLinks(entry, peer));
    else entry.history = new EntryHistory(peer.version);
    this.#linkCount += peer.connections.size - entry.connections.size;
    entry.version = peer.version;
    entry.uid = peer.uid;
    entry.nickname = peer.nickname;
    entry.connections = peer.connections;
    this.#changedLinks?.add(peer.name);
    this.#setShortId(entry, peer.shortId, effects);
    return true;
  }

  /** @returns their names */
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
      }
    }
    return added;
  }

  #addPlaceholder(name: PeerName): MutableEntry {
    const entry = emptyEntry(name);
    this.#peers.set(name, entry);
    this.#changedLinks = null;
    return entry;
  }

  #setShortId(entry: MutableEntry, shortId: number | null, effects: MutableEffects): void {
    if (entry.shortId === shortId) return;
    const inherited = this.shortIds.remove(entry.name, entry.shortId);
    const takenOver = this.shortIds.add(entry.name, shortId);
    entry.shortId = shortId;
    if (inherited || takenOver) effects.mappingChanged = true;
  }

  /**
   * Chooses another short id if ours belongs to another peer now. To be called after all changes of
   * an update, so that the new id is really free.
   */
  #claimShortId(effects: MutableEffects): void {
    const { name, shortId } = this.#self;
    if (shortId === null || this.shortIds.owns(name, shortId)) return;
    const chosen = this.shortIds.choose(this.#random);
    if (chosen === null) return;
    this.#setShortId(this.#self, chosen, effects);
    this.#raiseVersion([]);
    this.#counters['topology-short-id-moves'] += 1;
    effects.selfChanged = true;
  }

  #noteChange(entry: MutableEntry): void {
    this.#revision += 1;
    this.#undigested.add(entry);
    if (entry === this.#self) this.#members?.cover(entry.version);
  }

  /** @param links of ours that have changed */
  #raiseVersion(links: readonly PeerName[]): void {
    advance(this.#self);
    this.#noteChange(this.#self);
    this.#self.history.noteLinks(this.#self.version, links);
  }
}

function emptyEntry(name: PeerName): MutableEntry {
  const nothing = { nickname: '', uid: 0n, version: 0n, shortId: null, connections: new Map() };
  return { name, ...nothing, history: new EntryHistory(0n) };
}

/**
 * To the next version. After its maximum comes nothing, and after an overflow to 0 every other
 * entry would be newer; but of equal versions the higher UID counts.
 */
function advance(entry: MutableEntry): void {
  if (entry.version < MAX_VERSION) entry.version += 1n;
  else if (entry.uid < MAX_UID) entry.uid += 1n;
}

/** Peers choose their own uid, and only they could gain by two versions with one digest. */
function digestOfEntry({ name, uid, version, shortId }: PeerEntry): bigint {
  const [low, high] = [name % 0x1_0000_0000, Math.floor(name / 0x1_0000_0000)];
  const words = [uid, uid >> 32n, version, version >> 32n];
  const numbers = words.map((word) => Number(BigInt.asUintN(32, word)));
  return digestOfNumbers(low, high, shortId ?? -1, ...numbers);
}

function isPlaceholder(entry: PeerEntry): boolean {
  return entry.uid === 0n && entry.version === 0n && entry.connections.size === 0;
}

/** False also if changes are of another incarnation: whose counts, only a complete entry tells. */
function isStale(head: ReceivedHead, known: PeerEntry): boolean {
  if (head.kind === 'complete') return !isNewer(head, known);
  return head.version < known.version || isSameVersion(head, known);
}

function isSameVersion(head: ReceivedHead, { uid, version }: PeerEntry): boolean {
  const isSame = head.kind === 'complete' ? head.uid === uid : head.uidMark === uidMark(uid);
  return isSame && head.version === version;
}

function isNewer(peer: EntryHead, known: PeerEntry): boolean {
  if (peer.version !== known.version) return peer.version > known.version;
  if (peer.uid !== known.uid) return peer.uid > known.uid;
  // With protocol 1 the handshake has no short id; it arrives later with gossip.
  return peer.shortId !== null && known.shortId === null;
}
