/**
 * The MAC learning table, which maps each MAC address to the peer that hosts it.
 * Source: spec/weave-net-2/wire-protocol.md 12.1, 12.2, 12.5, notes C7 and C8.
 *
 * The table holds at most `maxMacs` entries in total and `maxMacsPerPeer` entries per peer. When a
 * peer reaches its own limit, its least recently seen entry is evicted. When the whole table is
 * full, an entry is evicted from the peer that has the most entries. Frames for an evicted address
 * are flooded until the address is learnt again.
 *
 * Learning is also rate-limited per peer, which limits the cost of a MAC flooding attack. Frames
 * from addresses that were not learnt are still forwarded.
 */
import type { Mac } from '../lib/core/mac.ts';
import type { PeerName } from '../lib/core/peer-name.ts';
import type { FlappingMac, MacTableEntryStatus } from '../lib/core/protocol-status.ts';
import { TokenBucket } from '../lib/core/rate-limits.ts';

export interface MacTableOptions {
  readonly localPeer: PeerName;
  /** Maximum size of the table. Defaults to 65,536. */
  readonly maxMacs?: number;
  /** Maximum number of entries per peer. Defaults to 16,384. */
  readonly maxMacsPerPeer?: number;
}

/** Per-peer rate limit for learning new addresses: a burst of 2,048, then 100 per second. */
const NEW_MAC_BURST = 2048;
const NEW_MAC_REFILL_MS = 10;
const MAX_AGE_MS = 10 * 60_000;
const REFRESH_MS = 60_000;
const SCAN_MS = 60_000;
/**
 * After a frame arrives from another host, its source MAC address is not relearnt as local for this
 * long. The local bridge sometimes reflects such a frame within milliseconds, and the reflection
 * must not be mistaken for the address moving to this host. See also outbound/pipeline.ts.
 */
export const MAC_MOVE_HOLD_DOWN_MS = 2_000;
/**
 * How long the data plane may reuse a cached MAC lookup. Frames that hit the cache do not update
 * the MAC table's timestamps, so this value must be much smaller than MAC_MOVE_HOLD_DOWN_MS.
 */
export const FLOW_CACHE_TTL_MS = 250;
/**
 * A MAC address that moves between hosts this many times within CONTEST_MS is reported as a
 * duplicate.
 */
const CONTESTED_MOVES = 6;
const CONTEST_MS = 5 * 60_000;
/**
 * VRRP virtual MAC prefixes (00:00:5e:00:01:xx and 00:00:5e:00:02:xx), which are expected to move
 * between hosts. Source: RFC 5798 section 7.3.
 */
const VIRTUAL_ROUTERS = [0x5e_0001, 0x5e_0002];
/** Maximum number of duplicate addresses to report. */
const MAX_CONTESTED = 8;
/**
 * MAC addresses are stored as 48-bit numbers. Dividing an address by this value moves its multicast
 * (I/G) bit into the lowest position.
 */
const GROUP_BIT = 2 ** 40;

/** Receives every change to the MAC table. */
export interface MacTableObserver {
  onMacLearnt(mac: number, peer: PeerName): void;
  onMacRemoved(mac: number): void;
  /**
   * Returns true if, since the last call, frames from this MAC address have been forwarded without
   * passing through the user-space data plane, for example by the kernel fast path.
   */
  takeSeenFlag?(mac: number): boolean;
}

/**
 * The MAC table methods that the pipeline uses. Lanes use the implementation in
 * shared-mac-table-reader.ts.
 */
export type MacLookup = Pick<MacTable, 'changeCount' | 'lookup' | 'learnLocal' | 'learnRemote'> &
  Partial<Pick<MacTable, 'moveToLocalPeer' | 'takeSeen'>>;

/**
 * An entry of the table. It is a class because its fields then start as undefined, so V8 keeps
 * `mac` and `peer` boxed. Reading them from an object literal can allocate a heap number.
 */
