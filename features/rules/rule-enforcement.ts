/**
 * Runs an enforcer while any access rule is saved, and deletes its nftables tables once none is.
 * This is the only part of `weave allow` that starts before the mesh and DNS exist.
 */

import type { DnsEntryFilter } from '../../dns/name-registry.js';
import { TABLES } from '../../host/firewall/layout.js';
import { renderDeleteTablesScript } from '../../host/firewall/nft-table-spec.js';
import type { LinkState } from '../../host/linux/link-state.js';
import { ROOT_DOMAIN } from '../../lib/core/domain-name.js';
import { type Committable, noteChange } from '../../lib/core/io/commit-barrier.js';
import { OPERATION_FAILED } from '../../lib/core/problems.js';
import { truncateText } from '../../lib/core/untrusted-text.js';
import type { WorkloadRules } from '../../workloads/names/name-service.js';
import { BlockedFlowHistory } from './blocked-flow-history.js';
import { recordLostVmNames, updateLostVmNames } from './bridge-port-tracker.js';
import { type EnforcementContext, hasDns, type RulesContext } from './context.js';
import { DenialCounter } from './metrics.js';
import {
  type AllowRule,
  FLAT_RULE,
  formatAllowCommand,
  formatAllowRule,
  isFlatRule,
  listRuleNames,
  parseAndSortRules,
} from './rule.js';
import { AllowRuleEnforcer } from './rule-enforcer.js';
import { createRuleFault, type RuleFault } from './rule-faults.js';
import { RuleNameTracker } from './rule-name-tracker.js';
import { listSavedRules } from './rule-source.js';

const MAX_TEXT_CHARS = 300;

export class RuleEnforcement implements WorkloadRules, Committable {
  readonly medium = 'firewall';
  readonly names: RuleNameTracker;
  readonly denials = new DenialCounter();
  readonly blockedFlows = new BlockedFlowHistory(this.denials);
  /** Whether `FLAT_RULE` is saved. It has no part in the tables. */
  isFlat = false;
  /** The addresses and networks that the kernel's tables protect now, and after their next update. */
  protectedTargets: readonly string[] = [];
  onProtectedChange = (): void => {};
  /** The ports of the VMs whose names were lost, as of the last `check`. */
  lostVmPorts: readonly LinkState[] = [];
  /** Called before each compilation of the tables. */
  onCompile = (): void => {};
  readonly #context: EnforcementContext;
  #rules: readonly AllowRule[] = [];
  /** Until `connect` is called, no names are known. */
  #network: RulesContext | null = null;
  #enforcer: AllowRuleEnforcer | null = null;
  /** Serialises the starting and stopping of the enforcer. */
  #enforcerSync: Promise<void> = Promise.resolve();
  #hasTables = false;
  /** Whether the kernel's tables are the previous router's, and no saved rule explains them. */
  #hasOrphanedTables = false;
  #isStopped = false;
  #stopWatch: (() => Promise<void>) | null = null;

  constructor(context: EnforcementContext) {
    this.#context = context;
    this.names = new RuleNameTracker(context);
    context.scope.add('rule enforcement', () => this.stop());
  }

  /** The reason why this host enforces no allow rules, or null if it enforces them. */
  get exemption(): RuleFault | null {
    const { expectNpc, kubernetes, dns } = this.#context.config;
    if (expectNpc || kubernetes !== null) return createRuleFault('kubernetes');
    return dns === null ? createRuleFault('no-dns') : null;
  }

  /** The saved rules that restrict a target, sorted. */
  get rules(): readonly AllowRule[] {
    return this.#rules;
  }

