/**
 * Stands in for the table of MAC addresses in a lane. The first data plane's table is the only one:
 * a lane reads a copy of it, and reports the addresses that it hears.
 */
import type { PeerName } from '../core/peer-name.js';
import { TokenBucket } from '../core/rate-limit.js';
import type { MacLookup } from './mac-table.js';

/** What a lane can read of the first data plane's table. */
export type MacCopy = Pick<MacLookup, 'changes' | 'lookup'>;

/** A lane has carried a frame with this source address, of a workload at this peer. */
export interface HeardMac {
  readonly mac: number;
  readonly peer: PeerName;
  /** The table says otherwise. Without this flag, a late report never moves an address back. */
  readonly isNews: boolean;
}

interface Known {
  peer: number;
  /** Of the table, when `peer` was read. */
  changes: number;
  reportedMs: number;
}

const MAX_KNOWN = 16_384;
/** The table forgets an address after ten minutes. */
const REFRESH_MS = 60_000;
const NEWS_MS = 100;
/** Reports pass the main thread, which a neighbour that invents addresses must not keep busy. */
const REPORTS = { capacity: 1024, refillMs: 5 };

export class LaneMacs implements MacLookup {
  readonly #localPeer: PeerName;
  readonly #table: MacCopy;
  readonly #onHeard: (heard: HeardMac) => void;
  readonly #reports = new TokenBucket(REPORTS, 0);
  /** BOUNDED by MAX_KNOWN. */
  readonly #known = new Map<number, Known>();

  constructor(localPeer: PeerName, table: MacCopy, onHeard: (heard: HeardMac) => void) {
    this.#localPeer = localPeer;
    this.#table = table;
    this.#onHeard = onHeard;
  }

  get changes(): number {
    return this.#table.changes;
  }

  lookup(mac: number): number {
    return this.#find(mac).peer;
  }

  /** The kernel gives a lane only frames whose source is known to be here. */
  learnLocal(mac: number, nowMs: number): boolean {
    this.#report(this.#find(mac), mac, this.#localPeer, false, nowMs);
    return true;
  }

  learnRemote(mac: number, peer: PeerName, nowMs: number): void {
    const known = this.#find(mac);
    this.#report(known, mac, peer, known.peer !== peer, nowMs);
  }

  #find(mac: number): Known {
    let known = this.#known.get(mac);
    if (known === undefined) {
      if (this.#known.size >= MAX_KNOWN) this.#known.clear();
      known = { peer: -1, changes: Number.NaN, reportedMs: Number.NEGATIVE_INFINITY };
      this.#known.set(mac, known);
    }
    const { changes } = this.#table;
    if (known.changes !== changes) {
      known.changes = changes;
      known.peer = this.#table.lookup(mac);
    }
    return known;
  }

  #report(known: Known, mac: number, peer: PeerName, isNews: boolean, nowMs: number): void {
    if (nowMs - known.reportedMs < (isNews ? NEWS_MS : REFRESH_MS)) return;
    if (!this.#reports.tryTake(nowMs)) return;
    known.reportedMs = nowMs;
    this.#onHeard({ mac, peer, isNews });
  }
}
