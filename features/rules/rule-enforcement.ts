/**
 * Runs an enforcer while any access rule is saved, and deletes its nftables tables once none is.
 * This is the only part of `weave allow` that starts before the mesh and DNS exist.
 */

import { renderDeleteTablesScript } from '../../host/firewall/nft-table-spec.js';
import type { LinkState } from '../../host/linux/link-state.js';
import type { RoutedNetwork } from '../../host/routes/routed-network.js';
import type { StoredState } from '../../lib/core/stored-state.js';
import { truncateText } from '../../lib/core/truncate-and-escape.js';
import type { Mesh } from '../../mesh/mesh.js';
import { ALLOW_RULE_NFT_TABLE_REFS } from './compile-nft-tables.js';
import { recordLostVmNames, updateLostVmNames } from './lost-vm-names.js';
import { DenialCounter } from './metrics.js';
import { type AllowRule, formatAllowRule, parseAndSortRules } from './rule.js';
import {
  AllowRuleEnforcer,
  type EnforcerDeps,
  type EnforcerOptions,
  type LocalIdentitySources,
} from './rule-enforcer.js';
import type { RuleFault } from './rule-faults.js';
import { RuleNameTracker } from './rule-name-tracker.js';
import { listSavedRules } from './rule-source.js';
import type { AllowRulesState } from './state.js';

const MAX_TEXT_CHARS = 300;

export interface RuleEnforcementOptions extends EnforcerOptions {
  /**
   * The reason why this host is exempt from enforcing allow rules, such as `Kubernetes node`. Null
   * if the host is not exempt.
   */
  readonly exemption: RuleFault | null;
}

export interface RuleEnforcementDeps extends EnforcerDeps {
  readonly store: StoredState<AllowRulesState>;
}

/** The services that become available after enforcement has started. */
export interface EnforcementNetwork {
  /** Null if DNS is disabled, or if the network has no password and therefore no rules. */
  readonly identities: LocalIdentitySources | null;
  /** Returns the routed networks and their gateways. */
  readonly listRoutedNetworks: () => readonly RoutedNetwork[];
  /**
   * Reports whether the DNS name table is complete enough to evaluate rules. That is the case once
   * the DNS records of other hosts have arrived, or if there are no such records to wait for.
   */
  readonly hasRemoteNames: () => boolean;
  readonly mesh: Pick<Mesh, 'hasPeerWithoutGossip'>;
}

