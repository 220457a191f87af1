/**
 * The list-and-watch state machine for one kind of Kubernetes object. It lists all pages, and then
 * watches for changes from the list's resource version.
 *
 *   waiting ──▶ listing ──▶ watching ──requested timeout──▶ resume watching
 *      ▲           │            │
 *      └──failure, with backoff─┘
 *
 * A request that the server has throttled is repeated, so that the pages so far are not fetched
 * again. If a watch ends for any other reason, the objects are listed again. Resuming would be
 * unsafe, because an etcd restored from a backup reuses resource versions for different changes.
 * The sink keeps its objects until a list succeeds.
 * Source: Kubernetes API concepts, "Efficient detection of changes".
 */

import { nextBackoffMs, withJitter } from '../../../lib/core/backoff.ts';

/** The fields that all Kubernetes objects share. */
interface KubernetesApiObject {
  readonly metadata?: { readonly resourceVersion?: unknown };
}

export interface KubernetesListPage {
  readonly items: readonly unknown[];
  readonly resourceVersion: string;
  /** The token for requesting the next page. Empty on the last page. */
  readonly continueToken: string;
}

export interface ReflectorSink {
  /**
   * Returns a copy of a Kubernetes object with only the fields that this sink needs. Trimming saves
   * memory while a paginated list is being buffered, because a single pod can take tens of
   * kilobytes.
   */
  trim?(object: unknown): unknown;
  /** Replaces all objects with the result of a complete list. */
  replaceAll(objects: readonly unknown[]): void;
  set(object: unknown): void;
  remove(object: unknown): void;
}

export type ReflectorAction =
  | { readonly kind: 'list'; readonly continueToken: string }
  | { readonly kind: 'watch'; readonly resourceVersion: string };

/** The range of a watch's timeout. It is random, so that nodes don't renew their watches together. */
const WATCH_TIMEOUT_SECONDS = { min: 240, max: 300 };
const RETRY_BACKOFF = { firstMs: 200, maxMs: 30_000 };
/** The backoff after a failure to connect, which does not indicate an overloaded API server. */
const RECONNECT_BACKOFF = { firstMs: 200, maxMs: 2_000 };
/**
 * Delay before resuming a watch. It prevents a busy loop if the server ends every watch
 * immediately.
 */
const REWATCH_MS = 100;
/**
 * A watch that stays open for at least this long is considered healthy, and resets the retry
 * backoff. In addition, a watch is not treated as failed if it ends within this time of its
 * requested timeout.
 */
const HEALTHY_MS = 10_000;
/** How long the recovery from a broken watch or from throttling may take before it is reported. */
const RECOVERY_GRACE_MS = 10_000;
/**
 * How long to wait before listing a resource type again after finding that it is not installed in
 * the cluster.
 */
const MISSING_KIND_RETRY_MS = 15_000;
/**
 * Maximum number of objects in a list response. A longer list is treated as an error. For
 * comparison, Kubernetes supports up to 150,000 pods.
 */
const MAX_OBJECTS = 500_000;

type ReflectorState =
  | { readonly kind: 'waiting'; readonly atMs: number; readonly next: ReflectorAction }
  | { readonly kind: 'listing'; readonly request: ReflectorAction }
  /**
   * A watch request is in progress. `openedMs` is the time at which the API server accepted the
   * request. It is null while the response is still outstanding.
   */
  | { readonly kind: 'watching'; readonly openedMs: number | null };

export class Reflector {
  /** The timeout that each watch request must ask the API server to apply. */
  readonly watchTimeoutSeconds: number;
  readonly #sink: ReflectorSink;
  /** Returns a random number in [0, 1). */
  readonly #random: () => number;
  #state: ReflectorState;
  #listedObjects: unknown[] = [];
  #resourceVersion = '';
  /** The backoff after consecutive failed list requests, and after consecutive broken watches. */
  readonly #backoffMs = { list: 0, watch: 0 };
  /** The backoff after consecutive throttled requests. */
  #throttledBackoffMs = 0;
  #failure: string | null = null;
  /** The reason and time of a broken watch or a throttled request that was not reported yet. */
  #unreportedBreak: { readonly reason: string; readonly atMs: number } | null = null;
  #failureCount = 0;
  #isSynced = false;
  /** Whether the sink has been given the empty list of a resource type that is not installed. */
  #isKindMissing = false;

