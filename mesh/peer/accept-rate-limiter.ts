/**
 * Rate-limits inbound connections to a burst of 20 and then one per 50 ms, as Weave Net 2 does
 * (spec/weave-net-2/wire-protocol.md 3.1). This limits password guessing and the CPU time that
 * unauthenticated clients can consume. A connection that passes authentication and is admitted does
 * not count against the limit, so a thousand hosts can join through one router within seconds.
 *
 * A queued connection has an open socket but no session. Its first bytes, usually the protocol
 * header, are buffered until the session starts.
 */

import { LRUCache } from 'lru-cache';
import { listBusiestSourceEntries } from '../../lib/core/busiest-source.ts';
import { concatBytes } from '../../lib/core/bytes.ts';
import { computeRateLimitKey, TokenBucket } from '../../lib/core/rate-limits.ts';
import type { NewTcpConnection } from './connection.ts';

export const ACCEPT_RATE_LIMIT_BURST = 20;
export const ACCEPT_INTERVAL_MS = 50;
/**
 * Maximum number of inbound connections queued by the rate limiter. A connecting router gives up
 * after 10 s, so a longer queue would not help.
 */
export const MAX_QUEUED_CONNECTIONS = 500;

/**
 * Maximum number of bytes to buffer for a connection that is waiting for the rate limiter.
 * Legitimate clients send less than this before they wait for a reply: 7 bytes for a router, and
 * about 1,300 bytes for `weave join`.
 */
export const MAX_QUEUED_CONNECTION_BUFFER_BYTES = 2048;

/** Maximum number of source hosts tracked for round-robin scheduling. */
const MAX_SERVED = 1_024;

/**
 * When a connection is admitted, its rate limit token is returned to the bucket. Each source host
 * gets at most one such refund in this interval. In a network without a password every client is
 * admitted, so unlimited refunds would defeat the rate limit.
 */
const REFUND_INTERVAL_MS = 60_000;
/**
 * Maximum number of source hosts whose recent rate limit refunds are tracked. While the table is
 * full, other hosts get no refund.
 */
const MAX_REFUNDED = 4_096;

interface QueuedConnection {
  readonly connection: NewTcpConnection;
  /** The result of `computeRateLimitKey`, which is too slow to repeat for each comparison. */
  readonly source: string;
  /** Bytes received while queued. At most MAX_QUEUED_CONNECTION_BUFFER_BYTES bytes are stored. */
  earlyBytes: Uint8Array;
}

export class AcceptRateLimiter {
  readonly #bucket = new TokenBucket(
    { capacity: ACCEPT_RATE_LIMIT_BURST, refillMs: ACCEPT_INTERVAL_MS },
    0,
  );
  /** Queued connections in arrival order. The list holds at most MAX_QUEUED_CONNECTIONS entries. */
  readonly #queue: QueuedConnection[] = [];
  /** The source hosts that were served most recently. */
  readonly #recentlyServedSources = new LRUCache<string, true>({ max: MAX_SERVED });
  #useRoundRobin = false;
  /**
   * The time at which each host was last refunded a rate limit token, oldest first. The map holds
   * at most MAX_REFUNDED entries.
   */
  readonly #refundedAtMsBySource = new Map<string, number>();

  get waitingCount(): number {
    return this.#queue.length;
  }

  /**
   * Queues an inbound connection. Returns null if the queue had room. Otherwise, evicts a
   * connection and returns it, so that the caller can reject it.
   *
   * The evicted connection is the oldest one from the host that has the most queued connections. A
   * host that floods the router therefore displaces only its own connections.
   */
  add(connection: NewTcpConnection): NewTcpConnection | null {
    const source = computeRateLimitKey(connection.remoteAddr);
    this.#queue.push({ connection, source, earlyBytes: new Uint8Array(0) });
    if (this.#queue.length <= MAX_QUEUED_CONNECTIONS) return null;
    const sources = this.#queue.map((waiting, index) => [index, waiting.source] as const);
    const [oldest = 0] = listBusiestSourceEntries(sources);
    return this.#queue.splice(oldest, 1)[0]?.connection ?? null;
  }

  /**
   * Buffers a copy of the bytes received on a queued connection. Returns false if the connection
   * has sent too much and must be rejected. Connections that are not queued are ignored.
   */
  bufferEarlyBytes(connId: number, chunk: Uint8Array): boolean {
    const waiting = this.#queue.find(({ connection }) => connection.connId === connId);
    if (waiting === undefined) return true;
    if (waiting.earlyBytes.length + chunk.length > MAX_QUEUED_CONNECTION_BUFFER_BYTES) return false;
    waiting.earlyBytes = concatBytes(waiting.earlyBytes, chunk);
    return true;
  }

  /** Removes a connection from the queue. Returns false if it was not queued. */
  remove(connId: number): boolean {
    const index = this.#queue.findIndex(({ connection }) => connection.connId === connId);
    if (index >= 0) this.#queue.splice(index, 1);
    return index >= 0;
  }

  /**
   * Removes the next connection from the queue, and returns it with the bytes that it has sent so
   * far. Returns null if the queue is empty or the rate limit has been reached.
   *
   * For fairness, calls alternate between two strategies: round-robin by source host, and arrival
   * order. Round-robin stops one busy host from starving the others. Arrival order stops a flood of
   * new hosts from starving the connections that are already queued.
   */
  take(nowMs: number): QueuedConnection | null {
    if (this.#queue.length === 0 || !this.#bucket.tryTake(nowMs)) return null;
    this.#useRoundRobin = !this.#useRoundRobin;
    const next = this.#useRoundRobin ? this.#nextIndex() : 0;
    const [waiting] = this.#queue.splice(next, 1);
    if (waiting === undefined) return null;
    this.#recentlyServedSources.set(waiting.source, true);
    return waiting;
  }

  /** Returns the index of the first connection from the least recently served host. */
  #nextIndex(): number {
    const first = new Map<string, number>();
    for (const [index, { source: host }] of this.#queue.entries()) {
      if (!this.#recentlyServedSources.has(host)) return index;
      if (!first.has(host)) first.set(host, index);
    }
    for (const host of this.#recentlyServedSources.rkeys()) {
      const index = first.get(host);
      if (index !== undefined) return index;
    }
    return 0;
  }

  /** Refunds the rate limit token of a connection that was admitted. */
  refundToken(remoteAddr: string, nowMs: number): void {
    for (const [host, atMs] of this.#refundedAtMsBySource) {
      if (nowMs - atMs < REFUND_INTERVAL_MS) break;
      this.#refundedAtMsBySource.delete(host);
    }
    const host = computeRateLimitKey(remoteAddr);
    if (this.#refundedAtMsBySource.has(host) || this.#refundedAtMsBySource.size >= MAX_REFUNDED)
      return;
    this.#refundedAtMsBySource.set(host, nowMs);
    this.#bucket.refund();
  }

  nextTimeoutMs(nowMs: number): number {
    return this.#queue.length === 0 ? Infinity : this.#bucket.nextTokenMs(nowMs);
  }
}
