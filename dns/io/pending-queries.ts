/** Limits the DNS queries that are waiting for an answer, each of which can hold a socket. */

/** A client's further queries are refused. This also ends an undetected forwarding loop. */
const MAX_PENDING_PER_CLIENT = 256;

export class PendingDnsQueries {
  readonly #maxPending: number;
  readonly #onOverload: () => void;
  /** The client of each pending query, oldest first. */
  readonly #clientByQuery = new Map<AbortController, string>();

  /**
   * @param maxPending The limit for all clients together. Beyond it, the oldest query is aborted.
   *   Refusing the newest would let a few clients block all others with queries that never end.
   * @param onOverload Called for each query that is refused or aborted because of a limit.
   */
  constructor(maxPending: number, onOverload = (): void => {}) {
    this.#maxPending = maxPending;
    this.#onOverload = onOverload;
  }

  /**
   * Runs the step for which a query waits, or returns null if its client has too many waiting. The
   * signal is also aborted when the step has ended.
   */
  async run<T>(client: string, wait: (signal: AbortSignal) => Promise<T>): Promise<T | null> {
    const isRefused = this.#queriesOf(client).length >= MAX_PENDING_PER_CLIENT;
    const isFull = this.#clientByQuery.size >= this.#maxPending;
    if (isRefused || isFull) this.#onOverload();
    if (isRefused) return null;
    const [oldest] = this.#clientByQuery.keys();
    if (isFull && oldest !== undefined) this.#end(oldest);
    const query = new AbortController();
    this.#clientByQuery.set(query, client);
    return await wait(query.signal).finally(() => this.#end(query));
  }

  /** Aborts the queries of one client, or of all clients. */
  abort(client?: string): void {
    for (const query of this.#queriesOf(client)) this.#end(query);
  }

  #queriesOf(client?: string): AbortController[] {
    const found: AbortController[] = [];
    for (const [query, owner] of this.#clientByQuery)
      if (owner === (client ?? owner)) found.push(query);
    return found;
  }

  #end(query: AbortController): void {
    this.#clientByQuery.delete(query);
    // Without a reason, Node.js would create an exception with a stack trace.
    query.abort('ended');
  }
}
