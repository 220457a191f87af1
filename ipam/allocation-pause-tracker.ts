/**
 * Decides whether allocation is paused, and why. This peer cannot rely on its own copy of the IPAM
 * ring to know which ranges it owns. The copy may be stale after a restart or a stall, and a newly
 * connected peer may claim the same ranges. Allocation therefore pauses until all connected peers
 * have confirmed the local ranges (range-handshake.ts). It also pauses in these states:
 *
 *    starting   The ring was restored from disk or the process stalled. Lasts until another owner
 *               confirms the ranges, or until a timeout if no owner is reachable.
 *    isolated   Peers take over the ranges of an absent peer after T (`--ipalloc-reclaim-after`),
 *               and this peer has been unable to reach a majority for T/2.
 *    cloned     Another live host may have the same peer name, and therefore the same ranges.
 *    unverified The ring names this peer as an owner, but its disk was lost or its ranges may have
 *               been taken over. Lasts until an outside authority has verified them.
 */
import type { PeerName } from '../lib/core/peer-name.ts';
import type { AllocationPauseReason } from './allocator-types.ts';

export interface AllocationPauseInputs {
  /** Whether another host may have the same peer name. */
  readonly isCloned: boolean;
  /** Peers that own ranges in the IPAM ring and are not revoked. */
  readonly rangeOwners: ReadonlySet<PeerName>;
  /**
   * How long a peer must be unreachable before its ranges are taken over automatically, or null if
   * automatic takeover is disabled.
   */
  readonly reclaimAfterMs: number | null;
  /** Connected peers that have not yet confirmed that this peer owns its address ranges. */
  readonly unconfirmedPeers: ReadonlySet<PeerName>;
  hasConfirmed(peer: PeerName): boolean;
  /** The peers in the topology. The set is replaced, not modified, when they change. */
  readonly knownPeers: ReadonlySet<PeerName>;
  /**
   * Returns the time at which a peer that owns address ranges became unreachable, or null if that
   * peer is still connected to the mesh.
   */
  goneSinceMs(peer: PeerName): number | null;
  /**
   * Returns the peers that may vote on taking over an unreachable peer's address ranges. `lostAtMs`
   * is the time at which that peer became unreachable.
   */
  takeoverVoters(lostAtMs: number): readonly PeerName[];
}

export class AllocationPauseTracker {
  readonly #localPeer: PeerName;
  #reason: AllocationPauseReason | null = null;
  /**
   * The deadline for another peer to confirm that this peer still owns its address ranges, or null
   * if no confirmation is needed. Confirmation is needed after a restart or a stall, and allocation
   * is paused in the meantime.
   */
  #confirmDeadlineMs: number | null = null;
  /** The time of the last restart or stall. Older evidence says nothing about the ranges. */
  #doubtSinceMs = 0;
  /**
   * Whether the ranges await an outside authority's verdict. A peer that has `owned-nothing` since
   * then gets all its ranges from confirmed donors, and so need not wait for it.
   */
  #verification: 'done' | 'pending' | 'owned-nothing' = 'done';
  #lastMajorityMs = 0;
  #wasCloned = false;
  /** The last result of #isCutOff, which is too expensive to compute for every message. */
  #cachedCutOffResult: { readonly view: AllocationPauseInputs; readonly result: boolean } | null =
    null;
  /** The time at which the first handshakes for the local ranges began. */
  #firstCheckMs: number | null = null;
  #wasConfirmed = false;

  constructor(localPeer: PeerName) {
    this.#localPeer = localPeer;
  }

  /** The reason why allocation is paused, or null if it is not. */
  get reason(): AllocationPauseReason | null {
    return this.#reason;
  }

