/**
 * Runs jobs one at a time, in order, and refuses more when too many are pending. A job can take the
 * kernel milliseconds without a pause, so the event loop goes on with others before the next one.
 */
import { RequestError } from '../core/errors.js';

export class JobQueue {
  readonly #limit: number;
  #tail: Promise<unknown> = Promise.resolve();
  /** BOUNDED by the limit: callers beyond it are refused. */
  #waiting = 0;

  constructor(limit: number) {
    this.#limit = limit;
  }

  /** @throws {RequestError} `host-busy` (503) if too many jobs are pending; errors of the job. */
  run<T>(job: () => Promise<T>): Promise<T> {
    if (this.#waiting >= this.#limit) {
      const text = 'too many pending changes to the host network; try again';
      return Promise.reject(new RequestError('host-busy', text, 503));
    }
    this.#waiting += 1;
    const result = this.#tail.then(job).finally(() => {
      this.#waiting -= 1;
    });
    // The next job runs even if this one fails; the error goes to the caller of this one.
    this.#tail = result.catch(() => {}).then(() => new Promise(setImmediate));
    return result;
  }
}
