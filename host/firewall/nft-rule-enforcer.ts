/**
 * A state machine that keeps nftables tables in sync with a desired state. It decides when to apply
 * a transaction and when to verify the tables. It is level-triggered: events only mark the state as
 * dirty, and each transaction is compiled from the complete current state.
 *
 *   starting ──handleTablesFound──▶ waiting ──handleSynced──▶ enforcing
 *
 * - waiting: The complete state is not known yet. Tables from a previous run are left in place. If
 *   there are none, the startup rules are applied.
 * - enforcing: At most one action is in flight. Changes are batched for a few milliseconds. The
 *   delay starts at the first change, so a steady stream of changes cannot postpone a transaction.
 *
 * A caller that waits for its change is answered by the first transaction that was compiled after
 * the change, regardless of later changes.
 *
 * Transactions are atomic. If a transaction fails, or another program changes the tables, the next
 * transaction replaces the tables completely.
 *
 * To detect changes by other programs, the enforcer compares the tables with a saved fingerprint
 * (hash). The fingerprint is saved when the tables are first read after a transaction. While there
 * is no saved fingerprint, every change notification triggers a repair.
 */

import { nextBackoffMs } from '../../lib/core/backoff.ts';
import { errorCode, errorText } from '../../lib/core/errors.ts';
import type { NftSetElementUpdate } from '../../lib/core/nftables-types.ts';

/** Pure functions that turn a state into nftables rules. `State` is opaque to the enforcer. */
export interface NftRuleCompiler<State> {
  /**
   * Returns the state to enforce at startup, while the complete desired state is still being
   * loaded. This state is not used if the previous router process left its tables in the kernel.
   * The default is `compile`.
   */
  start?(): State;
  /** Returns the current desired state. */
  compile(): State;
  /** Returns an `nft` script that replaces the tables completely. */
  renderAll(state: State): string;
  /**
   * Returns the update that turns `before` into `after`, or null if the two states are equivalent.
   */
  renderChange(before: State, after: State): string | NftSetElementUpdate | null;
  /**
   * Called when the kernel rejects the rules, so that the compiler can fall back to simpler ones.
   * Returns true if it has done so. The transaction is then retried immediately.
   */
  adaptToError?(error: unknown): boolean;
}

export interface NftRuleObserver<State> {
  /**
   * Called when the kernel's tables match `run.state`.
   * @param run.full True if the tables were replaced completely, false if they were updated
   *   incrementally, and null if no change was needed.
   * @param run.waitedMs The time from the first change in the batch to the kernel's reply.
   */
  onApplied?(run: {
    readonly state: State;
    readonly full: boolean | null;
    readonly waitedMs: number;
  }): void;
  /** Called when a transaction fails. The enforcer will retry. */
  onFailed?(fault: { readonly code: string; readonly error: string }): void;
  /**
   * Called after an external change has been reverted.
   * @param repair.sinceMs The time from detecting the change to the kernel's reply.
   */
  onRepaired?(repair: { readonly sinceMs: number }): void;
}

/** A caller that is waiting for its change to reach the kernel. */
export interface NftWaiter {
  readonly resolve: () => void;
  readonly reject: (error: unknown) => void;
}

export type NftEnforcerAction =
  | { readonly kind: 'apply'; readonly change: string | NftSetElementUpdate }
  /**
   * Asks the caller to compute a hash of the nftables tables in the kernel, and to pass it to
   * `handleRead`.
   */
  | { readonly kind: 'read' };

/**
 * The interval between periodic checks that the nftables tables are unmodified. A check takes about
 * 50 ms with 1,000 network policies.
 */
const CHECK_INTERVAL_MS = 30_000;
/**
 * The minimum delay between an nftables transaction and the next periodic check of the tables. The
 * kernel may reorder set elements shortly after a transaction, which would look like a
 * modification.
 */
const QUIET_MS = 1000;
const RETRY_BACKOFF = { firstMs: 50, maxMs: 10_000 };
/**
 * Minimum interval between repairs. It limits CPU usage if another program keeps overwriting the
 * tables.
 */
const REPAIR_INTERVAL_MS = 200;

interface InFlightApply<State> {
  readonly state: State;
  readonly full: boolean;
  readonly sinceMs: number;
  /**
   * The time at which the router detected that another program had changed the tables. It is null
   * unless this transaction repairs such a change.
   */
  readonly damagedMs: number | null;
  /** The callers that were waiting when `state` was compiled. */
  readonly waiters: readonly NftWaiter[];
  /** Whether `state` is the desired state, and not the startup rules. */
  readonly isComplete: boolean;
}

