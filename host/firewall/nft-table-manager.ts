/**
 * Applies all changes to the host's nftables tables. Each feature that owns a table supplies pure
 * functions that render its state as rules. nft-rule-enforcer.ts decides when to apply the rules,
 * and this file performs the I/O. The tables remain in the kernel after the process exits.
 */

import type { Clock } from '../../lib/core/clock.ts';
import { errorText, WeaveError } from '../../lib/core/errors.ts';
import { type Committable, noteChange } from '../../lib/core/io/commit-barrier.ts';
import { waitAtMost } from '../../lib/core/io/waiting.ts';
import type { NftTableName } from '../../lib/core/nftables-types.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { OPERATION_FAILED, PROTECTION_FAILED } from '../../lib/core/problems.ts';
import type { HostDeps } from '../linux/host-deps.ts';
import { FlushGuard, type GuardedTables } from './flush-guard.ts';
import {
  type NftEnforcerAction,
  type NftRuleCompiler,
  NftRuleEnforcer,
  type NftRuleObserver,
} from './nft-rule-enforcer.ts';
import { NftScriptApplier } from './nft-script-applier.ts';

export interface ManagedNftTablesSpec<State> {
  readonly tables: readonly NftTableName[];
  readonly rules: NftRuleCompiler<State>;
  readonly observer?: NftRuleObserver<State>;
  /** How long to wait for further changes before starting a transaction. */
  readonly debounceMs?: number;
}

export class NftTableManager {
  readonly #deps: HostDeps;
  /** The tables that have been started, and not stopped since. */
  readonly running = new Set<GuardedTables & { stop(): Promise<void> }>();
  /** Blocks traffic after a flush, until every managed table has been restored. */
  readonly flushGuard: FlushGuard;

  constructor(deps: HostDeps, flushGuard = new FlushGuard(deps)) {
    this.#deps = deps;
    this.flushGuard = flushGuard;
  }

  /**
   * Registers nftables tables that must be kept in sync with a desired state. No rules are applied
   * until the caller calls `start` on the returned object.
   */
  manage<State>(tables: ManagedNftTablesSpec<State>): ManagedNftTables<State> {
    return new ManagedNftTables(tables, this, this.#deps);
  }

  isMaintaining(table: string): boolean {
    return [...this.running].some(({ tables }) => tables.some(({ name }) => name === table));
  }

  /** Reports whether the kernel has any of the tables, which a previous router may have left. */
  exist(tables: readonly NftTableName[]): boolean {
    try {
      return this.#deps.nft.fingerprint(this.#deps.netns.host, tables) !== '';
    } catch {
      // If the tables cannot be read, assume that they exist. Otherwise the startup rules could
      // overwrite complete rules from the previous router process.
      return true;
    }
  }

  /**
   * Applies a one-off `nft` script as a single transaction.
   * @throws {WeaveError} `nft-failed` if the script is rejected.
   */
  apply(script: string): Promise<void> {
    return this.#deps.nft.apply(this.#deps.netns.host, script);
  }

  /** Stops maintaining all tables, and leaves their rules in place. */
  async stop(): Promise<void> {
    await Promise.all([this.flushGuard, ...this.running].map((kept) => kept.stop()));
  }
}

/**
 * How long a request waits for tables that are kept until their sources have been loaded. This must
 * exceed the time for which a slow neighbour can delay them (mesh/gossip/catch-up-tracker.ts).
 */
const SYNC_TIMEOUT_MS = 25_000;

const stopping = (): WeaveError =>
  new WeaveError('stopping', 'cannot update nftables rules because the router is stopping');

/** Keeps a feature's nftables tables in sync with the feature's desired state. */
export class ManagedNftTables<State> implements Committable {
  readonly medium = 'firewall';
  readonly tables: readonly NftTableName[];
  readonly #deps: HostDeps;
  readonly #manager: NftTableManager;
  readonly #clock: Clock;
  readonly #enforcer: NftRuleEnforcer<State>;
  readonly #scriptApplier: NftScriptApplier;
  #timer: NodeJS.Timeout | undefined;
  #stopWatch: (() => Promise<void>) | null = null;
  #stopReporting = (): void => {};
  #isRunning = false;
  /** Resolves when the `nft` script in progress has finished. */
  #pendingScript: Promise<void> = Promise.resolve();

  constructor(
    { tables, rules, observer = {}, debounceMs = 3 }: ManagedNftTablesSpec<State>,
    manager: NftTableManager,
    deps: HostDeps,
  ) {
    this.#manager = manager;
    this.tables = tables;
    this.#deps = deps;
    this.#clock = deps.env.clock;
    this.#enforcer = new NftRuleEnforcer(rules, observer, debounceMs);
    const apply = (script: string): Promise<void> => deps.nft.apply(deps.netns.host, script);
    this.#scriptApplier = new NftScriptApplier(apply, deps.env.log);
  }

  get phase(): 'starting' | 'waiting' | 'enforcing' {
    return this.#enforcer.phase;
  }

  get isRunning(): boolean {
    return this.#isRunning;
  }

  /** Whether the kernel's tables match the desired state. */
  get isSettled(): boolean {
    return this.#enforcer.isSettled;
  }

  get awaitsRepair(): boolean {
    return this.#isRunning && this.#enforcer.awaitsRepair;
  }

  /** The reason why the rules could not be applied, or null if the last attempt succeeded. */
  get lastError(): unknown {
    return this.#enforcer.lastError;
  }

