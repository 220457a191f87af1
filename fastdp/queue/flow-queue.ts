/**
 * FQ-CoDel: keeps one queue per flow and serves the queues in turn, so that a bulk transfer delays
 * only itself. A flow that has just become active goes first. CoDel limits each flow's own delay.
 * Frames of one flow stay in order.
 * Source: RFC 8290 section 4.
 */
import type { DataPlaneCounters } from '../counters.ts';
import { DropReason } from '../drop-reason.ts';
import { markCongestion } from '../packet/ecn.ts';
import { hashFlow } from '../packet/flow-hash.ts';
import { Codel } from './codel.ts';
import { FrameRing, NO_ENTRY } from './frame-ring.ts';

/** Number of hash buckets, which must be a power of two. */
export const FLOW_COUNT = 1024;
/**
 * Bytes that a flow may send per turn. Several GSO frames in a row need fewer acknowledgements and
 * fewer reads by the receiving application.
 */
const QUANTUM_BYTES = 128 * 1024;
/** Bytes that a new flow may send ahead of the others. A larger first frame gets no priority. */
const SPARSE_BYTES = 16 * 1024;
/**
 * The additional delay that a flow may keep while no other flow is queued. It delays nothing else,
 * and on a long path TCP needs many seconds to regain its rate after a drop.
 */
const LONE_FLOW_ALLOWANCE_MS = 85;
/** Limits a queue of small frames, which would otherwise take seconds to drain. */
export const MAX_QUEUED_FRAMES = 16_384;

class Flow {
  first = NO_ENTRY;
  last = NO_ENTRY;
  deficitBytes = 0;
  /** Whether the flow is in the list of new or old flows. */
  isListed = false;
  nextListed: Flow | null = null;
  readonly codel = new Codel();
}

/** A FIFO list of flows. */
class FlowList {
  first: Flow | null = null;
  #last: Flow | null = null;

  push(flow: Flow): void {
    flow.nextListed = null;
    if (this.first === null) this.first = flow;
    else (this.#last as Flow).nextListed = flow;
    this.#last = flow;
  }

  removeFirst(): void {
    this.first = (this.first as Flow).nextListed;
  }
}

export interface FlowQueueOptions {
  /** The memory for the frames. See FrameRing. */
  readonly memory: Uint8Array;
  /** Size of the device header that precedes the Ethernet frame in each entry. */
  readonly prefixBytes: number;
  /** A secret random 32-bit integer, so that a workload cannot aim at another flow's queue. */
  readonly hashSeed: number;
}

export type QueueCounters = Pick<DataPlaneCounters, 'countDrop' | 'congestionMarks'>;

export class FlowQueue {
  readonly ring: FrameRing;
  /** Number of frames that CoDel has dropped or marked. */
  signals = 0;
  /** Whether the frame that `dequeue` returned last went ahead of the bulk flows. */
  wasSparse = false;
  readonly #options: FlowQueueOptions;
  readonly #counters: QueueCounters;
  readonly #flows = new Array<Flow | null>(FLOW_COUNT).fill(null);
  readonly #newFlows = new FlowList();
  readonly #oldFlows = new FlowList();
  /** Number of flows that have frames. */
  #backloggedFlows = 0;

  constructor(options: FlowQueueOptions, counters: QueueCounters) {
    this.ring = new FrameRing(options.memory);
    this.#options = options;
    this.#counters = counters;
  }

  get isEmpty(): boolean {
    return this.ring.count === 0;
  }

  /**
   * Returns the offset at which the caller can write an entry of up to `bytes` bytes. If the queue
   * is full, it drops the oldest frames, which belong to the flows with the longest backlog.
   */
  reserve(bytes: number): number {
    const { ring } = this;
    for (;;) {
      const entry = ring.count < MAX_QUEUED_FRAMES ? ring.reserve(bytes) : NO_ENTRY;
      if (entry !== NO_ENTRY) return entry;
      if (ring.count === 0) throw new RangeError(`a frame of ${bytes} bytes exceeds the queue`);
      this.#takeFirst(this.#flows[ring.flowOf(ring.oldest)] as Flow);
      this.#counters.countDrop(DropReason.queueFull);
    }
  }

  /** Queues the `bytes` bytes that the caller has written at `entry`, the result of `reserve`. */
  enqueue(entry: number, bytes: number, arrivedAtMs: number): void {
    const { memory, prefixBytes } = this.#options;
    const index = this.flowIndexOf(memory, entry + prefixBytes, bytes - prefixBytes);
    const flow = this.#flows[index] ?? new Flow();
    this.#flows[index] = flow;
    this.ring.commit(bytes, index, arrivedAtMs);
    if (flow.first === NO_ENTRY) {
      flow.first = entry;
      this.#backloggedFlows++;
    } else this.ring.setNext(flow.last, entry);
    flow.last = entry;
    if (flow.isListed) return;
    flow.isListed = true;
    const isSparse = bytes <= SPARSE_BYTES;
    flow.deficitBytes = isSparse ? SPARSE_BYTES : QUANTUM_BYTES;
    (isSparse ? this.#newFlows : this.#oldFlows).push(flow);
  }

  /**
   * Returns the offset of the next entry to send, or NO_ENTRY if the queue is empty. Its length is
   * `ring.bytesOf(entry)`, and it stays valid until the next `reserve`.
   */
  dequeue(nowMs: number): number {
    for (;;) {
      const list = this.#newFlows.first === null ? this.#oldFlows : this.#newFlows;
      const flow = list.first;
      if (flow === null) return NO_ENTRY;
      if (flow.deficitBytes > 0 && flow.first !== NO_ENTRY) {
        const entry = this.#takeWithCodel(flow, nowMs);
        flow.deficitBytes -= this.ring.bytesOf(entry);
        this.wasSparse = list === this.#newFlows;
        return entry;
      }
      list.removeFirst();
      if (flow.deficitBytes <= 0) flow.deficitBytes += QUANTUM_BYTES;
      else if (list === this.#oldFlows) flow.isListed = false;
      // An empty new flow also waits for a turn among the old flows. Otherwise it could keep its
      // priority by sending just often enough.
      if (flow.isListed) this.#oldFlows.push(flow);
    }
  }

  /** Returns the hash bucket of an Ethernet frame. `bytes` must cover its headers. */
  protected flowIndexOf(buffer: Uint8Array, offset: number, bytes: number): number {
    return hashFlow(buffer, offset, bytes, this.#options.hashSeed) & (FLOW_COUNT - 1);
  }

  /** Returns the first frame of a flow that CoDel does not drop. The last frame always stays. */
  #takeWithCodel(flow: Flow, nowMs: number): number {
    const { memory, prefixBytes } = this.#options;
    const allowanceMs = this.#backloggedFlows === 1 ? LONE_FLOW_ALLOWANCE_MS : 0;
    for (;;) {
      const entry = this.#takeFirst(flow);
      const waitedMs = flow.first === NO_ENTRY ? 0 : this.ring.waitedMs(entry, nowMs) - allowanceMs;
      if (!flow.codel.shouldSignal(waitedMs, nowMs)) return entry;
      this.signals++;
      if (markCongestion(memory, entry + prefixBytes, this.ring.bytesOf(entry) - prefixBytes)) {
        this.#counters.congestionMarks++;
        return entry;
      }
      this.#counters.countDrop(DropReason.queueDelay);
    }
  }

  #takeFirst(flow: Flow): number {
    const entry = flow.first;
    flow.first = this.ring.nextOf(entry);
    if (flow.first === NO_ENTRY) this.#backloggedFlows--;
    this.ring.release(entry);
    return entry;
  }
}
