/**
 * Keeps tables of the kernel equal to what their owner wants: a machine that says when to apply
 * which transaction and when to look at the tables. Level-triggered: events only mark that
 * something changed, and every transaction is made from the full state at that moment.
 *
 *   starting ──handleFound──▶ waiting ──handleSynced──▶ enforcing
 *
 * - waiting: the full state is not known yet. Tables of an earlier run stay as they are; without
 *   any, the start rules are applied.
 * - enforcing: at most one action is in flight. A change waits a few milliseconds for others but
 *   never longer, so that a stream of changes delays none of them.
 *
 * A transaction is all or nothing in the kernel. After one that failed, the next one replaces the
 * tables in full, and so it does after a foreign change. What tells one is the fingerprint of the
 * tables, noted at the first check after our last transaction. Until then each notice is damage.
 */
import { earliest, type Timeout } from '../../core/clock.js';
import { errorCode, errorText } from '../../core/errors.js';
import type { ElementChange } from '../linux/host-modules.js';

/** How a state becomes rules: pure functions. `State` is compared by nobody here. */
export interface Rules<State> {
  /** What holds until the full state is known, if the kernel has nothing of an earlier run. */
  start(): State;
  /** From everything as it is now. */
  compile(): State;
  /** A script for `nft` that makes the tables anew, whatever was there. */
  renderAll(state: State): string;
  /** From one state to the other; null if they are alike. */
  renderChange(before: State, after: State): string | ElementChange | null;
  /**
   * The kernel refuses the rules. @returns whether `compile` now leaves out what it refuses, so
   * that the next try is made at once.
   */
  adapt?(error: unknown): boolean;
}

export interface RulesObserver<State> {
  /**
   * The kernel has this state.
   * @param run.full whether the tables were made anew; null: nothing had to be changed.
   * @param run.waitedMs from the first change it contains to the kernel's answer.
   */
  applied?(run: {
    readonly state: State;
    readonly full: boolean | null;
    readonly waitedMs: number;
  }): void;
  /** It is tried again. */
  failed?(fault: { readonly code: string; readonly error: string }): void;
  /** @param repair.sinceMs from the notice of foreign work to the kernel's answer. */
  repaired?(repair: { readonly sinceMs: number }): void;
}

export type EnforcerAction =
  | { readonly kind: 'apply'; readonly change: string | ElementChange }
  /** Read the fingerprint of the tables and answer with `handleRead`. */
  | { readonly kind: 'read' };

/** Without any notice the tables are read this often. For 1,000 policies that takes some 50 ms. */
const CHECK_INTERVAL_MS = 30_000;
/** The kernel may put the elements of a set in order for so long after a change. */
const QUIET_MS = 1000;
const FIRST_RETRY_MS = 50;
const LAST_RETRY_MS = 10_000;
/** Two repairs are at least this far apart, so that a fight with another program costs little. */
const REPAIR_INTERVAL_MS = 200;

interface Run<State> {
  readonly state: State;
  readonly full: boolean;
  readonly sinceMs: number;
  /** When the damage was noticed that it repairs. */
  readonly damagedMs: number | null;
}

interface Reading {
  readonly noticedMs: number;
}

export class Enforcer<State> {
  readonly #rules: Rules<State>;
  readonly #observer: RulesObserver<State>;
  readonly #gatherMs: number;
  #phase: 'starting' | 'waiting' | 'enforcing' = 'starting';
  /** What the kernel has; null: unknown, or not made by this process. */
  #kernel: State | null = null;
  /** Of the tables as they were laid; null: not read since the last transaction. */
  #fingerprint: string | null = null;
  /** The first change that is in no transaction yet. */
  #changedMs: number | null = null;
  /** The first notice of foreign work that nothing has covered yet. */
  #touchedMs: number | null = null;
  #damagedMs: number | null = null;
  #inFlight: Run<State> | Reading | null = null;
  #fault: unknown = null;
  #failures = 0;
  #notBeforeMs = 0;
  #checkMs = 0;
  #lastRepairMs = Number.NEGATIVE_INFINITY;

  /** @param gatherMs how long a change waits for others that come with it. */
  constructor(rules: Rules<State>, observer: RulesObserver<State>, gatherMs: number) {
    this.#rules = rules;
    this.#observer = observer;
    this.#gatherMs = gatherMs;
  }

  get phase(): 'starting' | 'waiting' | 'enforcing' {
    return this.#phase;
  }

  /** Nothing is in flight, waits or failed: the kernel has what is wanted. */
  get isSettled(): boolean {
    return (
      this.#phase === 'enforcing' &&
      this.#inFlight === null &&
      this.#changedMs === null &&
      this.#touchedMs === null
    );
  }

  /** Why the last transaction failed; null: it did not. */
  get fault(): unknown {
    return this.#fault;
  }

