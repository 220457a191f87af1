/**
 * Writes one feature's plans to the kernel, and changes only what differs. Its tables are repaired
 * from the last plan, and are not watched closely while that plan has none.
 */
import { isDeepStrictEqual } from 'node:util';
import type { NftTableName } from '../../lib/core/nftables-types.ts';
import type { ManagedNftTables, NftTableManager } from '../firewall/nft-table-manager.ts';
import { isEmptyTable, NFT_TABLE_RENDERER, type NftTableSpec } from '../firewall/nft-table-spec.ts';
import type { HostDeps } from '../linux/host-deps.ts';
import { withNetlink } from '../linux/netns-manager.ts';
import {
  type PolicyRoutingSpec,
  removePolicyRouting,
  syncPolicyRouting,
} from '../linux/policy-routing.ts';
import type { HostRouteManager } from '../routes/host-route-manager.ts';
import type { KernelPlan, Planner } from './kernel-plan.ts';

export interface PlanWriterDeps extends HostDeps {
  readonly nftTables: NftTableManager;
  readonly routes: Pick<HostRouteManager, 'check'>;
}

type Resources = Pick<Planner<KernelPlan>, 'name' | 'tables' | 'routing'>;

interface PlanWriterOwner {
  /** Called if another program may have loaded the tables, as a saved ruleset does. */
  onUnwantedTables(): void;
  /** Returns a plan in place of the previous router's tables, which have been flushed. */
  replaceInherited(): KernelPlan | null;
}

export class PlanWriter {
  /** The number of times that the kernel has differed from a plan. */
  writeCount = 0;
  readonly #resources: Resources;
  readonly #deps: PlanWriterDeps;
  readonly #owner: PlanWriterOwner;
  readonly #stopWatch: () => Promise<void>;
  /** Null while the kernel has none of the tables. */
  #managed: ManagedNftTables<readonly NftTableSpec[]> | null = null;
  #plan: KernelPlan | null = null;
  /** The routes as they were last written, or null if they are unknown. */
  #routes: { readonly spec: PolicyRoutingSpec | undefined; readonly changes: number } | null = null;

  constructor(resources: Resources, deps: PlanWriterDeps, owner: PlanWriterOwner) {
    this.#resources = resources;
    this.#deps = deps;
    this.#owner = owner;
    this.#stopWatch = deps.nft.watch(deps.netns.host, resources.tables, () => {
      if (this.#managed === null && this.#findTables()) owner.onUnwantedTables();
    });
    if (this.#findTables()) this.#manage().start();
  }

  get hasTables(): boolean {
    return this.#managed !== null;
  }

  /** Why the tables could not be restored after another program had changed them, or null. */
  get repairError(): unknown {
    return this.#managed?.lastError ?? null;
  }

  /** The routes are written even if the kernel rejects the tables, and vice versa. */
  async write(plan: KernelPlan): Promise<void> {
    const { sysctl, netns, nftTables } = this.#deps;
    const stray = plan.tables.find(
      (one) => !this.#resources.tables.some((own) => isSame(own, one)),
    );
    if (stray !== undefined)
      throw new Error(`the planner has not declared the table ${stray.family} ${stray.name}`);
    if (!isDeepStrictEqual(plan.afterFlush, this.#plan?.afterFlush))
      nftTables.flushGuard.setRules(this, plan.afterFlush ?? []);
    this.#plan = plan;
    try {
      if (plan.sysctls) sysctl.writeAll(netns.host, plan.sysctls);
      this.#writeRoutes(plan.routing);
    } finally {
      await this.#writeTables(plan.tables.every(isEmptyTable));
    }
  }

  /** Waits for a repair that is in progress. */
  async settle(): Promise<void> {
    if (this.#plan !== null && this.#managed?.isSettled === false) await this.#managed.settle();
  }

  /** Makes the next plan compare its routes with the kernel's. */
  forgetRoutes(): void {
    if (this.#routes?.spec) this.#routes = null;
  }

  async stop(): Promise<void> {
    await this.#managed?.stop();
    await this.#stopWatch();
  }

  #findTables(): boolean {
    return this.#deps.nftTables.exist(this.#resources.tables);
  }

  #writeRoutes(spec: PolicyRoutingSpec | undefined): void {
    const { netns, monitor, routes } = this.#deps;
    const purpose = this.#resources.routing;
    const written = { spec, changes: spec ? monitor.changeCount('paths') : 0 };
    if (purpose === undefined || isDeepStrictEqual(written, this.#routes)) return;
    const hadRoutes = this.#routes?.spec !== undefined;
    this.#routes = null;
    if (spec === undefined) {
      removePolicyRouting(netns.host, [purpose]);
      if (hadRoutes) routes.check();
    } else {
      // The check keeps the mesh on the underlay, so it comes before any rule that could divert it.
      const sync = () =>
        withNetlink(netns.host, (netlink) =>
          syncPolicyRouting(netlink, spec, () => routes.check()),
        );
      if (sync()) this.writeCount += 1;
    }
    this.#routes = written;
  }

  async #writeTables(isEmpty: boolean): Promise<void> {
    if (isEmpty && this.#managed === null && !this.#findTables()) return;
    const managed = this.#managed ?? this.#manage();
    managed.start();
    managed.handleSynced();
    await managed.settle();
    if (!isEmpty) return;
    this.#managed = null;
    await managed.stop();
  }

  #manage(): ManagedNftTables<readonly NftTableSpec[]> {
    const { name, tables } = this.#resources;
    const compile = (): NftTableSpec[] => {
      const planned = (this.#plan ?? this.#owner.replaceInherited())?.tables;
      return tables.map(
        (table) =>
          planned?.find((one) => isSame(one, table)) ?? {
            ...table,
            sets: {},
            chains: {},
          },
      );
    };
    this.#managed = this.#deps.nftTables.manage({
      tables,
      debounceMs: 0,
      rules: { compile, ...NFT_TABLE_RENDERER },
      observer: {
        onApplied: ({ full }) => {
          if (full === false) this.writeCount += 1;
        },
        onRepaired: ({ sinceMs }) => {
          const text = 'reapplied nftables rules that other software had changed';
          this.#deps.env.log.warn(text, { plan: name, sinceMs });
        },
      },
    });
    return this.#managed;
  }
}

const isSame = (a: NftTableName, b: NftTableName): boolean =>
  a.family === b.family && a.name === b.name;
