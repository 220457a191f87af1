/** One target of the dialer: the state of its attempts, and the pauses between them. */
import type { PeerName } from '../../core/peer-name.js';

/** Backoff before the second attempt, with jitter. */
export const FIRST_INTERVAL_MS = 2_000;
const INTERVAL_FACTOR = 1.5;
/** For hosts that answer and refuse. */
export const MAX_INTERVAL_MS = 6 * 60_000;

/** The least pause for an address that leads to this host itself. */
export const SELF_INTERVAL_MS = 30_000;
/**
 * For hosts that do not answer, so that they are found soon after an outage. With many targets the
 * intervals are longer: all of them together are called ten times a second.
 */
export const MAX_SILENT_INTERVAL_MS = 10_000;
export const MS_PER_TARGET = 100;
/**
 * If a session ends later than this after its attempt was due, the next attempt follows at once.
 */
export const RESET_AFTER_MS = 60_000;

/** Why an attempt or a session failed. */
export interface DialError {
  readonly code: string;
  readonly text: string;
}

export type TargetState = 'waiting' | 'attempting' | 'connected' | 'suspended';

export class DialTarget {
  state: TargetState = 'waiting';
  /** Who is there, as far as we know. */
  peer: PeerName | null = null;
  /** The address that was called last. */
  lastAddress: string;
  /**
   * Of several addresses, those that lead to no router that we could use: they are not called while
   * there are others. BOUNDED by the addresses.
   */
  readonly useless = new Set<string>();
  /** While attempting or connected: when that attempt was due. */
  tryAtMs: number;
  intervalMs = FIRST_INTERVAL_MS;
  lastError: DialError | null = null;

  constructor(address: string, tryAtMs: number) {
    this.lastAddress = address;
    this.tryAtMs = tryAtMs;
  }

  /** An attempt or a session is in progress; its end will be reported. */
  get isBusy(): boolean {
    return this.state === 'attempting' || this.state === 'connected';
  }

  tryNow(nowMs: number): void {
    this.state = 'waiting';
    this.tryAtMs = nowMs;
    this.intervalMs = FIRST_INTERVAL_MS;
  }

  /** @param jitter random, from 0 to 1 */
  retryLater({ code, text }: DialError, jitter: number, nowMs: number, longestMs: number): void {
    this.intervalMs = Math.min(this.intervalMs, longestMs);
    this.state = 'waiting';
    this.lastError = { code, text };
    this.tryAtMs = nowMs + this.intervalMs * (0.5 + jitter);
    this.intervalMs = Math.min(this.intervalMs * INTERVAL_FACTOR, MAX_INTERVAL_MS);
  }
}
