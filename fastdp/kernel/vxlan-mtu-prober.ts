/**
 * Finds the largest frame that a VXLAN path carries. Heartbeats are the probes: they are padded to
 * the maximum frame size and sent with the DF bit. If they go unacknowledged, smaller sizes are
 * tried too. Source: spec/weave-net-2/wire-protocol.md 11.2.
 */
import { nextBackoffMs } from '../../lib/core/backoff.ts';

/** Number of unacknowledged heartbeats before a smaller size is tried. */
const TRIES_PER_SIZE = 3;
/**
 * Smaller heartbeat sizes to try if full-size heartbeats get no acknowledgement. They are the
 * default overlay MTU and the IPv6 minimum MTU, each plus a 14-byte Ethernet header.
 */
const SHORTER_FRAMES = [1376 + 14, 1280 + 14];
/**
 * Bounds of the doubling interval for retrying full-size heartbeats after only a smaller one was
 * acknowledged. It starts short, because an outage may have ended during a smaller size's turn.
 */
const RETRY_FULL_BACKOFF = { firstMs: 1000, maxMs: 5 * 60_000 };

export class VxlanMtuProber {
  #maxFrameBytes: number;
  #ackedFrameBytes = 0;
  /** Size of the smallest heartbeat sent, or 0 if none has been sent. */
  #shortestSentBytes = 0;
  #retryMaxSizeAtMs: number | null = null;
  #retryBackoffMs = RETRY_FULL_BACKOFF.firstMs;

  constructor(fullBytes: number) {
    this.#maxFrameBytes = fullBytes;
  }

  /** Largest frame that fits the underlay MTU, including the Ethernet header. */
  get maxFrameBytes(): number {
    return this.#maxFrameBytes;
  }

  /** Largest frame size that the peer has acknowledged, or 0 if it has acknowledged none. */
  get ackedFrameBytes(): number {
    return this.#ackedFrameBytes;
  }

  /** The time at which to try the full size again, or null if no retry is scheduled. */
  get retryMaxSizeAtMs(): number | null {
    return this.#retryMaxSizeAtMs;
  }

  /**
   * Changes the full size. Returns true if that size replaces the acknowledged size, because it is
   * smaller or because `needsAck` is false.
   */
  setMaxFrameBytes(frameBytes: number, needsAck: boolean): boolean {
    this.#maxFrameBytes = frameBytes;
    if (needsAck && this.#ackedFrameBytes <= frameBytes) return false;
    this.#ackedFrameBytes = frameBytes;
    return true;
  }

  /** Returns the size of the next heartbeat, after `attempts` unacknowledged heartbeats. */
  chooseHeartbeatBytes(attempts: number): number {
    const sizes = [
      this.#maxFrameBytes,
      ...SHORTER_FRAMES.filter((bytes) => bytes < this.#maxFrameBytes),
    ];
    const step = Math.floor(attempts / TRIES_PER_SIZE) % sizes.length;
    // Once the peer has acknowledged a frame size, send all heartbeats at that size, so that each
    // heartbeat verifies the path MTU.
    const frameBytes = this.#ackedFrameBytes > 0 ? this.#ackedFrameBytes : (sizes[step] as number);
    this.#shortestSentBytes = Math.min(this.#shortestSentBytes || frameBytes, frameBytes);
    return frameBytes;
  }

  /** Handles the untrusted payload of an acknowledgement. Returns true if the size has grown. */
  handleAck(data: Uint8Array): boolean {
    // Weave Net 2 does not say which heartbeat size it received. In that case, assume the smallest
    // size that was sent.
    const reportedBytes =
      data.length >= 2 ? ((data[0] as number) << 8) | (data[1] as number) : null;
    const bytes = Math.min(reportedBytes ?? this.#shortestSentBytes, this.#maxFrameBytes);
    if (bytes <= this.#ackedFrameBytes) return false;
    this.#ackedFrameBytes = bytes;
    return true;
  }

  /** Schedules a retry of the full size, if only a smaller size has been acknowledged. */
  scheduleRetry(atMs: number): void {
    this.#retryMaxSizeAtMs = this.#ackedFrameBytes < this.#maxFrameBytes ? atMs : null;
  }

  /** Restarts the retries at their shortest interval. */
  resetBackoff(nowMs: number): void {
    this.#retryBackoffMs = RETRY_FULL_BACKOFF.firstMs;
    this.scheduleRetry(nowMs + this.#retryBackoffMs);
  }

  /** Returns true, and schedules the next retry, if a full-size heartbeat must be sent now. */
  takeRetry(nowMs: number): boolean {
    if (this.#retryMaxSizeAtMs === null || nowMs < this.#retryMaxSizeAtMs) return false;
    this.#retryBackoffMs = nextBackoffMs(RETRY_FULL_BACKOFF, this.#retryBackoffMs);
    this.#retryMaxSizeAtMs = nowMs + this.#retryBackoffMs;
    return true;
  }

  /** Discards the acknowledged size. */
  restart(): void {
    this.#ackedFrameBytes = 0;
    this.#shortestSentBytes = 0;
    this.#retryMaxSizeAtMs = null;
  }
}
