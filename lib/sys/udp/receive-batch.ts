/**
 * Receives many UDP datagrams per system call into preallocated slots. With UDP_GRO, one slot may
 * hold several datagrams from the same sender. A control message gives their common size, and only
 * the last datagram may be shorter.
 *
 * The headers for recvmmsg are stored in one buffer. It starts with the mmsghdr array (64 bytes per
 * entry), followed by a 128-byte metadata block for each slot. A block holds the iovec at byte 0,
 * the sender's sockaddr at byte 16, and the control messages at byte 48.
 * Source: recvmmsg(2), udp(7).
 */
import type { SocketAddress } from '../../core/socket-address.ts';
import { Errno, errno } from '../libc.ts';
import { NativeMemory, SOCKADDR_BYTES } from '../native-memory.ts';
import { MSG_DONTWAIT, SO_TIMESTAMP, SOL_SOCKET } from '../socket-options.ts';
import { SenderAddressCache } from './sender-address-cache.ts';

const HEADER_BYTES = 64;
/** Field offsets in a slot's metadata block. */
const ADDRESS = 16;
const CONTROL = 48;
/** Room for the timestamp (32 bytes), the GRO segment size (24) and the traffic class (24). */
const CONTROL_SPACE = 80;
const METADATA_BYTES = CONTROL + CONTROL_SPACE;
/** Size of a receive slot, which fits the largest GRO-coalesced message. */
export const RECEIVE_SLOT_BYTES = 65536;
const SOL_UDP = 17;
const UDP_GRO = 104;
const IPPROTO_IP = 0;
const IP_TOS = 1;
const IPPROTO_IPV6 = 41;
const IPV6_TCLASS = 67;
const ECN_MASK = 3;
/** Size of `struct cmsghdr`. */
const CMSG_HEADER_BYTES = 16;
const MSG_TRUNC = 0x20;

/**
 * A callback that handles one received datagram. It may modify the datagram in place. It must copy
 * any data that it wants to keep, because the next `receive` call overwrites `buffer`.
 */
export type DatagramHandler = (
  buffer: Uint8Array,
  offset: number,
  bytes: number,
  from: SocketAddress,
  /**
   * The result that the `GroBatchHandler` returned for this datagram. It is 0 if the datagram did
   * not pass through a `GroBatchHandler`.
   */
  mark: number,
) => void;

/**
 * A callback that processes a group of datagrams coalesced by UDP GRO, before each datagram is
 * passed to the `DatagramHandler`. It returns one result per datagram, which the `DatagramHandler`
 * receives as its `mark` argument. It returns null if it has handled the datagrams itself.
 */
export type GroBatchHandler = (
  buffer: Uint8Array,
  offset: number,
  bytes: number,
  segmentBytes: number,
  from: SocketAddress,
) => Uint8Array | null;

export class ReceiveBatch {
  /** The ECN codepoint in the IP header of the datagram that is being handled. */
  ecn = 0;
  readonly #fd: number;
  readonly #slotCount: number;
  readonly #memory: NativeMemory;
  readonly #metadataOffset: number;
  readonly #data: NativeMemory;
  readonly #senders = new SenderAddressCache();

  /**
   * Creates a receiver for the socket `fd`. `data` is the receive buffer, and must hold `slots` ×
   * RECEIVE_SLOT_BYTES bytes.
   */
  constructor(fd: number, slots: number, data = new NativeMemory(slots * RECEIVE_SLOT_BYTES)) {
    this.#fd = fd;
    this.#slotCount = slots;
    this.#memory = new NativeMemory(slots * (HEADER_BYTES + METADATA_BYTES));
    this.#metadataOffset = slots * HEADER_BYTES;
    this.#data = data;
    for (let slot = 0; slot < slots; slot++) this.#initSlot(slot);
  }

  /** The buffer that holds the received datagrams until the next `receive`. */
  get buffer(): Uint8Array {
    return this.#data.bytes;
  }

  /** Calls `fetch` and `dispatch`, and returns the result of `fetch`. */
  receive(onDatagram: DatagramHandler, onGroup: GroBatchHandler | null = null): number {
    const count = this.fetch();
    this.dispatch(count, onDatagram, onGroup);
    return count;
  }

  /**
   * Calls recvmmsg once, and returns the number of slots that were filled. If that is below
   * `limit`, the socket has no more data. Returns 0 if the call fails with EAGAIN or EINTR, and a
   * negative errno on any other failure.
   */
  fetch(limit = this.#slotCount): number {
    const count = this.#memory.recvmmsg(this.#fd, limit, MSG_DONTWAIT);
    if (count >= 0) return count;
    const error = errno() || Errno.EAGAIN;
    return error === Errno.EAGAIN || error === Errno.EINTR ? 0 : -error;
  }

