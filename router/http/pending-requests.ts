/**
 * Limits the number of requests that are blocked waiting for an IP address. This keeps API
 * connections free for other requests, such as diagnostics.
 */
import { MAX_WAITING_REQUESTS } from '../../api/limits.js';
import { RequestError } from '../../core/errors.js';

export class BlockingRequestLimiter {
  #count = 0;

  /**
   * Runs a request that may block.
   * @throws {RequestError} `too-many-waiting` if the limit is reached. `work` is not called in that
   *   case.
   */
  async run<T>(work: () => Promise<T>): Promise<T> {
    if (this.#count >= MAX_WAITING_REQUESTS) {
      throw new RequestError(
        'too-many-waiting',
        `${MAX_WAITING_REQUESTS} requests are already waiting for IP addresses; run "weave ipam check" to find out why`,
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