interface InFlightRead {
  /** The time of the notification that prompted the read, or null for a periodic check. */
  readonly touchedMs: number | null;
}

export class NftRuleEnforcer<State> {
  readonly #compiler: NftRuleCompiler<State>;
  readonly #observer: NftRuleObserver<State>;
  readonly #debounceMs: number;
  #phase: 'starting' | 'waiting' | 'enforcing' = 'starting';
  /**
   * The state that this process last applied to the kernel, or null if the contents of the kernel's
   * tables are unknown.
   */
  #stateInKernel: State | null = null;
  /**
   * A hash of the kernel's tables, used to detect changes by other programs. It is null if the
   * tables have not been read since the last transaction.
   */
  #fingerprint: string | null = null;
  /**
   * The time of the oldest change to the desired state that has not been sent to the kernel, or
   * null if there is no such change.
   */
  #changedAtMs: number | null = null;
  /**
   * The time of the oldest unhandled notification that another program changed the tables, or null
   * if there is no such notification.
   */
  #externalChangeAtMs: number | null = null;
  #damagedAtMs: number | null = null;
  /** Whether the kernel has had the tables, and whether another program has touched them since. */
  #integrity: 'never-installed' | 'intact' | 'suspect' = 'never-installed';
  #inFlight: InFlightApply<State> | InFlightRead | null = null;
  readonly #waiters = new Set<NftWaiter>();
  #lastError: unknown = null;
  #readError: unknown = null;
  #backoffMs = 0;
  #notBeforeMs = 0;
  #nextCheckAtMs = 0;
  #lastRepairMs = Number.NEGATIVE_INFINITY;

  /**
   * Creates the enforcer.
   * @param debounceMs How long to wait for further changes before starting a transaction.
   */
  constructor(rules: NftRuleCompiler<State>, observer: NftRuleObserver<State>, debounceMs: number) {
    this.#compiler = rules;
    this.#observer = observer;
    this.#debounceMs = debounceMs;
  }

  get phase(): 'starting' | 'waiting' | 'enforcing' {
    return this.#phase;
  }

  /** Whether the kernel has the desired state and no work is pending or in flight. */
  get isSettled(): boolean {
    return (
      this.#phase === 'enforcing' &&
      this.#inFlight === null &&
      this.#changedAtMs === null &&
      this.#externalChangeAtMs === null
    );
  }

  /** Whether the kernel has ever had the tables, which shows that it supports them. */
  get wasInstalled(): boolean {
    return this.#integrity !== 'never-installed';
  }

