/**
 * Limits the number of API requests that can be blocked at the same time, for example while waiting
 * for an IP address. Without the limit, they could use up all API connections, and commands such as
 * `weave status` would fail.
 */
import { MAX_WAITING_API_REQUESTS } from '../../lib/api/transport.ts';
import { RequestError } from '../../lib/core/errors.ts';

export class BlockingRequestLimiter {
  #blockedCount = 0;

  /**
   * Runs the handler of a request that may block, provided that the limit has not been reached.
   * @throws {RequestError} With code `too-many-waiting` if too many requests are already blocked.
   *   `work` is not called in that case.
   */
  async run<T>(work: () => Promise<T>): Promise<T> {
    if (this.#blockedCount >= MAX_WAITING_API_REQUESTS) {
      throw new RequestError(
        'too-many-waiting',
        `${MAX_WAITING_API_REQUESTS} requests are already waiting for IP addresses; run "weave ipam check" to find out why`,
        503,
      );
    }
    this.#blockedCount += 1;
    try {
      return await work();
    } finally {
      this.#blockedCount -= 1;
    }
  }
}
