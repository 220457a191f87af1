/**
 * A flow queue for frames on their way to or from the TAP device, each with its vnet header.
 *
 * Passing bulk traffic through the queue costs about 12% more CPU time, because the frames leave
 * the CPU cache while they wait. A backlog therefore stays in the kernel's FIFO queue unless the
 * flow queue is useful, which is when small frames wait behind the backlog or CoDel has to act.
 */
import { randomInt } from 'node:crypto';
import type { NativeMemory } from '../../lib/sys/native-memory.ts';
import { FLOW_COUNT, FlowQueue, type QueueCounters } from '../queue/flow-queue.ts';
import { VNET_HEADER_BYTES } from './offload/vnet-header.ts';

/** The vnet header, a 65,535-byte IP packet, an Ethernet header and two VLAN tags. */
export const MAX_TAP_FRAME_BYTES = VNET_HEADER_BYTES + 65535 + 14 + 8;
/**
 * Capacity of the queue in each direction, which must hold a full UDP receive buffer. Memory is
 * used only while there is a backlog.
 */
export const TAP_QUEUE_BYTES = 32 << 20;
/** The part of a queue's memory that ordinary bursts use, and that is therefore never returned. */
const RETAINED_BYTES = 512 << 10;
const TYPICAL_PACKET_BYTES = 1536;

/**
 * How many times more the loop reads into a queue than it takes out. Reading ahead moves a backlog
 * out of the kernel. It is limited, so that a flood cannot keep the loop from forwarding anything.
 */
export const READ_AHEAD = 3;
/** Most packets that one iteration takes out. Other flows wait for the iteration to end. */
export const QUEUE_BURST = 128;
/** The time in the kernel's queue that counts as a backlog. */
const BACKLOG_MS = 1;
/** Frames below this size are taken to be interactive traffic, or acknowledgements. */
const SMALL_FRAME_BYTES = 1000;
/** A frame of this size shows that its flow is a bulk transfer, for BULK_MEMORY_MS. */
const BULK_FRAME_BYTES = 32 << 10;
const BULK_MEMORY_MS = 20;
/** How long the queue stays in use after it was last useful. */
const STAY_IN_USE_MS = 2000;
/** In each period, the queue is used for long enough that CoDel can detect a standing queue. */
const TRIAL_PERIOD_MS = 2000;
export const TRIAL_MS = 200;

/** Estimates how many packets a frame stands for, as a measure of the work that it causes. */
export const countPackets = (bytes: number): number => 1 + ((bytes / TYPICAL_PACKET_BYTES) | 0);

export class TapQueue extends FlowQueue {
  /** Total number of packets that have been queued, as estimated by `countPackets`. */
  enqueuedPackets = 0;
  readonly #memory: NativeMemory;
  /** Whether the current batch of frames has waited behind a backlog. */
  #hasBacklog = false;
  #batchAtMs = 0;
  /** The time until which each hash bucket counts as a bulk transfer. */
  readonly #bulkUntilMs = new Float64Array(FLOW_COUNT);
  #hasDelayedSmallFrame = false;
  #knownSignals = 0;
  #inUseUntilMs = 0;
  /** Whether the memory beyond RETAINED_BYTES is resident. */
  #hasGrown = false;

  constructor(memory: NativeMemory, counters: QueueCounters) {
    const hashSeed = randomInt(2 ** 30);
    super({ memory: memory.bytes, prefixBytes: VNET_HEADER_BYTES, hashSeed }, counters);
    this.#memory = memory;
  }

  /**
   * Returns whether the next batch of frames must be queued instead of being handled immediately.
   * @param waitedMs How long the batch has waited in the kernel.
   */
  shouldQueue(waitedMs: number, nowMs: number): boolean {
    this.#batchAtMs = nowMs;
    this.#hasBacklog = waitedMs >= BACKLOG_MS || !this.isEmpty;
    return this.#hasBacklog && (this.#isInUse(nowMs) || !this.isEmpty);
  }

  /** Returns whether the caller should stop reading until the queue is empty, to bypass it then. */
  shouldDrain(nowMs: number): boolean {
    return !this.isEmpty && !this.#isInUse(nowMs);
  }

  override enqueue(entry: number, bytes: number, arrivedAtMs: number): void {
    this.enqueuedPackets += countPackets(bytes);
    super.enqueue(entry, bytes, arrivedAtMs);
  }

  /**
   * Takes note of a frame of the current batch, whether or not it is queued. Only its headers need
   * to be in `buffer`. The small frames of a bulk transfer are ignored, because the queue would not
   * let them pass the rest of their flow.
   */
  noteFrame(buffer: Uint8Array, offset: number, frameBytes: number): void {
    const isBulk = frameBytes >= BULK_FRAME_BYTES;
    if (!isBulk && !(this.#hasBacklog && frameBytes < SMALL_FRAME_BYTES)) return;
    const flow = this.flowIndexOf(buffer, offset, Math.min(frameBytes, buffer.length - offset));
    if (isBulk) this.#bulkUntilMs[flow] = this.#batchAtMs + BULK_MEMORY_MS;
    else this.#hasDelayedSmallFrame ||= this.#batchAtMs >= (this.#bulkUntilMs[flow] as number);
  }

  /** Takes note of a relayed frame. It skips the queue, so it gains as much as a small frame. */
  noteRelayedFrame(): void {
    if (this.#hasBacklog) this.#hasDelayedSmallFrame = true;
  }

  /**
   * Returns the memory of a past backlog to the kernel, if there has been no large backlog since
   * the previous call. Getting the pages back is slow, especially in a VM.
   */
  trim(): void {
    if (!this.isEmpty) return;
    const wasNeeded = this.ring.touchedBytes > RETAINED_BYTES;
    this.ring.touchedBytes = 0;
    if (this.#hasGrown && !wasNeeded) this.#memory.discardFrom(RETAINED_BYTES);
    this.#hasGrown = wasNeeded;
  }

  #isInUse(nowMs: number): boolean {
    if (this.#hasDelayedSmallFrame || this.signals !== this.#knownSignals) {
      this.#hasDelayedSmallFrame = false;
      this.#knownSignals = this.signals;
      this.#inUseUntilMs = nowMs + STAY_IN_USE_MS;
    }
    return nowMs < this.#inUseUntilMs || nowMs % TRIAL_PERIOD_MS < TRIAL_MS;
  }
}
