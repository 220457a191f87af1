/**
 * Whether new addresses are handed out, and why not. The ring alone is no proof of what is ours: it
 * may come from a disk or from before a standstill, and a peer that has just been met may believe
 * to own the same. So addresses wait until all peers in contact have confirmed our ranges
 * (range-handshake.ts), and in these cases:
 *
 *   starting   the ring comes from the store, or the process stood still: until another owner has
 *              confirmed it; if none can be reached, for a limited time
 *   isolated   peers take over the ranges of those that are gone for a time T
 *              (`--ipalloc-reclaim-after`), and we have been cut off from a majority for T/2
 *   cloned     another living host may have our name, and own the same ranges
 */
import type { PeerName } from '../core/peer-name.js';
import type { Held } from './interfaces.js';

export interface HoldView {
  /** Another host may have our name. */
  readonly isCloned: boolean;
  /** Of the ring. */
  readonly owners: ReadonlySet<PeerName>;
  /** T; null: nobody takes over by itself. */
  readonly reclaimAfterMs: number | null;
  /** Peers in contact whose confirmation is missing. */
  readonly awaited: ReadonlySet<PeerName>;
  hasConfirmed(peer: PeerName): boolean;
  /** In the topology. */
  isKnown(peer: PeerName): boolean;
  /** When an owner left the topology; null: it is in it. */
  goneSinceMs(peer: PeerName): number | null;
  /** Who decides about peers that lost sight of each other at that time. */
  electorate(lostAtMs: number): readonly PeerName[];
}

export class Hold {
  readonly #localPeer: PeerName;
  #reason: Held | null = null;
  /** Until an owner has confirmed our ranges, or this time; null: nothing is in doubt. */
  #doubtUntilMs: number | null = null;
  #lastMajorityMs = 0;
  #wasCloned = false;

  constructor(localPeer: PeerName) {
    this.#localPeer = localPeer;
  }

  /** null: addresses are handed out. */
  get reason(): Held | null {
    return this.#reason;
  }

  start(nowMs: number): void {
    this.#lastMajorityMs = nowMs;
  }

  /** Others may have taken our ranges over. @param forMs if no other owner can be reached */
  doubt(nowMs: number, forMs: number): void {
    this.#doubtUntilMs = nowMs + forMs;
  }

  /** @returns whether `reason` changed */
  update(view: HoldView, nowMs: number): boolean {
    const before = this.#reason;
    this.#reason = this.#next(view, nowMs);
    return this.#reason !== before;
  }

  #next(view: HoldView, nowMs: number): Held | null {
    const { owners, reclaimAfterMs, awaited } = view;
    const isCutOff = this.#isCutOff(view);
    if (!isCutOff) this.#lastMajorityMs = nowMs;
    if (view.isCloned) {
      this.#wasCloned = true;
      return 'cloned';
    }
    if (this.#wasCloned) {
      this.#wasCloned = false;
      this.doubt(nowMs, 0);
    }
    // Who has nothing can hand out nothing.
    if (!owners.has(this.#localPeer)) return null;
    const majorityMissingMs = nowMs - this.#lastMajorityMs;
    if (reclaimAfterMs !== null && majorityMissingMs >= reclaimAfterMs / 2) {
      // Others may have decided by the time we are back.
      this.doubt(nowMs, 0);
      return 'isolated';
    }
    if (awaited.size > 0) return 'checking';
    if (this.#doubtUntilMs === null) return null;
    const others = [...owners].filter((peer) => peer !== this.#localPeer);
    const isConfirmed = others.some((peer) => view.hasConfirmed(peer));
    const isOver = nowMs >= this.#doubtUntilMs && reclaimAfterMs === null;
    if (others.length > 0 && !isOver && (!isConfirmed || (reclaimAfterMs !== null && isCutOff))) {
      return 'starting';
    }
    this.#doubtUntilMs = null;
    return null;
  }

  /**
   * Those that we have lost sight of may be a majority of those that decide about us: they could
   * agree on something without us.
   */
  #isCutOff(view: HoldView): boolean {
    if (view.reclaimAfterMs === null) return false;
    const isLost = (peer: PeerName): boolean => peer !== this.#localPeer && !view.isKnown(peer);
    return [...view.owners].filter(isLost).some((peer) => {
      const voters = view.electorate(view.goneSinceMs(peer) ?? Number.POSITIVE_INFINITY);
      return 2 * voters.filter(isLost).length > voters.length;
    });
  }
}
