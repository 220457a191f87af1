/**
 * The lifecycle of one feature's plans: when to compute one, its state, its retries, its problem
 * and its entry at the commit barrier. One plan is applied at a time, from all changes so far.
 *
 *   inherited ──(planner is ready)──▶ applied ⇄ failed
 *
 *   a change ─▶ guard ─▶ plan ─▶ guard ─▶ sysctls, routes, tables ─▶ guard ─▶ onApplied
 */
import { isDeepStrictEqual } from 'node:util';
import { nextBackoffMs } from '../../lib/core/backoff.ts';
import { errorText, WeaveError } from '../../lib/core/errors.ts';
import { type Committable, noteChange } from '../../lib/core/io/commit-barrier.ts';
import { waitAtMost } from '../../lib/core/io/waiting.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { PROTECTION_FAILED } from '../../lib/core/problems.ts';
import type { BootProtector } from '../boot/boot-protector.ts';
import type { BootProtection } from '../boot/boot-rules.ts';
import type { NftWaiter } from '../firewall/nft-rule-enforcer.ts';
import { SYNC_TIMEOUT_MS } from '../firewall/nft-table-manager.ts';
import { type KernelPlan, lastAppliedPlan, type Planner, type PlanState } from './kernel-plan.ts';
import { PlanWriter, type PlanWriterDeps } from './plan-writer.ts';

export interface ReconcilerDeps extends PlanWriterDeps {
  readonly bootProtector: Pick<BootProtector, 'register'>;
}

const RETRY_BACKOFF = { firstMs: 50, maxMs: 10_000 };
/** Changes to the host come in bursts, such as the steps of a container's start. */
const HOST_CHANGE_DELAY_MS = 50;
/**
 * After a plan, the next one that no caller waits for is delayed by this multiple of the time that
 * the plan took to compute. A flood of changes thus takes at most a quarter of the main thread.
 */
const PACING = { factor: 3, maxMs: 500 };

export class ReconciledPlan<Plan extends KernelPlan> implements Committable {
  readonly medium = 'firewall';
  readonly #planner: Planner<Plan>;
  readonly #deps: ReconcilerDeps;
  readonly #writer: PlanWriter;
  readonly #protectAtBoot: ((protection: BootProtection) => void) | null;
  readonly #cleanUp: readonly (() => unknown)[];
  #state: PlanState<Plan>;
  /** The plan that is being written to the kernel, or that it has rejected. */
  #applying: Plan | null = null;
  /** Whether an input has changed since the last plan. */
  #isStale = true;
  /** The host's change count, and the result of `watch`, when the last plan was computed. */
  #seen: { readonly hostChanges: number; readonly watched: unknown } | null = null;
  /** The callers that wait for the next plan. */
  #waiters: NftWaiter[] = [];
  #running: Promise<void> | null = null;
  #timer: { readonly handle: NodeJS.Timeout; readonly atMs: number } | null = null;
  #notBeforeMs = 0;
  #backoffMs = 0;
  #isStopped = false;

