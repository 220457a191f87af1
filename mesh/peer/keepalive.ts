/**
 * Tracks the heartbeats and read deadlines of one session. A heartbeat is sent every 30 s,
 * regardless of other traffic. The peer is considered dead if no complete message arrives for 60 s.
 * The deadline is extended while parts of a message keep arriving, so that a large message can
 * cross a slow link. Weave Net 2 does not extend it.
 * Source: spec/weave-net-2/wire-protocol.md 3.2, 3.9, 14 C19.
 */

const HEADER_TIMEOUT_MS = 10_000;
/**
 * Timeout for completing the handshake once the protocol header has arrived. The same timeout
 * applies to each message after the handshake.
 */
const READ_TIMEOUT_MS = 60_000;
const HEARTBEAT_INTERVAL_MS = 30_000;
/** Maximum time to receive one message, even if bytes keep arriving. */
const SLOW_MESSAGE_TIMEOUT_MS = 600_000;

export class Keepalive {
  #readDeadlineMs = Number.POSITIVE_INFINITY;
  #heartbeatAtMs = Number.POSITIVE_INFINITY;
  /** The time at which the last complete message was received. */
  #messageSinceMs = 0;
  #isAdmitted = false;

  /** Starts the 10 s deadline for the peer's protocol header. */
  handleStarted(nowMs: number): void {
    this.#readDeadlineMs = nowMs + HEADER_TIMEOUT_MS;
  }

  /** Starts a single deadline that covers everything from the protocol header to admission. */
  handleHeader(nowMs: number): void {
    this.#readDeadlineMs = nowMs + READ_TIMEOUT_MS;
  }

  handleAdmitted(nowMs: number): void {
    this.#isAdmitted = true;
    this.#heartbeatAtMs = nowMs + HEARTBEAT_INTERVAL_MS;
    this.handleMessage(nowMs);
  }

  /** Resets the read deadline after a complete message. */
  handleMessage(nowMs: number): void {
    this.#messageSinceMs = nowMs;
    this.#readDeadlineMs = nowMs + READ_TIMEOUT_MS;
  }

  /** Extends the read deadline when part of a message arrives. */
  handleProgress(nowMs: number): void {
    if (!this.#isAdmitted) return;
    const latestMs = this.#messageSinceMs + SLOW_MESSAGE_TIMEOUT_MS;
    this.#readDeadlineMs = Math.min(nowMs + READ_TIMEOUT_MS, latestMs);
  }

  isReadOverdue(nowMs: number): boolean {
    return nowMs >= this.#readDeadlineMs;
  }

  /** Returns true if a heartbeat is due, and schedules the next one. */
  takeHeartbeat(nowMs: number): boolean {
    if (nowMs < this.#heartbeatAtMs) return false;
    // Do not send a burst of overdue heartbeats after the process has been suspended.
    this.#heartbeatAtMs = Math.max(
      this.#heartbeatAtMs + HEARTBEAT_INTERVAL_MS,
      nowMs + HEARTBEAT_INTERVAL_MS / 2,
    );
    return true;
  }

  nextTimeoutMs(): number {
    return Math.min(this.#readDeadlineMs, this.#heartbeatAtMs);
  }
}
