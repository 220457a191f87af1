/**
 * Whether this host may exchange data with others. While a host is alone, nobody knows its
 * addresses: others may use the same ones, if each has a ring of its own, or if our ranges were
 * taken over while we were away. So a host that was alone compares first, and what it uses but does
 * not own is replaced before any frame leaves. Hosts that are connected already change nothing:
 * their addresses are known, and both sides show a conflict.
 *
 *   alone ── a peer ──> meeting ── one ring, all confirmed, strays decided ──> joined
 *     ^                                                                         │
 *     └──────────────────────────── nobody in contact ──────────────────────────┘
 */
import type { Timeout } from '../core/clock.js';

/** Peers without an allocator never confirm. */
const CONFIRM_MS = 1_000;
/**
 * The owner of a range gives us what we use of it, unless another host uses it: then no answer
 * comes. A busy owner must have time for one, as a workload would lose its address.
 */
const GIFT_MS = 5_000;
/** Rings that can't become one keep hosts apart for no longer: the conflict is shown. */
const AGREE_MS = 60_000;

export interface ArrivalView {
  /** Peers in contact, without ourselves. */
  readonly contacts: number;
  /** Those in contact have one ring, or ours stays in any case. */
  readonly isAgreed: boolean;
  readonly isConfirmed: boolean;
  /** Addresses that others own and we use, as long as they may still be given to us. */
  readonly undecided: number;
}

export class Arrival {
  #phase: 'alone' | 'meeting' | 'joined' = 'alone';
  #sinceMs = 0;
  /** When all but the undecided addresses was settled. */
  #settledMs: number | null = null;
  /** When time alone may change something. */
  #nextMs: number | null = null;

  get isOver(): boolean {
    return this.#phase === 'joined';
  }

  /** @returns true once, when it is over */
  update({ contacts, isAgreed, isConfirmed, undecided }: ArrivalView, nowMs: number): boolean {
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
    const isSettled = (isAgreed && (isConfirmed || passedMs >= CONFIRM_MS)) || passedMs >= AGREE_MS;
    if (!isSettled) {
      this.#settledMs = null;
      this.#nextMs = this.#sinceMs + (passedMs < CONFIRM_MS ? CONFIRM_MS : AGREE_MS);
      return false;
    }
    this.#settledMs ??= nowMs;
    if (undecided > 0 && nowMs - this.#settledMs < GIFT_MS) {
      this.#nextMs = this.#settledMs + GIFT_MS;
      return false;
    }
    this.#phase = 'joined';
    return true;
  }

  nextTimeout(): Timeout | null {
    return this.#nextMs === null ? null : { atMs: this.#nextMs, reason: 'arrival' };
  }
}
