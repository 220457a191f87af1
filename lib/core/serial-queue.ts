/**
 * Runs asynchronous tasks with the same key sequentially. Tasks with different keys run
 * concurrently.
 */
export class SerialQueue {
  /**
   * The most recently queued task for each key. The size of the map is limited by the number of
   * running and waiting tasks.
   */
  readonly #lastTaskByKey = new Map<string, Promise<unknown>>();

  /** Runs `work` when all earlier work for `key` has succeeded or failed. */
  async run<T>(key: string, work: () => Promise<T>): Promise<T> {
    const before = this.#lastTaskByKey.get(key) ?? Promise.resolve();
    const call = before.then(work, work);
    this.#lastTaskByKey.set(key, call);
    try {
      return await call;
    } finally {
      if (this.#lastTaskByKey.get(key) === call) this.#lastTaskByKey.delete(key);
    }
  }
}
