/**
 * Snoops IGMP and MLD messages from local workloads, and queues them for the main thread, which
 * maintains the group membership table (features/multicast/).
 */
import type { Mac } from '../../lib/core/mac.ts';
import type { MulticastSnoopingEvent } from '../../lib/core/multicast-group.ts';
import { TokenBucket } from '../../lib/core/rate-limits.ts';
import type { Frame } from '../packet/frame.ts';
import { MulticastFrameKind, parseMembershipReports } from '../packet/igmp-mld.ts';

/**
 * Rate limit for snooped messages: a burst of 2,000 tokens, then 1,000 per second. The main thread
 * is notified if any messages are dropped.
 */
const RATE_LIMIT = { capacity: 2_000, refillMs: 1 };
/** A message takes a token for each block of this size, because each group in it has a cost. */
const BYTES_PER_TOKEN = 128;
const MISSED_INTERVAL_MS = 1_000;

export class IgmpSnooping {
  /**
   * IGMP and MLD events waiting to be sent to the main thread. RATE_LIMIT restricts how fast the
   * queue can grow.
   */
  readonly #events: MulticastSnoopingEvent[] = [];
  #rateLimit: TokenBucket | null = null;
  #lastMissedEventMs = Number.NEGATIVE_INFINITY;

  /**
   * Parses an IGMP, MLD or PIM frame and queues an event for the main thread. `kind` must be
   * `report` or `router`.
   */
  snoop(frame: Frame, kind: MulticastFrameKind, nowMs: number): void {
    if (!this.#admit(Math.ceil(frame.bytes / BYTES_PER_TOKEN), nowMs)) return;
    const mac = frame.sourceMac as Mac;
    if (kind === MulticastFrameKind.router) {
      this.#events.push({ type: 'router', mac });
      return;
    }
    const reports = parseMembershipReports(frame);
    if (reports.length > 0) this.#events.push({ type: 'report', mac, reports });
  }

  /** Notifies the main thread that a new MAC address has appeared on the bridge. */
  handleNewLocalMac(mac: number, nowMs: number): void {
    if (this.#admit(1, nowMs)) this.#events.push({ type: 'arrived', mac: mac as Mac });
  }

  pollEvent(): MulticastSnoopingEvent | null {
    return this.#events.shift() ?? null;
  }

  /** Returns whether the rate limit allows an event. If not, it reports the loss. */
  #admit(tokens: number, nowMs: number): boolean {
    this.#rateLimit ??= new TokenBucket(RATE_LIMIT, nowMs);
    if (this.#rateLimit.tryTake(nowMs, tokens)) return true;
    if (nowMs - this.#lastMissedEventMs >= MISSED_INTERVAL_MS) {
      this.#lastMissedEventMs = nowMs;
      this.#events.push({ type: 'missed' });
    }
    return false;
  }
}
