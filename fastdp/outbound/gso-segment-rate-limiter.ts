/**
 * Limits the work that GSO frames can cause. A workload that can send raw frames chooses its own
 * segment size, so one 64 KiB frame could expand into 60,000 one-byte segments. Real TCP stacks use
 * the connection's MSS, which is normally at least 536 bytes. UDP segments may have any size.
 * Source: RFC 9293 section 3.7.1; TCP_MIN_SND_MSS in Linux.
 */
import { TokenBucket } from '../../lib/core/rate-limits.ts';
import { DropReason } from '../drop-reason.ts';
import type { GsoFrame } from '../packet/gso-frame.ts';
import { TCP } from '../packet/transport-protocol.ts';

/** Minimum TCP payload per segment, which is the smallest MSS that Linux accepts. */
export const MIN_TCP_SEGMENT_PAYLOAD_BYTES = 48;
/**
 * The smallest segment that is not rate-limited: the default IPv4 MSS of 536 bytes, minus 40 bytes
 * of TCP options.
 */
export const USUAL_SEGMENT_BYTES = 496;
/**
 * Rate limit for small segments, shared by all workloads: a burst of 10,000, then 50,000 per
 * second.
 */
const SMALL_SEGMENT_BURST = 10_000;
const SMALL_SEGMENT_REFILL_MS = 1 / 50;

export class GsoSegmentRateLimiter {
  /** Token bucket for small segments, created on first use. */
  #smallSegmentLimit: TokenBucket | null = null;

  /**
   * Checks a GSO frame against the limits. Returns `none`, `segmentsTooSmall` or `segmentFlood`.
   */
  check({ segmentBytes, segmentCount, transport }: GsoFrame, nowMs: number): DropReason {
    if (segmentBytes >= USUAL_SEGMENT_BYTES || segmentCount === 1) return DropReason.none;
    if (transport === TCP && segmentBytes < MIN_TCP_SEGMENT_PAYLOAD_BYTES)
      return DropReason.segmentsTooSmall;
    this.#smallSegmentLimit ??= new TokenBucket(
      { capacity: SMALL_SEGMENT_BURST, refillMs: SMALL_SEGMENT_REFILL_MS },
      nowMs,
    );
    return this.#smallSegmentLimit.tryTake(nowMs, segmentCount)
      ? DropReason.none
      : DropReason.segmentFlood;
  }
}
