/**
 * Limits the number of requests that wait for addresses, so that some connections of the API remain
 * free for others, e.g. for finding out why these are waiting.
 */
import { MAX_WAITING_REQUESTS } from '../../api/limits.js';
import { RequestError } from '../../core/errors.js';

export class PendingRequests {
  #count = 0;

  /** @throws {RequestError} `too-many-waiting`, before any work begins. */
  async run<T>(work: () => Promise<T>): Promise<T> {
    if (this.#count >= MAX_WAITING_REQUESTS) {
      throw new RequestError(
        'too-many-waiting',
        `${MAX_WAITING_REQUESTS} requests are already waiting for addresses; see "weave ipam check"`,
        503,
      );
    }
    this.#count += 1;
    try {
      return await work();
    } finally {
      this.#count -= 1;
    }
  }
}