  /**
   * Returns how many whole milliseconds the first fetched datagram has waited since it reached this
   * host. The kernel uses the wall clock, so a clock step can make one result wrong. Call this
   * between `fetch` and `dispatch`.
   */
  waitedMs(): number {
    const memory = this.#memory;
    const control = this.#metadataOffset + CONTROL;
    // The timestamp is always the first control message.
    const hasTimestamp =
      memory.getInt(40) > 0 &&
      memory.getInt(control + 8) === SOL_SOCKET &&
      memory.getInt(control + 12) === SO_TIMESTAMP;
    if (!hasTimestamp) return 0;
    const seconds = memory.view.getUint32(control + CMSG_HEADER_BYTES, true);
    const microseconds = memory.getInt(control + CMSG_HEADER_BYTES + 8);
    return Math.max(0, (Date.now() - seconds * 1000 - microseconds / 1000) | 0);
  }

  /** Passes each datagram in the `count` fetched slots to `onDatagram`. */
  dispatch(count: number, onDatagram: DatagramHandler, onGroup: GroBatchHandler | null): void {
    for (let slot = 0; slot < count; slot++) this.#dispatchSlot(slot, onDatagram, onGroup);
  }

  #dispatchSlot(slot: number, onDatagram: DatagramHandler, onGroup: GroBatchHandler | null): void {
    const memory = this.#memory;
    const header = slot * HEADER_BYTES;
    const metadata = this.#metadataOffset + slot * METADATA_BYTES;
    const bytes = memory.view.getUint32(header + 56, true);
    const segment = this.#readControlMessages(header, metadata + CONTROL) || bytes;
    const flags = memory.getInt(header + 48);
    const from = this.#senders.find(memory, metadata + ADDRESS);
    // Reset the length and flag fields, which the kernel overwrote.
    memory.setInt(header + 8, SOCKADDR_BYTES);
    memory.setWord(header + 40, CONTROL_SPACE);
    memory.setInt(header + 48, 0);
    if ((flags & MSG_TRUNC) !== 0) return;
    const start = slot * RECEIVE_SLOT_BYTES;
    const end = start + bytes;
    const buffer = this.#data.bytes;
    const marks = bytes > segment ? onGroup?.(buffer, start, bytes, segment, from) : undefined;
    if (marks === null) return;
    let at = start;
    let index = 0;
    // Dispatch empty datagrams too, so that they are counted.
    do {
      const mark = marks?.[index++] ?? 0;
      onDatagram(buffer, at, Math.min(segment, end - at), from, mark);
      at += segment;
    } while (at < end);
  }

  /** Sets `ecn`, and returns the GRO segment size, or 0 if the slot holds a single datagram. */
  #readControlMessages(header: number, control: number): number {
    const memory = this.#memory;
    const end = control + memory.getInt(header + 40);
    let segmentBytes = 0;
    this.ecn = 0;
    for (let at = control; at + CMSG_HEADER_BYTES < end;) {
      const level = memory.getInt(at + 8);
      const type = memory.getInt(at + 12);
      const value = memory.getInt(at + CMSG_HEADER_BYTES);
      if (level === SOL_UDP && type === UDP_GRO) segmentBytes = Math.max(0, value);
      else if (level === IPPROTO_IP && type === IP_TOS) this.ecn = value & ECN_MASK;
      else if (level === IPPROTO_IPV6 && type === IPV6_TCLASS) this.ecn = value & ECN_MASK;
      at += (Math.max(CMSG_HEADER_BYTES, memory.getInt(at)) + 7) & ~7;
    }
    return segmentBytes;
  }

  #initSlot(slot: number): void {
    const header = slot * HEADER_BYTES;
    const metadata = this.#metadataOffset + slot * METADATA_BYTES;
    const memory = this.#memory;
    memory.setPointer(metadata, this.#data, slot * RECEIVE_SLOT_BYTES);
    memory.setWord(metadata + 8, RECEIVE_SLOT_BYTES);
    memory.setPointer(header, memory, metadata + ADDRESS);
    memory.setInt(header + 8, SOCKADDR_BYTES);
    memory.setPointer(header + 16, memory, metadata);
    memory.setWord(header + 24, 1);
    memory.setPointer(header + 32, memory, metadata + CONTROL);
    memory.setWord(header + 40, CONTROL_SPACE);
  }
}
