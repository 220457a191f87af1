/**
 * Limits the backlog of datagrams between the data plane thread and the main thread, which sends
 * and receives them over TCP when UDP is blocked. Each instance covers one direction. A
 * `MessagePort` has an unbounded queue, so a workload or a neighbour could otherwise exhaust memory
 * while the receiving thread is busy.
 */
const MAX_BACKLOG_BYTES = 4 * 1024 * 1024;
/** The estimated memory overhead of a queued message, which counts towards the backlog limit. */
const MESSAGE_OVERHEAD_BYTES = 1024;

export class TcpBacklog {
  readonly buffer: SharedArrayBuffer;
  readonly #bytes: Int32Array;
  readonly #drops: Uint32Array;

  /**
   * Creates one thread's view of the backlog counters.
   * @param buffer The shared memory that holds the counters. The first thread omits this argument,
   *   and the second thread passes the first thread's `buffer`.
   */
  constructor(buffer = new SharedArrayBuffer(8)) {
    this.buffer = buffer;
    this.#bytes = new Int32Array(buffer, 0, 1);
    this.#drops = new Uint32Array(buffer, 4, 1);
  }

  /** The number of datagrams that `tryAdd` has refused. */
  get drops(): number {
    return Atomics.load(this.#drops, 0);
  }

  /**
   * Adds a datagram's size to the backlog. Call this before posting the datagram to the other
   * thread. Returns false if the backlog is full, in which case the caller must drop the datagram.
   */
  tryAdd(datagram: Uint8Array): boolean {
    if (Atomics.load(this.#bytes, 0) >= MAX_BACKLOG_BYTES) {
      Atomics.add(this.#drops, 0, 1);
      return false;
    }
    Atomics.add(this.#bytes, 0, datagram.length + MESSAGE_OVERHEAD_BYTES);
    return true;
  }

  /** Subtracts a datagram's size from the backlog after the datagram has been received. */
  remove(datagram: Uint8Array): void {
    Atomics.sub(this.#bytes, 0, datagram.length + MESSAGE_OVERHEAD_BYTES);
  }
}
