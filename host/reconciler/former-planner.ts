/** Runs a planner that still lists its inputs by hand. Delete this with its last user. */
import { announce, dependOn, OwnedFact, untracked } from '../../lib/core/facts.ts';
import type { Scope } from '../../lib/core/scope.ts';
import type { HostTopic } from '../../lib/sys/netlink/host-monitor.ts';
import type { HostContext } from '../context.ts';
import type { KernelPlan, Planner, PlanState } from './kernel-plan.ts';
import type { ReconciledPlan } from './reconciled-plan.ts';

export interface FormerPlanner<Plan extends KernelPlan> extends Planner<Plan> {
  readonly follows: HostTopic;
  isReady(hasInheritedTables: boolean): boolean;
  watch?(): unknown;
  guard?(state: PlanState<Plan>, next: Plan | null): void;
}

export type FormerPlan<Plan extends KernelPlan> = ReconciledPlan<Plan> &
  Record<'update' | 'updateGuards' | 'poll', () => void>;

export function addFormerPlanner<Plan extends KernelPlan>(
  { host, hostDeps, env }: Pick<HostContext, 'host' | 'hostDeps' | 'env'>,
  scope: Scope,
  planner: FormerPlanner<Plan>,
): FormerPlan<Plan> {
  const watched = new OwnedFact<unknown>(null);
  const isReady = (): boolean =>
    plan.state.kind !== 'inherited' || planner.isReady(plan.state.hasTables);
  const plan: ReconciledPlan<Plan> = host.reconciler.add<Plan>(scope, {
    ...planner,
    plan: () => {
      dependOn(planner);
      hostDeps.monitor.changeCount(planner.follows);
      untracked(poll);
      void watched.value;
      const result = untracked(() => planner.plan());
      return result && { ...result, isProvisional: !untracked(isReady) };
    },
  });
  const poll = (): void => {
    watched.value = [planner.watch?.(), isReady()];
  };
  queueMicrotask(() =>
    plan.guard(() => {
      dependOn(planner);
      dependOn(planner, 'guards');
      const { state, pending } = plan;
      untracked(() => planner.guard?.(state, pending));
    }),
  );
  scope.add('poll', env.scheduler.every(500, planner.name, poll));
  return Object.assign(plan, {
    poll,
    update: () => announce(planner),
    updateGuards: () => announce(planner, 'guards'),
  });
}