class MacEntry {
  readonly mac: number;
  peer: PeerName;
  /**
   * The time at which the address was last seen, updated at most once a minute. Used for ageing and
   * eviction.
   */
  seenMs: number;
  /**
   * The time at which the last frame from this address arrived from a remote peer. For
   * MAC_MOVE_HOLD_DOWN_MS after this time, the address is not relearnt as local.
   */
  lastRemoteFrameMs = Number.NEGATIVE_INFINITY;
  /** Number of moves since `movesSinceMs`. The count restarts after CONTEST_MS. */
  moves = 0;
  movesSinceMs: number;

  constructor(mac: number, peer: PeerName, nowMs: number) {
    this.mac = mac;
    this.peer = peer;
    this.seenMs = nowMs;
    this.movesSinceMs = nowMs;
  }
}

export class MacTable {
  readonly #localPeer: PeerName;
  readonly #maxMacs: number;
  readonly #maxMacsPerPeer: number;
  readonly #macs = new Map<number, MacEntry>();
  /** Each peer's entries in LRU order. Refreshing an entry moves it to the end. */
  readonly #entriesByPeer = new Map<PeerName, Map<number, MacEntry>>();
  /**
   * The entries that were most recently learnt and looked up. They are cached because consecutive
   * frames usually have the same addresses.
   */
  #lastLearnt: MacEntry | undefined;
  #lastLookup: MacEntry | undefined;
  /** The rate limit for learning new MAC addresses from each peer. */
  readonly #learnLimitByPeer = new Map<PeerName, TokenBucket>();
  #scanAtMs: number | null = null;
  #moveCount = 0;
  /** MAC addresses that keep moving between two peers. Holds at most MAX_CONTESTED entries. */
  readonly #flappingMacs = new Map<number, FlappingMac & { readonly atMs: number }>();
  #changeCount = 0;
  #notLearntCount = 0;
  /** Observers that mirror the table to the kernel fast path and to the lanes. */
  readonly #observers: MacTableObserver[] = [];
  /** Called when an address first appears on the local bridge or moves to it. */
  onNewLocalMac: (mac: number, nowMs: number) => void = () => {};

  constructor(options: MacTableOptions) {
    this.#localPeer = options.localPeer;
    this.#maxMacs = options.maxMacs ?? 65_536;
    this.#maxMacsPerPeer = options.maxMacsPerPeer ?? 16_384;
  }

