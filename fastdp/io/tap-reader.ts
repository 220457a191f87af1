/**
 * Reads frames from the TAP device and passes them to the data plane. The device's own queue is a
 * FIFO, so the reader reads faster than the data plane sends. A backlog then forms in the reader's
 * flow queue instead, where it does not delay other flows.
 */
import type { NativeMemory } from '../../lib/sys/native-memory.ts';
import { PUNT_HEADER_BYTES } from '../kernel/bpf-map-layout.ts';
import type { QueueCounters } from '../queue/flow-queue.ts';
import { NO_ENTRY } from '../queue/frame-ring.ts';
import {
  type FrameSink,
  GsoFrameSegmenter,
  type GsoFrameSink,
} from './offload/gso-frame-segmenter.ts';
import { type PuntedFrameSink, stripPuntHeader } from './offload/punted-frame.ts';
import { VNET_HEADER_BYTES } from './offload/vnet-header.ts';
import type { TapFrameIo } from './tap-device.ts';
import {
  countPackets,
  MAX_TAP_FRAME_BYTES,
  QUEUE_BURST,
  READ_AHEAD,
  TapQueue,
} from './tap-queue.ts';

/**
 * After the device held only one frame, the reader expects the same this many times. It then does
 * not wait for a second read to fail, which saves a system call. The next poll finds any others.
 */
const SINGLE_READS = 7;

/** Where the captured frames go. */
export interface CapturedFrameSinks {
  readonly onFrame: FrameSink;
  readonly onGsoFrame: GsoFrameSink;
  /** Sends the frames that have been passed on so far. */
  readonly flush: () => void;
  /** Called before each frame. If it returns true, the remaining frames wait for the next call. */
  readonly shouldPause: () => boolean;
}

export class TapReader {
  /** Number of frames dropped because of an inconsistent vnet header. */
  malformedFrames = 0;
  /**
   * Callback for frames that the kernel fast path passes to user space. It is null while the fast
   * path is not in use.
   */
  onPuntedFrame: PuntedFrameSink | null = null;
  readonly queue: TapQueue;
  readonly #device: TapFrameIo;
  readonly #memory: NativeMemory;
  readonly #sinks: CapturedFrameSinks;
  readonly #segmenter = new GsoFrameSegmenter();
  #deviceMayHaveFrames = false;
  /** When the device was last seen empty. */
  #backlogSinceMs = 0;
  #singleReadsLeft = 0;

  /** Creates a reader that keeps its queue in `memory`. */
  constructor(
    device: TapFrameIo,
    memory: NativeMemory,
    sinks: CapturedFrameSinks,
    counters: QueueCounters,
  ) {
    this.#device = device;
    this.#memory = memory;
    this.#sinks = sinks;
    this.queue = new TapQueue(memory, counters);
  }

  /** Whether frames are queued, or may be waiting in the device. */
  get hasFrames(): boolean {
    return this.#deviceMayHaveFrames || !this.queue.isEmpty;
  }

