/**
 * The one writer of the host's nftables tables. Each owner of tables gives pure functions from its
 * state to rules; enforcer.ts says when they are laid, and here it happens. They stay when the
 * process ends.
 */
import type { Clock } from '../../core/clock.js';
import { WeaveError } from '../../core/errors.js';
import type { HostModules, TableName } from '../linux/host-modules.js';
import { Enforcer, type EnforcerAction, type Rules, type RulesObserver } from './enforcer.js';

export interface KeptTables<State> {
  readonly tables: readonly TableName[];
  readonly rules: Rules<State>;
  readonly observer?: RulesObserver<State>;
  /** How long a change waits for others that come with it. */
  readonly gatherMs?: number;
}

type FilterDeps = Pick<HostModules, 'nft' | 'netns' | 'env'>;

export class FilterWriter {
  readonly #deps: FilterDeps;
  readonly #kept = new Set<{ stop(): Promise<void> }>();

  constructor(deps: FilterDeps) {
    this.#deps = deps;
  }

  /** Nothing happens before its `start`. */
  keep<State>(tables: KeptTables<State>): KeptRules<State> {
    const kept = new KeptRules(tables, this.#deps);
    this.#kept.add(kept);
    return kept;
  }

  /** A script of its own, as one transaction. @throws {WeaveError} `nft-failed` */
  apply(script: string): Promise<void> {
    return this.#deps.nft.apply(this.#deps.netns.host, script);
  }

  /** The rules stay. */
  async stop(): Promise<void> {
    await Promise.all([...this.#kept].map((kept) => kept.stop()));
  }
}

const stopping = (): WeaveError => new WeaveError('stopping', 'the packet filter is not kept now');

interface Waiter {
  readonly resolve: () => void;
  readonly reject: (error: unknown) => void;
}

/** Tables of one owner. */
export class KeptRules<State> {
  readonly #tables: readonly TableName[];
  readonly #deps: FilterDeps;
  readonly #clock: Clock;
  readonly #enforcer: Enforcer<State>;
  #timer: NodeJS.Timeout | undefined;
  #waiters: Waiter[] = [];
  #endWatch: (() => Promise<void>) | null = null;
  #isRunning = false;
  /** Ends with the script that is being applied. */
  #answered: Promise<void> = Promise.resolve();

  constructor({ tables, rules, observer = {}, gatherMs = 3 }: KeptTables<State>, deps: FilterDeps) {
    this.#tables = tables;
    this.#deps = deps;
    this.#clock = deps.env.clock;
    this.#enforcer = new Enforcer(rules, observer, gatherMs);
  }

  get phase(): 'starting' | 'waiting' | 'enforcing' {
    return this.#enforcer.phase;
  }

  get isRunning(): boolean {
    return this.#isRunning;
  }

  /** The kernel has what is wanted. */
  get isSettled(): boolean {
    return this.#enforcer.isSettled;
  }

  /** Why the last transaction failed; null: it did not. */
  get fault(): unknown {
    return this.#enforcer.fault;
  }

  /** Tables of an earlier run stay until `handleSynced`, which may come before. Idempotent. */
  start(): void {
    if (this.#isRunning) return;
    this.#isRunning = true;
    const { nft, netns } = this.#deps;
    this.#endWatch = nft.watch(netns.host, this.#tables, () => {
      this.#enforcer.handleTouched(this.#clock.nowMs());
      this.#drive();
    });
    // It was stopped meanwhile.
    if (this.phase === 'enforcing') this.#enforcer.handleTouched(this.#clock.nowMs());
    else this.#enforcer.handleFound(this.#isThere(), this.#clock.nowMs());
    this.#drive();
  }

  /** The full state is known: from now on it is enforced. */
  handleSynced(): void {
    this.#enforcer.handleSynced(this.#clock.nowMs());
    this.#drive();
  }

  handleChange(): void {
    this.#enforcer.handleChange(this.#clock.nowMs());
    this.#drive();
  }

  /**
   * Resolves when the kernel has what is wanted now.
   * @throws {WeaveError} if it refuses; `stopping` unless this runs.
   */
  async settle(): Promise<void> {
    if (!this.#isRunning) throw stopping();
    const settled = new Promise<void>((resolve, reject) => this.#waiters.push({ resolve, reject }));
    this.#enforcer.handleAwaited(this.#clock.nowMs());
    this.#drive();
    await settled;
  }

  /** The rules stay. May be started again. */
  async stop(): Promise<void> {
    this.#isRunning = false;
    clearTimeout(this.#timer);
    for (const { reject } of this.#waiters.splice(0)) reject(stopping());
    await this.#answered;
    await this.#endWatch?.();
  }

  #isThere(): boolean {
    try {
      return this.#read() !== '';
    } catch {
      // Nobody knows, and what is there must not go yet.
      return true;
    }
  }

  #read(): string {
    const { nft, netns } = this.#deps;
    return nft.fingerprint(netns.host, this.#tables);
  }

  /** Does what is due, and comes back when the next thing is. */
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
    const { isSettled, fault } = this.#enforcer;
    if (isSettled) for (const { resolve } of this.#waiters.splice(0)) resolve();
    const next = this.#enforcer.nextTimeout();
    if (next === null) return;
    // The next try comes later.
    if (fault !== null) for (const { reject } of this.#waiters.splice(0)) reject(fault);
    const waitMs = Math.max(0, next.atMs - this.#clock.nowMs());
    this.#timer = setTimeout(() => this.#drive(), waitMs);
    // Nobody waits for a look at the tables.
    if (next.reason === 'check') this.#timer.unref();
  }

  /** A script takes a while, all else happens at once. */
  #perform(action: EnforcerAction): void {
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
      this.#answered = nft.apply(netns.host, change).then(
        () => this.#enforcer.handleApplied(this.#clock.nowMs()),
        (error: unknown) => this.#enforcer.handleApplyFailed(error, this.#clock.nowMs()),
      );
      void this.#answered.then(() => this.#drive());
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
