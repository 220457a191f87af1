/**
 * Joins the steps of a rule's way into one plan for the reconciler. Each step is a fact that reads
 * only earlier ones. This is the only part of the feature that starts before the mesh and DNS
 * exist.
 *
 *   signed rules ─▶ saved rules ─▶ grants ─▶ names ─▶ tables ─▶ the gate
 */

import type { DnsEntryFilter } from '../../dns/name-registry.ts';
import { TABLES } from '../../host/firewall/layout.ts';
import { type KernelPlan, lastAppliedPlan } from '../../host/reconciler/kernel-plan.ts';
import type { ReconciledPlan } from '../../host/reconciler/reconciled-plan.ts';
import { errorText } from '../../lib/core/errors.ts';
import { dependOn, derive, type Fact, Memory, OwnedFact, untracked } from '../../lib/core/facts.ts';
import type { WorkloadRules } from '../../workloads/names/name-service.ts';
import {
  type AccessContext,
  type EnforcementContext,
  getHostIdentity,
  readPublishedPorts,
  type WithDns,
} from './context.ts';
import { type GuardedAddresses, indexAddresses } from './guards/guarded-names.ts';
import { DenialCounter } from './metrics.ts';
import { type BridgePorts, nextBridgePorts, recordLostVmNames } from './names/bridge-ports.ts';
import type { LocalNameHolders } from './names/local-names.ts';
import { createOfflineFacts, type NameFacts } from './names/name-facts.ts';
import type { NoticesByHost } from './names/rule-name-notices.ts';
import { RuleNames } from './names/rule-names.ts';
import { createRuleFault, type RuleFault } from './rules/rule-faults.ts';
import type { RuleArrival } from './rules/rule-source.ts';
import { parseSavedRules, type SavedRules } from './rules/saved-rules.ts';
import { BlockedFlowHistory } from './tables/blocked-flow-history.ts';
import {
  type BridgePort,
  compileAllowTables,
  listProtectedTargets,
} from './tables/compile-nft-tables.ts';
import { DnsAdmissionTracker } from './tables/dns-exception-rules.ts';
import { describeHost } from './tables/table-input.ts';
import { TableSupport } from './tables/table-support.ts';

/** What the data plane must know about a version of the tables. */
interface Reliance {
  /** The addresses that the tables may trust, because only their owners can use them. */
  readonly guardedAddresses: GuardedAddresses;
  /** The addresses and networks for which the tables accept only what a rule allows. */
  readonly protectedTargets: readonly string[];
}

interface AccessPlan extends KernelPlan, Reliance {
  readonly tables: NonNullable<KernelPlan['tables']>;
}

/** What the tables get from the mesh. Each function reads facts. */
export interface NetworkInput {
  readonly arrival: () => RuleArrival;
  readonly guardedAddresses?: (() => GuardedAddresses) | undefined;
  /** Omitted if there is no password or no DNS. */
  readonly named?: {
    readonly context: WithDns<AccessContext>;
    readonly facts: NameFacts;
    readonly notices: Fact<NoticesByHost>;
  };
}

export class Enforcement implements WorkloadRules {
  readonly names: RuleNames;
  readonly plan: ReconciledPlan<AccessPlan>;
  readonly denials = new DenialCounter();
  readonly blockedFlows = new BlockedFlowHistory(this.denials);
  readonly dnsAdmission = new DnsAdmissionTracker();
  readonly #context: EnforcementContext;
  /** What the previous router has saved about its tables. */
  readonly #inherited: Reliance;
  /** Whether there were tables but no saved rules at the start, so that `state.json` was lost. */
  readonly #hadOrphanedTables: boolean;
  readonly #network = new OwnedFact<NetworkInput>({ arrival: () => 'pending' }, Object.is);
  /** Null while there are neither rules nor tables. */
  readonly #support = new OwnedFact<TableSupport | null>(null, Object.is);
  readonly #hasConntrackLabels = new OwnedFact(true);

