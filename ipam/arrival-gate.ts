/**
 * Blocks data traffic from a previously isolated host until its addresses have been checked for
 * conflicts.
 *
 * While a host is alone, other hosts may allocate the same addresses, either because they have a
 * separate ring or because they took over its ranges. When the host connects, it therefore compares
 * addresses first, and replaces those that it uses but does not own before it sends any frame.
 * Hosts that are already connected keep their addresses, and both sides report the conflict.
 *
 *    alone ── peer connects ──> meeting ── one ring, ranges confirmed, strays resolved ──> joined
 *      ^                                                                                    │
 *      └─────────────────────────────────── no peers left ──────────────────────────────────┘
 */
import type { TimerDeadline } from '../core/clock.js';

/**
 * How long to wait for peers to confirm the local ranges. A peer with IPAM disabled never sends a
 * confirmation.
 */
const CONFIRM_TIMEOUT_MS = 1_000;
/**
 * How long to wait for a range's owner to transfer addresses that are in use on this host. The
 * owner does not reply if another host also uses the addresses. The timeout is generous, because
 * local workloads are renumbered once it expires.
 */
const TRANSFER_TIMEOUT_MS = 5_000;
/**
 * How long to wait for peers to agree on a single ring. After this timeout, traffic is unblocked
 * and the conflict is reported.
 */
const AGREE_TIMEOUT_MS = 60_000;

export interface AddressConflictCheckInputs {
  /** Number of other peers in the topology. */
  readonly contacts: number;
  /** Whether all connected peers share one ring, or the local ring is certain to be kept. */
  readonly isAgreed: boolean;
  readonly isConfirmed: boolean;
  /** Number of addresses in use here that other peers own and may still transfer to this host. */
  readonly undecided: number;
}

export class AddressConflictCheck {
  #phase: 'alone' | 'meeting' | 'joined' = 'alone';
  #sinceMs = 0;
  /**
   * The time at which the wait for ring agreement and range confirmation ended, or null if it has
   * not ended.
   */
  #settledMs: number | null = null;
  /** Time of the next timeout, or null if none is pending. */
  #nextMs: number | null = null;

  get isOver(): boolean {
    return this.#phase === 'joined';
  }

  /** Advances the state machine. Returns true only on the transition to `joined`. */
  update(
    { contacts, isAgreed, isConfirmed, undecided }: AddressConflictCheckInputs,
    nowMs: number,
  ): boolean {
    this.#nextMs = null;
    if (contacts === 0) {
      this.#phase = 'alone';
      return false;
    }
    if (this.#phase === 'joined') return false;
    if (this.#phase === 'alone') {
      this.#phase = 'meeting';
      this.#sinceMs = nowMs;
      this.#settledMs = null;
    }
    const passedMs = nowMs - this.#sinceMs;
    const isSettled =
      (isAgreed && (isConfirmed || passedMs >= CONFIRM_TIMEOUT_MS)) || passedMs >= AGREE_TIMEOUT_MS;
    if (!isSettled) {
      this.#settledMs = null;
      this.#nextMs =
        this.#sinceMs + (passedMs < CONFIRM_TIMEOUT_MS ? CONFIRM_TIMEOUT_MS : AGREE_TIMEOUT_MS);
      return false;
    }
    this.#settledMs ??= nowMs;
    if (undecided > 0 && nowMs - this.#settledMs < TRANSFER_TIMEOUT_MS) {
      this.#nextMs = this.#settledMs + TRANSFER_TIMEOUT_MS;
      return false;
    }
    this.#phase = 'joined';
    return true;
  }

  nextTimeout(): TimerDeadline | null {
    return this.#nextMs === null ? null : { atMs: this.#nextMs, reason: 'arrival' };
  }
}
