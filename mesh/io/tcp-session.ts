/**
 * Wraps the TCP socket of one session. The wrapper reports backpressure and disconnects peers that
 * stop reading. It splits data into small writes, so that it can tell a slow peer from a stalled
 * one. It closes the socket gracefully, so that the last message is delivered.
 */
import type { Socket } from 'node:net';
import { WeaveError } from '../../lib/core/errors.ts';
import { noteBufferGarbage } from '../../lib/core/io/buffer-garbage.ts';
import {
  fdOf,
  IPPROTO_TCP,
  TCP_USER_TIMEOUT,
  trySetIntSocketOption,
} from '../../lib/sys/socket-options.ts';
import {
  getUnacknowledgedBytes,
  limitUnsentBytes,
  readTcpAckState,
} from '../../lib/sys/tcp-send-queue.ts';

/**
 * Maximum size of one socket write. Small writes complete often enough to show that a slow peer is
 * still reading.
 */
const SLICE_BYTES = 64 * 1024;
/** The unsent data that the kernel may hold for a session that carries datagrams. */
const MAX_UNSENT_BYTES = 16 * 1024;
/** The number of buffers that a message fills on its way to the socket, and on its way from it. */
const COPIES_PER_WRITE = 5;
const COPIES_PER_READ = 2;
/** How long to process data from one socket before yielding to the event loop. */
const TIME_SLICE_MS = 5;
/**
 * Received data is processed in pieces of this many bytes. After each piece, the elapsed time is
 * checked against TIME_SLICE_MS.
 */
const PIECE_BYTES = 4096;
/**
 * Maximum size of a socket's write queue. The connection is closed if the queue grows beyond it.
 * The limit leaves room for the largest message, plus the messages that are sent even while the
 * socket is blocked.
 */
const MAX_WRITE_QUEUE_BYTES = 32 * 1024 * 1024;
/** A blocked socket that accepts no data for this long is closed. */
export const WRITE_STALL_TIMEOUT_MS = 60_000;
/**
 * A liveness check declares a connection dead after this many unacknowledged TCP retransmissions.
 */
const MAX_RETRANSMISSIONS = 2;
/**
 * In the last of a series of liveness checks, a connection is declared dead if the peer has not
 * acknowledged any TCP data for this long.
 */
const SILENT_MS = 5_000;
/**
 * How long data may go unacknowledged, or face a zero window, before the socket fails with
 * ETIMEDOUT. An idle UDP path gets the same time. Source: tcp(7).
 */
const USER_TIMEOUT_MS = 10_000;
/** How long a clean close may take before the socket is destroyed. */
const CLOSE_GRACE_MS = 5_000;

export interface TcpSessionEvents {
  readonly onBytes: (chunk: Uint8Array) => void;
  /** Called when all pending data has been written. */
  readonly onWritable: () => void;
  /** Called once when the socket closes. `error` is null after a clean close by either end. */
  readonly onClosed: (error: Error | null) => void;
}

export interface TcpSessionOptions {
  readonly socket: Socket;
  readonly remoteAddr: string;
  /** The write stall timeout. Only tests use a value other than WRITE_STALL_TIMEOUT_MS. */
  readonly writeStallTimeoutMs: number;
}

export class TcpSession {
  readonly #socket: Socket;
  readonly #options: TcpSessionOptions;
  readonly #events: TcpSessionEvents;
  /**
   * Data that has not been passed to the socket yet. At most MAX_WRITE_QUEUE_BYTES bytes are
   * stored.
   */
  readonly #writeQueue: Uint8Array[] = [];
  #queuedBytes = 0;
  #isSocketFull = false;
  #stallTimer: NodeJS.Timeout | undefined;
  #closeTimer: NodeJS.Timeout | undefined;
  #isClosing = false;
  #isClosed = false;
  #error: Error | null = null;

  constructor(options: TcpSessionOptions, events: TcpSessionEvents) {
    this.#socket = options.socket;
    this.#options = options;
    this.#events = events;
    trySetIntSocketOption(fdOf(this.#socket), IPPROTO_TCP, TCP_USER_TIMEOUT, USER_TIMEOUT_MS);
    this.#socket.on('data', (chunk: Uint8Array) => this.#read(chunk));
    this.#socket.on('error', (error) => {
      this.#error ??= error;
    });
    this.#socket.on('close', () => this.#reportClosed());
  }

  /**
   * Whether the socket has a backlog of unwritten data. While this is true, the caller should delay
   * gossip so that queued updates can be merged.
   */
  get isWriteBlocked(): boolean {
    return this.#isSocketFull || this.#writeQueue.length > 0;
  }

