/**
 * Keeps one planner's plan in the kernel. lib/core/io/follower.ts decides when, and retries.
 *
 *   a fact changes ─▶ plan ─▶ guards ─▶ sysctls, routes, tables ─▶ guards ─▶ onApplied
 */
import { isDeepStrictEqual } from 'node:util';
import { errorText, WeaveError } from '../../lib/core/errors.ts';
import { derive, type Fact, OwnedFact, untracked } from '../../lib/core/facts.ts';
import { type Committable, noteChange } from '../../lib/core/io/commit-barrier.ts';
import { runAgainAfter } from '../../lib/core/io/deadlines.ts';
import { Follower } from '../../lib/core/io/follower.ts';
import { waitAtMost } from '../../lib/core/io/waiting.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { OPERATION_FAILED, PROTECTION_FAILED } from '../../lib/core/problems.ts';
import type { FlushGuard } from '../firewall/flush-guard.ts';
import { withNetlink } from '../linux/netns-manager.ts';
import { removePolicyRouting, syncPolicyRouting } from '../linux/policy-routing.ts';
import {
  type BootProtection,
  type KernelPlan,
  lastAppliedPlan,
  type Planner,
  type PlanState,
} from './kernel-plan.ts';
import { TableWriter, type TableWriterDeps } from './table-writer.ts';

export interface ReconcilerDeps extends TableWriterDeps {
  readonly flushGuard: Pick<FlushGuard, 'update' | 'setRules'>;
  readonly routes: { check(): void };
  readonly bootProtector: { register(feature: string): (protection: BootProtection) => void };
}

/**
 * How long a request waits while a plan is provisional. This must exceed the time for which a slow
 * neighbour can delay the facts (mesh/gossip/catch-up-tracker.ts).
 */
const SYNC_TIMEOUT_MS = 25_000;
/** The kernel announces no change to most sysctls, such as `accept_local` and `src_valid_mark`. */
const SYSCTL_RECHECK_MS = 60_000;

export class ReconciledPlan<Plan extends KernelPlan> implements Committable {
  readonly medium = 'firewall';
  readonly name: string;
  /** The plan for the facts as they are now, which the kernel may not have yet. */
  readonly planned: Fact<Plan | null>;
  readonly #planner: Planner<Plan>;
  readonly #deps: ReconcilerDeps;
  readonly #follower: Follower;
  readonly #tables: TableWriter<Plan>;
  readonly #guards: Follower[] = [];
  readonly #protectAtBoot: ((protection: BootProtection) => void) | null;
  readonly #stopReporting: () => void;
  /** Null until the first attempt to write a plan has ended. */
  readonly #outcome = new OwnedFact<PlanState<Plan> | null>(null, Object.is);
  readonly #pending = new OwnedFact<Plan | null>(null, Object.is);
  /**
   * Resolves when a provisional plan no longer keeps the inherited tables. Null unless one does.
   */
  #wait: PromiseWithResolvers<void> | null = null;
  /** The routes as they were last written, or null if they are unknown. */
  #routes: { readonly spec: KernelPlan['routing']; readonly hostChanges: number } | null = null;
  /** Whether the sweep is running the plan, and whether the kernel has differed from it. */
  #sweep: { hasDiffered: boolean } | null = null;
  /** How often the plan has been computed. */
  #version = 0;

  constructor(planner: Planner<Plan>, deps: ReconcilerDeps) {
    this.name = planner.name;
    this.#planner = planner;
    this.#deps = deps;
    this.planned = derive(() => {
      this.#version += 1;
      return planner.plan();
    }, Object.is);
    this.#protectAtBoot = planner.protectsAtBoot ? deps.bootProtector.register(planner.name) : null;
    // A repair skips the pause between plans.
    this.#tables = new TableWriter(planner, deps, () => void this.settle().catch(() => {}));
    this.#follower = new Follower(
      () => this.#reconcile(),
      () => {
        // The change may end at a derived fact whose value stays the same.
        if (this.holdsRequests) noteChange(this, this.#version);
      },
      planner.pace,
    );
    this.#stopReporting = deps.env.health.watch(() => this.problem);
  }

