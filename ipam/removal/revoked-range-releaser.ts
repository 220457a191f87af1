/**
 * Decides when this host takes over the ranges of revoked hosts. The decision depends only on the
 * IPAM ring and the trust store, so a release that a crash or a partition interrupts is resumed.
 * The takeover itself is in range-takeover.ts. See "Revoked hosts" in ../README.md.
 */
import { nextBackoffMs } from '../../lib/core/backoff.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { IpamPeerTable } from '../peers/peer-table.ts';
import type { RangeTakeover } from './range-takeover.ts';

/** A first attempt often fails because a voter has yet to receive the revocation. */
const RETRY_BACKOFF = { firstMs: 250, maxMs: 10_000 };
/** Maximum number of takeovers that start together. Each sends a request to every peer. */
const MAX_BATCH_SIZE = 32;

export class RevokedRangeReleaser {
  readonly #localPeer: PeerName;
  readonly #peers: IpamPeerTable;
  readonly #takeover: Pick<RangeTakeover, 'beginRelease'>;
  /** The revoked owners at the last poll. The backoff is reset when they change. */
  #targets: ReadonlySet<PeerName> = new Set();
  #backoffMs = 0;
  #retryAtMs = Number.POSITIVE_INFINITY;

  constructor(
    localPeer: PeerName,
    peers: IpamPeerTable,
    takeover: Pick<RangeTakeover, 'beginRelease'>,
  ) {
    this.#localPeer = localPeer;
    this.#peers = peers;
    this.#takeover = takeover;
  }

  /** The time of the next attempt, or Infinity if none is scheduled. */
  nextTimeoutMs(): number {
    return this.#retryAtMs;
  }

  /**
   * Starts the takeovers that are due.
   * @param isRingCurrent Whether the connected peers have confirmed the local ring. If not, it may
   *   lack a range that a revoked host gave away, or another admin's takeover.
   */
  poll(isRingCurrent: boolean, nowMs: number): void {
    const targets = this.#peers.revokedOwners;
    if (targets !== this.#targets) this.#backoffMs = 0;
    else if (this.#backoffMs > 0 && nowMs < this.#retryAtMs) return;
    this.#targets = targets;
    if (targets.size === 0 || !isRingCurrent) {
      this.#backoffMs = 0;
      this.#retryAtMs = Number.POSITIVE_INFINITY;
      return;
    }
    this.#backoffMs = nextBackoffMs(RETRY_BACKOFF, this.#backoffMs);
    this.#retryAtMs = nowMs + this.#backoffMs;
    const admins = this.#peers.admins();
    // Only the heir tries, so that attempts do not compete.
    const ready = [...targets].filter(
      (target) =>
        this.#peers.heirOf(target, admins) === this.#localPeer &&
        this.#peers.reachesAdminQuorum(target, admins),
    );
    for (const target of ready.slice(0, MAX_BATCH_SIZE)) this.#takeover.beginRelease(target, nowMs);
  }
}