  /** Queues bytes for writing and takes ownership of the buffer. */
  write(bytes: Uint8Array): void {
    if (this.#isClosing || this.#isClosed) return;
    for (let at = 0; at < bytes.length; at += SLICE_BYTES) {
      this.#writeQueue.push(bytes.subarray(at, at + SLICE_BYTES));
    }
    this.#queuedBytes += bytes.length;
    this.#writeQueuedData();
    noteBufferGarbage(COPIES_PER_WRITE * bytes.length);
    if (this.#queuedBytes > MAX_WRITE_QUEUE_BYTES) {
      this.#closeWithError(
        'write-queue-full',
        `peer ${this.#options.remoteAddr} is reading too slowly: ${this.#queuedBytes} bytes are queued`,
      );
    }
  }

  /**
   * Closes the connection. If `graceful` is true, pending data is flushed first. If it is false,
   * the connection is reset.
   */
  close(graceful: boolean): void {
    if (this.#isClosing || this.#isClosed) return;
    this.#isClosing = true;
    if (!graceful) {
      this.#socket.resetAndDestroy();
      return;
    }
    // Keep reading and discarding incoming data. If a socket is closed with unread data, the kernel
    // resets the connection instead of closing it cleanly.
    this.#socket.resume();
    this.#closeTimer = setTimeout(() => this.#socket.destroy(), CLOSE_GRACE_MS);
    this.#writeQueuedData();
    if (this.#writeQueue.length === 0) this.#socket.end();
  }

  /**
   * Closes the session if the peer is not acknowledging data. Returns false if the result is not
   * known yet and the check should be repeated.
   * @param isLast Whether this is the final check. A peer that has acknowledged data recently then
   *   counts as alive, even if more data is in flight.
   */
  failIfLost(isLast: boolean): boolean {
    const fd = fdOf(this.#socket);
    if (fd < 0 || this.#isClosing || getUnacknowledgedBytes(fd) === 0) return true;
    const { unackedRetransmissions, sinceLastAckMs } = readTcpAckState(fd);
    if (unackedRetransmissions < MAX_RETRANSMISSIONS && !(isLast && sinceLastAckMs > SILENT_MS))
      return isLast;
    const { remoteAddr } = this.#options;
    this.#closeWithError('unacknowledged', `peer ${remoteAddr} has stopped responding`);
    return true;
  }

  /**
   * Limits the unsent data in the kernel. By default, the kernel accepts megabytes of datagrams,
   * behind which gossip and other flows would have to wait.
   */
  limitUnsent(): void {
    limitUnsentBytes(fdOf(this.#socket), MAX_UNSENT_BYTES);
  }

  /**
   * Processes a chunk in small pieces and yields after TIME_SLICE_MS, because a chunk may hold
   * thousands of messages.
   */
  #read(chunk: Uint8Array): void {
    noteBufferGarbage(COPIES_PER_READ * chunk.length);
    const endMs = performance.now() + TIME_SLICE_MS;
    for (let at = 0; at < chunk.length && !this.#isClosing;) {
      this.#events.onBytes(chunk.subarray(at, at + PIECE_BYTES));
      at += PIECE_BYTES;
      if (performance.now() < endMs) continue;
      this.#socket.pause();
      if (at < chunk.length) this.#socket.unshift(chunk.subarray(at));
      setImmediate(() => this.#socket.resume());
      return;
    }
  }

  readonly #handleWritten = (error?: Error | null): void => {
    if (error || !this.#isSocketFull || this.#socket.writableLength > 0) return;
    this.#isSocketFull = false;
    this.#setStallTimer();
    this.#writeQueuedData();
    if (this.#isClosing) {
      if (this.#writeQueue.length === 0) this.#socket.end();
    } else if (!this.isWriteBlocked) this.#events.onWritable();
  };

  #writeQueuedData(): void {
    while (!this.#isSocketFull && !this.#socket.destroyed) {
      const slice = this.#writeQueue.shift();
      if (slice === undefined) break;
      this.#queuedBytes -= slice.length;
      this.#socket.write(slice, this.#handleWritten);
      // Do not fill the stream's own buffer, where nothing could overtake the data any more.
      this.#isSocketFull = this.#socket.writableLength > 0;
    }
    if (this.#stallTimer === undefined) this.#setStallTimer();
  }

  /** Restarts the write stall timer, which only runs while the socket is blocked. */
  #setStallTimer(): void {
    clearTimeout(this.#stallTimer);
    this.#stallTimer = undefined;
    if (!this.#isSocketFull) return;
    this.#stallTimer = setTimeout(() => {
      const seconds = this.#options.writeStallTimeoutMs / 1000;
      this.#closeWithError(
        'write-stalled',
        `peer ${this.#options.remoteAddr} has not read any data for ${seconds} s`,
      );
    }, this.#options.writeStallTimeoutMs);
  }

  #closeWithError(code: string, text: string): void {
    this.#error ??= new WeaveError(code, text);
    this.#writeQueue.length = 0;
    this.#socket.destroy();
  }

  #reportClosed(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    clearTimeout(this.#stallTimer);
    clearTimeout(this.#closeTimer);
    this.#writeQueue.length = 0;
    this.#events.onClosed(this.#isClosing ? null : this.#error);
  }
}