  /** A fact. A plan may depend on its own state only through a derived fact that settles. */
  get state(): PlanState<Plan> {
    const hasTables = this.#tables.hasInheritedTables;
    return this.#outcome.value ?? { kind: 'inherited', hasTables: hasTables.value };
  }

  /** The plan that is being written, or that the kernel has rejected. It is a fact. */
  get pending(): Plan | null {
    return this.#pending.value;
  }

  /** Whether the kernel has the plan for the current facts. */
  get isSettled(): boolean {
    return this.#follower.isSettled && this.#wait === null;
  }

  get holdsRequests(): boolean {
    if (this.#planner.pace !== undefined) return false;
    return !this.#planner.isOptional || untracked(() => lastAppliedPlan(this.state)) !== null;
  }

  /** The tables that the kernel has, or is about to get. */
  get activeTables(): readonly { readonly name: string }[] {
    return this.#tables.hasTables ? this.#tables.tables : [];
  }

  get problem(): Problem | null {
    const { state } = this;
    if (state.kind !== 'failed') return null;
    const text = `failed to install ${this.#planner.what}: ${errorText(state.error)}`;
    if (this.#planner.pace === undefined) return PROTECTION_FAILED.create(this.name, text);
    return this.#follower.failure?.count === 1 ? null : OPERATION_FAILED.create(this.name, text);
  }

  /**
   * Calls `update` now, and whenever a fact that it has read changes. It is also brought up to date
   * just before and after the kernel is changed, so it can keep the data plane safe with both
   * `state` and `pending`. It must be synchronous, and while it throws, no plan is written.
   */
  guard(update: () => void): Follower {
    const guard = this.#deps.env.scheduler.follow(`the guards of ${this.#planner.what}`, update);
    this.#guards.push(guard);
    guard.catchUp();
    return guard;
  }

  /**
   * Resolves once the plan for every change before the call has been written, or has been found to
   * be provisional. It does not wait for later changes.
   * @throws {WeaveError} The kernel's error, or `stopping`.
   */
  async settle(): Promise<void> {
    this.#deps.monitor.announceChanges();
    await this.settleAnnounced();
  }

  /**
   * Like `settle`, but lets the host's latest changes wait for the end of their burst. Announcing
   * them would run every reader of the interfaces, and so delay each step of a pod's start.
   */
  settleAnnounced(): Promise<void> {
    return this.#follower.settle();
  }

  /**
   * Like `settle`, but also waits for the end of a provisional plan, and ignores a stopped one.
   * @param version Unless a later plan is computed, the caller is spared that wait and any error.
   * @throws {WeaveError} The kernel's error, or `router-starting`.
   */
  async commit(version = -Infinity): Promise<void> {
    try {
      await this.settle();
      if (this.#wait === null || this.#version === version) return;
      await waitAtMost(this.#wait.promise, SYNC_TIMEOUT_MS);
      if (this.#wait !== null)
        throw new WeaveError('router-starting', 'the router is waiting for data from its peers');
      await this.settle();
    } catch (error) {
      if (!this.#follower.isStopped && this.#version !== version) throw error;
    }
  }

  /** Applies the plan again after `doubtAllFacts`, and returns whether the kernel differed. */
  async sweep(): Promise<boolean> {
    const sweep = { hasDiffered: false };
    [this.#sweep, this.#routes] = [sweep, null];
    this.#follower.catchUp();
    this.#sweep = null;
    await this.settle().catch(() => {});
    return sweep.hasDiffered;
  }

  /** Leaves the kernel as it is. */
  async stop(): Promise<void> {
    if (this.#follower.isStopped) return;
    this.#stopReporting();
    await Promise.all([this.#follower, ...this.#guards].map((follower) => follower.stop()));
    this.#endWait();
    await this.#tables.stop();
  }

  async #reconcile(): Promise<void> {
    const sweep = this.#sweep;
    const previous = untracked(() => lastAppliedPlan(this.state));
    const needsRepair = this.#tables.check(sweep !== null);
    try {
      const plan = await this.#write(previous, needsRepair, sweep);
      if (plan !== null && plan.atBoot !== null) this.#protectAtBoot?.(plan.atBoot ?? {});
      if (plan === null && this.state.kind === 'failed')
        this.#outcome.value = previous && { kind: 'applied', plan: previous };
    } catch (error) {
      if (this.state.kind !== 'failed') {
        const fields = { plan: this.name, error: errorText(error) };
        this.#deps.env.log.warn('failed to apply a plan; retrying', fields);
      }
      this.#outcome.value = { kind: 'failed', error, lastApplied: previous };
      throw error;
    }
  }

  /** Returns the plan if it has been applied. */
  async #write(
    previous: Plan | null,
    needsRepair: boolean,
    sweep: { hasDiffered: boolean } | null,
  ): Promise<Plan | null> {
    let plan: Plan | null | undefined;
    try {
      plan = this.planned.value;
    } finally {
      if (!plan && needsRepair) await this.#tables.restore(plan === null);
    }
    if (plan?.routing) this.#deps.monitor.changeCount('paths');
    const { clock } = this.#deps.env;
    if (plan?.sysctls?.length) runAgainAfter(clock, SYSCTL_RECHECK_MS);
    if (plan?.isProvisional && this.#tables.hasInheritedTables.value) {
      this.#wait ??= Promise.withResolvers();
      return null;
    }
    this.#endWait();
    if (plan === null) return null;
    try {
      const { hasDiffered, ...write } = await untracked(() => this.#writeKernel(plan, previous));
      if (sweep !== null) sweep.hasDiffered = hasDiffered;
      const waitedMs = performance.now() - this.#follower.changedAtMs;
      await this.#planner.onApplied?.(plan, previous, { ...write, waitedMs });
      return plan;
    } catch (error) {
      if (!this.#planner.adaptToError?.(error)) throw error;
      return await this.#write(previous, false, null);
    }
  }

  async #writeKernel(plan: Plan, previous: Plan | null) {
    const { sysctl, netns, flushGuard } = this.#deps;
    const isNew = plan !== previous || this.state.kind !== 'applied';
    if (isNew) this.#pending.value = plan;
    this.#updateGuards();
    flushGuard.setRules(this, plan.afterFlush ?? []);
    // The tables are written even if the kernel rejects the routes.
    const [routes, tables] = await Promise.allSettled([
      Promise.try(() => {
        if (plan.sysctls) sysctl.writeAll(netns.host, plan.sysctls);
        return this.#writeRoutes(plan.routing);
      }),
      this.#tables.write(plan),
    ]);
    if (tables.status === 'rejected') throw tables.reason;
    if (routes.status === 'rejected') throw routes.reason;
    if (isNew) this.#outcome.value = { kind: 'applied', plan };
    this.#pending.value = null;
    this.#updateGuards();
    return { ...tables.value, hasDiffered: routes.value || tables.value.extent !== 'none' };
  }

  /** Returns whether the kernel's routes differed. */
  #writeRoutes(spec: KernelPlan['routing']): boolean {
    const { netns, monitor, routes } = this.#deps;
    const purpose = this.#planner.routing;
    if (purpose === undefined || spec === null) return false;
    const written = { spec, hostChanges: spec ? monitor.changeCount('paths') : 0 };
    if (isDeepStrictEqual(written, this.#routes)) return false;
    this.#routes = null;
    // The check keeps the mesh on the underlay, so it comes before any rule that could divert it.
    const hasDiffered = spec
      ? withNetlink(netns.host, (netlink) => syncPolicyRouting(netlink, spec, () => routes.check()))
      : removePolicyRouting(netns.host, [purpose]);
    if (hasDiffered) routes.check();
    this.#routes = written;
    return hasDiffered;
  }

  #updateGuards(): void {
    for (const guard of this.#guards) {
      guard.catchUp();
      if (guard.failure !== null) throw guard.failure.error;
    }
  }

  #endWait(): void {
    this.#wait?.resolve();
    this.#wait = null;
  }
}
