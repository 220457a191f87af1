/**
 * Labels the frames of a link that runs over TCP, so that the mesh can queue their datagrams by
 * flow although they are encrypted (mesh/transport/tcp-fallback-queues.ts). Frames with different
 * labels cannot share a datagram, and each datagram costs a write. So only flows with large frames
 * get labels of their own, and all others share one.
 */
import { MAX_SESSION_QUEUE_BYTES } from '../../mesh/transport/overlay-transport.ts';
import { hashFlow } from '../packet/flow-hash.ts';

/** The label of control frames and of the flows that send only small frames. */
export const SHARED_FLOW = 0;
/** Number of hash buckets, which must be a power of two. */
const BUCKETS = 64;
const LARGE_FRAME_BYTES = 1000;
/**
 * How many bytes the link sends before a flow loses its label. Its large frames have left the queue
 * by then, so its small ones cannot overtake them.
 */
const MEMORY_BYTES = 4 * MAX_SESSION_QUEUE_BYTES;

export class TcpFlowLabeller {
  #totalBytes = 0;
  /** The value of `#totalBytes` at which each bucket loses its label. */
  readonly #labelledUntil = new Float64Array(BUCKETS);

  /** Returns the label of an Ethernet frame, which may be a whole GSO frame. */
  label(buffer: Uint8Array, offset: number, frameBytes: number): number {
    const bucket = hashFlow(buffer, offset, frameBytes, 0) & (BUCKETS - 1);
    this.#totalBytes += frameBytes;
    if (frameBytes >= LARGE_FRAME_BYTES)
      this.#labelledUntil[bucket] = this.#totalBytes + MEMORY_BYTES;
    return this.#totalBytes < (this.#labelledUntil[bucket] as number) ? 1 + bucket : SHARED_FLOW;
  }
}
