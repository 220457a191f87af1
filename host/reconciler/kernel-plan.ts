/** What a feature gives the reconciler. features/README.md has an example. */
import type { NftTableName } from '../../lib/core/nftables-types.ts';
import type { HostTopic } from '../../lib/sys/netlink/host-monitor.ts';
import type { BootProtection } from '../boot/boot-rules.ts';
import type { FlushGuardRule } from '../firewall/flush-guard.ts';
import type { NftTableSpec } from '../firewall/nft-table-spec.ts';
import type { PolicyRoutingSpec } from '../linux/policy-routing.ts';

/** Everything that a feature wants in the kernel. What it leaves out is removed. */
export interface KernelPlan {
  readonly tables: readonly NftTableSpec[];
  readonly routing?: PolicyRoutingSpec;
  /** These stay when a later plan leaves them out. */
  readonly sysctls?: readonly [key: string, value: string][];
  /** The rules that stand in for the tables between a flush and its repair. */
  readonly afterFlush?: readonly FlushGuardRule[];
  /** What stays closed from the next boot until a plan is applied. */
  readonly atBoot?: BootProtection;
}

export type PlanState<Plan> =
  /** The kernel has what the previous router left, which may be nothing. */
  | { readonly kind: 'inherited'; readonly hasTables: boolean }
  | { readonly kind: 'applied'; readonly plan: Plan }
  /** The kernel has rejected at least a part of a plan, which is being retried. */
  | { readonly kind: 'failed'; readonly error: unknown; readonly lastApplied: Plan | null };

export interface Planner<Plan extends KernelPlan> {
  /** The subject of the problem that reports a failure. */
  readonly name: string;
  /** Completes the problem's sentence "failed to install …". */
  readonly what: string;
  readonly tables: readonly NftTableName[];
  readonly routing?: PolicyRoutingSpec['purpose'];
  /** Whether the boot rules must stay until the first plan has been applied. */
  readonly protectsAtBoot?: boolean;
  /** The changes to the host that a plan with tables depends on. */
  readonly follows: HostTopic;
  /**
   * Returns whether enough is known to replace what the previous router left. It must become true
   * within seconds, because requests wait for it.
   */
  isReady(hasInheritedTables: boolean): boolean;
  /** Returns the plan for the current inputs, or null to keep what the previous router left. */
  plan(state: PlanState<Plan>): Plan | null;
  /**
   * Returns the inputs that change without an event, such as a deadline that has passed. They are
   * compared twice a second, so keep them small.
   */
  watch?(): unknown;
  /**
   * Updates the data plane's guards, which must be safe with both the state and the next plan. It is
   * called after each change, even before the planner is ready, and before and after the kernel is
   * changed.
   */
  guard?(state: PlanState<Plan>, next: Plan | null): void;
  /** Does what must follow a plan. A failure counts as the plan's. */
  onApplied?(plan: Plan, previous: Plan | null): unknown;
  /** Returns true if the next plan avoids what the kernel has rejected. */
  adaptToError?(error: unknown): boolean;
}

/** Returns the last plan that the kernel has accepted completely. */
export function lastAppliedPlan<Plan>(state: PlanState<Plan>): Plan | null {
  if (state.kind === 'inherited') return null;
  return state.kind === 'applied' ? state.plan : state.lastApplied;
}
