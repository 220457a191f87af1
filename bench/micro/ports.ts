/**
 * In-memory replacements for the UDP socket and TAP device that the data plane uses. They make no
 * system calls and don't allocate per packet.
 */

import type { DatagramPort, SendFailure, TapPort } from '../../fastdp/datagram-and-tap-ports.ts';
import { DATAGRAM_BUILDER_POOL_BYTES } from '../../fastdp/outbound/datagram-builder.ts';
import type { Family } from '../../lib/core/ip.ts';
import type { UnderlayPath } from '../../lib/core/socket-address.ts';
import { NativeMemory } from '../../lib/sys/native-memory.ts';

const ARENA_BYTES = 512 * 1024;
const FRAME_BYTES = 1376 + 14;

/**
 * A fake UDP socket that discards outgoing datagrams. It records the buffer offset and size of the
 * most recent datagram, so that a benchmark can read it.
 */
export class DiscardingDatagramPort implements DatagramPort {
  readonly families: readonly Family[] = [4];
  readonly sendBuffer = new Uint8Array(ARENA_BYTES);
  onSendFailure: (failure: SendFailure) => void = () => {};
  committed = 0;
  lastOffset = 0;
  lastBytes = 0;
  #next = 0;

  reserve(bytes: number): number {
    if (this.#next + bytes > ARENA_BYTES) this.#next = 0;
    return this.#next;
  }

  commit(bytes: number, segmentBytes: number): void {
    this.lastOffset = this.#next;
    this.lastBytes = bytes;
    this.#next += bytes;
    this.committed += Math.ceil(bytes / segmentBytes);
  }

  flush(): void {
    this.#next = 0;
  }
}

export class DiscardingTapPort implements TapPort {
  frames = 0;

  write(): boolean {
    this.frames++;
    return true;
  }
}

/** The maximum number of datagrams in flight in each direction. */
const MAX_IN_FLIGHT = 1024;
/** The simulated underlay MTU. With this MTU, each datagram holds exactly one full-size frame. */
const PATH_MTU_BYTES = 1500;
const OUTER_HEADER_BYTES = 28;
const EMSGSIZE = 90;
const INBOX_BYTES = 4 * ARENA_BYTES;
const PORT_BYTES = ARENA_BYTES + DATAGRAM_BUILDER_POOL_BYTES + FRAME_BYTES + INBOX_BYTES;

/**
 * A fake UDP socket that delivers datagrams to a second instance in memory, without allocating an
 * object per datagram.
 */
export class InMemoryDatagramPort implements DatagramPort {
  /**
   * One block of memory that holds the buffers of both connected instances. Sharing a block lets
   * `copyWithin` move a datagram between them without allocating a view.
   */
  readonly #memory: Uint8Array;
  readonly families: readonly Family[] = [4];
  readonly sendBuffer: Uint8Array;
  readonly scratch: Uint8Array;
  /**
   * The buffer that holds frames for simulated reads from the TAP device. It shares a memory block
   * with the send buffer, as it does in the real I/O loop.
   */
  readonly capture: Uint8Array;
  onSendFailure: (failure: SendFailure) => void = () => {};
  readonly #inbox: Uint8Array;
  readonly #inboxBytes = new Int32Array(MAX_IN_FLIGHT);
  #inboxCount = 0;
  #inboxEnd = 0;
  #other: InMemoryDatagramPort | null = null;
  readonly #offsets = new Int32Array(MAX_IN_FLIGHT);
  readonly #bytes = new Int32Array(MAX_IN_FLIGHT);
  /**
   * The connection ID of the most recently queued datagram. It is included in the EMSGSIZE failure
   * that is reported for an oversized datagram.
   */
  #connId = 0;
  #count = 0;
  #next = 0;

  private constructor(memory: Uint8Array, from: number) {
    let at = from;
    const take = (bytes: number): Uint8Array => {
      at += bytes;
      return memory.subarray(at - bytes, at);
    };
    this.#memory = memory;
    this.sendBuffer = take(ARENA_BYTES);
    this.scratch = take(DATAGRAM_BUILDER_POOL_BYTES);
    this.capture = take(FRAME_BYTES);
    this.#inbox = take(INBOX_BYTES);
  }

  /** Creates two fake sockets that are connected to each other. */
  static pair(): readonly [InMemoryDatagramPort, InMemoryDatagramPort] {
    const { bytes } = NativeMemory.map(2 * PORT_BYTES);
    const a = new InMemoryDatagramPort(bytes, 0);
    const b = new InMemoryDatagramPort(bytes, PORT_BYTES);
    a.#other = b;
    b.#other = a;
    return [a, b];
  }

  reserve(bytes: number): number {
    if (this.#next + bytes > ARENA_BYTES || this.#count === MAX_IN_FLIGHT) this.flush();
    return this.#next;
  }

  commit(
    bytes: number,
    segmentBytes: number,
    _path: UnderlayPath,
    _df: boolean,
    connId: number,
  ): void {
    this.#connId = connId;
    for (let at = 0; at < bytes; at += segmentBytes) {
      this.#offsets[this.#count] = this.#next + at;
      this.#bytes[this.#count] = Math.min(segmentBytes, bytes - at);
      this.#count++;
    }
    this.#next += bytes;
  }

  flush(): void {
    const other = this.#other;
    const count = this.#count;
    this.#count = 0;
    this.#next = 0;
    for (let i = 0; i < count && other !== null; i++) {
      const bytes = this.#bytes[i] as number;
      if (bytes + OUTER_HEADER_BYTES > PATH_MTU_BYTES) this.#reportTooBig();
      else other.#enqueue(this.sendBuffer, this.#offsets[i] as number, bytes);
    }
  }

  /**
   * Passes each received datagram to `handle`, which may modify the datagram. Returns the number of
   * datagrams delivered.
   */
  deliver(handle: (buffer: Uint8Array, offset: number, bytes: number) => void): number {
    const count = this.#inboxCount;
    let at = 0;
    for (let i = 0; i < count; i++) {
      const bytes = this.#inboxBytes[i] as number;
      handle(this.#inbox, at, bytes);
      at += bytes;
    }
    this.#inboxCount = 0;
    this.#inboxEnd = 0;
    return count;
  }

  #reportTooBig(): void {
    const connId = this.#connId;
    this.onSendFailure({ connId, errno: EMSGSIZE, pathMtuBytes: PATH_MTU_BYTES });
  }

  /** Copies a datagram into the receive queue, or drops it if the queue is full. */
  #enqueue(from: Uint8Array, offset: number, bytes: number): void {
    if (this.#inboxCount === MAX_IN_FLIGHT) return;
    if (this.#inboxEnd + bytes > this.#inbox.length) return;
    const start = from.byteOffset + offset - this.#memory.byteOffset;
    const to = this.#inbox.byteOffset + this.#inboxEnd - this.#memory.byteOffset;
    this.#memory.copyWithin(to, start, start + bytes);
    this.#inboxBytes[this.#inboxCount] = bytes;
    this.#inboxCount++;
    this.#inboxEnd += bytes;
  }
}
