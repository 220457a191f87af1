/** What a feature gives the reconciler. features/README.md has an example. */

import type { Pace } from '../../lib/core/io/follower.ts';
import type { Cidr } from '../../lib/core/ip.ts';
import type { NftSetElementUpdate, NftTableName } from '../../lib/core/nftables-types.ts';
import type { FlushGuardRule } from '../firewall/flush-guard.ts';
import type { NftTableSpec } from '../firewall/nft-table-spec.ts';
import type { PolicyRoutingSpec } from '../linux/policy-routing.ts';

/** What one feature needs to have closed at boot (../boot/boot-rules.ts). */
export interface BootProtection {
  /** The destinations whose packets may leave only through the overlay bridge. */
  readonly networks?: readonly Cidr[];
  /** The ports that lead to other hosts, such as `tcp dport 80`, grouped by address family. */
  readonly published?: readonly {
    readonly ports: readonly string[];
    readonly nonClients: readonly Cidr[];
  }[];
}

/** Everything that a feature wants in the kernel. What it leaves out is removed. */
export interface KernelPlan {
  readonly tables?: readonly NftTableSpec[];
  /** Null keeps the routes as they are. */
  readonly routing?: PolicyRoutingSpec | null;
  /** These stay when a later plan leaves them out. */
  readonly sysctls?: readonly (readonly [key: string, value: string])[];
  /** The rules that stand in for the tables between a flush and its repair. */
  readonly afterFlush?: readonly FlushGuardRule[];
  /**
   * What stays closed from the next boot until a plan is applied, or null if it is not known yet.
   */
  readonly atBoot?: BootProtection | null;
  /**
   * Whether facts are still arriving. The plan then does not replace the tables that the previous
   * router left, and requests wait. This must end within seconds.
   */
  readonly isProvisional?: boolean;
}

export type PlanState<Plan> =
  /** The kernel has what the previous router left, which may be nothing. */
  | { readonly kind: 'inherited'; readonly hasTables: boolean }
  | { readonly kind: 'applied'; readonly plan: Plan }
  /** The kernel has rejected at least a part of a plan, which is being retried. */
  | { readonly kind: 'failed'; readonly error: unknown; readonly lastApplied: Plan | null };

/** What a plan has done to its tables. */
export interface TableWrite {
  readonly extent: 'none' | 'partial' | 'full';
  /** Whether another program had changed them. */
  readonly isRepair: boolean;
  /** The time from the oldest change that the plan includes to the kernel's reply. */
  readonly waitedMs: number;
}

export interface Planner<Plan extends KernelPlan> {
  /** The subject of the problem that reports a failure. */
  readonly name: string;
  /** Completes the problem's sentence "failed to install …". */
  readonly what: string;
  readonly tables?: readonly NftTableName[];
  readonly routing?: PolicyRoutingSpec['purpose'];
  /** Whether the boot rules must stay until a plan has said what they protect. */
  readonly protectsAtBoot?: boolean;
  /** Whether some kernels reject every plan. No request then waits, until one has been accepted. */
  readonly isOptional?: boolean;
  /** Makes the plan background work. No request waits, and a single failure is not reported. */
  readonly pace?: Pace;
  /**
   * A pure function of facts (lib/core/facts.ts), which runs again when one of them changes. Null
   * leaves the kernel as it is.
   */
  plan(): Plan | null;
  /** Does what must follow a plan. It must be idempotent, and a failure counts as the plan's. */
  onApplied?(plan: Plan, previous: Plan | null, write: TableWrite): unknown;
  /** Returns true if it has changed a fact, so that the next plan avoids what was rejected. */
  adaptToError?(error: unknown): boolean;
  /** Returns a change of the tables as set elements, if it is no more. That spares running `nft`. */
  diffElements?(before: Plan, after: Plan): NftSetElementUpdate | null;
}

/** Returns the last plan that the kernel has accepted completely. */
export function lastAppliedPlan<Plan>(state: PlanState<Plan>): Plan | null {
  if (state.kind === 'inherited') return null;
  return state.kind === 'applied' ? state.plan : state.lastApplied;
}
