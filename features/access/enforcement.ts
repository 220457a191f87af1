/**
 * Turns the saved rules and the grants into one plan for the reconciler. This is the only part of
 * the feature that starts before the mesh and DNS exist.
 *
 *   rules ─▶ grants hide records, and guard addresses ─▶ names ─▶ tables ─▶ the gate relies on them
 */

import type { DnsEntryFilter } from '../../dns/name-registry.ts';
import { TABLES } from '../../host/firewall/layout.ts';
import type { LinkState } from '../../host/linux/link-state.ts';
import { addFormerPlanner, type FormerPlan } from '../../host/reconciler/former-planner.ts';
import type { KernelPlan, PlanState } from '../../host/reconciler/kernel-plan.ts';
import { ROOT_DOMAIN } from '../../lib/core/domain-name.ts';
import { errorText } from '../../lib/core/errors.ts';
import { noteChange } from '../../lib/core/io/commit-barrier.ts';
import { OPERATION_FAILED } from '../../lib/core/problems.ts';
import { truncateText } from '../../lib/core/untrusted-text.ts';
import type { WorkloadRules } from '../../workloads/names/name-service.ts';
import {
  type AccessContext,
  type EnforcementContext,
  hasDns,
  type RuleNames,
  readPublishedPorts,
} from './context.ts';
import type { AdminGate } from './guards/admin-gate.ts';
import type { GrantService } from './guards/grant-service.ts';
import { DenialCounter } from './metrics.ts';
import { RuleNameTracker } from './names/rule-name-tracker.ts';
import {
  type AllowRule,
  FLAT_RULE,
  formatAllowCommand,
  formatAllowRule,
  isFlatRule,
  listRuleNames,
  parseAndSortRules,
} from './rules/rule.ts';
import { createRuleFault, type RuleFault } from './rules/rule-faults.ts';
import { listSavedRules, type RuleSource } from './rules/rule-source.ts';
import { BlockedFlowHistory } from './tables/blocked-flow-history.ts';
import { recordLostVmNames, updateLostVmNames } from './tables/bridge-port-tracker.ts';
import { DnsAdmissionTracker } from './tables/dns-exception-rules.ts';
import { RuleTables } from './tables/rule-tables.ts';

const MAX_TEXT_CHARS = 300;

interface AccessPlan extends KernelPlan {
  readonly tables: NonNullable<KernelPlan['tables']>;
  /** The addresses and networks for which the tables accept only what a rule allows. */
  readonly protectedTargets: readonly string[];
  /** The guarded addresses that the tables no longer trust. */
  readonly releasable: readonly string[];
}

/** The parts of the feature that exist once the mesh does, in a network with a password. */
interface MemberParts {
  readonly source: Pick<RuleSource, 'check'>;
  readonly grants: GrantService | null;
  readonly gate: AdminGate;
}

export class Enforcement implements WorkloadRules {
  readonly names: RuleNameTracker;
  readonly denials = new DenialCounter();
  readonly blockedFlows = new BlockedFlowHistory(this.denials);
  readonly dnsAdmission = new DnsAdmissionTracker();
  /** Whether `FLAT_RULE` is saved. It has no part in the tables. */
  isFlat = false;
  /** The saved rules that restrict a target, sorted. */
  rules: readonly AllowRule[] = [];
  /** The DNS names in the rules: those that are sources, and all of them. */
  ruleNames: RuleNames = { sources: [], all: [] };
  /** The ports of the VMs whose names were lost, as of the last `check`. */
  lostVmPorts: readonly LinkState[] = [];
  /** Null if there are no rules, or this host is exempt. */
  tables: RuleTables | null = null;
  readonly #context: EnforcementContext;
  /** Null until `start` is called. */
  #plan: FormerPlan<AccessPlan> | null = null;
  /** Until `connect` is called, no names are known. */
  #network: AccessContext | null = null;
  #parts: MemberParts | null = null;
  /** What the kernel's tables protect now, and will still protect after their next update. */
  #protectedTargets: readonly string[] = [];
  /** Whether the kernel's tables are the previous router's, and no saved rule explains them. */
  #hasOrphanedTables = false;

