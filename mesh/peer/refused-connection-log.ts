/**
 * Remembers refused inbound connections for a few minutes, so that errors such as a wrong password
 * also appear in the responder's status. Failed outbound attempts are tracked separately, by the
 * dialer.
 */
import { LRUCache } from 'lru-cache';

/** Maximum number of source addresses remembered. The oldest is evicted first. */
export const MAX_REMEMBERED_REFUSALS = 64;
export const REFUSAL_RETENTION_MS = 5 * 60_000;

export interface RefusedConnection {
  /** The source `ip:port` of the most recent attempt. */
  readonly address: string;
  readonly code: string;
  readonly text: string;
}

export class RefusedConnectionLog {
  /** The latest refusal for each source IPv4 address or IPv6 /64 prefix. */
  readonly #bySource = new LRUCache<string, RefusedConnection & { readonly atMs: number }>({
    max: MAX_REMEMBERED_REFUSALS,
  });

  record(source: string, refusal: RefusedConnection, nowMs: number): void {
    this.#bySource.set(source, { ...refusal, atMs: nowMs });
  }

  /** Clears the refusal recorded for this source after a successful connection. */
  forget(source: string): void {
    this.#bySource.delete(source);
  }

  /** Returns the unexpired refusals, oldest first. */
  list(nowMs: number): RefusedConnection[] {
    return [...this.#bySource.values()]
      .reverse()
      .filter(({ atMs }) => nowMs - atMs <= REFUSAL_RETENTION_MS)
      .map(({ address, code, text }) => ({ address, code, text }));
  }
}
