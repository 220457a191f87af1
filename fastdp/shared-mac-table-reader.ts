/**
 * MAC table access for a lane. The primary thread owns the table. A lane reads a shared copy of the
 * table, and tells the primary thread which source addresses it has seen.
 */
import type { PeerName } from '../lib/core/peer-name.ts';
import { TokenBucket } from '../lib/core/rate-limits.ts';
import type { MacLookup } from './mac-table.ts';

/** Read-only access to the primary data plane's MAC table. */
export type ReadonlyMacTable = Pick<MacLookup, 'changeCount' | 'lookup'>;

/** A source MAC address seen by a lane, and the peer that it came from. */
export interface ObservedMac {
  readonly mac: number;
  readonly peer: PeerName;
  /**
   * Whether the MAC address has moved, meaning that the MAC table lists a different peer for it. If
   * false, the primary thread only refreshes the existing entry. This prevents a delayed report
   * from undoing a more recent move.
   */
  readonly isMove: boolean;
}

interface CachedMacLookup {
  peer: number;
  /**
   * The value of the MAC table's change counter when this entry was cached. The entry is stale if
   * the counter has changed since then.
   */
  tableChangeCount: number;
  reportedMs: number;
}

const MAX_KNOWN = 16_384;
/**
 * How often an active MAC address is reported to the primary thread. Without these reports, the
 * address's MAC table entry would expire after ten minutes.
 */
const REFRESH_MS = 60_000;
const MOVE_REPORT_MS = 100;
/**
 * Rate limit for reporting MAC addresses. Reports pass through the main thread, so a MAC flooding
 * attack could otherwise overload that thread.
 */
const REPORTS = { capacity: 1024, refillMs: 5 };

export class SharedMacTableReader implements MacLookup {
  readonly #localPeer: PeerName;
  readonly #table: ReadonlyMacTable;
  readonly #onMacObserved: (heard: ObservedMac) => void;
  readonly #reportLimit = new TokenBucket(REPORTS, 0);
  /** Cached MAC table lookups, keyed by MAC address. Holds at most MAX_KNOWN entries. */
  readonly #lookupCache = new Map<number, CachedMacLookup>();

  constructor(localPeer: PeerName, table: ReadonlyMacTable, onHeard: (heard: ObservedMac) => void) {
    this.#localPeer = localPeer;
    this.#table = table;
    this.#onMacObserved = onHeard;
  }

  get changeCount(): number {
    return this.#table.changeCount;
  }

  lookup(mac: number): number {
    return this.#find(mac).peer;
  }

  /**
   * Refreshes a local MAC address. Always returns true, because this thread only receives frames
   * from known local addresses.
   */
  learnLocal(mac: number, nowMs: number): boolean {
    this.#report(this.#find(mac), mac, this.#localPeer, false, nowMs);
    return true;
  }

  learnRemote(mac: number, peer: PeerName, nowMs: number): void {
    const known = this.#find(mac);
    this.#report(known, mac, peer, known.peer !== peer, nowMs);
  }

  #find(mac: number): CachedMacLookup {
    let known = this.#lookupCache.get(mac);
    if (known === undefined) {
      if (this.#lookupCache.size >= MAX_KNOWN) this.#lookupCache.clear();
      known = { peer: -1, tableChangeCount: Number.NaN, reportedMs: Number.NEGATIVE_INFINITY };
      this.#lookupCache.set(mac, known);
    }
    const { changeCount } = this.#table;
    if (known.tableChangeCount !== changeCount) {
      known.tableChangeCount = changeCount;
      known.peer = this.#table.lookup(mac);
    }
    return known;
  }

  #report(
    known: CachedMacLookup,
    mac: number,
    peer: PeerName,
    isMove: boolean,
    nowMs: number,
  ): void {
    if (nowMs - known.reportedMs < (isMove ? MOVE_REPORT_MS : REFRESH_MS)) return;
    if (!this.#reportLimit.tryTake(nowMs)) return;
    known.reportedMs = nowMs;
    this.#onMacObserved({ mac, peer, isMove });
  }
}
