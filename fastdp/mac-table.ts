/**
 * The peer at which each MAC address is, learnt from the source addresses of frames.
 * Source: docs/reference/wire-protocol.md 12.1, 12.2, 12.5, notes C7 and C8.
 *
 * BOUNDED twice: `maxMacs` in all and `maxMacsPerPeer` for each peer, so that a peer that invents
 * addresses only loses its own. At a limit, the entry seen least recently is removed: of that peer,
 * or of the peer with most entries. Frames for a removed address are broadcast until it is learnt
 * again.
 *
 * New addresses are learnt at a limited rate per peer. Frames from others still pass, so a workload
 * that invents addresses costs neither the others' entries nor the time to replace its own.
 */
import type { Timeout } from '../core/clock.js';
import type { Mac } from '../core/mac.js';
import type { PeerName } from '../core/peer-name.js';
import { TokenBucket } from '../core/rate-limit.js';
import type { ContestedMac, MacStatus } from './status.js';

export interface MacTableOptions {
  readonly localPeer: PeerName;
  readonly maxMacs?: number;
  readonly maxMacsPerPeer?: number;
}

/** New addresses of one peer: this many at once, then one every ten milliseconds. */
const NEW_MAC_BURST = 2048;
const NEW_MAC_REFILL_MS = 10;
const MAX_AGE_MS = 10 * 60_000;
const REFRESH_MS = 60_000;
const SCAN_MS = 60_000;
/**
 * A frame captured with a remote workload's source address is either a reflection of what we wrote
 * to the bridge, or the workload has moved here. Reflections come back within milliseconds, so it
 * has moved if the old peer was silent for this long. Outbound notices earlier, by what the frame
 * says.
 */
export const TAKEOVER_GUARD_MS = 2_000;
/**
 * How long a run of frames from one flow may reuse a lookup. The table does not see that the
 * address is in use during that time, so this must be a small fraction of TAKEOVER_GUARD_MS.
 */
export const RUN_MS = 250;
/** An address that moves so often within this time is at two places. */
const CONTESTED_MOVES = 6;
const CONTEST_MS = 5 * 60_000;
/**
 * Those of virtual routers are for several hosts: 00:00:5e:00:01:xx and, with IPv6, 02:xx. Source:
 * RFC 5798 section 7.3.
 */
const VIRTUAL_ROUTERS = [0x5e_0001, 0x5e_0002];
/** More are not told of. */
const MAX_CONTESTED = 8;
/** The group bit of the first octet, as a divisor: bit 40 of the number. */
const GROUP_BIT = 2 ** 40;

/** Told of every change of the table. */
export interface MacObserver {
  placed(mac: number, peer: PeerName): void;
  removed(mac: number): void;
  /** Whether the address has been heard where the table does not see it. */
  takeSeen?(mac: number): boolean;
}

/** What the stages need of the table. A lane has a stand-in: lane-macs.ts. */
export type MacLookup = Pick<MacTable, 'changes' | 'lookup' | 'learnLocal' | 'learnRemote'> &
  Partial<Pick<MacTable, 'moveHere' | 'takeSeen'>>;

interface MacEntry {
  readonly mac: number;
  peer: PeerName;
  /** Refreshed once a minute; used for ageing and eviction. */
  seenMs: number;
  /** When the remote peer sent the last frame, without those of a run. See TAKEOVER_GUARD_MS. */
  remoteFrameMs: number;
  /** Moves since `movesSinceMs`, which is at most CONTEST_MS ago. */
  moves: number;
  movesSinceMs: number;
}

export class MacTable {
  readonly #localPeer: PeerName;
  readonly #maxMacs: number;
  readonly #maxMacsPerPeer: number;
  readonly #macs = new Map<number, MacEntry>();
  /** Each peer's entries, least recently seen first: a refresh moves an entry to the end. */
  readonly #byPeer = new Map<PeerName, Map<number, MacEntry>>();
  /** The entries of the last look-ups, as consecutive frames mostly belong to one flow. */
  #lastLearnt: MacEntry | undefined;
  #lastLookup: MacEntry | undefined;
  /** BOUNDED by the peers of the topology. */
  readonly #newMacs = new Map<PeerName, TokenBucket>();
  #scanAtMs: number | null = null;
  /** The last answer: it is needed in every round, and changes once a minute. */
  #scan: Timeout | null = null;
  #moves = 0;
  /** BOUNDED by MAX_CONTESTED. */
  readonly #contested = new Map<number, ContestedMac & { readonly atMs: number }>();
  #changes = 0;
  #notLearnt = 0;
  /** The kernel's forwarding, and the lanes. */
  readonly #observers: MacObserver[] = [];
  /** Told of each address that is new on our bridge. */
  onArrival: (mac: number, nowMs: number) => void = () => {};

