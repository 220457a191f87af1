/**
 * Writes received frames to the TAP device, after coalescing segments into GSO frames. While the
 * UDP socket has a backlog, frames go through a flow queue instead of being written immediately.
 * The loop can then empty the socket, which is a FIFO, and let other flows pass the bulk transfers.
 */
import { NativeMemory, NativeMemoryCache } from '../../lib/sys/native-memory.ts';
import type { TapPort } from '../datagram-and-tap-ports.ts';
import { BufferCopier } from '../packet/buffer-copier.ts';
import type { GsoFrame } from '../packet/gso-frame.ts';
import { PartialChecksum } from '../packet/partial-checksum.ts';
import type { QueueCounters } from '../queue/flow-queue.ts';
import { NO_ENTRY } from '../queue/frame-ring.ts';
import {
  type CoalescedFrame,
  type CoalescedFrameSink,
  MAX_COALESCED_SEGMENTS,
  SegmentCoalescer,
} from './offload/segment-coalescer.ts';
import {
  VNET_FLAG_NEEDS_CHECKSUM,
  VNET_HEADER_BYTES,
  VnetHeaderOffset,
  writeGsoHeader,
} from './offload/vnet-header.ts';
import type { OffloadStateTracker } from './offload-state-tracker.ts';
import type { TapFrameIo } from './tap-device.ts';
import { countPackets, TapQueue } from './tap-queue.ts';

const IOVEC_BYTES = 16;
/** Maximum iovecs per write: one for the headers and one per coalesced segment. */
const MAX_PIECES = 1 + MAX_COALESCED_SEGMENTS;

export class TapWriter implements TapPort, CoalescedFrameSink {
  readonly queue: TapQueue;
  readonly writeGsoFrame: TapPort['writeGsoFrame'];
  readonly #device: TapFrameIo;
  readonly #memory: NativeMemory;
  /** The coalescer, or null if coalescing is disabled. */
  readonly #coalescer: SegmentCoalescer | null;
  readonly #copier: BufferCopier;
  readonly #buffers = new NativeMemoryCache();
  readonly #headers = new NativeMemoryCache();
  readonly #emptyVnetHeader = new NativeMemory(VNET_HEADER_BYTES);
  /** The vnet header for a single frame with a partial checksum. */
  readonly #partialChecksumHeader = new NativeMemory(VNET_HEADER_BYTES);
  readonly #gsoHeader = new NativeMemory(VNET_HEADER_BYTES);
  /** The iovec array for the next write. */
  readonly #iovecs = new NativeMemory(MAX_PIECES * IOVEC_BYTES);
  readonly #partialChecksum = new PartialChecksum();
  /** Whether frames are queued. It stays set until the queue is empty, to keep them in order. */
  #isQueueing = false;
  #arrivedAtMs = 0;
  #receiveBuffer: Uint8Array = new Uint8Array(0);

