/** The connection state and retry backoff of one dial target. */

import { nextBackoffMs } from '../../lib/core/backoff.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { CLOSE_CODE_CONNECTED_TO_SELF, type DialError } from '../peer/close-reasons.ts';

/** Backoff before the second attempt, before jitter is applied. */
export const INITIAL_DIAL_BACKOFF_MS = 2_000;
/** Maximum backoff for hosts that respond but refuse the session. */
export const MAX_DIAL_BACKOFF_MS = 6 * 60_000;
const BACKOFF = { firstMs: INITIAL_DIAL_BACKOFF_MS, maxMs: MAX_DIAL_BACKOFF_MS, factor: 1.5 };

/** Minimum delay before redialling an address at which this router connected to itself. */
const SELF_DIAL_BACKOFF_MS = 30_000;
/**
 * Maximum delay between attempts to dial an unreachable host. The delay is short, so that the
 * connection recovers soon after an outage. If there are many targets, the dialer raises this
 * maximum to stay at about ten attempts per second in total.
 */
export const MAX_UNREACHABLE_BACKOFF_MS = 10_000;
export const DIAL_BACKOFF_PER_TARGET_MS = 100;
/**
 * If a session ends more than this long after it was dialled, the backoff is reset and the target
 * is redialled immediately.
 */
const BACKOFF_RESET_AFTER_MS = 60_000;
/**
 * How a peer is redialled after its session has gone silent, for example during a router's reboot.
 * The short timeout cuts off the kernel's SYN backoff, so a SYN leaves at least every two seconds.
 */
export const OUTAGE_REDIAL = {
  durationMs: 5 * 60_000,
  backoffMs: 700,
  timeoutMs: 3_800,
  maxPeers: 16,
};
/** The close codes of a session that has gone silent. */
export const OUTAGE_CODES = [
  'socket-unacknowledged',
  'socket-etimedout',
  'message-timeout',
  'replaced-by-peer',
];

export type DialTargetState = 'waiting' | 'attempting' | 'connected' | 'suspended';

export class DialTarget {
  state: DialTargetState = 'waiting';
  /** The peer that a handshake has shown to be at this target, or null if unknown. */
  peer: PeerName | null = null;
  /** The peer that gossip places at this configured target. Any member can forge that. */
  claimedPeer: PeerName | null = null;
  /**
   * Whether the claimed peer needs no connection. The status then omits this target, because it is
   * dialled only in case the claim is false.
   */
  isProbablyRedundant = false;
  /** The most recently dialled address. */
  lastAddress: string;
  /**
   * The addresses at which a connection succeeded but did not reach a usable Weave router. They are
   * skipped as long as the target has other addresses to try.
   */
  readonly unusableAddresses = new Set<string>();
  /**
   * The time at which the next connection attempt is due. The value is not cleared when the attempt
   * starts, so it also shows roughly when the current session was dialled.
   */
  nextAttemptAtMs: number;
  backoffMs = INITIAL_DIAL_BACKOFF_MS;
  lastError: DialError | null = null;

  constructor(address: string, tryAtMs: number) {
    this.lastAddress = address;
    this.nextAttemptAtMs = tryAtMs;
  }

  /** Whether an attempt or a session is in progress. */
  get isBusy(): boolean {
    return this.state === 'attempting' || this.state === 'connected';
  }

  tryNow(nowMs: number): void {
    this.state = 'waiting';
    this.nextAttemptAtMs = nowMs;
    this.backoffMs = INITIAL_DIAL_BACKOFF_MS;
  }

  /**
   * Records a failure and schedules the next attempt with exponential backoff.
   * @param jitter A random number from 0 to 1.
   */
  retryLater({ code, text }: DialError, jitter: number, nowMs: number, longestMs: number): void {
    this.backoffMs = Math.min(this.backoffMs, longestMs);
    this.state = 'waiting';
    this.lastError = { code, text };
    this.nextAttemptAtMs = nowMs + this.backoffMs * (0.5 + jitter);
    this.backoffMs = nextBackoffMs(BACKOFF, this.backoffMs);
  }
}

export type Retry =
  | { readonly kind: 'next-address' }
  | { readonly kind: 'now' }
  | { readonly kind: 'later'; readonly backoffMs: number };

/** Decides when to dial a target again, after a session that it had opened has ended. */
export function decideRetry(
  { state, nextAttemptAtMs, backoffMs }: Readonly<DialTarget>,
  { code, isOutage, hasNextAddress }: { code: string; isOutage: boolean; hasNextAddress: boolean },
  nowMs: number,
): Retry {
  if (hasNextAddress) return { kind: 'next-address' };
  // A socket error, such as a NAT's reset, does not show that the peer refuses this host.
  const isBroken = state === 'connected' && code.startsWith('socket-');
  const resetAfterMs = isBroken ? OUTAGE_REDIAL.timeoutMs : BACKOFF_RESET_AFTER_MS;
  if (isOutage || nowMs > nextAttemptAtMs + resetAfterMs) return { kind: 'now' };
  // A host that is joining is about to start its router.
  if (code === 'join-client') return { kind: 'later', backoffMs: INITIAL_DIAL_BACKOFF_MS };
  // This router has connected to itself. Do not give up on the address, because an attacker on the
  // path may have reflected the connection. Retry slowly instead.
  const leastMs = code === CLOSE_CODE_CONNECTED_TO_SELF ? SELF_DIAL_BACKOFF_MS : 0;
  return { kind: 'later', backoffMs: Math.max(backoffMs, leastMs) };
}
