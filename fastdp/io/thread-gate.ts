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

  /** Creates a gate, or attaches to another thread's gate if given its buffer. */
  constructor(buffer = new SharedArrayBuffer(8)) {
    this.buffer = buffer;
    this.#state = new Int32Array(buffer);
  }

  open(): void {
    this.#set(OPEN);
  }

  /** Cancels the gate, so that `pass` returns false. */
  cancel(): void {
    this.#set(CANCELLED);
  }

  /** Whether the other thread has reached the gate. */
  get arrived(): boolean {
    return Atomics.load(this.#state, ARRIVED) !== 0;
  }

  /**
   * Blocks until the gate is opened or cancelled, and returns false if cancelled. Must not be
   * called on the main thread.
   */
  pass(): boolean {
    Atomics.store(this.#state, ARRIVED, 1);
    Atomics.wait(this.#state, STATE, SHUT);
    return Atomics.load(this.#state, STATE) === OPEN;
  }

  #set(state: number): void {
    Atomics.store(this.#state, STATE, state);
    Atomics.notify(this.#state, STATE);
  }
}
