/**
 * Limits the datagrams that wait in one direction of the message port between the data plane thread
 * and the main thread, which owns the TCP sessions. A message port has no limit of its own, so a
 * busy thread would otherwise let a workload or a neighbour use up all memory.
 */
const MAX_BACKLOG_BYTES = 4 * 1024 * 1024;
/** The memory that is charged for each message in addition to its datagram. */
const MESSAGE_OVERHEAD_BYTES = 1024;

export class TcpBacklog {
  readonly buffer: SharedArrayBuffer;
  readonly #bytes: Int32Array;
  readonly #drops: Uint32Array;

  /** @param buffer The `buffer` of the other thread's instance, if that was created first. */
  constructor(buffer = new SharedArrayBuffer(8)) {
    this.buffer = buffer;
    this.#bytes = new Int32Array(buffer, 0, 1);
    this.#drops = new Uint32Array(buffer, 4, 1);
  }

  /** The number of datagrams that `tryAdd` has refused. */
  get drops(): number {
    return Atomics.load(this.#drops, 0);
  }

  /** Accounts for a datagram before it is posted. Returns false if it must be dropped instead. */
  tryAdd(datagram: Uint8Array): boolean {
    if (Atomics.load(this.#bytes, 0) >= MAX_BACKLOG_BYTES) {
      Atomics.add(this.#drops, 0, 1);
      return false;
    }
    Atomics.add(this.#bytes, 0, datagram.length + MESSAGE_OVERHEAD_BYTES);
    return true;
  }

  /** Accounts for a datagram that has been taken from the message port. */
  remove(datagram: Uint8Array): void {
    Atomics.sub(this.#bytes, 0, datagram.length + MESSAGE_OVERHEAD_BYTES);
  }
}
