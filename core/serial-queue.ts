/**
 * Runs asynchronous tasks with the same key sequentially. Tasks with different keys run
 * concurrently.
 */
export class SerialQueue {
  /**
   * The most recently queued task for each key. The size of the map is limited by the number of
   * running and waiting tasks.
   */
  readonly #last = new Map<string, Promise<unknown>>();

  /** Runs `work` when all earlier work for `key` has succeeded or failed. */
  async run<T>(key: string, work: () => Promise<T>): Promise<T> {
    const before = this.#last.get(key) ?? Promise.resolve();
    const call = before.then(work, work);
    this.#last.set(key, call);
    try {
      return await call;
    } finally {
      if (this.#last.get(key) === call) this.#last.delete(key);
    }
  }
}
