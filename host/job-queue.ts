/**
 * A bounded FIFO queue that runs one job at a time. It yields to the event loop between jobs,
 * because a job can block in the kernel for several milliseconds.
 */
import { RequestError } from '../lib/core/errors.ts';

export class JobQueue {
  readonly #maxJobs: number;
  #tail: Promise<unknown> = Promise.resolve();
  /**
   * The number of jobs that are queued or running. New jobs are rejected once it reaches
   * `#maxJobs`.
   */
  #jobCount = 0;

  constructor(limit: number) {
    this.#maxJobs = limit;
  }

  /**
   * Queues a job and returns its result.
   * @throws {RequestError} `host-busy` (503) if too many jobs are pending.
   */
  run<T>(job: () => Promise<T>): Promise<T> {
    if (this.#jobCount >= this.#maxJobs) {
      const text = 'too many pending changes to the host network; try again';
      return Promise.reject(new RequestError('host-busy', text, 503));
    }
    this.#jobCount += 1;
    const result = this.#tail.then(job).finally(() => {
      this.#jobCount -= 1;
    });
    // A failed job rejects only its own caller, and does not stop the queue.
    this.#tail = result.catch(() => {}).then(() => new Promise(setImmediate));
    return result;
  }
}