  constructor(sink: ReflectorSink, random: () => number, nowMs: number) {
    this.#sink = sink;
    this.#random = random;
    const { min, max } = WATCH_TIMEOUT_SECONDS;
    this.watchTimeoutSeconds = Math.round(min + random() * (max - min));
    this.#state = { kind: 'waiting', atMs: nowMs, next: { kind: 'list', continueToken: '' } };
  }

  /** Whether a list request has succeeded, and `handleForbiddenKind` has not been called since. */
  get isSynced(): boolean {
    return this.#isSynced;
  }

  /** Why the sink's objects may be out of date, or null if the watch is working. */
  get failure(): string | null {
    return this.#failure;
  }

  /** Returns `failure`, or the cause of an interruption from which the recovery is overdue. */
  failureAt(nowMs: number): string | null {
    const { reason = null, atMs = nowMs } = this.#unreportedBreak ?? {};
    return this.#failure ?? (nowMs - atMs >= RECOVERY_GRACE_MS ? reason : null);
  }

  get failureCount(): number {
    return this.#failureCount;
  }

  nextTimeoutMs(): number {
    return this.#state.kind === 'waiting' ? this.#state.atMs : Infinity;
  }

  /**
   * Returns the next request to send, or null if none is due. The caller reports the outcome
   * through one of the `handle` methods.
   */
  pollAction(nowMs: number): ReflectorAction | null {
    if (this.#state.kind !== 'waiting' || this.#state.atMs > nowMs) return null;
    const { next } = this.#state;
    this.#state =
      next.kind === 'watch'
        ? { kind: 'watching', openedMs: null }
        : { kind: 'listing', request: next };
    return next;
  }

  handlePage(page: KubernetesListPage, nowMs: number): void {
    for (const item of page.items) this.#listedObjects.push(this.#sink.trim?.(item) ?? item);
    if (this.#listedObjects.length > MAX_OBJECTS) {
      this.handleFailure(
        `the API server returned a list of more than ${MAX_OBJECTS} objects`,
        nowMs,
      );
      return;
    }
    if (page.continueToken !== '') {
      this.#throttledBackoffMs = 0;
      const next = { kind: 'list', continueToken: page.continueToken } as const;
      this.#state = { kind: 'waiting', atMs: nowMs, next };
      return;
    }
    const objects = this.#listedObjects;
    this.#listedObjects = [];
    this.#backoffMs.list = 0;
    this.#throttledBackoffMs = 0;
    this.#isSynced = true;
    this.#isKindMissing = false;
    this.#unreportedBreak = null;
    this.#resourceVersion = page.resourceVersion;
    this.#watchAt(nowMs);
    this.#sink.replaceAll(objects);
  }

  /**
   * Handles the case that the resource type is not installed in the cluster, such as a missing CRD.
   * The sink receives an empty list, and the list request is repeated periodically.
   */
  handleMissingKind(nowMs: number): void {
    this.#listedObjects = [];
    this.#backoffMs.list = 0;
    this.#backoffMs.watch = 0;
    this.#isSynced = true;
    this.#listAt(nowMs + MISSING_KIND_RETRY_MS);
    if (!this.#isKindMissing) this.#sink.replaceAll([]);
    this.#isKindMissing = true;
    this.#unreportedBreak = null;
    this.#failure = null;
  }

  /**
   * Handles a 403 response for an optional resource type that is installed. The sink may still hold
   * the empty list from before the installation, so a forbidden list request clears `isSynced`.
   */
  handleForbiddenKind(reason: string, nowMs: number): void {
    if (this.#state.kind === 'listing') this.#isSynced = false;
    this.#isKindMissing = false;
    this.handleFailure(reason, nowMs);
  }

  /** Records that the API server has accepted the watch. */
  handleWatchOpen(nowMs: number): void {
    this.#state = { kind: 'watching', openedMs: nowMs };
    this.#unreportedBreak = null;
    this.#failure = null;
  }

  /** Applies a watch event. ERROR events must be passed to `handleFailure` instead. */
  handleEvent(type: string, object: unknown): void {
    const version = (object as KubernetesApiObject | null)?.metadata?.resourceVersion;
    if (typeof version === 'string' && version !== '') this.#resourceVersion = version;
    if (type === 'ADDED' || type === 'MODIFIED') this.#sink.set(object);
    else if (type === 'DELETED') this.#sink.remove(object);
  }

  /** Handles a watch that the API server closed without an error. */
  handleWatchEnd(nowMs: number): void {
    if (this.#watchedMs(nowMs) < this.watchTimeoutSeconds * 1000 - HEALTHY_MS) {
      this.handleFailure('the API server ended the watch early', nowMs);
      return;
    }
    this.#backoffMs.watch = 0;
    this.#throttledBackoffMs = 0;
    this.#watchAt(nowMs + REWATCH_MS);
  }

  /** Handles status 429 by scheduling the same request again, with backoff. */
  handleThrottled(reason: string, nowMs: number): void {
    const state = this.#state;
    if (this.#watchedMs(nowMs) >= HEALTHY_MS) this.#throttledBackoffMs = 0;
    this.#throttledBackoffMs = nextBackoffMs(RETRY_BACKOFF, this.#throttledBackoffMs);
    const atMs = nowMs + withJitter(this.#throttledBackoffMs, this.#random());
    if (state.kind === 'listing') this.#state = { kind: 'waiting', atMs, next: state.request };
    else this.#watchAt(atMs);
    this.#unreportedBreak = { reason, atMs: this.#unreportedBreak?.atMs ?? nowMs };
    this.#failureCount += 1;
  }

  /** Delays the next request by the server's `Retry-After`. Call this after handling the failure. */
  postpone(delayMs: number): void {
    const state = this.#state;
    if (state.kind === 'waiting') this.#state = { ...state, atMs: state.atMs + delayMs };
  }

  /** Handles a failure to connect to the API server. */
  handleUnreachable(reason: string, nowMs: number): void {
    this.handleFailure(reason, nowMs, RECONNECT_BACKOFF);
  }

  /** Handles a failed request or a broken watch by scheduling a new list request with backoff. */
  handleFailure(reason: string, nowMs: number, backoff = RETRY_BACKOFF): void {
    this.#listedObjects = [];
    const isWatch = this.#state.kind === 'watching';
    if (this.#watchedMs(nowMs) >= HEALTHY_MS) this.#backoffMs.watch = 0;
    const request = isWatch ? 'watch' : 'list';
    const previousMs = this.#backoffMs[request];
    this.#backoffMs[request] = nextBackoffMs(backoff, previousMs);
    this.#listAt(nowMs + withJitter(this.#backoffMs[request], this.#random()));
    // Don't report the first broken watch as a failure. Load balancers routinely drop connections,
    // and resource versions routinely expire. If there is a real outage, the next list request will
    // fail or hang.
    this.#unreportedBreak = isWatch && previousMs === 0 ? { reason, atMs: nowMs } : null;
    if (this.#unreportedBreak !== null) return;
    this.#failure = reason;
    this.#failureCount += 1;
  }

  /** Returns how long the current watch has been open, or 0 if there is none. */
  #watchedMs(nowMs: number): number {
    const state = this.#state;
    return state.kind === 'watching' && state.openedMs !== null ? nowMs - state.openedMs : 0;
  }

  #listAt(atMs: number): void {
    this.#state = { kind: 'waiting', atMs, next: { kind: 'list', continueToken: '' } };
  }

  #watchAt(atMs: number): void {
    const next = { kind: 'watch', resourceVersion: this.#resourceVersion } as const;
    this.#state = { kind: 'waiting', atMs, next };
  }
}
