/**
 * Chooses which peer to ask when this peer has run out of free addresses in a subnet. The process
 * of asking one peer after another is called a search. All pending allocations in a subnet share
 * one search.
 *
 * A request can be lost, or can arrive before the peer has a route back to this host. Requests are
 * therefore resent with exponential backoff, from 500 ms up to IPAM_TICK_INTERVAL_MS.
 */

import { nextBackoffMs } from '../../lib/core/backoff.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { type AddressRange, formatRangeAsCidr } from '../space/address-range.ts';
import { IPAM_TICK_INTERVAL_MS } from '../tuning.ts';

const REPEAT_BACKOFF = { firstMs: 500, maxMs: IPAM_TICK_INTERVAL_MS };

interface FreeSpaceSearch {
  readonly startedAtMs: number;
  /**
   * The outstanding request for free addresses, or null if there is none. `peer` is the peer that
   * was asked, or null if no suitable peer was reachable. `atMs` is the time of the request, and
   * `pauseMs` is the delay before it is resent.
   */
  outstandingRequest: {
    readonly peer: PeerName | null;
    readonly atMs: number;
    readonly pauseMs: number;
  } | null;
  /**
   * Peers that have refused to donate addresses. The set is cleared every IPAM_TICK_INTERVAL_MS.
   */
  readonly deniedBy: Set<PeerName>;
  /** Peers that have refused at any time during this search. It is used only for diagnostics. */
  readonly everDeniedBy: Set<PeerName>;
}

export interface FreeSpaceDonorCandidates {
  isReachable(peer: PeerName): boolean;
  /** Lists all peers with free addresses, best first, and those that are worth a short wait. */
  rank(): { readonly all: readonly PeerName[]; readonly preferred: readonly PeerName[] };
}

export class FreeSpaceRequestTracker {
  /**
   * The searches for free addresses that are in progress, keyed by subnet in CIDR notation. The
   * size is limited by the number of subnets with pending requests.
   */
  readonly #searches = new Map<string, FreeSpaceSearch>();

  /**
   * Chooses the peer to ask for free addresses in the range. Returns null if an earlier request is
   * still awaiting a reply, or if there is no peer left to ask.
   * @param peers The candidate peers. `peers.rank` is only called when a request is due.
   */
  chooseDonor(
    range: AddressRange,
    peers: FreeSpaceDonorCandidates,
    nowMs: number,
  ): PeerName | null {
    const key = formatRangeAsCidr(range);
    const search = this.#searches.getOrInsertComputed(key, () => ({
      startedAtMs: nowMs,
      outstandingRequest: null,
      deniedBy: new Set(),
      everDeniedBy: new Set(),
    }));
    const { outstandingRequest: asked } = search;
    const isThere = asked?.peer != null && peers.isReachable(asked.peer);
    if (isThere && nowMs < asked.atMs + asked.pauseMs) return null;
    const { all, preferred } = peers.rank();
    const candidates = all.filter((p) => !search.deniedBy.has(p));
    if (candidates.length === 0) return null;
    // A new host receives the ring before it has routes beyond its first neighbour. If it always
    // asked that neighbour, blocks that another peer has reclaimed would never be reused.
    const awaitsRoute =
      nowMs < search.startedAtMs + REPEAT_BACKOFF.firstMs &&
      preferred.length > 0 &&
      !preferred.some((p) => peers.isReachable(p));
    const left = awaitsRoute ? [] : candidates.filter((p) => peers.isReachable(p));
    // Keep asking the same peer until the backoff reaches IPAM_TICK_INTERVAL_MS. After that, prefer
    // another candidate, so that one unresponsive peer cannot hold up the search.
    const again =
      isThere && asked.pauseMs < REPEAT_BACKOFF.maxMs && left.includes(asked.peer as PeerName);
    const peer = again ? asked.peer : (left.find((p) => p !== asked?.peer) ?? left[0] ?? null);
    const isWaiting = asked !== null && nowMs < asked.atMs + asked.pauseMs;
    if (peer === null && asked?.peer === null && isWaiting) return null;
    const pauseMs = nextBackoffMs(REPEAT_BACKOFF, peer === asked?.peer ? asked.pauseMs : 0);
    search.outstandingRequest = { peer, atMs: nowMs, pauseMs };
    return peer;
  }

  handleDenied(range: AddressRange, peer: PeerName): void {
    const search = this.#searches.get(formatRangeAsCidr(range));
    if (search === undefined) return;
    search.deniedBy.add(peer);
    search.everDeniedBy.add(peer);
    if (search.outstandingRequest?.peer === peer) search.outstandingRequest = null;
  }

  /** Returns whether a peer has refused to donate addresses in the current search in a range. */
  hasDenied(range: AddressRange, peer: PeerName): boolean {
    return this.#searches.get(formatRangeAsCidr(range))?.everDeniedBy.has(peer) ?? false;
  }

  /**
   * Returns the time (in ms) at which the next space request is resent, or Infinity if none is
   * scheduled.
   */
  nextRepeatMs(): number {
    let next = Number.POSITIVE_INFINITY;
    for (const { outstandingRequest } of this.#searches.values()) {
      if (outstandingRequest !== null)
        next = Math.min(next, outstandingRequest.atMs + outstandingRequest.pauseMs);
    }
    return next;
  }

  /**
   * Clears overdue space requests that could not be resent, so that the next attempt starts with
   * the initial backoff.
   */
  clearOverdueRequests(nowMs: number): void {
    for (const search of this.#searches.values()) {
      const { outstandingRequest } = search;
      if (
        outstandingRequest !== null &&
        outstandingRequest.atMs + outstandingRequest.pauseMs <= nowMs
      )
        search.outstandingRequest = null;
    }
  }

  /**
   * Forgets which peers denied a space request, because they may have free space by now. The
   * backoff is not reset.
   */
  forgetDenials(): void {
    for (const search of this.#searches.values()) search.deniedBy.clear();
  }

  clear(): void {
    this.#searches.clear();
  }

  /**
   * Cancels the search for free addresses in every subnet for which `isWanted` returns false. The
   * callback receives the subnet in CIDR notation.
   */
  retainSearches(isWanted: (key: string) => boolean): void {
    for (const key of this.#searches.keys()) if (!isWanted(key)) this.#searches.delete(key);
  }
}