  /** Takes note that the device has become readable. */
  handleReadable(nowMs: number): void {
    if (!this.#deviceMayHaveFrames) this.#backlogSinceMs = nowMs;
    this.#deviceMayHaveFrames = true;
  }

  /**
   * Forwards about `limit` packets. A GSO frame counts as many, and is always forwarded completely.
   * @param expectsOne Whether traffic is so sparse that the device probably holds a single frame.
   */
  forward(limit: number, expectsOne: boolean, nowMs: number): void {
    const { queue } = this;
    // The device provides no timestamps, so the age of its backlog stands in for the waiting time.
    if (!queue.shouldQueue(nowMs - this.#backlogSinceMs, nowMs)) {
      this.#forwardDirectly(limit, expectsOne, nowMs);
      return;
    }
    const burst = Math.min(limit, QUEUE_BURST);
    if (!queue.shouldDrain(nowMs)) this.#readIntoQueue(READ_AHEAD * burst, nowMs);
    let wasSparse = false;
    for (let count = 0; count < burst && !this.#sinks.shouldPause();) {
      const entry = queue.dequeue(nowMs);
      if (entry === NO_ENTRY) return;
      // Do not make the frames of sparse flows wait until the bulk frames are encrypted.
      if (wasSparse && !queue.wasSparse) this.#sinks.flush();
      wasSparse = queue.wasSparse;
      // Count at least as many packets as on the way in, so that reading stays ahead.
      const bytes = queue.ring.bytesOf(entry);
      count += Math.max(countPackets(bytes), this.#forwardAt(entry, bytes));
    }
  }

  #forwardDirectly(limit: number, expectsOne: boolean, nowMs: number): void {
    const entry = this.queue.reserve(MAX_TAP_FRAME_BYTES);
    const isSingleRead = expectsOne && this.#singleReadsLeft > 0;
    let count = 0;
    while (count < limit && !this.#sinks.shouldPause()) {
      const bytes = this.#readAt(entry, nowMs);
      if (bytes === 0) break;
      count += this.#forwardPunted(entry, bytes) || this.#forwardAt(entry, bytes);
      if (isSingleRead && count === 1) {
        this.#deviceMayHaveFrames = false;
        this.#singleReadsLeft--;
        return;
      }
    }
    this.#singleReadsLeft = count === 1 ? SINGLE_READS : 0;
  }

  #readIntoQueue(limit: number, nowMs: number): void {
    for (let count = 0; count < limit && this.#deviceMayHaveFrames;) {
      const entry = this.queue.reserve(MAX_TAP_FRAME_BYTES);
      const bytes = this.#readAt(entry, nowMs);
      if (bytes === 0) return;
      const punted = this.#forwardPunted(entry, bytes);
      if (punted === 0) this.queue.enqueue(entry, bytes, nowMs);
      else if (this.#sinks.shouldPause()) return;
      count += punted || countPackets(bytes);
    }
  }

  /** Reads a vnet header and a frame. Returns their length, or 0 if no frame is waiting. */
  #readAt(entry: number, nowMs: number): number {
    // If the device has no vnet header, supply one. An all-zero header describes an ordinary frame.
    const missing = VNET_HEADER_BYTES - this.#device.vnetHeaderBytes;
    if (missing > 0) this.#memory.bytes.fill(0, entry, entry + missing);
    const offset = entry + missing;
    const bytes = this.#device.read(this.#memory, offset, MAX_TAP_FRAME_BYTES - missing, nowMs);
    this.#deviceMayHaveFrames = bytes > 0;
    if (bytes === 0) return 0;
    const frameBytes = bytes + missing - VNET_HEADER_BYTES;
    this.queue.noteFrame(this.#memory.bytes, entry + VNET_HEADER_BYTES, frameBytes);
    return bytes + missing;
  }

  /** Forwards a frame, and returns the number of packets that it counts as. */
  #forwardAt(entry: number, bytes: number): number {
    const { bytes: buffer, view } = this.#memory;
    const { onFrame, onGsoFrame } = this.#sinks;
    return this.#count(this.#segmenter.split(buffer, view, entry, bytes, onFrame, onGsoFrame));
  }

  /**
   * Forwards a frame that the kernel fast path passed to user space, and returns the number of
   * packets that it counts as. Returns 0 if the frame came from the bridge instead.
   */
  #forwardPunted(entry: number, bytes: number): number {
    const sink = this.onPuntedFrame;
    if (sink === null) return 0;
    const { bytes: buffer, view } = this.#memory;
    const vni = stripPuntHeader(buffer, view, entry, bytes);
    if (vni < 0) return 0;
    const onFrame: FrameSink = (from, offset, length) => {
      sink(vni, from, offset, length);
      return true;
    };
    return this.#count(
      this.#segmenter.split(buffer, view, entry, bytes - PUNT_HEADER_BYTES, onFrame),
    );
  }

  #count(splitResult: number): number {
    if (splitResult < 0) this.malformedFrames++;
    return Math.max(1, splitResult);
  }
}