  /**
   * Returns a fault while the rules cannot be applied.
   * @param what Names the rules, and says what happens without them.
   */
  findFailure(subject: string, what: string): Problem | null {
    if (!this.#isRunning || this.lastError === null) return null;
    const text = `failed to install ${what}: ${errorText(this.lastError)}`;
    return PROTECTION_FAILED.create(subject, text);
  }

  /**
   * Starts maintaining the tables. If the previous router process left tables in the kernel, they
   * are not replaced until `handleSynced` has been called. Calling `start` twice has no effect.
   */
  start(): void {
    if (this.#isRunning) return;
    this.#isRunning = true;
    this.#manager.running.add(this);
    this.#manager.flushGuard.update(this, true);
    const { nft, netns, env } = this.#deps;
    this.#stopReporting = env.health.watch(() => this.#findReadFailure());
    this.#stopWatch = nft.watch(netns.host, this.tables, () => {
      this.#enforcer.handleExternalChange(this.#clock.nowMs());
      this.#drive();
    });
    // The tables may have changed while the watcher was stopped, so check them again.
    if (this.phase === 'enforcing') this.#enforcer.handleExternalChange(this.#clock.nowMs());
    else this.#enforcer.handleTablesFound(this.#manager.exist(this.tables), this.#clock.nowMs());
    this.#drive();
  }

  /**
   * Starts enforcing the desired state. Call this once all of the data from which the rules are
   * generated has been loaded.
   */
  handleSynced(): void {
    this.#enforcer.handleSynced(this.#clock.nowMs());
    this.#drive();
  }

  handleChange(): void {
    this.#noteChange();
    this.#enforcer.handleChange(this.#clock.nowMs());
    this.#drive();
  }

  /**
   * Resolves once the kernel's tables contain every change that was made before the call. It does
   * not wait for later changes.
   * @throws {WeaveError} The kernel's error if it rejects the rules, or `stopping` if this object
   *   has not been started or has been stopped.
   */
  async settle(): Promise<void> {
    if (!this.#isRunning) throw stopping();
    this.#noteChange();
    await new Promise<void>((resolve, reject) => {
      this.#enforcer.handleUrgentChange({ resolve, reject }, this.#clock.nowMs());
      this.#drive();
    });
  }

  /** Like `settle`, but waits for `handleSynced` only briefly, and ignores stopped tables. */
  async commit(): Promise<void> {
    const settled = this.settle().catch((error: unknown) => {
      if (this.#isRunning) throw error;
    });
    if (this.phase === 'waiting') await waitAtMost(settled, SYNC_TIMEOUT_MS);
    if (this.#isRunning && this.phase === 'waiting')
      throw new WeaveError('router-starting', 'the router is waiting for data from its peers');
    await settled;
  }

  /**
   * Registers a change with the commit barrier. Tables that ignore changes for now, or that the
   * kernel may not support, hold up no request, unless their owner registers them.
   */
  #noteChange(): void {
    if (this.phase === 'enforcing' && this.#enforcer.wasInstalled) noteChange(this);
  }

  /** Stops maintaining the tables, and leaves the rules in place. `start` may be called again. */
  async stop(): Promise<void> {
    this.#isRunning = false;
    this.#manager.running.delete(this);
    clearTimeout(this.#timer);
    this.#stopReporting();
    this.#manager.flushGuard.update(this, false);
    this.#enforcer.rejectWaiters(stopping());
    // `start` may replace the watch while the script finishes.
    const endWatch = this.#stopWatch;
    await this.#pendingScript;
    await endWatch?.();
  }

  #findReadFailure(): Problem | null {
    const { readError } = this.#enforcer;
    if (readError === null) return null;
    const name = this.tables[0]?.name;
    const text = `failed to check the nftables table ${name} for changes: ${errorText(readError)}`;
    return OPERATION_FAILED.create(`firewall/check table/${name}`, text);
  }

  #read(): string {
    const { nft, netns } = this.#deps;
    return nft.fingerprint(netns.host, this.tables);
  }

  /**
   * Performs any pending nftables reads and updates that are due, and sets a timer for the next
   * one.
   */
  #drive(): void {
    clearTimeout(this.#timer);
    if (!this.#isRunning) return;
    for (
      let action = this.#enforcer.pollAction(this.#clock.nowMs());
      action !== null;
      action = this.#enforcer.pollAction(this.#clock.nowMs())
    ) {
      this.#perform(action);
    }
    this.#manager.flushGuard.update(this, true);
    const atMs = this.#enforcer.nextTimeoutMs();
    if (atMs === Infinity) return;
    const waitMs = Math.max(0, atMs - this.#clock.nowMs());
    this.#timer = setTimeout(() => this.#drive(), waitMs);
    // A periodic check should not keep the process alive.
    if (this.#enforcer.isCheckNext) this.#timer.unref();
  }

  /**
   * Reads or updates the kernel's tables as the enforcer requested, and reports the result back to
   * the enforcer. Running an `nft` script is asynchronous. The other actions complete before this
   * method returns.
   */
  #perform(action: NftEnforcerAction): void {
    const { nft, netns } = this.#deps;
    if (action.kind === 'read') {
      try {
        this.#enforcer.handleRead(this.#read(), this.#clock.nowMs());
      } catch (error) {
        this.#enforcer.handleReadFailed(error, this.#clock.nowMs());
      }
      return;
    }
    const { change } = action;
    if (typeof change === 'string') {
      this.#pendingScript = this.#scriptApplier.apply(change).then(
        () => this.#enforcer.handleApplied(this.#clock.nowMs()),
        (error: unknown) => this.#enforcer.handleApplyFailed(error, this.#clock.nowMs()),
      );
      void this.#pendingScript.then(() => this.#drive());
      return;
    }
    try {
      nft.changeElements(netns.host, change);
      this.#enforcer.handleApplied(this.#clock.nowMs());
    } catch (error) {
      this.#enforcer.handleApplyFailed(error, this.#clock.nowMs());
    }
  }
}
