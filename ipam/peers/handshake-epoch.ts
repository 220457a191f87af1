/**
 * The local epoch: the random challenge that a peer must echo to confirm the local ranges. Renewals
 * are rate-limited, because two peers with a persistent conflict would otherwise flood each other.
 */
import { nextBackoffMs } from '../../lib/core/backoff.ts';
import type { Random } from '../../lib/core/random.ts';
import { HANDSHAKE_BACKOFF } from './range-handshake-state.ts';

/** The backoff between renewals is reset if there has been none for this long. */
const QUIET_MS = 10_000;

export class HandshakeEpoch {
  readonly #random: Random;
  #value: bigint;
  #renewedAtMs = Number.NEGATIVE_INFINITY;
  #backoffMs = 0;
  #isRenewalPending = false;

  constructor(random: Random) {
    this.#random = random;
    this.#value = random.uint64() | 1n;
  }

  get value(): bigint {
    return this.#value;
  }

  /** The time at which a postponed renewal is due, or Infinity if there is none. */
  get renewAtMs(): number {
    return this.#isRenewalPending ? this.#renewedAtMs + this.#backoffMs : Number.POSITIVE_INFINITY;
  }

  /** Returns whether an echo counts as a confirmation. None does while a renewal is postponed. */
  isConfirmedBy(echo: bigint): boolean {
    return echo === this.#value && !this.#isRenewalPending;
  }

  /** Begins a new epoch and returns true, or postpones it until `renewAtMs` and returns false. */
  tryRenew(nowMs: number): boolean {
    this.#isRenewalPending = nowMs < this.#renewedAtMs + this.#backoffMs;
    if (this.#isRenewalPending) return false;
    const isQuiet = nowMs >= this.#renewedAtMs + QUIET_MS;
    this.#backoffMs = nextBackoffMs(HANDSHAKE_BACKOFF, isQuiet ? 0 : this.#backoffMs);
    this.#renewedAtMs = nowMs;
    this.#value = this.#random.uint64() | 1n;
    return true;
  }
}