  /**
   * The time since which this peer has been waiting for the first confirmation of its ranges after
   * the router started. It is Infinity if the peer is not waiting for that confirmation.
   */
  get firstCheckSinceMs(): number {
    const isWaiting = this.#reason === 'checking' && !this.#wasConfirmed;
    return (isWaiting ? this.#firstCheckMs : null) ?? Number.POSITIVE_INFINITY;
  }

  get isUnverified(): boolean {
    return this.#verification !== 'done';
  }

  set isUnverified(value: boolean) {
    this.#verification = value ? 'pending' : 'done';
  }

  start(nowMs: number): void {
    this.#lastMajorityMs = nowMs;
  }

  /**
   * Pauses allocation until another range owner confirms that this peer's address ranges have not
   * been taken over. `forMs` is the maximum duration of the pause if no other owner is reachable.
   * A pause that is already in progress is never shortened.
   */
  requireConfirmation(nowMs: number, forMs: number): void {
    this.#confirmDeadlineMs = Math.max(this.#confirmDeadlineMs ?? nowMs, nowMs + forMs);
    this.#doubtSinceMs = nowMs;
  }

  /**
   * Shortens the wait for a confirmation to `forMs` in total, because the ranges had not been taken
   * over at `asOfMs`. The rest of the wait lets running peers connect and correct a stale ring.
   */
  shortenConfirmation(asOfMs: number, forMs: number): void {
    if (this.#confirmDeadlineMs !== null && asOfMs > this.#doubtSinceMs)
      this.#confirmDeadlineMs = this.#doubtSinceMs + forMs;
  }

  /** Re-evaluates whether allocation is paused. Returns whether the pause reason changed. */
  update(view: AllocationPauseInputs, nowMs: number): boolean {
    const before = this.#reason;
    this.#reason = this.#computeReason(view, nowMs);
    if (this.#reason === 'checking') this.#firstCheckMs ??= nowMs;
    if (this.#reason === null && this.#firstCheckMs !== null) this.#wasConfirmed = true;
    return this.#reason !== before;
  }

  #computeReason(view: AllocationPauseInputs, nowMs: number): AllocationPauseReason | null {
    const { rangeOwners, reclaimAfterMs, unconfirmedPeers } = view;
    const isCutOff = this.#isCutOff(view);
    if (!isCutOff) this.#lastMajorityMs = nowMs;
    if (view.isCloned) {
      this.#wasCloned = true;
      return 'cloned';
    }
    if (this.#wasCloned) {
      this.#wasCloned = false;
      this.requireConfirmation(nowMs, 0);
    }
    // A peer that owns no ranges cannot allocate anyway, so there is nothing to pause.
    if (!rangeOwners.has(this.#localPeer)) {
      if (this.isUnverified && rangeOwners.size > 0) this.#verification = 'owned-nothing';
      return null;
    }
    const majorityMissingMs = nowMs - this.#lastMajorityMs;
    if (reclaimAfterMs !== null && majorityMissingMs >= reclaimAfterMs / 2) {
      // This peer has been cut off from most other peers for so long that they may take over its
      // address ranges. After it reconnects, it must not allocate until another peer confirms that
      // it still owns those ranges.
      this.requireConfirmation(nowMs, 0);
      return 'isolated';
    }
    if (unconfirmedPeers.size > 0) return 'checking';
    const remaining = this.#verification === 'pending' ? 'unverified' : null;
    if (this.#confirmDeadlineMs === null) return remaining;
    const others = [...rangeOwners].filter((peer) => peer !== this.#localPeer);
    const isConfirmed = others.some((peer) => view.hasConfirmed(peer));
    const isOver = nowMs >= this.#confirmDeadlineMs && reclaimAfterMs === null;
    if (others.length > 0 && !isOver && (!isConfirmed || (reclaimAfterMs !== null && isCutOff))) {
      return 'starting';
    }
    this.#confirmDeadlineMs = null;
    return remaining;
  }

  /**
   * Returns whether this peer is on the minority side of a network partition. In that case, the
   * unreachable peers have enough votes to take over this peer's address ranges.
   */
  #isCutOff(view: AllocationPauseInputs): boolean {
    if (view.reclaimAfterMs === null) return false;
    const last = this.#cachedCutOffResult;
    if (last?.view.knownPeers === view.knownPeers && last.view.rangeOwners === view.rangeOwners)
      return last.result;
    const isLost = (peer: PeerName): boolean =>
      peer !== this.#localPeer && !view.knownPeers.has(peer);
    const lossTimes = new Set([...view.rangeOwners].filter(isLost).map(view.goneSinceMs));
    const result = [...lossTimes].some((lostAtMs) => {
      const voters = view.takeoverVoters(lostAtMs ?? Number.POSITIVE_INFINITY);
      return 2 * voters.filter(isLost).length > voters.length;
    });
    this.#cachedCutOffResult = { view, result };
    return result;
  }
}