  /**
   * Whether the kernel may lack rules that are about to be installed or restored. Rules that it has
   * never accepted do not count, because it may not support them.
   */
  get awaitsRepair(): boolean {
    if (this.#integrity === 'never-installed') return this.#lastError === null;
    return this.#integrity === 'suspect';
  }

  /**
   * The reason why the rules could not be applied, or null if the last attempt succeeded. A failed
   * transaction that has an immediate fallback does not count.
   */
  get lastError(): unknown {
    return this.#lastError;
  }

  /** The reason why the last check of the tables failed, or null if no check is outstanding. */
  get readError(): unknown {
    return this.#readError;
  }

  /**
   * Tells the enforcer whether its nftables tables already existed in the kernel at startup. If
   * they did not, the startup rules are scheduled to be applied.
   */
  handleTablesFound(present: boolean, nowMs: number): void {
    if (this.#phase !== 'starting') return;
    this.#phase = 'waiting';
    this.#nextCheckAtMs = nowMs + CHECK_INTERVAL_MS;
    if (present) this.#integrity = 'intact';
    else this.#changedAtMs = nowMs;
  }

  /**
   * Starts enforcing the desired state. Call this once all of the data from which the rules are
   * generated has been loaded.
   */
  handleSynced(nowMs: number): void {
    if (this.#phase === 'enforcing') return;
    this.#phase = 'enforcing';
    this.#changedAtMs ??= nowMs;
  }

  /**
   * Records that the desired state has changed, which schedules an nftables transaction. Calls
   * before `handleSynced` are ignored.
   */
  handleChange(nowMs: number): void {
    if (this.#phase === 'enforcing') this.#changedAtMs ??= nowMs;
  }

  /**
   * Schedules an nftables transaction, cancels any retry backoff, and passes the outcome of that
   * transaction to `waiter`.
   */
  handleUrgentChange(waiter: NftWaiter, nowMs: number): void {
    this.#waiters.add(waiter);
    this.handleChange(nowMs);
    this.#notBeforeMs = nowMs;
  }

  rejectWaiters(error: unknown): void {
    for (const { reject } of this.#takeWaiters([...this.#waiters])) reject(error);
  }

  /** Records that another process changed the tables, or that change notifications were lost. */
  handleExternalChange(nowMs: number): void {
    this.#externalChangeAtMs ??= nowMs;
    if (this.#integrity === 'intact') this.#integrity = 'suspect';
  }

  handleApplied(nowMs: number): void {
    const run = this.#takeInFlight() as InFlightApply<State>;
    const { state, full, sinceMs, damagedMs } = run;
    this.#nextCheckAtMs = Math.max(this.#nextCheckAtMs, nowMs + QUIET_MS);
    this.#stateInKernel = state;
    this.#fingerprint = null;
    this.#lastError = null;
    this.#readError = null;
    this.#backoffMs = 0;
    if (full) this.#noteIntact();
    if (run.isComplete) for (const { resolve } of this.#takeWaiters(run.waiters)) resolve();
    this.#observer.onApplied?.({ state, full, waitedMs: nowMs - sinceMs });
    if (damagedMs !== null) this.#observer.onRepaired?.({ sinceMs: nowMs - damagedMs });
  }

  /** Records a failed transaction. The contents of the kernel's tables are unknown afterwards. */
  handleApplyFailed(error: unknown, nowMs: number): void {
    const run = this.#takeInFlight() as InFlightApply<State>;
    this.#damagedAtMs ??= run.damagedMs;
    this.#changedAtMs = Math.min(this.#changedAtMs ?? run.sinceMs, run.sinceMs);
    // If an incremental update failed, retry immediately with a full replacement. Another process
    // may have deleted the table.
    const hasFallback = !run.full || this.#compiler.adaptToError?.(error) === true;
    this.#fail(error, hasFallback ? null : run.waiters, nowMs);
  }

  /**
   * Handles the result of reading the tables from the kernel. Schedules a repair if the tables are
   * missing or their fingerprint (hash) has changed. `fingerprint` is an empty string if none of
   * the tables exist.
   */
  handleRead(fingerprint: string, nowMs: number): void {
    const { touchedMs } = this.#takeInFlight() as InFlightRead;
    this.#readError = null;
    this.#nextCheckAtMs = nowMs + CHECK_INTERVAL_MS;
    if (fingerprint !== '') {
      const isFromPreviousRun = this.#stateInKernel === null && this.#changedAtMs === null;
      if (isFromPreviousRun || fingerprint === this.#fingerprint) this.#noteIntact();
      // Skip the repair if the tables' fingerprint is unchanged, or if the enforcer does not know
      // what the tables should currently contain.
      if (this.#stateInKernel === null || fingerprint === this.#fingerprint) return;
      if (this.#fingerprint === null) {
        if (this.#externalChangeAtMs === null) this.#fingerprint = fingerprint;
        return;
      }
    }
    this.#noteDamage(touchedMs ?? nowMs, nowMs);
  }

  handleReadFailed(error: unknown, nowMs: number): void {
    const { touchedMs } = this.#takeInFlight() as InFlightRead;
    this.#readError = error;
    this.#nextCheckAtMs = nowMs + QUIET_MS;
    // Assume that the other program has modified the tables. The next read cannot be relied on to
    // show that, because a transaction before it would discard the fingerprint.
    if (touchedMs !== null && this.#stateInKernel !== null) this.#noteDamage(touchedMs, nowMs);
  }

  /**
   * Returns the time at which `pollAction` should next be called. Returns Infinity before
   * `handleTablesFound` is called, and while an action is in progress.
   */
  nextTimeoutMs(): number {
    if (this.#inFlight !== null || this.#phase === 'starting') return Infinity;
    return Math.min(this.#changeDueAtMs(), this.#checkDueAtMs());
  }

  /** Whether the periodic check of the tables is due before any pending change. */
  get isCheckNext(): boolean {
    return this.#checkDueAtMs() < this.#changeDueAtMs();
  }

  #changeDueAtMs(): number {
    const debouncedMs = (this.#changedAtMs ?? Infinity) + this.#debounceMs;
    return Math.max(Math.min(this.#externalChangeAtMs ?? Infinity, debouncedMs), this.#notBeforeMs);
  }

  #checkDueAtMs(): number {
    // Skip the periodic check of the tables if a pending transaction will replace them anyway.
    if (this.#stateInKernel === null && this.#changedAtMs !== null) return Infinity;
    return Math.max(this.#nextCheckAtMs, this.#notBeforeMs);
  }

  /**
   * Returns the next action that the caller must perform, or null if no action is due. The caller
   * reports the result through `handleApplied`, `handleApplyFailed`, `handleRead` or
   * `handleReadFailed`.
   */
  pollAction(nowMs: number): NftEnforcerAction | null {
    if (this.nextTimeoutMs() > nowMs) return null;
    const touchedMs = this.#externalChangeAtMs;
    this.#externalChangeAtMs = null;
    const isFromPreviousRun = this.#phase === 'waiting' && this.#stateInKernel === null;
    if (touchedMs !== null && this.#fingerprint === null && !isFromPreviousRun) {
      // Another program has changed nftables, and there is no saved hash to check the tables
      // against. Assume that the tables were modified, and schedule a repair. The repair is
      // unnecessary if a full replacement is already pending.
      if (this.#stateInKernel !== null) this.#noteDamage(touchedMs, nowMs);
      return this.pollAction(nowMs);
    }
    if (touchedMs !== null || this.isCheckNext) {
      this.#inFlight = { touchedMs };
      return { kind: 'read' };
    }
    return this.#apply(nowMs);
  }

  /** Records that the tables are complete, unless another program has changed them meanwhile. */
  #noteIntact(): void {
    this.#integrity = this.#externalChangeAtMs === null ? 'intact' : 'suspect';
  }

  #noteDamage(noticedMs: number, nowMs: number): void {
    this.#stateInKernel = null;
    this.#fingerprint = null;
    this.#damagedAtMs ??= noticedMs;
    this.#changedAtMs ??= nowMs;
    this.#notBeforeMs = Math.max(this.#notBeforeMs, this.#lastRepairMs + REPAIR_INTERVAL_MS);
  }

  #apply(nowMs: number): NftEnforcerAction | null {
    const sinceMs = this.#changedAtMs ?? nowMs;
    const waiters = [...this.#waiters];
    const isComplete = this.#phase === 'enforcing';
    try {
      const state = (isComplete ? null : this.#compiler.start?.()) ?? this.#compiler.compile();
      const before = this.#stateInKernel;
      const full = before === null;
      const change = full
        ? this.#compiler.renderAll(state)
        : this.#compiler.renderChange(before, state);
      this.#changedAtMs = null;
      if (change === null) {
        this.#stateInKernel = state;
        if (isComplete) for (const { resolve } of this.#takeWaiters(waiters)) resolve();
        this.#observer.onApplied?.({ state, full: null, waitedMs: nowMs - sinceMs });
        return null;
      }
      this.#inFlight = { state, full, sinceMs, damagedMs: this.#damagedAtMs, waiters, isComplete };
      if (this.#damagedAtMs !== null) this.#lastRepairMs = nowMs;
      this.#damagedAtMs = null;
      return { kind: 'apply', change };
    } catch (error) {
      this.#fail(error, waiters, nowMs);
      return null;
    }
  }

  /** @param waiters The callers to reject, or null if a fallback is tried first. */
  #fail(error: unknown, waiters: readonly NftWaiter[] | null, nowMs: number): void {
    if (waiters !== null) this.#lastError = error;
    for (const { reject } of this.#takeWaiters(waiters ?? [])) reject(error);
    this.#stateInKernel = null;
    this.#fingerprint = null;
    this.#changedAtMs ??= nowMs;
    this.#backoffMs = nextBackoffMs(RETRY_BACKOFF, this.#backoffMs);
    // A caller that arrived during the transaction gets its own attempt, without the backoff.
    const isUrgent = waiters === null || this.#waiters.size > 0;
    this.#notBeforeMs = isUrgent ? nowMs : nowMs + this.#backoffMs;
    this.#observer.onFailed?.({ code: errorCode(error), error: errorText(error) });
  }

  #takeWaiters(waiters: readonly NftWaiter[]): NftWaiter[] {
    return waiters.filter((waiter) => this.#waiters.delete(waiter));
  }

  #takeInFlight(): InFlightApply<State> | InFlightRead {
    const flight = this.#inFlight;
    if (flight === null)
      throw new Error('internal error: got an nftables result, but no operation was in progress');
    this.#inFlight = null;
    return flight;
  }
}
