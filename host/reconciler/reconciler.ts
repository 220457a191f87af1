/**
 * Puts the features' plans into the kernel, and keeps them there. A plan is computed when a fact
 * that it has read changes, so an idle router computes none. The kernel's state outlives the router.
 */
import { doubtAllFacts } from '../../lib/core/facts.ts';
import type { Scope } from '../../lib/core/scope.ts';
import { FlushGuard } from '../firewall/flush-guard.ts';
import type { KernelPlan, Planner } from './kernel-plan.ts';
import { ReconciledPlan, type ReconcilerDeps } from './reconciled-plan.ts';

type AnyPlan = Pick<
  ReconciledPlan<KernelPlan>,
  'name' | 'activeTables' | 'isSettled' | 'holdsRequests' | 'commit' | 'sweep' | 'stop'
>;

/** One plan's outcome can change another. The limit ends the wait while changes keep coming. */
const MAX_ROUNDS = 4;

/** The scope of the host's own plans, which end with the reconciler. */
export const UNTIL_STOPPED: Pick<Scope, 'add'> = { add: () => {} };

export class Reconciler {
  /** Blocks traffic after a flush, until every plan's tables have been restored. */
  readonly flushGuard: FlushGuard;
  /** The number of differences that only `sweep` has found. Each shows an input that is no fact. */
  sweepFindings = 0;
  readonly #deps: ReconcilerDeps;
  readonly #plans = new Set<AnyPlan>();

  constructor(deps: Omit<ReconcilerDeps, 'flushGuard'>) {
    this.flushGuard = new FlushGuard(deps);
    this.#deps = { ...deps, flushGuard: this.flushGuard };
  }

  /** Maintains a feature's plans until `scope` stops. The first is computed after this returns. */
  add<Plan extends KernelPlan>(
    scope: Pick<Scope, 'add'>,
    planner: Planner<Plan>,
  ): ReconciledPlan<Plan> {
    const plan = new ReconciledPlan(planner, this.#deps);
    this.#plans.add(plan);
    scope.add(planner.name, () => {
      this.#plans.delete(plan);
      return plan.stop();
    });
    return plan;
  }

  isMaintaining(table: string): boolean {
    return this.#plans.values().some((plan) => plan.activeTables.some((it) => it.name === table));
  }

  /**
   * Waits until the kernel has every plan for the facts as they are now.
   * @throws If it rejects one of them.
   */
  async commit(): Promise<void> {
    for (let round = 0; round < MAX_ROUNDS; round++) {
      this.#deps.monitor.announceChanges();
      this.#deps.env.scheduler.catchUp();
      const behind = [...this.#plans].filter((plan) => plan.holdsRequests && !plan.isSettled);
      if (behind.length === 0) return;
      await Promise.all(behind.map((plan) => plan.commit()));
    }
  }

  /** Reads the host and computes every plan again, in case a change has not been announced. */
  async sweep(): Promise<void> {
    const { monitor, env } = this.#deps;
    const found = monitor.sweep() ? ['interfaces'] : [];
    monitor.announceChanges();
    const settled = [...this.#plans].filter(({ isSettled }) => isSettled);
    doubtAllFacts();
    const differences = await Promise.all(settled.map((plan) => plan.sweep()));
    found.push(...settled.filter((_plan, at) => differences[at]).map(({ name }) => name));
    this.sweepFindings += found.length;
    for (const subject of found)
      env.log.warn('the sweep found a change that was not announced', { subject });
  }

  /** Leaves the kernel as it is, apart from the flush guard. */
  async stop(): Promise<void> {
    await Promise.all([this.flushGuard, ...this.#plans].map((part) => part.stop()));
  }
}
