/**
 * Tracks conflicts that cannot be resolved automatically: ranges disputed with a legacy peer, and
 * rings that cannot be merged. Conflicts are reported in the status and disputed ranges are
 * excluded from allocation, but connections stay open.
 */
import type { Ipv4 } from '../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { RangeConflictStatus } from '../allocator-types.ts';
import type { RingConflict } from '../ring/ring-merge.ts';
import type { AddressRange } from '../space/address-range.ts';

/** A conflict is forgotten if it has not been seen again in any peer's IPAM ring for this long. */
const FORGET_AFTER_MS = 5 * 60_000;
const MAX_CONFLICTS = 1024;
const MAX_REFUSALS = 64;

interface DisputedRange {
  readonly range: AddressRange;
  readonly theirs: PeerName;
  readonly sinceMs: number;
  lastSeenMs: number;
  readonly reason: string;
}

/** A peer whose IPAM ring cannot be merged with the local ring. */
export interface RejectedIpamRing {
  readonly peer: PeerName;
  readonly code: string;
  readonly text: string;
  readonly sinceMs: number;
}

export class UnresolvedRingConflicts {
  /**
   * The address ranges whose ownership is disputed, keyed by first address and by the peer that
   * claims them. Holds at most MAX_CONFLICTS entries.
   */
  readonly #conflicts = new Map<string, DisputedRange>();
  /**
   * The reason why each peer's IPAM ring could not be merged with the local ring. Holds at most
   * MAX_REFUSALS entries.
   */
  readonly #rejectedRings = new Map<PeerName, RejectedIpamRing & { lastMs: number }>();

  get size(): number {
    return this.#conflicts.size + this.#rejectedRings.size;
  }

  get rejectedRings(): readonly RejectedIpamRing[] {
    return [...this.#rejectedRings.values()];
  }

  /** The peers involved in any conflict. */
  get peers(): PeerName[] {
    return [
      ...[...this.#conflicts.values()].map(({ theirs }) => theirs),
      ...this.#rejectedRings.keys(),
    ];
  }

  /** The disputed ranges, which must not be allocated from. */
  get disputedRanges(): readonly AddressRange[] {
    return [...this.#conflicts.values()].map(({ range }) => range);
  }

  /** Records a disputed range. Returns whether the conflict is new. */
  recordConflict(conflict: RingConflict, reason: string, nowMs: number): boolean {
    const key = `${conflict.theirs.token} ${conflict.theirs.peer}`;
    const known = this.#conflicts.get(key);
    if (known !== undefined) {
      known.lastSeenMs = nowMs;
      return false;
    }
    if (this.#conflicts.size >= MAX_CONFLICTS) return false;
    this.#conflicts.set(key, {
      range: { start: conflict.start, end: conflict.end },
      theirs: conflict.theirs.peer,
      sinceMs: nowMs,
      lastSeenMs: nowMs,
      reason,
    });
    return true;
  }

  /** Records that a peer's IPAM ring was rejected. Returns whether the rejection is new. */
  recordRejectedRing(peer: PeerName, code: string, text: string, nowMs: number): boolean {
    const known = this.#rejectedRings.get(peer);
    if (known === undefined && this.#rejectedRings.size >= MAX_REFUSALS) return false;
    this.#rejectedRings.set(peer, {
      peer,
      code,
      text,
      sinceMs: known?.sinceMs ?? nowMs,
      lastMs: nowMs,
    });
    return known?.code !== code;
  }

  /**
   * Forgets resolved conflicts with a peer. Call this after that peer's IPAM ring has been merged
   * successfully. A conflict is kept if the merge at `nowMs` found it again.
   */
  forgetResolved(peer: PeerName, nowMs: number): void {
    this.#rejectedRings.delete(peer);
    for (const [key, { theirs, lastSeenMs }] of this.#conflicts) {
      if (theirs === peer && lastSeenMs < nowMs) this.#conflicts.delete(key);
    }
  }

  /**
   * Forgets the recorded conflicts after the local IPAM ring has been replaced. Conflicts with
   * peers that are configured with a different allocation range are kept, because a new ring does
   * not resolve them.
   */
  clear(): void {
    this.#conflicts.clear();
    for (const [peer, { code }] of this.#rejectedRings) {
      if (code !== 'ipam-range-differs') this.#rejectedRings.delete(peer);
    }
  }

  /** Forgets conflicts that have not recurred, and the rings of peers that have shut down. */
  expire(nowMs: number, hasShutDown: (peer: PeerName) => boolean): void {
    for (const [key, { lastSeenMs }] of this.#conflicts) {
      if (nowMs - lastSeenMs > FORGET_AFTER_MS) this.#conflicts.delete(key);
    }
    for (const [peer, { lastMs }] of this.#rejectedRings) {
      if (nowMs - lastMs > FORGET_AFTER_MS || hasShutDown(peer)) this.#rejectedRings.delete(peer);
    }
  }

  status(nowMs: number): RangeConflictStatus[] {
    return [...this.#conflicts.values()].map((conflict) => ({
      start: conflict.range.start as Ipv4,
      theirs: conflict.theirs,
      sinceMs: nowMs - conflict.sinceMs,
      reason: conflict.reason,
    }));
  }
}
