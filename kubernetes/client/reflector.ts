/**
 * State machine that keeps up with one kind of Kubernetes objects: it lists all pages, then watches
 * for changes from there.
 *
 *   waiting ──▶ listing ──▶ watching ──ended as asked──▶ watching on from there
 *      ▲           │            │
 *      └──failure, with backoff─┘
 *
 * Any other end of a watch leads to a new list. No version tells whether something was missed: a
 * store that was restored from a backup uses the same numbers for other changes.
 * Until a list succeeds, the sink keeps its objects.
 * Source: Kubernetes API concepts, "Efficient detection of changes".
 */
import type { Timeout } from '../../core/clock.js';

/** The part that all objects have in common. */
export interface ApiObject {
  readonly metadata?: { readonly resourceVersion?: unknown };
}

export interface ListPage {
  readonly items: readonly unknown[];
  readonly resourceVersion: string;
  /** Empty: this was the last page. */
  readonly continueToken: string;
}

export interface ReflectorSink {
  /**
   * @returns what is needed of an object. A pod has tens of kilobytes, and a list of thousands is
   *   in memory until its last page has come. Default: all of it.
   */
  trim?(object: unknown): unknown;
  /** All objects of the kind at one moment. */
  replaceAll(objects: readonly unknown[]): void;
  set(object: unknown): void;
  remove(object: unknown): void;
  /** The objects may be out of date. @param reason null: they are up to date again. */
  failing(reason: string | null): void;
}

export type ReflectorAction =
  | { readonly kind: 'list'; readonly continueToken: string }
  | { readonly kind: 'watch'; readonly resourceVersion: string };

/** After this time the server ends a watch, as it was asked to. */
export const WATCH_SECONDS = 300;
const FIRST_RETRY_MS = 200;
const LAST_RETRY_MS = 30_000;
/** Prevents a busy loop if the server ends each watch at once. */
const REWATCH_MS = 100;
/** A watch that lived so long was a healthy one. Clocks may differ by it, too. */
const HEALTHY_MS = 10_000;
/** Until a kind that the API doesn't know is looked for again. */
const ABSENCE_MS = 15_000;
/** The list fails beyond this limit. Kubernetes supports up to 150 000 pods. */
const MAX_OBJECTS = 500_000;

type State =
  | { readonly kind: 'waiting'; readonly atMs: number; readonly next: ReflectorAction }
  | { readonly kind: 'listing' }
  /** `openedMs` is null until the API has accepted it. */
  | { readonly kind: 'watching'; readonly openedMs: number | null };

export class Reflector {
  readonly #sink: ReflectorSink;
  /** 0 ≤ value < 1. */
  readonly #random: () => number;
  #state: State;
  #pages: unknown[] = [];
  #version = '';
  /** In a row: lists without an answer, and watches that did not last. */
  #failedLists = 0;
  #brokenWatches = 0;
  #isFailing = false;
  #synced = false;

  constructor(
    deps: { readonly sink: ReflectorSink; readonly random: () => number },
    nowMs: number,
  ) {
    this.#sink = deps.sink;
    this.#random = deps.random;
    this.#state = { kind: 'waiting', atMs: nowMs, next: { kind: 'list', continueToken: '' } };
  }

  /** A list has succeeded once. */
  get synced(): boolean {
    return this.#synced;
  }

  nextTimeout(): Timeout | null {
    const state = this.#state;
    return state.kind === 'waiting' ? { atMs: state.atMs, reason: state.next.kind } : null;
  }

  /**
   * @returns the request to send now. The caller reports its outcome by one of the inputs below.
   */
  pollAction(nowMs: number): ReflectorAction | null {
    if (this.#state.kind !== 'waiting' || this.#state.atMs > nowMs) return null;
    const { next } = this.#state;
    this.#state =
      next.kind === 'watch' ? { kind: 'watching', openedMs: null } : { kind: 'listing' };
    return next;
  }

  handlePage(page: ListPage, nowMs: number): void {
    for (const item of page.items) this.#pages.push(this.#sink.trim?.(item) ?? item);
    if (this.#pages.length > MAX_OBJECTS) {
      this.handleFailure(`more than ${MAX_OBJECTS} objects`, nowMs);
      return;
    }
    if (page.continueToken !== '') {
      const next = { kind: 'list', continueToken: page.continueToken } as const;
      this.#state = { kind: 'waiting', atMs: nowMs, next };
      return;
    }
    const objects = this.#pages;
    this.#pages = [];
    this.#failedLists = 0;
    this.#synced = true;
    this.#version = page.resourceVersion;
    this.#watchAt(nowMs);
    this.#sink.replaceAll(objects);
  }

  /** The API doesn't know the kind, so there is no such object, until somebody adds it. */
  handleAbsence(nowMs: number): void {
    this.#pages = [];
    this.#failedLists = 0;
    this.#brokenWatches = 0;
    this.#synced = true;
    this.#listAt(nowMs + ABSENCE_MS);
    this.#sink.replaceAll([]);
    if (this.#isFailing) this.#sink.failing(null);
    this.#isFailing = false;
  }

  /** The API has accepted the watch. */
  handleWatchOpen(nowMs: number): void {
    this.#state = { kind: 'watching', openedMs: nowMs };
    if (this.#isFailing) this.#sink.failing(null);
    this.#isFailing = false;
  }

  /** An event of the watch, except ERROR, which is a failure. */
  handleEvent(type: string, object: unknown): void {
    const version = (object as ApiObject | null)?.metadata?.resourceVersion;
    if (typeof version === 'string' && version !== '') this.#version = version;
    if (type === 'ADDED' || type === 'MODIFIED') this.#sink.set(object);
    else if (type === 'DELETED') this.#sink.remove(object);
  }

  /** The API server closed the watch without an error. */
  handleWatchEnd(nowMs: number): void {
    if (this.#watchedMs(nowMs) < WATCH_SECONDS * 1000 - HEALTHY_MS) {
      this.handleFailure('the API server ended the watch early', nowMs);
      return;
    }
    this.#brokenWatches = 0;
    this.#watchAt(nowMs + REWATCH_MS);
  }

  /** The current request has failed, or the watch broke off. */
  handleFailure(reason: string, nowMs: number): void {
    this.#pages = [];
    const isWatch = this.#state.kind === 'watching';
    if (this.#watchedMs(nowMs) >= HEALTHY_MS) this.#brokenWatches = 0;
    const before = isWatch ? this.#brokenWatches++ : this.#failedLists++;
    const limitMs = Math.min(LAST_RETRY_MS, FIRST_RETRY_MS * 2 ** Math.min(before, 20));
    this.#listAt(nowMs + limitMs * (0.5 + this.#random() / 2));
    // Load balancers cut connections, and versions grow old. The list shows whether more is wrong.
    if (isWatch && before === 0) return;
    this.#isFailing = true;
    this.#sink.failing(reason);
  }

  /** @returns for how long the API has served the current watch. */
  #watchedMs(nowMs: number): number {
    const state = this.#state;
    return state.kind === 'watching' && state.openedMs !== null ? nowMs - state.openedMs : 0;
  }

  #listAt(atMs: number): void {
    this.#state = { kind: 'waiting', atMs, next: { kind: 'list', continueToken: '' } };
  }

  #watchAt(atMs: number): void {
    const next = { kind: 'watch', resourceVersion: this.#version } as const;
    this.#state = { kind: 'waiting', atMs, next };
  }
}
