/**
 * Implements the protocol for taking over a dead peer's ranges. It ensures that only one peer takes
 * them over, and that a live peer keeps its ranges. The candidate asks every reachable v3 peer.
 * Each of them checks that the target is absent from its own topology, and votes for only one
 * candidate at a time.
 *
 *    candidate ── ask ──> peers ── agree | refuse ──> candidate ── all agree ──> ranges transferred
 *
 * An automatic takeover (`--ipalloc-reclaim-after`) also requires a majority of all range owners.
 * The target must have set that option too, because only then does it stop allocating in time.
 * The takeover of a revoked host requires a quorum of the admins instead.
 */
import { type PeerName, peerNameFromNumber } from '../../lib/core/peer-name.ts';
import type { Random } from '../../lib/core/random.ts';
import type { IpamActionQueue } from '../action-queue.ts';
import type { IpamRequestId, IpamSnapshot } from '../allocator-types.ts';
import {
  TAKEOVER_REFUSALS,
  type TakeoverMessage,
  type TakeoverRefusal,
} from '../peers/message-codec.ts';
import type { IpamMessageSender } from '../peers/message-sender.ts';
import type { IpamSignatures } from '../peers/message-signatures.ts';
import type { IpamPeerTable } from '../peers/peer-table.ts';
import type { RingView } from '../ring/ring.ts';
import { type AddressRange, rangesOverlap } from '../space/address-range.ts';

/**
 * How long a peer waits for votes after it has proposed to take over a dead peer's address ranges.
 * This must be shorter than PROMISE_MS, so that the first votes are still valid when the last vote
 * arrives.
 */
const ANSWER_MS = 10_000;
const PROMISE_MS = 30_000;
/** How long the result of an address range takeover is assumed to take to reach all peers. */
const SPREAD_MS = 60_000;
const RETRY_MS = 60_000;
/**
 * How long a disconnected member is given to reconnect, in case its router is only restarting.
 * During this time, this peer votes against any takeover of the member's address ranges.
 */
const RESTART_MS = 30_000;
const MAX_PROMISES = 1024;
const NO_ADMIN_QUORUM =
  "too many admins are unreachable, and one of them may be taking over these ranges; if they are permanently down, remove them with 'weave remove'";

type ReleaseVotes = NonNullable<IpamSnapshot['releaseVotes']>;

interface TakeoverAttempt {
  readonly round: bigint;
  /**
   * The ID of the `weave rmpeer` request that started this takeover, or null if the takeover
   * started automatically.
   */
  readonly requestId: IpamRequestId | null;
  readonly force: boolean;
  /** Whether the target was revoked when the takeover started. */
  readonly isRelease: boolean;
  readonly waitingFor: Set<PeerName>;
  readonly agreedPeers: Set<PeerName>;
  readonly deadlineMs: number;
}

interface TakeoverPromise {
  readonly candidate: PeerName;
  readonly promisedAtMs: number;
  /** Whether the candidate knows the target to be revoked. Such a promise does not expire. */
  readonly isRelease: boolean;
  /** The address ranges that the dead peer owned when this peer agreed to their takeover. */
  readonly ranges: readonly AddressRange[];
}

export interface RangeTakeoverDeps {
  readonly peers: IpamPeerTable;
  readonly random: Random;
  readonly ring: RingView;
  readonly signatures: Pick<IpamSignatures, 'hasKey'>;
  readonly sender: Pick<IpamMessageSender, 'sendBallot'>;
  readonly outbox: Pick<IpamActionQueue, 'requestSave'>;
  /** Called when the takeover is approved and the target's ranges may be transferred. */
  readonly onAgreed: (target: PeerName, request: IpamRequestId | null) => void;
  /** Called when the takeover fails, with a one-sentence reason. */
  readonly onRefused: (target: PeerName, request: IpamRequestId | null, why: string) => void;
}

export class RangeTakeover {
  readonly #localPeer: PeerName;
  readonly #deps: RangeTakeoverDeps;
  /** Takeovers in progress, keyed by target. The size is limited by the number of range owners. */
  readonly #attempts = new Map<PeerName, TakeoverAttempt>();
  /**
   * The takeovers by other peers that this peer has agreed to, keyed by the peer being removed.
   * Holds at most MAX_PROMISES entries.
   */
  readonly #promises = new Map<PeerName, TakeoverPromise>();
  /**
   * The earliest time of the next automatic takeover attempt, keyed by the peer being removed. An
   * entry is deleted once that time has passed.
   */
  readonly #retryAtMs = new Map<PeerName, number>();

