/**
 * Receives many UDP datagrams per system call into preallocated slots. With UDP_GRO, one slot may
 * hold several datagrams from the same sender. A control message gives their common size, and only
 * the last datagram may be shorter.
 *
 * The headers for recvmmsg are stored in one buffer. It starts with the mmsghdr array (64 bytes per
 * entry), followed by a 112-byte metadata block for each slot. A block holds the iovec at byte 0,
 * the sender's sockaddr at byte 16, and the control messages at byte 48.
 * Source: recvmmsg(2), udp(7).
 */
import type { SocketAddress } from '../../core/socket-address.js';
import { Errno, errno, libc } from '../libc.js';
import { NativeMemory, SOCKADDR_BYTES } from '../native-memory.js';
import { MSG_DONTWAIT } from '../socket-options.js';
import { SenderAddressCache } from './sender-address-cache.js';

const HEADER_BYTES = 64;
/** Field offsets in a slot's metadata block. */
const ADDRESS = 16;
const CONTROL = 48;
const CONTROL_SPACE = 64;
const METADATA_BYTES = CONTROL + CONTROL_SPACE;
/** Size of a receive slot, which fits the largest GRO-coalesced message. */
export const RECEIVE_SLOT_BYTES = 65536;
const SOL_UDP = 17;
const UDP_GRO = 104;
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
 * receives as its `mark` argument.
 */
export type GroBatchHandler = (
  buffer: Uint8Array,
  offset: number,
  bytes: number,
  segmentBytes: number,
) => Uint8Array;

export class ReceiveBatch {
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

  /**
   * Calls recvmmsg once and passes each received datagram to `onDatagram`. Returns the number of
   * slots that were filled. If some slots remain empty, the socket has no more data. Returns 0 if
   * the call fails with EAGAIN or EINTR, and a negative errno on any other failure.
   */
  receive(onDatagram: DatagramHandler, onGroup: GroBatchHandler | null = null): number {
    const count = libc.recvmmsg(this.#fd, this.#memory.address, this.#slotCount, MSG_DONTWAIT, 0);
    if (count < 0) {
      const error = errno() || Errno.EAGAIN;
      return error === Errno.EAGAIN || error === Errno.EINTR ? 0 : -error;
    }
    for (let slot = 0; slot < count; slot++) this.#dispatch(slot, onDatagram, onGroup);
    return count;
  }

  #dispatch(slot: number, onDatagram: DatagramHandler, onGroup: GroBatchHandler | null): void {
    const memory = this.#memory;
    const header = slot * HEADER_BYTES;
    const metadata = this.#metadataOffset + slot * METADATA_BYTES;
    const bytes = memory.view.getUint32(header + 56, true);
    const segment = this.#segmentBytes(header, metadata + CONTROL, bytes);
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
    const marks =
      onGroup === null || bytes <= segment ? null : onGroup(buffer, start, bytes, segment);
    let at = start;
    let index = 0;
    // Dispatch empty datagrams too, so that they are counted.
    do {
      const mark = marks?.[index++] ?? 0;
      onDatagram(buffer, at, Math.min(segment, end - at), from, mark);
      at += segment;
    } while (at < end);
  }

  #segmentBytes(header: number, control: number, bytes: number): number {
    const memory = this.#memory;
    if (memory.view.getUint32(header + 40, true) < 20) return bytes;
    if (memory.getInt(control + 8) !== SOL_UDP || memory.getInt(control + 12) !== UDP_GRO) {
      return bytes;
    }
    const segment = memory.getInt(control + 16);
    return segment > 0 ? segment : bytes;
  }

  #initSlot(slot: number): void {
    const header = slot * HEADER_BYTES;
    const metadata = this.#metadataOffset + slot * METADATA_BYTES;
    const memory = this.#memory;
    memory.setWord(metadata, this.#data.address + slot * RECEIVE_SLOT_BYTES);
    memory.setWord(metadata + 8, RECEIVE_SLOT_BYTES);
    memory.setWord(header, memory.address + metadata + ADDRESS);
    memory.setInt(header + 8, SOCKADDR_BYTES);
    memory.setWord(header + 16, memory.address + metadata);
    memory.setWord(header + 24, 1);
    memory.setWord(header + 32, memory.address + metadata + CONTROL);
    memory.setWord(header + 40, CONTROL_SPACE);
  }
}