  /** Adds an observer and replays the current entries to it. */
  addObserver(observer: MacTableObserver): void {
    this.#observers.push(observer);
    for (const { mac, peer } of this.#macs.values()) observer.onMacLearnt(mac, peer);
  }

  get size(): number {
    return this.#macs.size;
  }

  /** Number of frames whose source address was not learnt because of the rate limit. */
  get notLearntCount(): number {
    return this.#notLearntCount;
  }

  /** Number of times that an address has moved between peers, including the local peer. */
  get moveCount(): number {
    return this.#moveCount;
  }

  /** Returns the addresses that have recently been flapping between two peers. */
  flappingMacs(nowMs: number): readonly FlappingMac[] {
    this.#expireFlappingMacs(nowMs);
    return [...this.#flappingMacs.values()].map(({ mac, peers }) => ({ mac, peers }));
  }

  /**
   * A counter that increases whenever an address is added, moved or removed. Callers use it to
   * invalidate cached lookups.
   */
  get changeCount(): number {
    return this.#changeCount;
  }

  /**
   * Learns the source MAC address of a frame read from the local bridge. Returns false if a remote
   * peer has just used that address. In that case the bridge has probably sent a received frame
   * back, and the caller should drop the frame.
   */
  learnLocal(mac: number, nowMs: number): boolean {
    const entry = this.#entryFor(mac, this.#localPeer, nowMs);
    if (entry === undefined) return true;
    const isRemote = entry.peer !== this.#localPeer;
    if (isRemote && nowMs - entry.lastRemoteFrameMs < MAC_MOVE_HOLD_DOWN_MS) return false;
    this.moveToLocalPeer(mac, nowMs);
    return true;
  }

  /** Moves an address to the local peer, even if a remote peer has just used it. */
  moveToLocalPeer(mac: number, nowMs: number): void {
    const entry = this.#entryFor(mac, this.#localPeer, nowMs);
    if (entry === undefined) return;
    if (entry.peer !== this.#localPeer) this.#move(entry, this.#localPeer, nowMs);
    this.#refresh(entry, nowMs);
  }

  /** Learns the source address of a frame received from a remote peer. */
  learnRemote(mac: number, peer: PeerName, nowMs: number): void {
    const entry = this.#entryFor(mac, peer, nowMs);
    if (entry === undefined) return;
    if (entry.peer !== peer) this.#move(entry, peer, nowMs);
    entry.lastRemoteFrameMs = nowMs;
    this.#refresh(entry, nowMs);
  }

  /** Returns the peer that hosts a MAC address, or -1 if the address is unknown. */
  lookup(mac: number): number {
    let entry = this.#lastLookup;
    if (entry === undefined || entry.mac !== mac) {
      entry = this.#macs.get(mac);
      if (entry === undefined) return -1;
      this.#lastLookup = entry;
    }
    return entry.peer;
  }

  /**
   * Returns true and refreshes the entry if the kernel fast path has seen the address since the
   * last call.
   */
  takeSeen(mac: number, nowMs: number): boolean {
    const entry = this.#macs.get(mac);
    if (entry === undefined || !this.#takeSeen(mac)) return false;
    this.#refresh(entry, nowMs);
    return true;
  }

  /** Removes all entries for a peer that left the topology. */
  forgetPeer(peer: PeerName): void {
    this.#learnLimitByPeer.delete(peer);
    const entries = this.#entriesByPeer.get(peer);
    if (entries === undefined) return;
    for (const entry of [...entries.values()]) this.#remove(entry);
  }

  nextTimeoutMs(): number {
    return this.#scanAtMs ?? Infinity;
  }

  handleTimeout(nowMs: number): void {
    if (this.#scanAtMs === null || nowMs < this.#scanAtMs) return;
    for (const entries of [...this.#entriesByPeer.values()]) {
      for (const entry of [...entries.values()]) {
        if (nowMs - entry.seenMs <= MAX_AGE_MS) break;
        if (this.#takeSeen(entry.mac)) this.#refresh(entry, nowMs);
        else this.#remove(entry);
      }
    }
    this.#scanAtMs = this.#macs.size === 0 ? null : nowMs + SCAN_MS;
  }

  status(nowMs: number): MacTableEntryStatus[] {
    return [...this.#macs.values()].map((entry) => ({
      mac: entry.mac as Mac,
      peer: entry.peer,
      ageMs: Math.max(0, nowMs - entry.seenMs),
    }));
  }

  /**
   * Returns the entry for an address, creating it if necessary. Returns undefined for a multicast
   * or all-zero address, or if the learning rate limit is exceeded.
   */
  #entryFor(mac: number, peer: PeerName, nowMs: number): MacEntry | undefined {
    if (this.#lastLearnt?.mac === mac) return this.#lastLearnt;
    let entry = this.#macs.get(mac);
    if (entry === undefined) {
      if (mac === 0 || (Math.floor(mac / GROUP_BIT) & 1) === 1) return undefined;
      if (!this.#learnLimitOf(peer, nowMs).tryTake(nowMs)) {
        this.#notLearntCount += 1;
        return undefined;
      }
      this.#makeRoom(peer);
      this.#changeCount += 1;
      entry = new MacEntry(mac, peer, nowMs);
      this.#macs.set(mac, entry);
      this.#entriesOf(peer).set(mac, entry);
      for (const observer of this.#observers) observer.onMacLearnt(mac, peer);
      if (peer === this.#localPeer) this.onNewLocalMac(mac, nowMs);
      this.#scanAtMs ??= nowMs + SCAN_MS;
    }
    this.#lastLearnt = entry;
    return entry;
  }

  #takeSeen(mac: number): boolean {
    return this.#observers.some((observer) => observer.takeSeenFlag?.(mac) === true);
  }

  #learnLimitOf(peer: PeerName, nowMs: number): TokenBucket {
    let bucket = this.#learnLimitByPeer.get(peer);
    if (bucket === undefined) {
      bucket = new TokenBucket({ capacity: NEW_MAC_BURST, refillMs: NEW_MAC_REFILL_MS }, nowMs);
      this.#learnLimitByPeer.set(peer, bucket);
    }
    return bucket;
  }

  #refresh(entry: MacEntry, nowMs: number): void {
    if (nowMs - entry.seenMs < REFRESH_MS) return;
    entry.seenMs = nowMs;
    const entries = this.#entriesOf(entry.peer);
    entries.delete(entry.mac);
    entries.set(entry.mac, entry);
  }

  #move(entry: MacEntry, peer: PeerName, nowMs: number): void {
    this.#noteMove(entry, peer, nowMs);
    this.#detach(entry);
    const entries = this.#entriesOf(peer);
    if (entries.size >= this.#maxMacsPerPeer) this.#evictOldest(entries);
    entry.peer = peer;
    entry.seenMs = nowMs;
    this.#entriesOf(peer).set(entry.mac, entry);
    this.#moveCount += 1;
    this.#changeCount += 1;
    for (const observer of this.#observers) observer.onMacLearnt(entry.mac, peer);
    if (peer === this.#localPeer) this.onNewLocalMac(entry.mac, nowMs);
  }

  #noteMove(entry: MacEntry, to: PeerName, nowMs: number): void {
    if (nowMs - entry.movesSinceMs > CONTEST_MS) {
      entry.moves = 0;
      entry.movesSinceMs = nowMs;
    }
    entry.moves += 1;
    const isVirtual = VIRTUAL_ROUTERS.includes(Math.floor(entry.mac / 256));
    if (entry.moves < CONTESTED_MOVES || isVirtual) return;
    const mac = entry.mac as Mac;
    if (!this.#flappingMacs.has(mac)) this.#expireFlappingMacs(nowMs);
    if (this.#flappingMacs.size >= MAX_CONTESTED && !this.#flappingMacs.has(mac)) return;
    const [first, second] = [entry.peer, to].sort((a, b) => a - b) as [PeerName, PeerName];
    this.#flappingMacs.set(mac, { mac, peers: [first, second], atMs: nowMs });
  }

  #expireFlappingMacs(nowMs: number): void {
    for (const [mac, { atMs }] of this.#flappingMacs) {
      if (nowMs - atMs > CONTEST_MS) this.#flappingMacs.delete(mac);
    }
  }

  #makeRoom(peer: PeerName): void {
    const peerEntries = this.#entriesByPeer.get(peer);
    if (peerEntries !== undefined && peerEntries.size >= this.#maxMacsPerPeer) {
      this.#evictOldest(peerEntries);
      return;
    }
    if (this.#macs.size < this.#maxMacs) return;
    let largest: Map<number, MacEntry> | undefined;
    for (const entries of this.#entriesByPeer.values()) {
      if (largest === undefined || entries.size > largest.size) largest = entries;
    }
    if (largest !== undefined) this.#evictOldest(largest);
  }

  #evictOldest(entries: Map<number, MacEntry>): void {
    for (const entry of entries.values()) {
      this.#remove(entry);
      return;
    }
  }

  #entriesOf(peer: PeerName): Map<number, MacEntry> {
    let entries = this.#entriesByPeer.get(peer);
    if (entries === undefined) {
      entries = new Map();
      this.#entriesByPeer.set(peer, entries);
    }
    return entries;
  }

  #remove(entry: MacEntry): void {
    this.#changeCount += 1;
    this.#macs.delete(entry.mac);
    this.#detach(entry);
    for (const observer of this.#observers) observer.onMacRemoved(entry.mac);
    if (this.#lastLearnt === entry) this.#lastLearnt = undefined;
    if (this.#lastLookup === entry) this.#lastLookup = undefined;
  }

  #detach(entry: MacEntry): void {
    const entries = this.#entriesByPeer.get(entry.peer);
    entries?.delete(entry.mac);
    if (entries?.size === 0) this.#entriesByPeer.delete(entry.peer);
  }
}