  constructor(localPeer: PeerName, deps: RangeTakeoverDeps) {
    this.#localPeer = localPeer;
    this.#deps = deps;
  }

  /**
   * Starts taking over the address ranges of `target`, by asking all reachable v3 peers to agree.
   * If `force` is true, the takeover proceeds even if other peers are unreachable or do not reply.
   */
  begin(target: PeerName, requestId: IpamRequestId | null, force: boolean, nowMs: number): void {
    const why = this.#findReasonNotToBegin(target, requestId !== null && !force);
    if (why !== null) {
      this.#deps.onRefused(target, requestId, why);
      return;
    }
    const { peers, random, sender } = this.#deps;
    const others = [...peers.knownPeers].filter(
      (peer) => peer !== this.#localPeer && peers.v3Peers.has(peer),
    );
    const round = random.uint64();
    const isRelease = peers.isRevoked(target);
    this.#attempts.set(target, {
      round,
      requestId,
      force,
      isRelease,
      waitingFor: new Set(others),
      agreedPeers: new Set([this.#localPeer]),
      deadlineMs: nowMs + ANSWER_MS,
    });
    const step = isRelease ? 'ask-release' : requestId === null ? 'ask-if-gone' : 'ask';
    sender.sendBallot(others, { step, target, round, reason: '' }, nowMs);
    this.#approveIfAllAgreed(target);
  }