  readonly #rules = derive(() => parseSavedRules(this.#context.store.state.signedRules), Object.is);
  readonly #isEnforcing = derive(() => this.rules.restricting.length > 0 && !this.exemption);
  readonly #inheritsTables = derive((): boolean => {
    const { state } = this.plan;
    return state.kind === 'inherited' && state.hasTables;
  });
  /** The previous tables stay until the rules and names from other hosts have arrived. */
  readonly #isProvisional = derive(() => !this.exemption && this.#arrival === 'pending');
  readonly #ports = new Memory<BridgePorts | null>(null, (previous) =>
    this.isEnforcing ? nextBridgePorts(previous, this.#context, this.#named) : null,
  );
  readonly #holders = derive(() => this.#listHolders(), Object.is);
  readonly #host = derive(() => {
    const ports = this.#ports.value;
    return ports && describeHost(this.#context, this.#named, ports, this.names);
  });
  readonly #tables = derive(() => this.#compile(), Object.is);

  /**
   * Starts enforcing the saved rules. Call this after the bridge has been created and before any
   * frame is forwarded. If rules exist and the host has rebooted, traffic to all workloads is
   * blocked until `connect` is called.
   */
  static async start(context: EnforcementContext): Promise<Enforcement> {
    const enforcement = new Enforcement(context);
    // A rejection is reported through `fault`.
    if (!enforcement.#inheritsTables.value) await enforcement.plan.commit().catch(() => {});
    return enforcement;
  }

  constructor(context: EnforcementContext) {
    const { store, scope, host } = context;
    this.#context = context;
    const hasRules = this.rules.restricting.length > 0;
    const offline = createOfflineFacts(context);
    this.names = new RuleNames({
      store,
      rules: () => this.rules.restricting,
      facts: () => this.#network.value.named?.facts ?? offline,
      holders: () => this.#holders.value,
      notices: () => this.#network.value.named?.notices.value ?? [],
      published: (isLocalOnly) => readPublishedPorts(this.#named, isLocalOnly),
    });
    scope.add('rule tables', () => this.#support.value?.close());
    this.plan = host.reconciler.add<AccessPlan>(scope, {
      name: 'rules',
      what: 'the access rules',
      tables: TABLES.access,
      plan: () => this.#computePlan(),
      onApplied: ({ tables }) => this.dnsAdmission.handleApplied(tables),
      adaptToError: (error) => this.#disableLabels(error),
    });
    const hasTables = this.#inheritsTables.value;
    this.#inherited = {
      guardedAddresses: indexAddresses(store.state.guardedAddresses),
      protectedTargets: hasTables && hasRules ? store.state.protectedTargets : [],
    };
    this.#hadOrphanedTables = hasTables && !hasRules;
    if (this.#hadOrphanedTables) recordLostVmNames(context);
    // These are guards, so that no plan is written before what it has learnt is remembered.
    this.plan.guard(() => {
      this.#ports.keep();
      this.names.save();
    });
    this.#followSupport(hasTables);
  }

  /** Call this before the mesh starts. */
  connect(network: NetworkInput): void {
    this.#network.value = network;
  }

  get rules(): SavedRules {
    return this.#rules.value;
  }

  /** Whether this host should have tables. */
  get isEnforcing(): boolean {
    return this.#isEnforcing.value;
  }

  /** The bridge ports of local workloads and VMs, while there should be tables. */
  get ports(): readonly BridgePort[] {
    return this.#host.value?.ports ?? [];
  }

  /** The versions of the tables that the kernel may have now or after the current write. */
  get versionsInKernel(): Reliance[] {
    const { state, pending } = this.plan;
    return [lastAppliedPlan(state) ?? this.#inherited, ...(pending === null ? [] : [pending])];
  }

  /** Whether the kernel's tables follow from the network's rules, and not from an earlier run's. */
  get isUpToDate(): boolean {
    const isInherited = this.isEnforcing && this.plan.state.kind === 'inherited';
    return this.#arrival !== 'pending' && !isInherited;
  }

  /** Whether tables without saved rules keep filtering, because the rules may still return. */
  get keepsOrphanedTables(): boolean {
    if (!this.#hadOrphanedTables || this.exemption !== null || this.isEnforcing) return false;
    return this.#inheritsTables.value && this.#arrival !== 'complete';
  }

  /** The reason why this host enforces no allow rules, or null if it enforces them. */
  get exemption(): RuleFault | null {
    const { expectNpc, kubernetes, dns } = this.#context.config;
    if (expectNpc || kubernetes !== null) return createRuleFault('kubernetes');
    return dns === null ? createRuleFault('no-dns') : null;
  }

  /** Why the rules are not fully enforced on this host, or null if they are. */
  get fault(): RuleFault | null {
    const { state } = this.plan;
    if (state.kind === 'failed') {
      const text = `the kernel rejected the nftables rules: ${errorText(state.error)}`;
      return { code: 'nftables', text };
    }
    const cause = this.isEnforcing ? this.#bypassCause : null;
    if (cause === null) return this.exemption;
    return {
      code: 'bridge-netfilter',
      text: `${cause}; as a result, existing connections are not closed, and protected workloads cannot receive UDP replies from other workloads`,
    };
  }

  /** Stops updating. The nftables tables stay in the kernel and keep filtering. */
  async stop(): Promise<void> {
    await this.plan.stop();
    this.#support.value?.close();
  }

  /** Opens a new workload's port to what the rules allow, once its DNS names are registered. */
  async admitWorkload(id: string): Promise<void> {
    if (!this.isEnforcing) return;
    const ports = this.#ports.kept;
    if (ports !== null) this.#ports.kept = { ...ports, namedIds: [...ports.namedIds, id] };
    // A rejection is reported through `fault`, and the port stays blocked.
    await this.plan.settle().catch(() => {});
  }

  releaseNames(filter: DnsEntryFilter): boolean {
    return this.names.release(filter);
  }

  pinnedVmLabel(id: string): string | null {
    return this.#context.store.state.ruleNames.vms.find(([vm]) => vm === id)?.[1] ?? null;
  }

  get #arrival(): RuleArrival {
    return this.#network.value.arrival();
  }

  get #named(): WithDns<AccessContext> | null {
    return this.#network.value.named?.context ?? null;
  }

  /** Why bridged packets bypass netfilter, or null if they do not. */
  get #bypassCause(): string | null {
    return this.#support.value?.netfilter.problem.value ?? null;
  }

  /** Whether the previous router's tables are in force, and nothing needs computing yet. */
  get #isWaiting(): boolean {
    return this.#isProvisional.value && this.#inheritsTables.value;
  }

  #listHolders(): LocalNameHolders | null {
    const [network, ports] = [this.#named, this.#ports.value];
    if (network === null || ports === null || this.#isWaiting) return null;
    const { addresses, labels } = getHostIdentity(network);
    const isDetached = (id: string): boolean => {
      dependOn(network.workloadStore);
      return network.workloads.registry.isDetached(id);
    };
    return { ...ports, host: { label: labels[0] ?? '', addresses }, isDetached };
  }

  #compile(): Pick<AccessPlan, 'tables' | 'protectedTargets'> {
    const host = this.#isWaiting ? null : this.#host.value;
    if (host === null) return { tables: [], protectedTargets: [] };
    const kernel = {
      hasBridgeConntrack: this.#bypassCause === null,
      hasConntrackLabels: this.#hasConntrackLabels.value,
    };
    return {
      tables: compileAllowTables(this.names.enforced, { ...host, ...kernel }),
      protectedTargets: listProtectedTargets(this.names.enforced, host),
    };
  }

  #computePlan(): AccessPlan | null {
    if (this.keepsOrphanedTables) return null;
    const guardedAddresses =
      this.#network.value.guardedAddresses?.() ?? this.#inherited.guardedAddresses;
    return { ...this.#tables.value, guardedAddresses, isProvisional: this.#isProvisional.value };
  }

  /** Keeps the kernel ready for tables from before the first one until after the last one. */
  #followSupport(isInUse: boolean): void {
    const { config, hostDeps, env } = this.#context;
    const create = () =>
      new TableSupport(this.#context, ({ payload, prefix }) =>
        this.blockedFlows.handlePacket(payload, prefix, this.names.enforced, env.clock.nowMs()),
      );
    this.plan.guard(() => {
      if (this.isEnforcing) {
        isInUse = true;
        this.#support.value ??= untracked(create);
        return this.#support.value.prepare(this.ports);
      }
      if (!isInUse || lastAppliedPlan(this.plan.state)?.tables.length !== 0) return;
      isInUse = false;
      this.#support.value?.close();
      this.#support.value = null;
      const filter = { setBridge: config.bridge, filtersPackets: false };
      if (this.exemption === null) hostDeps.ip.change(hostDeps.netns.host, [filter]);
    });
  }

  /** Falls back to the conntrack mark if the kernel lacks CONFIG_NF_CONNTRACK_LABELS. */
  #disableLabels(error: unknown): boolean {
    if (!this.#hasConntrackLabels.value || !/not supported/i.test(errorText(error))) return false;
    this.#hasConntrackLabels.value = false;
    this.#context.env.log.warn(
      'conntrack labels are unavailable; using the conntrack mark instead',
    );
    return true;
  }
}