  /** The answer to whether tables of ours exist when the process starts. */
  handleFound(present: boolean, nowMs: number): void {
    if (this.#phase !== 'starting') return;
    this.#phase = 'waiting';
    this.#checkMs = nowMs + CHECK_INTERVAL_MS;
    if (!present) this.#changedMs = nowMs;
  }

  /** The full state is known. */
  handleSynced(nowMs: number): void {
    if (this.#phase === 'enforcing') return;
    this.#phase = 'enforcing';
    this.#changedMs ??= nowMs;
  }

  /** Something changed. Before the full state is known this has no effect. */
  handleChange(nowMs: number): void {
    if (this.#phase === 'enforcing') this.#changedMs ??= nowMs;
  }

  /** The same, and somebody waits for it: the next try comes at once, whatever failed before. */
  handleAwaited(nowMs: number): void {
    this.handleChange(nowMs);
    this.#fault = null;
    this.#notBeforeMs = nowMs;
  }

  /** Somebody else changed our tables, or notices were lost. */
  handleTouched(nowMs: number): void {
    this.#touchedMs ??= nowMs;
  }

  handleApplied(nowMs: number): void {
    const { state, full, sinceMs, damagedMs } = this.#takeFlight() as Run<State>;
    this.#checkMs = Math.max(this.#checkMs, nowMs + QUIET_MS);
    this.#kernel = state;
    this.#fingerprint = null;
    this.#fault = null;
    this.#failures = 0;
    this.#observer.applied?.({ state, full, waitedMs: nowMs - sinceMs });
    if (damagedMs !== null) this.#observer.repaired?.({ sinceMs: nowMs - damagedMs });
  }

  /** The kernel refused, or the tool failed: what stands in the kernel is not known any more. */
  handleApplyFailed(error: unknown, nowMs: number): void {
    const run = this.#takeFlight() as Run<State>;
    this.#damagedMs ??= run.damagedMs;
    this.#changedMs = Math.min(this.#changedMs ?? run.sinceMs, run.sinceMs);
    this.#fail(error, nowMs);
    // Others may have removed what was to be changed.
    if (!run.full || this.#rules.adapt?.(error) === true) this.#notBeforeMs = nowMs;
  }

  /** @param fingerprint empty: none of the tables is there. */
  handleRead(fingerprint: string, nowMs: number): void {
    const { noticedMs } = this.#takeFlight() as Reading;
    this.#checkMs = nowMs + CHECK_INTERVAL_MS;
    if (fingerprint !== '') {
      // Those of an earlier run stay for now.
      if (this.#kernel === null || fingerprint === this.#fingerprint) return;
      if (this.#fingerprint === null) {
        if (this.#touchedMs === null) this.#fingerprint = fingerprint;
        return;
      }
    }
    this.#noteDamage(noticedMs, nowMs);
  }

  handleReadFailed(error: unknown, nowMs: number): void {
    this.#takeFlight();
    this.#checkMs = nowMs + QUIET_MS;
    this.#observer.failed?.({ code: errorCode(error), error: errorText(error) });
  }

  /** The next wake-up; null while an action is in flight. */
  nextTimeout(): Timeout | null {
    if (this.#inFlight !== null || this.#phase === 'starting') return null;
    const wait = (atMs: number | null, reason: string): Timeout | null =>
      atMs === null ? null : { atMs: Math.max(atMs, this.#notBeforeMs), reason };
    const changeMs = this.#changedMs === null ? null : this.#changedMs + this.#gatherMs;
    // Tables that are about to be made anew need no check.
    const isUnknown = this.#kernel === null && changeMs !== null;
    return earliest(
      earliest(wait(this.#touchedMs, 'touched'), wait(changeMs, 'change')),
      isUnknown ? null : wait(this.#checkMs, 'check'),
    );
  }

  /** What is to be done now; the caller answers with the `handle…` of that kind. */
  pollAction(nowMs: number): EnforcerAction | null {
    const due = this.nextTimeout();
    if (due === null || due.atMs > nowMs) return null;
    const touchedMs = this.#touchedMs;
    this.#touchedMs = null;
    const isOfEarlierRun = this.#phase === 'waiting' && this.#kernel === null;
    if (touchedMs !== null && this.#fingerprint === null && !isOfEarlierRun) {
      // There is nothing to compare with. Tables that are about to be made anew need no repair.
      if (this.#kernel !== null) this.#noteDamage(touchedMs, nowMs);
      return this.pollAction(nowMs);
    }
    if (touchedMs !== null || due.reason === 'check') {
      this.#inFlight = { noticedMs: touchedMs ?? nowMs };
      return { kind: 'read' };
    }
    return this.#apply(nowMs);
  }

  #noteDamage(noticedMs: number, nowMs: number): void {
    this.#kernel = null;
    this.#fingerprint = null;
    this.#damagedMs ??= noticedMs;
    this.#changedMs ??= nowMs;
    this.#notBeforeMs = Math.max(this.#notBeforeMs, this.#lastRepairMs + REPAIR_INTERVAL_MS);
  }

  #apply(nowMs: number): EnforcerAction | null {
    const sinceMs = this.#changedMs ?? nowMs;
    try {
      const state = this.#phase === 'waiting' ? this.#rules.start() : this.#rules.compile();
      const before = this.#kernel;
      const full = before === null;
      const change = full ? this.#rules.renderAll(state) : this.#rules.renderChange(before, state);
      this.#changedMs = null;
      if (change === null) {
        this.#kernel = state;
        this.#observer.applied?.({ state, full: null, waitedMs: nowMs - sinceMs });
        return null;
      }
      this.#inFlight = { state, full, sinceMs, damagedMs: this.#damagedMs };
      if (this.#damagedMs !== null) this.#lastRepairMs = nowMs;
      this.#damagedMs = null;
      return { kind: 'apply', change };
    } catch (error) {
      this.#fail(error, nowMs);
      return null;
    }
  }

  #fail(error: unknown, nowMs: number): void {
    this.#fault = error;
    this.#kernel = null;
    this.#fingerprint = null;
    this.#changedMs ??= nowMs;
    const waitMs = Math.min(LAST_RETRY_MS, FIRST_RETRY_MS * 2 ** Math.min(this.#failures, 20));
    this.#failures += 1;
    this.#notBeforeMs = nowMs + waitMs;
    this.#observer.failed?.({ code: errorCode(error), error: errorText(error) });
  }

  #takeFlight(): Run<State> | Reading {
    const flight = this.#inFlight;
    if (flight === null) throw new Error('nothing is in flight');
    this.#inFlight = null;
    return flight;
  }
}