  constructor(context: EnforcementContext) {
    this.#context = context;
    this.names = new RuleNameTracker(context, (purpose) =>
      readPublishedPorts(this.#network, purpose === 'enforce'),
    );
  }

  /** The reason why this host enforces no allow rules, or null if it enforces them. */
  get exemption(): RuleFault | null {
    const { expectNpc, kubernetes, dns } = this.#context.config;
    if (expectNpc || kubernetes !== null) return createRuleFault('kubernetes');
    return dns === null ? createRuleFault('no-dns') : null;
  }

  /** Why the rules are not fully enforced on this host, or null if they are. */
  get fault(): RuleFault | null {
    const state = this.#plan?.state;
    if (state?.kind !== 'failed') return this.exemption ?? this.tables?.fault ?? null;
    return {
      code: 'nftables',
      text: `the kernel rejected the nftables rules: ${errorText(state.error)}`,
    };
  }

  /** All saved rules, as they are listed and exported. */
  get allRules(): readonly AllowRule[] {
    return this.isFlat ? [FLAT_RULE, ...this.rules] : this.rules;
  }

  /**
   * Starts enforcing the rules that were saved on disk. Call this after the bridge has been created
   * and before any frame is forwarded. If rules exist and the host has rebooted, traffic to all
   * workloads is blocked until `connect` is called.
   */
  async start(): Promise<void> {
    const { store, scope } = this.#context;
    this.#loadRules();
    scope.add('rule tables', () => this.tables?.close());
    this.#plan = addFormerPlanner<AccessPlan>(this.#context, scope, {
      name: 'rules',
      what: 'the access rules',
      tables: TABLES.access,
      follows: 'interfaces',
      // The previous tables stay until the names from other hosts have arrived.
      isReady: (hasTables) =>
        !hasTables || this.tables === null || this.#network?.hasWaitedForPeers() === true,
      watch: () => this.#watch(),
      guard: (state, next) => this.#guard(state, next),
      plan: () => this.#computePlan(),
      onApplied: (plan, previous) => this.#handleApplied(plan, previous),
      adaptToError: (error) => this.tables?.disableLabels(error) ?? false,
    });
    const { state } = this.#plan;
    if (state.kind !== 'inherited' || !state.hasTables) return await this.#settle();
    if (this.rules.length > 0) this.#protectedTargets = store.state.protectedTargets;
    // Tables without saved rules show that `state.json` was lost.
    this.#hasOrphanedTables = this.rules.length === 0;
    if (this.#hasOrphanedTables) recordLostVmNames(this.#context);
  }

