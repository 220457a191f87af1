/**
 * Puts the features' plans into the kernel, and keeps them there. A plan is computed when one of its
 * inputs changes, so an idle router computes none. What is in the kernel outlives the router.
 */
import type { Scope } from '../../lib/core/scope.ts';
import type { KernelPlan, Planner } from './kernel-plan.ts';
import { ReconciledPlan, type ReconcilerDeps } from './reconciled-plan.ts';

type AnyPlan = Pick<ReconciledPlan<KernelPlan>, 'name' | 'poll' | 'commit' | 'sweep' | 'stop'>;

const POLL_INTERVAL_MS = 500;

export class Reconciler {
  /** The number of differences that only `sweep` has found. Each shows a missing event. */
  sweepFindings = 0;
  readonly #deps: ReconcilerDeps;
  readonly #plans = new Set<AnyPlan>();
  #stopPolling: (() => void) | null = null;

  constructor(deps: ReconcilerDeps) {
    this.#deps = deps;
  }

  /** Maintains a feature's plans until `scope` stops. The first is computed after this returns. */
  add<Plan extends KernelPlan>(scope: Scope, planner: Planner<Plan>): ReconciledPlan<Plan> {
    const plan = new ReconciledPlan(planner, this.#deps);
    this.#plans.add(plan);
    scope.add(planner.name, () => {
      this.#plans.delete(plan);
      return plan.stop();
    });
    this.#stopPolling ??= this.#deps.env.scheduler.every(POLL_INTERVAL_MS, 'plans', () => {
      for (const each of this.#plans) each.poll();
    });
    return plan;
  }

  /**
   * Waits until the kernel has every plan for the inputs as they are now.
   * @throws If it rejects one of them.
   */
  async commit(): Promise<void> {
    for (const plan of this.#plans) plan.poll();
    await Promise.all([...this.#plans].map((plan) => plan.commit()));
  }

  /** Reads the host and computes every plan again, in case a change has not been announced. */
  async sweep(): Promise<void> {
    const found = this.#deps.monitor.sweep() ? ['interfaces'] : [];
    for (const plan of this.#plans) if (await plan.sweep()) found.push(plan.name);
    this.sweepFindings += found.length;
    for (const subject of found)
      this.#deps.env.log.warn('the sweep found a change that was not announced', { subject });
  }

  async stop(): Promise<void> {
    this.#stopPolling?.();
    await Promise.all([...this.#plans].map((plan) => plan.stop()));
  }
}
