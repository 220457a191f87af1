/**
 * What workloads here say in IGMP and MLD about the groups to which they listen, for the main
 * thread, which keeps the table of them (multicast/).
 */
import type { Mac } from '../../core/mac.js';
import type { GroupMessage } from '../../core/multicast-group.js';
import { TokenBucket } from '../../core/rate-limit.js';
import type { Frame } from '../packet/frame.js';
import { GroupFrame, readReports } from '../packet/igmp-mld.js';

/**
 * So many messages at once, then one a millisecond. Beyond that the main thread is told that it has
 * missed some.
 */
const STOCK = { capacity: 2_000, refillMs: 1 };
const MISSED_INTERVAL_MS = 1_000;

export class IgmpSnooping {
  /** BOUNDED by STOCK. */
  readonly #messages: GroupMessage[] = [];
  #stock: TokenBucket | null = null;
  #missedMs = Number.NEGATIVE_INFINITY;

  /** @param kind of the frame: `report` or `router` */
  hear(frame: Frame, kind: GroupFrame, nowMs: number): void {
    const mac = frame.sourceMac as Mac;
    if (kind === GroupFrame.router) {
      this.#add({ type: 'router', mac }, nowMs);
      return;
    }
    const reports = readReports(frame);
    if (reports.length > 0) this.#add({ type: 'report', mac, reports }, nowMs);
  }

  /** There is a new address on the bridge. */
  handleArrival(mac: number, nowMs: number): void {
    this.#add({ type: 'arrived', mac: mac as Mac }, nowMs);
  }

  poll(): GroupMessage | null {
    return this.#messages.shift() ?? null;
  }

  #add(message: GroupMessage, nowMs: number): void {
    this.#stock ??= new TokenBucket(STOCK, nowMs);
    if (this.#stock.tryTake(nowMs)) this.#messages.push(message);
    else if (nowMs - this.#missedMs >= MISSED_INTERVAL_MS) {
      this.#missedMs = nowMs;
      this.#messages.push({ type: 'missed' });
    }
  }
}
