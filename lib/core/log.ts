/**
 * The logger interface. Each entry is a constant message plus fields. Use error for failures, warn
 * for potential failures, info for infrequent state changes, and debug for details. Never log keys
 * or passwords.
 */
import { TokenBucket } from './rate-limits.ts';

export type LogFields = Readonly<
  Record<string, string | number | boolean | bigint | null | undefined>
>;

export interface Logger {
  error(text: string, fields?: LogFields): void;
  warn(text: string, fields?: LogFields): void;
  info(text: string, fields?: LogFields): void;
  debug(text: string, fields?: LogFields): void;
}

export const silentLogger: Logger = {
  error: () => {},
  warn: () => {},
  info: () => {},
  debug: () => {},
};

export type LogLevel = keyof Logger;

/** The minimum severity to log, spelled as in `--log-level`. */
export type LogThreshold = 'debug' | 'info' | 'warning' | 'error';

/**
 * Creates a logger for a worker thread. It forwards each entry to the thread that writes the log.
 */
export function createForwardingLogger(
  send: (level: LogLevel, text: string, fields: LogFields) => void,
): Logger {
  const at =
    (level: LogLevel) =>
    (text: string, fields: LogFields = {}): void =>
      send(level, text, fields);
  return { error: at('error'), warn: at('warn'), info: at('info'), debug: at('debug') };
}

const BURST = 10;
const REFILL_INTERVAL_MS = 10_000;
/**
 * Maximum number of message kinds with their own token bucket. Additional kinds share one bucket.
 */
const MAX_KINDS = 64;
const OVERFLOW_KIND = 'other';

interface MessageKindLimit {
  readonly bucket: TokenBucket;
  suppressedCount: number;
}

/**
 * A logger for events that remote hosts can trigger at will. It rate-limits each kind of message,
 * so that an attacker cannot fill the disk.
 */
export class RateLimitedLog {
  readonly #log: Logger;
  /** Rate limit state by message kind. The map holds at most MAX_KINDS entries. */
  readonly #limitByKind = new Map<string, MessageKindLimit>();

  constructor(deps: { readonly log: Logger }) {
    this.#log = deps.log;
  }

  /**
   * Logs an info message, subject to the rate limit.
   * @param kind A constant key. Each key allows a burst of 10 messages, then one every 10 s.
   */
  info(kind: string, text: string, fields: LogFields, nowMs: number): void {
    const allowed = this.#applyLimit(kind, nowMs);
    if (allowed !== null) this.#log.info(text, { ...fields, ...allowed });
  }

  warn(kind: string, text: string, fields: LogFields, nowMs: number): void {
    const allowed = this.#applyLimit(kind, nowMs);
    if (allowed !== null) this.#log.warn(text, { ...fields, ...allowed });
  }

  error(kind: string, text: string, fields: LogFields, nowMs: number): void {
    const allowed = this.#applyLimit(kind, nowMs);
    if (allowed !== null) this.#log.error(text, { ...fields, ...allowed });
  }

  /**
   * Applies the rate limit to one message. Returns null if the message must be suppressed.
   * Otherwise, returns extra log fields that report how many earlier messages were suppressed, if
   * any.
   */
  #applyLimit(kind: string, nowMs: number): LogFields | null {
    const name =
      this.#limitByKind.has(kind) || this.#limitByKind.size < MAX_KINDS ? kind : OVERFLOW_KIND;
    let entry = this.#limitByKind.get(name);
    if (entry === undefined) {
      const bucket = new TokenBucket({ capacity: BURST, refillMs: REFILL_INTERVAL_MS }, nowMs);
      entry = { bucket, suppressedCount: 0 };
      this.#limitByKind.set(name, entry);
    }
    if (!entry.bucket.tryTake(nowMs)) {
      entry.suppressedCount++;
      return null;
    }
    const suppressed = entry.suppressedCount;
    entry.suppressedCount = 0;
    return suppressed === 0 ? {} : { suppressed };
  }
}