  /** Creates a writer that keeps its queue in `memory`. */
  constructor(
    device: TapFrameIo,
    memory: NativeMemory,
    offloads: OffloadStateTracker,
    counters: QueueCounters,
  ) {
    this.#device = device;
    this.#memory = memory;
    this.#copier = new BufferCopier(memory.bytes);
    this.queue = new TapQueue(memory, counters);
    this.#partialChecksumHeader.bytes[VnetHeaderOffset.flags] = VNET_FLAG_NEEDS_CHECKSUM;
    this.#coalescer = offloads.isEnabled('tap-join')
      ? new SegmentCoalescer(this, offloads.isEnabled('tap-udp'))
      : null;
    if (this.#coalescer !== null) this.writeGsoFrame = (frame) => this.#writeGsoFrame(frame);
  }

  /**
   * Registers the buffer that holds incoming frames. Only frames in this buffer are coalesced. The
   * caller must not overwrite the buffer until it has called `flush`.
   */
  setStableBuffer(buffer: Uint8Array): void {
    this.#receiveBuffer = buffer;
    this.coalesceFrom(null);
  }

  coalesceFrom(buffer: Uint8Array | null): void {
    this.flush();
    this.#coalescer?.setStableBuffer(buffer ?? this.#receiveBuffer);
  }

  /**
   * Decides whether the frames that follow are queued. Call `flush` first.
   * @param waitedMs How long they have waited in the socket.
   */
  beginBatch(waitedMs: number, nowMs: number): void {
    this.#isQueueing = this.queue.shouldQueue(waitedMs, nowMs);
    this.#arrivedAtMs = nowMs - waitedMs;
  }

  /** Writes or queues a frame. Returns false if the frame was rejected. */
  write(buffer: Uint8Array, offset: number, frameBytes: number, mayBePartial: boolean): boolean {
    if (this.#device.fd < 0 || offset < 0 || offset + frameBytes > buffer.length) return false;
    if (this.#coalescer === null) return this.writeSingle(buffer, offset, frameBytes, mayBePartial);
    return this.#coalescer.write(buffer, offset, frameBytes, mayBePartial);
  }

  /** Writes or queues the segments that are waiting to be coalesced. */
  flush(): void {
    this.#coalescer?.flush();
  }

  /** Writes about `limit` packets from the queue to the device. */
  deliver(limit: number, nowMs: number): void {
    const { queue } = this;
    const skipped = VNET_HEADER_BYTES - this.#device.vnetHeaderBytes;
    for (let count = 0; count < limit;) {
      const entry = queue.dequeue(nowMs);
      if (entry === NO_ENTRY) break;
      const bytes = queue.ring.bytesOf(entry);
      this.#setIovec(0, this.#memory, entry + skipped, bytes - skipped);
      this.#device.writev(this.#iovecs, 1);
      count += countPackets(bytes);
    }
    this.#isQueueing = !queue.isEmpty;
  }

  writeSingle(
    buffer: Uint8Array,
    offset: number,
    frameBytes: number,
    mayBePartial: boolean,
  ): boolean {
    const { vnetHeaderBytes } = this.#device;
    let header = this.#emptyVnetHeader;
    if (mayBePartial) {
      if (vnetHeaderBytes === 0) this.#partialChecksum.complete(buffer, offset, frameBytes);
      else if (this.#partialChecksum.detect(buffer, offset, frameBytes))
        header = this.#describePartialChecksum();
    }
    return this.#writeFrame(header, buffer, offset, frameBytes);
  }

  #writeGsoFrame(frame: GsoFrame): boolean {
    if (this.#device.fd < 0) return false;
    this.flush();
    const { transport, isIpv6, transportOffset, headerBytes, segmentBytes } = frame;
    const header = this.#gsoHeader;
    writeGsoHeader(header.view, transport, isIpv6, transportOffset, headerBytes, segmentBytes);
    return this.#writeFrame(header, frame.buffer, frame.offset, headerBytes + frame.payloadBytes);
  }

  /** Writes or queues a vnet header and its frame. */
  #writeFrame(
    header: NativeMemory,
    buffer: Uint8Array,
    offset: number,
    frameBytes: number,
  ): boolean {
    this.queue.noteFrame(buffer, offset, frameBytes);
    if (this.#isQueueing) {
      const bytes = VNET_HEADER_BYTES + frameBytes;
      const entry = this.queue.reserve(bytes);
      const at = this.#copyIn(header.bytes, 0, VNET_HEADER_BYTES, entry);
      this.#copyIn(buffer, offset, frameBytes, at);
      this.queue.enqueue(entry, bytes, this.#arrivedAtMs);
      return true;
    }
    this.#setIovec(0, header, 0, this.#device.vnetHeaderBytes);
    this.#setIovec(1, this.#buffers.wrap(buffer), offset, frameBytes);
    return this.#device.writev(this.#iovecs, 2);
  }

  writeCoalesced(buffer: Uint8Array, frame: CoalescedFrame): boolean {
    const { header, headerBytes, payloadOffsets, payloadBytes, segmentCount } = frame;
    // No segment is longer than the first.
    const maxBytes = headerBytes + segmentCount * (payloadBytes[0] as number);
    this.queue.noteFrame(header, VNET_HEADER_BYTES, maxBytes);
    if (this.#isQueueing) {
      const entry = this.queue.reserve(maxBytes);
      let at = this.#copyIn(header, 0, headerBytes, entry);
      for (let i = 0; i < segmentCount; i++)
        at = this.#copyIn(buffer, payloadOffsets[i] as number, payloadBytes[i] as number, at);
      this.queue.enqueue(entry, at - entry, this.#arrivedAtMs);
      return true;
    }
    const memory = this.#buffers.wrap(buffer);
    this.#setIovec(0, this.#headers.wrap(header), 0, headerBytes);
    for (let i = 0; i < segmentCount; i++)
      this.#setIovec(1 + i, memory, payloadOffsets[i] as number, payloadBytes[i] as number);
    return this.#device.writev(this.#iovecs, 1 + segmentCount);
  }

  /** Copies bytes to offset `at` of the queue's memory, and returns the offset after them. */
  #copyIn(buffer: Uint8Array, offset: number, bytes: number, at: number): number {
    this.#copier.copy(buffer, offset, this.#memory.bytes, at, bytes);
    return at + bytes;
  }

  /**
   * Returns a vnet header that tells the kernel where to complete the frame's checksum. The offsets
   * come from the preceding call to `#partialChecksum.detect`.
   */
  #describePartialChecksum(): NativeMemory {
    const header = this.#partialChecksumHeader;
    header.setShort(VnetHeaderOffset.checksumStart, this.#partialChecksum.transportOffset);
    header.setShort(VnetHeaderOffset.checksumOffset, this.#partialChecksum.checksumFieldOffset);
    return header;
  }

  #setIovec(index: number, memory: NativeMemory, offset: number, bytes: number): void {
    this.#iovecs.setPointer(index * IOVEC_BYTES, memory, offset);
    // The upper half of the length stays zero.
    this.#iovecs.setInt(index * IOVEC_BYTES + 8, bytes);
  }
}