  /** All saved rules, as they are listed and exported. */
  get allRules(): readonly AllowRule[] {
    return this.isFlat ? [FLAT_RULE, ...this.#rules] : this.#rules;
  }

  /** Whether `protectedTargets` follows from the current rules, and not from the previous run's. */
  get isCurrent(): boolean {
    return this.#enforcer?.isEnforcing ?? true;
  }

  handleProtected(targets: readonly string[], isApplied: boolean): void {
    const before = this.protectedTargets;
    const kept = new Set(targets);
    this.protectedTargets = isApplied ? targets : before.filter((each) => kept.has(each));
    if (`${before}` !== `${this.protectedTargets}`) this.onProtectedChange();
  }

  handleWorkerRefused(packet: Uint8Array): void {
    const evaluator = this.names.createEvaluator(this.#rules, 'enforce');
    const nowMs = this.#context.env.clock.nowMs();
    this.blockedFlows.handleWorkerRefused(packet, evaluator, this.#domain, nowMs);
  }

  get #domain(): string {
    return this.#network?.names?.domain ?? ROOT_DOMAIN;
  }

  #loadRules(): void {
    const all = parseAndSortRules(listSavedRules(this.#context.store.state));
    this.#rules = all.filter((rule) => !isFlatRule(rule));
    this.isFlat = all.length > this.#rules.length;
  }

  /** The DNS names in the rules: those that are sources, and all of them. */
  get ruleNames(): { sources: string[]; all: string[] } {
    return { sources: listRuleNames(this.#rules, ['from']), all: listRuleNames(this.#rules) };
  }

  /** The running enforcer, or null if there are no rules or this host is exempt. */
  get enforcer(): AllowRuleEnforcer | null {
    return this.#enforcer;
  }

  /**
   * Starts enforcing the allow rules that were saved on disk. Call this after the bridge has been
   * created and before any frame is forwarded. If rules exist and the host has rebooted, traffic to
   * all workloads is blocked until `connect` is called.
   */
  async start(): Promise<void> {
    const { store, hostDeps } = this.#context;
    const { nft, netns } = hostDeps;
    const isRuleTable = ({ table }: { table: string }): boolean => table === TABLES.access[0].name;
    // Without rules there is no enforcer, but `nft -f` can still restore the tables of old rules.
    // The periodic check then deletes them.
    this.#stopWatch = nft.watch(netns.host, TABLES.access, () => {
      if (this.#enforcer === null) this.#hasTables = true;
    });
    this.#hasTables = nft.listChains(netns.host).some(isRuleTable);
    const isFresh = !this.#hasTables;
    this.#loadRules();
    if (!isFresh && this.#rules.length > 0) this.protectedTargets = store.state.protectedTargets;
    // Tables without saved rules show that `state.json` was lost.
    this.#hasOrphanedTables = !isFresh && this.#rules.length === 0;
    if (this.#hasOrphanedTables) recordLostVmNames(this.#context);
    await this.#syncEnforcer();
    if (isFresh) await this.#enforcer?.settle();
  }

  /** Subscribes to changes in the DNS name table. Call this before the mesh starts. */
  connect(network: RulesContext): void {
    this.#network = network;
    const { names, workloads, authority, env } = network;
    env.health.watch(() =>
      network.hasWaitedForPeers() && !this.#mayDeleteTables && this.#enforcer === null
        ? OPERATION_FAILED.create(
            'rules',
            "this host has no saved access rules and has not heard from every member, so the previous router's rules still apply and may block new workloads",
            "connect this host to the other members, or replace those rules with 'weave allow'",
          )
        : null,
    );
    if (names === null || authority === null) return;
    names.table.subscribe((added) => {
      this.#noteChange();
      this.#enforcer?.handleNameChange(added);
    });
    workloads.subscribe({
      handleContainer: ({ kind, id }) => {
        if (kind === 'destroyed') this.names.localNames.forgetContainer(id);
      },
    });
  }

  /** Schedules a rebuild of the tables, because the rules or the meaning of a name changed. */
  rebuild(): void {
    const network = this.#network;
    this.#noteChange();
    this.#enforcer?.update(this.#rules, network?.authority && hasDns(network) ? network : null);
  }

  /** Waits until the kernel has the current rules, or has no tables if there are no rules. */
  async commit(): Promise<void> {
    await this.#syncEnforcer();
    await this.#enforcer?.commit();
  }

  /**
   * Registers a change with the commit barrier. It includes `state.json`, to which each rebuild
   * saves the protected names, because the rebuild may run on behalf of another caller.
   */
  #noteChange(): void {
    if (this.#rules.length === 0 && !this.#hasTables) return;
    noteChange(this);
    noteChange(this.#context.store);
  }

  /** Retries what failed, and polls for changes to the host. Call this twice a second. */
  async check(): Promise<void> {
    const isUsed = this.#rules.length > 0 || this.#hasTables;
    if (isUsed && (this.#enforcer === null || this.#rules.length === 0)) await this.#syncEnforcer();
    if (this.#enforcer !== null && this.#network?.hasWaitedForPeers()) {
      this.#enforcer.enforce();
      this.#hasOrphanedTables = false;
    }
    this.#enforcer?.check();
    this.lostVmPorts = updateLostVmNames(this.#context, this.#network?.vms ?? null);
  }

  /** Stops updating. The nftables tables stay in the kernel and keep filtering. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    await this.#stopWatch?.();
    await this.#enforcerSync.catch(() => {});
    await this.#enforcer?.stop();
    this.#enforcer = null;
  }

  /**
   * Unblocks a new workload's bridge port after the workload's DNS names have been registered. The
   * port then accepts the traffic that the allow rules permit.
   */
  async admitWorkload(id: string): Promise<void> {
    this.#noteChange();
    await this.#enforcer?.admitWorkload(id);
  }

  releaseNames(filter: DnsEntryFilter): boolean {
    return this.names.handleRemove(filter);
  }

  pinnedVmLabel(id: string): string | null {
    return this.names.localNames.pinnedVmLabel(id);
  }

  /** Applies the rules in `state.json`. Call this whenever they change. */
  applySavedRules(): void {
    const { env } = this.#context;
    const before = new Set(this.allRules.map(formatAllowRule));
    this.#loadRules();
    const commands = new Set(this.#rules.map((rule) => formatAllowCommand(rule, this.#domain)));
    this.blockedFlows.handleRulesChanged(this.isFlat ? 'all' : commands);
    const added = this.allRules.map(formatAllowRule).filter((text) => !before.delete(text));
    const [addedText, removedText] = [added, [...before]].map((all) =>
      truncateText(all.join(', '), MAX_TEXT_CHARS),
    );
    if (addedText || removedText)
      env.log.info('allow rules changed', { added: addedText, removed: removedText });
    this.#noteChange();
    // The periodic `check` retries after an error, and `commit` reports it.
    this.#syncEnforcer().catch(() => {});
  }

  /**
   * Whether tables without saved rules are known to be obsolete. If `state.json` was lost, the
   * previous router's tables must keep filtering until the rules have returned from the network.
   */
  get #mayDeleteTables(): boolean {
    if (!this.#hasOrphanedTables || this.exemption !== null) return true;
    const network = this.#network;
    if (network === null) return false;
    // A network without a password has no rules that could return.
    return network.authority === null ? network.hasWaitedForPeers() : network.isSynced();
  }

  #syncEnforcer(): Promise<void> {
    const { config, host, hostDeps } = this.#context;
    const { exemption } = this;
    const work = async (): Promise<void> => {
      if (this.#isStopped) return;
      if (this.#rules.length > 0 && exemption === null) {
        this.#enforcer ??= new AllowRuleEnforcer(this.#context, this.#rules, this);
        this.rebuild();
        if (!this.#hasTables) this.#enforcer.enforce();
        this.#hasTables = true;
      } else if (this.#hasTables && this.#mayDeleteTables) {
        const last = this.#enforcer;
        this.#enforcer = null;
        await last?.stop();
        this.handleProtected([], true);
        this.names.clear();
        await host.nftTables.apply(renderDeleteTablesScript(TABLES.access));
        const filter = { setBridge: config.bridge, filtersPackets: false };
        if (exemption === null) hostDeps.ip.change(hostDeps.netns.host, [filter]);
        this.#hasTables = false;
        this.#hasOrphanedTables = false;
      }
    };
    this.#enforcerSync = this.#enforcerSync.then(work, work);
    return this.#enforcerSync;
  }
}