  /** Subscribes to the network's rules, grants and names. Call this before the mesh starts. */
  connect(network: AccessContext, parts: MemberParts | null): void {
    const { names, workloads, workloadStore, authority, docker, env } = network;
    this.#network = network;
    this.#parts = parts;
    env.health.watch(() =>
      network.hasWaitedForPeers() && this.#keepsOrphanedTables
        ? OPERATION_FAILED.create(
            'rules',
            "this host has no saved access rules and has not heard from every member, so the previous router's rules still apply and may block new workloads",
            "connect this host to the other members, or replace those rules with 'weave allow'",
          )
        : null,
    );
    if (authority === null || parts === null) return;
    authority.members.subscribe(() => this.#updateAll());
    docker?.directory.subscribe(() => this.#updateGuards());
    names?.table.subscribe((entry) => {
      if (entry === null) return this.#updateAll();
      if (parts.grants?.dependsOn(entry)) this.#updateGuards();
      if (this.tables !== null && this.names.dependsOn(entry)) this.rebuild();
    });
    workloadStore.subscribe(() => {
      if (this.tables !== null) this.rebuild();
    });
    workloads.subscribe({
      handleContainer: ({ kind, id }) => {
        if (kind === 'destroyed') this.names.localNames.forgetContainer(id);
      },
    });
    this.#updateAll();
    if (this.#plan !== null) this.#guard(this.#plan.state, null);
  }

  /** Schedules a new plan, because a port, an address or the meaning of a name has changed. */
  rebuild(): void {
    this.#plan?.update();
    // The plan saves the protected names, but it may run on behalf of another request.
    if (this.tables !== null) noteChange(this.#context.store);
  }

  /** Gives the gate its current openings now, instead of at the plan's next turn. */
  updateGate(): void {
    if (this.#plan !== null) this.#updateGate(this.#plan.state);
  }

  /** Stops updating. The nftables tables stay in the kernel and keep filtering. */
  async stop(): Promise<void> {
    await this.#plan?.stop();
  }

  /** Call this every second. */
  check(): void {
    this.tables?.check();
    this.lostVmPorts = updateLostVmNames(this.#context, this.#network?.vms ?? null);
  }

  /** Opens a new workload's port to what the rules allow, once its DNS names are registered. */
  async admitWorkload(id: string): Promise<void> {
    if (this.tables === null) return;
    this.tables.handleWorkloadNamed(id, this.#network);
    await this.commit();
  }

  /** Resolves once the tables match their current inputs. */
  async commit(): Promise<void> {
    if (this.tables === null) return;
    this.rebuild();
    // While the router starts, the plan may itself be waiting for this call to return.
    if (this.#plan?.state.kind !== 'inherited') await this.#settle();
  }

  releaseNames(filter: DnsEntryFilter): boolean {
    return this.names.handleRemove(filter);
  }

  pinnedVmLabel(id: string): string | null {
    return this.names.localNames.pinnedVmLabel(id);
  }

  handleWorkerRefused(packet: Uint8Array): void {
    const evaluator = this.names.createEvaluator(this.rules, 'enforce');
    const nowMs = this.#context.env.clock.nowMs();
    this.blockedFlows.handleWorkerRefused(packet, evaluator, this.#domain, nowMs);
  }

  /** Applies the rules in `state.json`. Call this whenever they change. */
  applySavedRules(): void {
    const { env } = this.#context;
    const before = new Set(this.allRules.map(formatAllowRule));
    this.#loadRules();
    const domain = this.#domain;
    this.blockedFlows.handleRulesChanged(
      this.isFlat ? 'all' : () => this.rules.map((rule) => formatAllowCommand(rule, domain)),
    );
    const added = this.allRules.map(formatAllowRule).filter((text) => !before.delete(text));
    const [addedText, removedText] = [added, [...before]].map((all) =>
      truncateText(all.join(', '), MAX_TEXT_CHARS),
    );
    if (addedText || removedText)
      env.log.info('allow rules changed', { added: addedText, removed: removedText });
    this.#updateAll();
  }

  get #domain(): string {
    return this.#network?.names?.domain ?? ROOT_DOMAIN;
  }

  #loadRules(): void {
    const all = parseAndSortRules(listSavedRules(this.#context.store.state));
    this.rules = all.filter((rule) => !isFlatRule(rule));
    this.isFlat = all.length > this.rules.length;
    this.ruleNames = {
      sources: listRuleNames(this.rules, ['from']),
      all: listRuleNames(this.rules),
    };
    if (this.rules.length === 0 || this.exemption !== null) return;
    this.tables ??= new RuleTables(this.#context, this.names, this.blockedFlows);
    this.#hasOrphanedTables = false;
  }

  /** A rejection is reported through `fault`, and new ports stay blocked. */
  async #settle(): Promise<void> {
    await this.#plan?.commit().catch(() => {});
  }

  #updateAll(): void {
    this.#parts?.grants?.invalidate();
    this.rebuild();
  }

  #updateGuards(): void {
    this.#parts?.grants?.invalidate();
    this.#plan?.updateGuards();
  }

  /**
   * Whether tables without saved rules must keep filtering, because `state.json` was lost and the
   * rules may still return from the network.
   */
  get #keepsOrphanedTables(): boolean {
    const network = this.#network;
    if (!this.#hasOrphanedTables || this.exemption !== null) return false;
    // A network without a password has no rules that could return.
    return !(network?.authority === null ? network.hasWaitedForPeers() : network?.isSynced());
  }

  #watch(): unknown {
    const network = this.#network;
    const local = [this.#keepsOrphanedTables, this.tables?.watch(network)];
    if (!network?.authority) return local;
    const { authority, lans, names, host, mesh, store } = network;
    const progress = [authority.isSynced(), network.hasWaitedForPeers()];
    if (this.tables === null && authority.members.grants.byWorker.size === 0)
      return [local, progress];
    return [
      local,
      progress,
      [network.listLans(), lans.plan.routedNetworks, lans.directory.listOffers()],
      [host.exposedCidrs(), mesh.topology.self.nickname, store.state.isExitNode],
      [names?.server.listening, network.listPublications(), mesh.admitsLegacyPeers()],
    ];
  }

  #guard(state: PlanState<AccessPlan>, next: AccessPlan | null): void {
    if (state.kind === 'applied') this.#protectedTargets = state.plan.protectedTargets;
    if (next !== null) {
      // The gate must stop relying on a rule before nftables loses it.
      const kept = new Set(next.protectedTargets);
      this.#protectedTargets = this.#protectedTargets.filter((each) => kept.has(each));
    }
    if (this.#parts === null || this.#context.scope.isStopping) return;
    const { source, grants } = this.#parts;
    source.check();
    if (grants?.update()) this.rebuild();
    this.#updateGate(state);
  }

  #updateGate(state: PlanState<AccessPlan>): void {
    const isCurrent = state.kind !== 'inherited' || this.tables === null;
    this.#parts?.gate.update(this.#protectedTargets, isCurrent);
  }

  #computePlan(): AccessPlan | null {
    if (this.#keepsOrphanedTables) return null;
    const network = this.#network;
    const grants = this.#parts?.grants;
    // An address must be guarded before nftables trusts it.
    grants?.update();
    const releasable = grants?.listReleasable() ?? [];
    if (this.tables === null || this.rules.length === 0)
      return { tables: [], protectedTargets: [], releasable };
    const named = network?.authority && hasDns(network) ? network : null;
    return { ...this.tables.plan(this.rules, named), releasable };
  }

  #handleApplied({ tables, releasable }: AccessPlan, previous: AccessPlan | null): void {
    const { config, hostDeps } = this.#context;
    this.#parts?.grants?.release(releasable);
    this.dnsAdmission.handleApplied(tables);
    const hadTables = this.tables !== null || this.#hasOrphanedTables || previous?.tables.length;
    if (tables.length > 0 || this.rules.length > 0 || !hadTables) return;
    this.#hasOrphanedTables = false;
    this.tables?.close();
    this.tables = null;
    this.names.clear();
    const filter = { setBridge: config.bridge, filtersPackets: false };
    if (this.exemption === null) hostDeps.ip.change(hostDeps.netns.host, [filter]);
  }
}
