/**
 * Blocks a thread until another one lets it continue: the data plane's thread loads while the
 * bridge is still being set up, and opens its devices afterwards.
 */
const SHUT = 0;
const OPEN = 1;
const CANCELLED = 2;
const STATE = 0;
const ARRIVED = 1;

export class Gate {
  readonly buffer: SharedArrayBuffer;
  readonly #state: Int32Array;

  /** @param buffer of the other thread's gate. */
  constructor(buffer = new SharedArrayBuffer(8)) {
    this.buffer = buffer;
    this.#state = new Int32Array(buffer);
  }

  open(): void {
    this.#set(OPEN);
  }

  /** Makes a waiting thread give up. */
  cancel(): void {
    this.#set(CANCELLED);
  }

  /** Whether the other thread has reached the gate. */
  get arrived(): boolean {
    return Atomics.load(this.#state, ARRIVED) !== 0;
  }

  /** Blocks the calling thread, which must not be the main one. @returns false if cancelled. */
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
