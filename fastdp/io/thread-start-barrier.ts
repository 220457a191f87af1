/**
 * A gate that blocks one thread until another opens it. This lets the data plane thread load while
 * the bridge is being set up, and open its devices afterwards.
 */
const SHUT = 0;
const OPEN = 1;
const CANCELLED = 2;
const STATE = 0;
const ARRIVED = 1;

export class ThreadStartBarrier {
  readonly buffer: SharedArrayBuffer;
  readonly #state: Int32Array;

  /**
   * Creates a new barrier. To use a barrier that another thread created, pass that barrier's
   * `buffer`.
   */
  constructor(buffer = new SharedArrayBuffer(8)) {
    this.buffer = buffer;
    this.#state = new Int32Array(buffer);
  }

  open(): void {
    this.#setState(OPEN);
  }

  /** Cancels startup. The waiting thread wakes up, and its `waitUntilOpen` call returns false. */
  cancel(): void {
    this.#setState(CANCELLED);
  }

  /** Whether the worker thread has reached the barrier by calling `waitUntilOpen`. */
  get hasWorkerArrived(): boolean {
    return Atomics.load(this.#state, ARRIVED) !== 0;
  }

  /**
   * Blocks until another thread calls `open` or `cancel`. Returns true after `open` and false after
   * `cancel`. Do not call this on the main thread.
   */
  waitUntilOpen(): boolean {
    Atomics.store(this.#state, ARRIVED, 1);
    Atomics.wait(this.#state, STATE, SHUT);
    return Atomics.load(this.#state, STATE) === OPEN;
  }

  #setState(state: number): void {
    Atomics.store(this.#state, STATE, state);
    Atomics.notify(this.#state, STATE);
  }
}
