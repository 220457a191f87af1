/**
 * Which clients are served, and how many queries of each. Clients outside of the served networks
 * are refused, as their queries may be spoofed to send our answers to a victim. What one client
 * sends beyond its share is dropped, as the router has other work.
 */
import { TokenBucket } from '../core/rate-limit.js';

/** Clients remembered; when there are more, all counts start from zero. */
const MAX_SOURCES = 4096;
/** Queries of one client: 10,000 a second. */
const QUERY_BURST = 10_000;
const QUERY_REFILL_MS = 0.1;
/** Error responses for one client: this many at once, then ten a second. */
const ERROR_BURST = 20;
const ERROR_REFILL_MS = 100;

export type Admission = 'serve' | 'stranger' | 'flood';

interface Source {
  isServed: boolean;
  readonly queries: TokenBucket;
  /** Created at the first error. */
  errors: TokenBucket | null;
}

export class QueryLimits {
  readonly #isServed: (address: string) => boolean;
  /** BOUNDED by MAX_SOURCES. */
  readonly #sources = new Map<string, Source>();

  /** @param isServed called once for each client until `forget`, and again for each stranger. */
  constructor(isServed: (address: string) => boolean) {
    this.#isServed = isServed;
  }

  admit(address: string, nowMs: number): Admission {
    const source = this.#sourceOf(address, nowMs);
    // This host may have become part of its network.
    source.isServed ||= this.#isServed(address);
    if (!source.isServed) return 'stranger';
    return source.queries.tryTake(nowMs) ? 'serve' : 'flood';
  }

  /** Whether an error response may be sent to the client now. */
  mayTellError(address: string, nowMs: number): boolean {
    const source = this.#sourceOf(address, nowMs);
    source.errors ??= new TokenBucket({ capacity: ERROR_BURST, refillMs: ERROR_REFILL_MS }, nowMs);
    return source.errors.tryTake(nowMs);
  }

  /** The host's addresses changed: `isServed` is called again for each client. */
  forget(): void {
    this.#sources.clear();
  }

  #sourceOf(address: string, nowMs: number): Source {
    let source = this.#sources.get(address);
    if (source === undefined) {
      if (this.#sources.size >= MAX_SOURCES) this.#sources.clear();
      const queries = new TokenBucket({ capacity: QUERY_BURST, refillMs: QUERY_REFILL_MS }, nowMs);
      source = { isServed: this.#isServed(address), queries, errors: null };
      this.#sources.set(address, source);
    }
    return source;
  }
}