export class RuleEnforcement {
  readonly options: RuleEnforcementOptions;
  readonly names: RuleNameTracker;
  readonly denials = new DenialCounter();
  /** The ports of the VMs whose names were lost, as of the last `check`. */
  lostVmPorts: readonly LinkState[] = [];
  readonly #deps: RuleEnforcementDeps;
  #rules: readonly AllowRule[] = [];
  /** Until `connect` is called, no names are known. */
  #network: EnforcementNetwork = {
    identities: null,
    listRoutedNetworks: () => [],
    hasRemoteNames: () => false,
    mesh: { hasPeerWithoutGossip: () => false },
  };
  #enforcer: AllowRuleEnforcer | null = null;
  /** Serialises the starting and stopping of the enforcer. */
  #enforcerSync: Promise<void> = Promise.resolve();
  #hasTables = false;
  #isStopped = false;
  #stopWatch: (() => Promise<void>) | null = null;

  constructor(options: RuleEnforcementOptions, deps: RuleEnforcementDeps) {
    this.options = options;
    this.#deps = deps;
    this.names = new RuleNameTracker({
      store: deps.store,
      ipv6Mapping: () => deps.hostDeps.ipv6Mapping,
    });
  }

  /** The saved rules that this version can parse, sorted. */
  get rules(): readonly AllowRule[] {
    return this.#rules;
  }

  /** The state of the running enforcer, or null if there are no rules or this host is exempt. */
  get enforcer(): Pick<AllowRuleEnforcer, 'fault' | 'blockedFlows' | 'describePorts'> | null {
    return this.#enforcer;
  }

  /**
   * Starts enforcing the allow rules that were saved on disk. Call this after the bridge has been
   * created and before any frame is forwarded. If rules exist and the host has rebooted, traffic to
   * all workloads is blocked until `connect` is called.
   */
  async start(): Promise<void> {
    const { store, hostDeps } = this.#deps;
    const { nft, netns } = hostDeps;
    const isRuleTable = ({ table }: { table: string }): boolean =>
      table === ALLOW_RULE_NFT_TABLE_REFS[0].name;
    // Without rules there is no enforcer, but `nft -f` can still restore the tables of old rules.
    // The periodic check then deletes them.
    this.#stopWatch = nft.watch(netns.host, ALLOW_RULE_NFT_TABLE_REFS, () => {
      if (this.#enforcer === null) this.#hasTables = true;
    });
    this.#hasTables = nft.listChains(netns.host).some(isRuleTable);
    const isFresh = !this.#hasTables;
    this.#rules = parseAndSortRules(listSavedRules(store.state));
    // Tables without saved rules show that `state.json` was lost.
    if (!isFresh && this.#rules.length === 0) recordLostVmNames(this.options.bridge, this.#deps);
    await this.#syncEnforcer();
    if (isFresh) await this.#enforcer?.settle();
  }

  /** Subscribes to changes in the DNS name table. Call this before the mesh starts. */
  connect(network: EnforcementNetwork): void {
    this.#network = network;
    if (network.identities === null) return;
    const { names, containerEvents } = network.identities;
    names.table.onChange = (added) => this.#enforcer?.handleNameChange(added);
    names.onNamed = (id) => this.admitWorkload(id);
    names.onRemove = (filter) => this.names.handleRemove(filter);
    names.pinnedVmLabel = (id) => this.names.localNames.pinnedVmLabel(id);
    containerEvents.subscribe({
      handleContainer: ({ kind, id }) => {
        if (kind === 'destroyed') this.names.localNames.forgetContainer(id);
      },
    });
  }

  /** Schedules a rebuild of the tables, because the rules or the meaning of a name changed. */
  rebuild(): void {
    this.#enforcer?.update(this.#rules, this.#network.identities);
  }

  /** Waits until the kernel has accepted or rejected the current rules. */
  async settle(): Promise<void> {
    await this.#enforcerSync;
    await this.#enforcer?.settle();
  }

  /** Retries what failed, and polls for changes to the host. Call this twice a second. */
  async check(): Promise<void> {
    if (this.#enforcer === null) await this.#syncEnforcer();
    if (this.#network.hasRemoteNames()) this.#enforcer?.enforce();
    this.#enforcer?.check();
    const vms = this.#network.identities?.vms ?? null;
    this.lostVmPorts = updateLostVmNames(this.options.bridge, vms, this.#deps);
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
    await this.#enforcer?.admitWorkload(id);
  }

  /** Applies the rules in `state.json`. Call this whenever they change. */
  applySavedRules(): void {
    const { store } = this.#deps;
    const { log } = this.#deps.env;
    const before = new Set(this.#rules.map(formatAllowRule));
    this.#rules = parseAndSortRules(listSavedRules(store.state));
    const added = this.#rules.map(formatAllowRule).filter((text) => !before.delete(text));
    const [addedText, removedText] = [added, [...before]].map((all) =>
      truncateText(all.join(', '), MAX_TEXT_CHARS),
    );
    if (addedText || removedText)
      log.info('allow rules changed', { added: addedText, removed: removedText });
    // An error can be ignored here, because the periodic `check` tries again.
    this.#syncEnforcer().catch(() => {});
  }

  /**
   * Whether tables without saved rules are known to be obsolete. If `state.json` was lost, the
   * previous router's tables must keep filtering until the rules have returned from the network.
   */
  get #mayDeleteTables(): boolean {
    if (this.#enforcer !== null || this.options.exemption !== null) return true;
    return this.#network.hasRemoteNames();
  }

  #syncEnforcer(): Promise<void> {
    const { host, hostDeps } = this.#deps;
    const { exemption, bridge } = this.options;
    const work = async (): Promise<void> => {
      if (this.#isStopped) return;
      if (this.#rules.length > 0 && exemption === null) {
        this.#enforcer ??= new AllowRuleEnforcer(
          this.options,
          {
            ...this.#deps,
            listRoutedNetworks: () => this.#network.listRoutedNetworks(),
            hasPeerWithoutGossip: () => this.#network.mesh.hasPeerWithoutGossip(),
          },
          this.#rules,
          this.names,
          this.denials,
        );
        this.rebuild();
        if (!this.#hasTables) this.#enforcer.enforce();
        this.#hasTables = true;
      } else if (this.#hasTables && this.#mayDeleteTables) {
        const last = this.#enforcer;
        this.#enforcer = null;
        await last?.stop();
        this.names.clear();
        await host.nftTables.apply(renderDeleteTablesScript(ALLOW_RULE_NFT_TABLE_REFS));
        const filter = { setBridge: bridge, filtersPackets: false };
        if (exemption === null) hostDeps.ip.change(hostDeps.netns.host, [filter]);
        this.#hasTables = false;
      }
    };
    this.#enforcerSync = this.#enforcerSync.then(work, work);
    return this.#enforcerSync;
  }
}