  /** Starts taking over a revoked host's ranges, unless an attempt is in progress. */
  beginRelease(target: PeerName, nowMs: number): void {
    if (!this.#attempts.has(target)) this.begin(target, null, false, nowMs);
  }

  /** Returns the votes that must survive a restart. */
  listReleaseVotes(): ReleaseVotes {
    return [...this.#promises]
      .filter(([target]) => this.#isReleasePending(target))
      .map(([target, { candidate }]) => [target, candidate]);
  }

  /** Loads the result of `listReleaseVotes`. Call this after the ring has been restored. */
  restoreReleaseVotes(votes: ReleaseVotes, nowMs: number): void {
    for (const [target, candidate] of votes)
      this.#promise(peerNameFromNumber(target), peerNameFromNumber(candidate), true, nowMs);
  }

  handleBallot(from: PeerName, ballot: TakeoverMessage, nowMs: number): void {
    const { target, round } = ballot;
    const attempt = this.#attempts.get(target);
    const isAnswer = attempt?.round === round && attempt.waitingFor.has(from);
    if (ballot.step !== 'agree' && ballot.step !== 'refuse') this.#vote(from, ballot, nowMs);
    else if (ballot.step === 'agree' && isAnswer) {
      attempt.waitingFor.delete(from);
      attempt.agreedPeers.add(from);
      this.#approveIfAllAgreed(target);
    } else if (ballot.step === 'refuse' && isAnswer) {
      this.#failAttempt(
        target,
        `${this.#deps.peers.describe(from)} refused the takeover: ${TAKEOVER_REFUSALS[ballot.reason || 'unknown']}`,
        nowMs,
      );
    }
  }

  /** Ends this peer's attempts, because it would take the ranges with it when it leaves. */
  abandonAll(nowMs: number): void {
    for (const target of this.#attempts.keys()) {
      this.#failAttempt(target, 'this host is leaving the network', nowMs);
    }
  }

  handleTick(nowMs: number): void {
    for (const [target, attempt] of this.#attempts) {
      if (nowMs < attempt.deadlineMs) continue;
      const silent = [...attempt.waitingFor]
        .slice(0, 8)
        .map((peer) => this.#deps.peers.describe(peer));
      // Workers that have just lost power are still in the topology, and must not delay a release.
      const hasAdminVotes =
        attempt.isRelease &&
        !this.#deps.peers.admins().some((peer) => attempt.waitingFor.has(peer));
      if (attempt.force || hasAdminVotes) this.#approveAttempt(target, attempt);
      else
        this.#failAttempt(
          target,
          `no reply to the takeover request from ${silent.join(', ')}`,
          nowMs,
        );
    }
    for (const [target, { promisedAtMs }] of this.#promises) {
      if (nowMs - promisedAtMs > SPREAD_MS && !this.#isReleasePending(target))
        this.#promises.delete(target);
    }
    for (const [target, atMs] of this.#retryAtMs) if (atMs <= nowMs) this.#retryAtMs.delete(target);
    this.#startAutomaticTakeovers(nowMs);
  }

  /**
   * Returns whether the local peer may confirm that `peer` owns its address ranges. Returns false
   * while a takeover of those ranges is in progress. A promise that covers no ranges is ignored,
   * because no change to the ring would ever fulfil it.
   */
  mayConfirm(peer: PeerName): boolean {
    return !this.#attempts.has(peer) && (this.#promises.get(peer)?.ranges.length ?? 0) === 0;
  }

  /**
   * Drops the promises whose takeover has happened, or has nothing left to take after another one.
   * A promise that covers no ranges is kept: the local ring may have been outdated, so this peer
   * must still refuse other candidates.
   */
  handleRingChanged(): void {
    for (const [target, { candidate, ranges }] of this.#promises) {
      const ownsAny = (owner: PeerName): boolean =>
        this.#deps.ring
          .rangesOf(owner)
          .some((range) => ranges.some((lost) => rangesOverlap(range, lost)));
      if (ranges.length > 0 && (ownsAny(candidate) || !ownsAny(target)))
        this.#promises.delete(target);
    }
  }

  /**
   * Starts taking over the address ranges of peers that have been unreachable for too long. To
   * avoid competing attempts, the peer with the lowest name tries first, and each of the other
   * peers waits RETRY_MS longer than the one before it. Ephemeral peers come last.
   */
  #startAutomaticTakeovers(nowMs: number): void {
    const { peers, ring } = this.#deps;
    const afterMs = peers.reclaimAfterMs;
    if (afterMs === null) return;
    const all = peers.votingOwners(ring.owners());
    const able = [...all].filter((peer) => peers.knownPeers.has(peer) && peers.v3Peers.has(peer));
    if (!all.has(this.#localPeer)) return;
    able.sort((a, b) => a - b);
    const order = [...new Set([...peers.preferPermanent(able), ...able])];
    const staggerMs = RETRY_MS * order.indexOf(this.#localPeer);
    for (const target of all) {
      const waitMs = Math.max(afterMs, peers.reclaimDelayMsOf(target) ?? Infinity) + staggerMs;
      if (target === this.#localPeer || peers.absentForMs(target, nowMs) < waitMs) continue;
      if (this.#attempts.has(target) || nowMs < (this.#retryAtMs.get(target) ?? 0)) continue;
      this.#retryAtMs.set(target, nowMs + RETRY_MS);
      this.begin(target, null, false, nowMs);
    }
  }

  #vote(from: PeerName, ballot: TakeoverMessage, nowMs: number): void {
    const { peers, outbox } = this.#deps;
    const { step, target } = ballot;
    const reason = this.#findReasonToRefuse(from, target, step === 'ask-if-gone', nowMs);
    if (reason === null) {
      const isRelease = step === 'ask-release';
      this.#promise(target, from, isRelease, nowMs);
      // Only the votes of admins make up the quorum, so workers are spared the disk write.
      if (isRelease && peers.admins().includes(this.#localPeer)) outbox.requestSave();
    }
    const answer = reason === null ? 'agree' : 'refuse';
    this.#deps.sender.sendBallot([from], { ...ballot, step: answer, reason: reason ?? '' }, nowMs);
  }

  #promise(target: PeerName, candidate: PeerName, isRelease: boolean, nowMs: number): void {
    const ranges = this.#deps.ring.rangesOf(target);
    this.#promises.set(target, { candidate, promisedAtMs: nowMs, isRelease, ranges });
  }

  /** Returns whether this peer has voted for a release whose result has not arrived. */
  #isReleasePending(target: PeerName): boolean {
    const { peers, ring } = this.#deps;
    const isRelease = this.#promises.get(target)?.isRelease === true;
    return isRelease && ring.hasOwner(target) && !peers.knownPeers.has(target);
  }

  /**
   * Decides whether to let the peer `from` take over the address ranges of `target`. Returns null
   * to agree. Otherwise, returns the reason for refusing, which is sent back to that peer.
   */
  #findReasonToRefuse(
    from: PeerName,
    target: PeerName,
    ifGone: boolean,
    nowMs: number,
  ): TakeoverRefusal | null {
    const { peers } = this.#deps;
    if (target === this.#localPeer) return 'running';
    if (peers.knownPeers.has(target)) return 'reachable';
    if (this.#deps.signatures.hasKey(target) && peers.absentForMs(target, nowMs) < RESTART_MS) {
      return 'restarting';
    }
    // A voter that started after the target disappeared relies on the candidate to know the delay.
    const afterMs = peers.reclaimDelayMsOf(target) ?? peers.reclaimAfterMs ?? Infinity;
    if (ifGone && peers.absentForMs(target, nowMs) < 0.75 * afterMs) {
      return 'too-soon';
    }
    const promise = this.#promises.get(target);
    const promised = promise !== undefined && nowMs - promise.promisedAtMs < PROMISE_MS;
    if ((promised && promise.candidate !== from) || this.#isPromisedToAbsentAdmin(target)) {
      return 'promised';
    }
    if (!this.#attempts.has(target)) {
      const full = this.#promises.size >= MAX_PROMISES && promise === undefined;
      return full ? 'busy' : null;
    }
    // Both this peer and the sender are trying to take over the same ranges. The peer with the
    // lower name continues, and the other gives up.
    if (this.#localPeer < from) return 'competing';
    this.#failAttempt(target, `${peers.describe(from)} is already taking over these ranges`, nowMs);
    return null;
  }

  /**
   * Returns whether this peer let an admin take over a revoked host's ranges, and that admin
   * disappeared before the result arrived. It may be allocating from them behind a partition.
   */
  #isPromisedToAbsentAdmin(target: PeerName): boolean {
    const { peers } = this.#deps;
    const candidate = this.#promises.get(target)?.candidate;
    if (candidate === undefined || peers.knownPeers.has(candidate)) return false;
    return this.#isReleasePending(target) && peers.admins().includes(candidate);
  }

  /**
   * Checks whether this peer can start taking over the address ranges of `target`. Returns null if
   * it can, or otherwise a message that explains why not.
   */
  #findReasonNotToBegin(target: PeerName, needsOwners: boolean): string | null {
    const { peers, ring } = this.#deps;
    if (peers.knownPeers.has(target)) {
      return `${peers.describe(target)} is alive and still connected; stop Weave Net on that host, or wait until it has left the mesh`;
    }
    if (this.#attempts.has(target)) return 'a takeover of this peer is already in progress';
    if (this.#isPromisedToAbsentAdmin(target)) return TAKEOVER_REFUSALS.promised;
    if (!needsOwners) return null;
    if (peers.isRevoked(target)) return peers.reachesAdminQuorum(target) ? null : NO_ADMIN_QUORUM;
    const others = [...peers.votingOwners(ring.owners())].filter((peer) => peer !== target);
    const missing = others.filter((peer) => !peers.knownPeers.has(peer));
    if (2 * missing.length < others.length || others.length === 0) return null;
    const names = missing.slice(0, 8).map((peer) => peers.describe(peer));
    return `most other range owners are unreachable (${names.join(', ')}) and might still be connected to the peer being removed; if those owners are also permanently down, retry with --force, which can cause duplicate addresses if the peer is still running`;
  }

  #approveIfAllAgreed(target: PeerName): void {
    const attempt = this.#attempts.get(target);
    if (attempt === undefined || attempt.waitingFor.size > 0) return;
    if (attempt.requestId !== null || attempt.isRelease) {
      this.#approveAttempt(target, attempt);
      return;
    }
    const { peers } = this.#deps;
    const voters = peers.requiredTakeoverVoters(
      peers.goneSinceMs(target) ?? Number.NEGATIVE_INFINITY,
    );
    const votes = voters.filter((peer) => attempt.agreedPeers.has(peer)).length;
    if (2 * votes > voters.length) this.#approveAttempt(target, attempt);
    else {
      this.#attempts.delete(target);
      const why = `only ${votes} of ${voters.length} range owners agreed, but a majority is required`;
      this.#deps.onRefused(target, null, why);
    }
  }

  #approveAttempt(target: PeerName, attempt: TakeoverAttempt): void {
    this.#attempts.delete(target);
    const { peers, onAgreed, onRefused } = this.#deps;
    if (peers.knownPeers.has(target) || (attempt.isRelease && !peers.isRevoked(target))) {
      onRefused(target, attempt.requestId, 'the peer to be removed has just reconnected');
    } else onAgreed(target, attempt.requestId);
  }

  #failAttempt(target: PeerName, why: string, nowMs: number): void {
    const attempt = this.#attempts.get(target);
    if (attempt === undefined) return;
    this.#attempts.delete(target);
    this.#retryAtMs.set(target, nowMs + RETRY_MS);
    this.#deps.onRefused(target, attempt.requestId, why);
  }
}