  constructor(planner: Planner<Plan>, deps: ReconcilerDeps) {
    this.#planner = planner;
    this.#deps = deps;
    this.#protectAtBoot = planner.protectsAtBoot ? deps.bootProtector.register(planner.name) : null;
    this.#writer = new PlanWriter(planner, deps, {
      onUnwantedTables: () => this.#invalidate(),
      replaceInherited: () => this.#replaceFlushedTables(),
    });
    this.#state = { kind: 'inherited', hasTables: this.#writer.hasTables };
    this.#cleanUp = [
      deps.env.health.watch(() => this.problem),
      deps.monitor.subscribe(planner.follows, () => {
        if (this.#hasHostChanged()) this.#schedule(HOST_CHANGE_DELAY_MS);
      }),
    ];
    this.#schedule(0);
  }

  get name(): string {
    return this.#planner.name;
  }

  get state(): PlanState<Plan> {
    const state = this.#state;
    const error = this.#writer.repairError;
    if (state.kind !== 'applied' || error === null) return state;
    return { kind: 'failed', error, lastApplied: state.plan };
  }

  get problem(): Problem | null {
    const { state } = this;
    if (state.kind !== 'failed') return null;
    const text = `failed to install ${this.#planner.what}: ${errorText(state.error)}`;
    return PROTECTION_FAILED.create(this.name, text);
  }

  /** Announces that an input has changed. The current request waits for the plan that follows. */
  update(): void {
    noteChange(this);
    this.#invalidate();
  }

  /** Like `update`, for an input on which only the guards depend. */
  updateGuards(): void {
    noteChange(this);
    this.#schedule(0);
  }

  /**
   * Resolves once the guards and the kernel have every change that was announced before the call.
   * It does not wait for later changes.
   * @throws {WeaveError} The kernel's error, or `router-starting` if the planner stays unready.
   */
  async commit(): Promise<void> {
    if (this.#isStopped) return;
    const turn = new Promise<void>((resolve, reject) => this.#waiters.push({ resolve, reject }));
    this.#schedule(0);
    if (!this.#isReady) await waitAtMost(turn, SYNC_TIMEOUT_MS);
    if (!this.#isReady && !this.#isStopped) {
      turn.catch(() => {});
      throw new WeaveError('router-starting', 'the router is waiting for data from its peers');
    }
    await turn;
  }

  /** Notices what has changed without an event. */
  poll(): void {
    if (this.#isStopped) return;
    const watched = this.#planner.watch?.();
    if (!isDeepStrictEqual(watched, this.#seen?.watched)) this.#invalidate();
    else if (this.#isStale && this.#running === null) this.#schedule(0);
  }

  /** Computes a plan although no input has changed, and returns whether the kernel differed. */
  async sweep(): Promise<boolean> {
    this.poll();
    if (this.#state.kind !== 'applied' || this.#running !== null || this.#needsPlan()) return false;
    const writes = this.#writer.writeCount;
    this.#isStale = true;
    this.#writer.forgetRoutes();
    await this.commit().catch(() => {});
    return this.#writer.writeCount !== writes;
  }

  /** Leaves the kernel as it is. */
  async stop(): Promise<void> {
    if (this.#isStopped) return;
    this.#isStopped = true;
    clearTimeout(this.#timer?.handle);
    await this.#running;
    await Promise.all([this.#writer.stop(), ...this.#cleanUp.map((undo) => undo())]);
    for (const { resolve } of this.#waiters.splice(0)) resolve();
  }

  get #isReady(): boolean {
    return this.#state.kind !== 'inherited' || this.#planner.isReady(this.#state.hasTables);
  }

  #hasHostChanged(): boolean {
    if (!this.#writer.hasTables) return false;
    try {
      return this.#deps.monitor.changeCount(this.#planner.follows) !== this.#seen?.hostChanges;
    } catch {
      // The next plan reads the count again, and reports the error if it persists.
      return true;
    }
  }

  #needsPlan(): boolean {
    return this.#isStale || this.state.kind === 'failed' || this.#hasHostChanged();
  }

  #invalidate(): void {
    this.#isStale = true;
    this.#schedule(0);
  }

  #schedule(delayMs: number): void {
    const atMs = this.#deps.env.clock.nowMs() + delayMs;
    if (this.#isStopped || (this.#timer !== null && this.#timer.atMs <= atMs)) return;
    clearTimeout(this.#timer?.handle);
    this.#timer = { atMs, handle: setTimeout(() => this.#takeTurn(), delayMs) };
  }

  #takeTurn(): void {
    this.#timer = null;
    try {
      this.#planner.guard?.(this.state, this.#applying);
    } catch {
      // The plan calls the guard again, and reports the error.
      this.#isStale = true;
    }
    if (this.#running !== null || !this.#isReady) return;
    const waitMs = this.#notBeforeMs - this.#deps.env.clock.nowMs();
    if (this.#waiters.length === 0 && !this.#needsPlan()) return;
    if (this.#waiters.length === 0 && waitMs > 0) {
      this.#schedule(waitMs);
      return;
    }
    const waiters = this.#waiters.splice(0);
    this.#running = this.#reconcile().then(
      () => this.#finish(() => waiters.map(({ resolve }) => resolve())),
      (error: unknown) => this.#finish(() => waiters.map(({ reject }) => reject(error))),
    );
  }

  #finish(answer: () => void): void {
    this.#running = null;
    answer();
    if (this.#waiters.length > 0 || this.#needsPlan()) this.#schedule(0);
  }

  async #reconcile(): Promise<void> {
    if (!this.#needsPlan()) return await this.#writer.settle();
    const { clock, log } = this.#deps.env;
    const previous = lastAppliedPlan(this.#state);
    try {
      const plan = this.#computePlan();
      if (plan === null) return;
      await this.#writer.write(plan);
      this.#state = { kind: 'applied', plan };
      this.#applying = null;
      this.#planner.guard?.(this.#state, null);
      await this.#planner.onApplied?.(plan, previous);
      this.#protectAtBoot?.(plan.atBoot ?? {});
      this.#backoffMs = 0;
    } catch (error) {
      this.#isStale = true;
      if (this.#planner.adaptToError?.(error)) return await this.#reconcile();
      if (this.#state.kind !== 'failed')
        log.warn('failed to apply a plan; retrying', { plan: this.name, error: errorText(error) });
      this.#state = { kind: 'failed', error, lastApplied: previous };
      this.#backoffMs = nextBackoffMs(RETRY_BACKOFF, this.#backoffMs);
      this.#notBeforeMs = clock.nowMs() + this.#backoffMs;
      throw error;
    }
  }

  #computePlan(): Plan | null {
    const { env, monitor } = this.#deps;
    const startedMs = env.clock.nowMs();
    const hostChanges = monitor.changeCount(this.#planner.follows);
    this.#seen = { hostChanges, watched: this.#planner.watch?.() };
    this.#isStale = false;
    const plan = this.#planner.plan(this.state);
    this.#applying = plan;
    if (plan !== null) this.#planner.guard?.(this.state, plan);
    const nowMs = env.clock.nowMs();
    this.#notBeforeMs = nowMs + Math.min(PACING.factor * (nowMs - startedMs), PACING.maxMs);
    return plan;
  }

  /** Plans from what is known so far, because nothing is left to wait for. */
  #replaceFlushedTables(): Plan | null {
    this.#state = { kind: 'inherited', hasTables: false };
    try {
      return this.#computePlan();
    } finally {
      this.#invalidate();
    }
  }
}