  constructor(options: MacTableOptions) {
    this.#localPeer = options.localPeer;
    this.#maxMacs = options.maxMacs ?? 65_536;
    this.#maxMacsPerPeer = options.maxMacsPerPeer ?? 16_384;
  }

  /** It is told of what is in the table first. */
  addObserver(observer: MacObserver): void {
    this.#observers.push(observer);
    for (const { mac, peer } of this.#macs.values()) observer.placed(mac, peer);
  }

  get size(): number {
    return this.#macs.size;
  }

  /** Frames whose source address was not learnt because there were too many new ones. */
  get notLearnt(): number {
    return this.#notLearnt;
  }

  /** How often an address moved to another peer or to our bridge. */
  get moves(): number {
    return this.#moves;
  }

  /** Addresses that were at two places at a time, within the last minutes. */
  contested(nowMs: number): readonly ContestedMac[] {
    for (const [mac, { atMs }] of this.#contested) {
      if (nowMs - atMs > CONTEST_MS) this.#contested.delete(mac);
    }
    return [...this.#contested.values()].map(({ mac, peers }) => ({ mac, peers }));
  }

  /**
   * Increases whenever an address appears, moves or expires: earlier look-ups may be wrong then.
   */
  get changes(): number {
    return this.#changes;
  }

  /**
   * A frame was captured on our bridge.
   * @returns false if the address is a remote peer's and the frame must be taken for a reflection.
   */
  learnLocal(mac: number, nowMs: number): boolean {
    const entry = this.#entryFor(mac, this.#localPeer, nowMs);
    if (entry === undefined) return true;
    const isRemote = entry.peer !== this.#localPeer;
    if (isRemote && nowMs - entry.remoteFrameMs < TAKEOVER_GUARD_MS) return false;
    this.moveHere(mac, nowMs);
    return true;
  }

  /** The address is on our bridge now, whatever came from elsewhere a moment ago. */
  moveHere(mac: number, nowMs: number): void {
    const entry = this.#entryFor(mac, this.#localPeer, nowMs);
    if (entry === undefined) return;
    if (entry.peer !== this.#localPeer) this.#move(entry, this.#localPeer, nowMs);
    this.#refresh(entry, nowMs);
  }

  /** A frame was received from a remote peer: its source address is there now. */
  learnRemote(mac: number, peer: PeerName, nowMs: number): void {
    const entry = this.#entryFor(mac, peer, nowMs);
    if (entry === undefined) return;
    if (entry.peer !== peer) this.#move(entry, peer, nowMs);
    entry.remoteFrameMs = nowMs;
    this.#refresh(entry, nowMs);
  }

  /** @returns the peer, or -1 if unknown. */
  lookup(mac: number): number {
    let entry = this.#lastLookup;
    if (entry === undefined || entry.mac !== mac) {
      entry = this.#macs.get(mac);
      if (entry === undefined) return -1;
      this.#lastLookup = entry;
    }
    return entry.peer;
  }

  /** Whether frames of the address have passed in the kernel since this was asked last. */
  takeSeen(mac: number, nowMs: number): boolean {
    const entry = this.#macs.get(mac);
    if (entry === undefined || !this.#takeSeen(mac)) return false;
    this.#refresh(entry, nowMs);
    return true;
  }

  /** The peer left the topology. */
  forgetPeer(peer: PeerName): void {
    this.#newMacs.delete(peer);
    const entries = this.#byPeer.get(peer);
    if (entries === undefined) return;
    for (const entry of [...entries.values()]) this.#remove(entry);
  }

  nextTimeout(): Timeout | null {
    const atMs = this.#scanAtMs;
    if (atMs === null) return null;
    if (this.#scan?.atMs !== atMs) this.#scan = { atMs, reason: 'mac-scan' };
    return this.#scan;
  }

  handleTimeout(nowMs: number): void {
    if (this.#scanAtMs === null || nowMs < this.#scanAtMs) return;
    for (const entries of [...this.#byPeer.values()]) {
      for (const entry of [...entries.values()]) {
        if (nowMs - entry.seenMs <= MAX_AGE_MS) break;
        if (this.#takeSeen(entry.mac)) this.#refresh(entry, nowMs);
        else this.#remove(entry);
      }
    }
    this.#scanAtMs = this.#macs.size === 0 ? null : nowMs + SCAN_MS;
  }

  status(nowMs: number): MacStatus[] {
    return [...this.#macs.values()].map((entry) => ({
      mac: entry.mac as Mac,
      peer: entry.peer,
      ageMs: Math.max(0, nowMs - entry.seenMs),
    }));
  }

  /**
   * The entry, created if necessary; undefined for a group or zero address, which are not learnt,
   * and for a new one above the rate.
   */
  #entryFor(mac: number, peer: PeerName, nowMs: number): MacEntry | undefined {
    if (this.#lastLearnt?.mac === mac) return this.#lastLearnt;
    let entry = this.#macs.get(mac);
    if (entry === undefined) {
      if (mac === 0 || (Math.floor(mac / GROUP_BIT) & 1) === 1) return undefined;
      if (!this.#newMacsOf(peer, nowMs).tryTake(nowMs)) {
        this.#notLearnt += 1;
        return undefined;
      }
      this.#makeRoom(peer);
      this.#changes += 1;
      const remoteFrameMs = Number.NEGATIVE_INFINITY;
      entry = { mac, peer, seenMs: nowMs, remoteFrameMs, moves: 0, movesSinceMs: nowMs };
      this.#macs.set(mac, entry);
      this.#entriesOf(peer).set(mac, entry);
      for (const observer of this.#observers) observer.placed(mac, peer);
      if (peer === this.#localPeer) this.onArrival(mac, nowMs);
      this.#scanAtMs ??= nowMs + SCAN_MS;
    }
    this.#lastLearnt = entry;
    return entry;
  }

  #takeSeen(mac: number): boolean {
    return this.#observers.some((observer) => observer.takeSeen?.(mac) === true);
  }

  #newMacsOf(peer: PeerName, nowMs: number): TokenBucket {
    let bucket = this.#newMacs.get(peer);
    if (bucket === undefined) {
      bucket = new TokenBucket({ capacity: NEW_MAC_BURST, refillMs: NEW_MAC_REFILL_MS }, nowMs);
      this.#newMacs.set(peer, bucket);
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
    this.#moves += 1;
    this.#changes += 1;
    for (const observer of this.#observers) observer.placed(entry.mac, peer);
    if (peer === this.#localPeer) this.onArrival(entry.mac, nowMs);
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
    if (this.#contested.size >= MAX_CONTESTED && !this.#contested.has(mac)) return;
    const [first, second] = [entry.peer, to].sort((a, b) => a - b) as [PeerName, PeerName];
    this.#contested.set(mac, { mac, peers: [first, second], atMs: nowMs });
  }

  #makeRoom(peer: PeerName): void {
    const own = this.#byPeer.get(peer);
    if (own !== undefined && own.size >= this.#maxMacsPerPeer) {
      this.#evictOldest(own);
      return;
    }
    if (this.#macs.size < this.#maxMacs) return;
    let largest: Map<number, MacEntry> | undefined;
    for (const entries of this.#byPeer.values()) {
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
    let entries = this.#byPeer.get(peer);
    if (entries === undefined) {
      entries = new Map();
      this.#byPeer.set(peer, entries);
    }
    return entries;
  }

  #remove(entry: MacEntry): void {
    this.#changes += 1;
    this.#macs.delete(entry.mac);
    this.#detach(entry);
    for (const observer of this.#observers) observer.removed(entry.mac);
    if (this.#lastLearnt === entry) this.#lastLearnt = undefined;
    if (this.#lastLookup === entry) this.#lastLookup = undefined;
  }

  #detach(entry: MacEntry): void {
    const entries = this.#byPeer.get(entry.peer);
    entries?.delete(entry.mac);
    if (entries?.size === 0) this.#byPeer.delete(entry.peer);
  }
}
