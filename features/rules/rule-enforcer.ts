/**
 * Keeps the nftables tables in sync with the `weave allow` rules. An enforcer exists only while
 * there is at least one rule.
 *
 *   rules, names, ports ──> compile-nft-tables.ts ──> kernel ──> log of dropped packets
 */

import { LRUCache } from 'lru-cache';
import type { DnsNameEntry } from '../../dns/name-entry.js';
import { BridgeNetfilter } from '../../host/bridge/bridge-netfilter.js';
import { isDetachedWorkloadPort } from '../../host/bridge/bridge-plan.js';
import { ConntrackFlusher } from '../../host/filter/conntrack-flusher.js';
import { DroppedPacketReader } from '../../host/filter/dropped-packet-reader.js';
import { DROP_NFLOG_GROUP } from '../../host/filter/filter-rule.js';
import { NFLOG_CAPTURE_BYTES } from '../../host/filter/parse-flow.js';
import { listLanBridges } from '../../host/firewall/isolation-rules.js';
import type { ManagedNftTables } from '../../host/firewall/nft-table-manager.js';
import { NFT_TABLE_RENDERER, type NftTableSpec } from '../../host/firewall/nft-table-spec.js';
import type { HostNetwork } from '../../host/host-network.js';
import type { HostDeps } from '../../host/linux/host-deps.js';
import { isWorkloadBridgePort } from '../../host/linux/interface-names.js';
import type { LinkState } from '../../host/linux/link-state.js';
import type { RoutedNetwork } from '../../host/routes/routed-network.js';
import { toDnsLabel } from '../../lib/core/domain-name.js';
import type { Env } from '../../lib/core/env.js';
import { errorText } from '../../lib/core/errors.js';
import { cidrContains, type Ip, networkOf, parseCidr } from '../../lib/core/ip.js';
import { parseMac } from '../../lib/core/mac.js';
import type { StoredState } from '../../lib/core/stored-state.js';
import type { ContainerDirectory } from '../../workloads/containers/container-directory.js';
import type { NameService } from '../../workloads/names/name-service.js';
import { listBridgePortNames } from '../../workloads/registry/bridge-port-names.js';
import type { WorkloadRegistryRunner } from '../../workloads/registry/registry-runner.js';
import { vmIdForMac } from '../../workloads/vms/vm-registry.js';
import type { VmService } from '../../workloads/vms/vm-service.js';
import { BlockedFlowHistory } from './blocked-flow-history.js';
import { BridgePortTracker, workloadId } from './bridge-port-tracker.js';
import {
  ALLOW_RULE_NFT_TABLE_REFS,
  type BridgePort,
  compileAllowTables,
} from './compile-nft-tables.js';
import type { DenialCounter } from './metrics.js';
import { NameChangeBatcher } from './name-change-batcher.js';
import { type AllowRule, isNamedEndpoint } from './rule.js';
import type { AllowRuleIdentity, DnsNameLookup, RuleEvaluator } from './rule-evaluator.js';
import type { RuleFault } from './rule-faults.js';
import type { RuleNameTracker } from './rule-name-tracker.js';
import type { AllowRulesState } from './state.js';

/**
 * How long to wait after a change before rebuilding the nftables rules. The delay batches changes,
 * because the DNS names of many workloads often change together.
 */
const DEBOUNCE_MS = 10;
/**
 * The nftables rules are rebuilt at least once in this many calls to `check`, even if nothing
 * appears to have changed.
 */
const MAX_IDLE_CHECKS = 10;
const MAX_SEEN_SOURCES = 8192;

export interface EnforcerOptions {
  readonly bridge: string;
  /** The port to which workloads send DNS queries, or null if DNS is disabled. */
  readonly dnsPort: number | null;
}

export interface EnforcerDeps {
  readonly host: HostNetwork;
  readonly hostDeps: HostDeps;
  readonly env: Env;
}

interface EnforcerSources {
  readonly store: StoredState<AllowRulesState>;
  readonly listRoutedNetworks: () => readonly RoutedNetwork[];
  /** Returns whether a peer receives frames from this host, but no changes to names. */
  readonly hasPeerWithoutGossip: () => boolean;
}

/** The services that provide the names and addresses of this host and of its workloads and VMs. */
export interface LocalIdentitySources {
  readonly names: DnsNameLookup &
    Pick<NameService, 'table' | 'onNamed' | 'onRemove' | 'pinnedVmLabel'>;
  readonly workloads: WorkloadRegistryRunner['registry'];
  readonly containers: Pick<ContainerDirectory, 'list'>;
  readonly containerEvents: Pick<WorkloadRegistryRunner, 'subscribe'>;
  readonly vms: Pick<VmService, 'list' | 'portOf' | 'hasLeasesOn'> | null;
  readonly nickname: () => string;
  /** Returns whether the names of the workload on a bridge port were lost or refused. */
  readonly hasLostNames: (id: string, port: string) => boolean;
}

export class AllowRuleEnforcer {
  readonly blockedFlows: BlockedFlowHistory;
  readonly #options: EnforcerOptions;
  readonly #deps: EnforcerDeps & EnforcerSources;
  readonly #managedTables: ManagedNftTables<readonly NftTableSpec[]>;
  readonly #netfilter: BridgeNetfilter;
  readonly #portTracker: BridgePortTracker;
  readonly #dropReader: DroppedPacketReader;
  readonly #conntrackFlusher: ConntrackFlusher;
  readonly #ruleNames: RuleNameTracker;
  #rules: readonly AllowRule[];
  /**
   * The services that provide the names and addresses of this host and its workloads. Null while
   * the router is starting. During that time, the nftables rules block new connections to all local
   * workloads and VMs.
   */
  #identities: LocalIdentitySources | null = null;
  #lastPorts: readonly BridgePort[] = [];
  #lastSnapshot = '';
  #idleChecks = 0;
  readonly #nameChanges = new NameChangeBatcher();
  /** The addresses that the rules' source names have had, including the current ones. */
  readonly #seenSources = new LRUCache<string, { name: string; address: Ip }>({
    max: MAX_SEEN_SOURCES,
  });
  #hasLabels = true;

  constructor(
    options: EnforcerOptions,
    deps: EnforcerDeps & EnforcerSources,
    rules: readonly AllowRule[],
    ruleNames: RuleNameTracker,
    denials: DenialCounter,
  ) {
    const { host, hostDeps, env } = deps;
    const { clock, log } = env;
    this.blockedFlows = new BlockedFlowHistory(denials);
    this.#options = options;
    this.#deps = deps;
    this.#rules = rules;
    this.#ruleNames = ruleNames;
    this.#portTracker = new BridgePortTracker(this.#links());
    this.#conntrackFlusher = new ConntrackFlusher(env);
    this.#netfilter = new BridgeNetfilter(options.bridge, hostDeps);
    this.#netfilter.check();
    this.#dropReader = new DroppedPacketReader(DROP_NFLOG_GROUP, NFLOG_CAPTURE_BYTES, {
      env,
      onPacket: ({ payload, prefix }) =>
        this.blockedFlows.handlePacket(payload, prefix, this.#createEvaluator(), clock.nowMs()),
      onLost: () => {},
    });
    this.#dropReader.poll();
    const compile = (): readonly NftTableSpec[] => this.#compile();
    this.#managedTables = host.nftTables.manage({
      tables: ALLOW_RULE_NFT_TABLE_REFS,
      debounceMs: DEBOUNCE_MS,
      rules: {
        compile,
        ...NFT_TABLE_RENDERER,
        adaptToError: (error) => this.#disableLabels(error),
      },
      observer: {
        onFailed: ({ error }) => log.warn('failed to apply nftables rules; retrying', { error }),
        onRepaired: ({ sinceMs }) =>
          log.warn('reapplied nftables rules that other software had changed', { sinceMs }),
      },
    });
    this.#managedTables.start();
  }

  /**
   * A message that explains why the allow rules are not fully enforced on this host. Null if there
   * is no problem.
   */
  get fault(): RuleFault | null {
    const { lastError: fault } = this.#managedTables;
    if (fault !== null) {
      return {
        code: 'nftables',
        text: `the kernel rejected the nftables rules: ${errorText(fault)}`,
      };
    }
    const cause = this.#netfilter.problem;
    if (cause === null) return null;
    return {
      code: 'bridge-netfilter',
      text: `${cause}; as a result, existing connections are not closed, and protected workloads cannot receive UDP replies from other workloads`,
    };
  }

  /**
   * Starts applying the current allow rules to the kernel. Until this is called, the nftables
   * tables that were installed before the router restarted stay in effect.
   */
  enforce(): void {
    this.#managedTables.handleSynced();
  }

  update(rules: readonly AllowRule[], identities: LocalIdentitySources | null): void {
    this.#rules = rules;
    this.#identities = identities;
    this.#managedTables.handleChange();
  }

  /**
   * Schedules a rebuild after a change to the name table.
   * @param added The new entry, or null if an entry was deleted.
   */
  handleNameChange(added: DnsNameEntry | null): void {
    const localPeer = this.#identities?.names.table.localPeer ?? null;
    if (!this.#nameChanges.shouldPostpone(added, localPeer)) this.#managedTables.handleChange();
  }

  /**
   * Resolves when the kernel has accepted or rejected the current rules. A rejection is reported
   * through `fault`.
   */
  async settle(): Promise<void> {
    await this.#managedTables.settle().catch(() => {});
  }

  /** Unblocks a workload's bridge port after its DNS names have been registered. */
  async admitWorkload(id: string): Promise<void> {
    const idsByPort = this.#identities?.workloads.ports() ?? new Map();
    this.#portTracker.handleWorkloadNamed(id, { links: this.#links(), workloadIds: idsByPort });
    // Wait for the updated rules to reach the kernel, unless the router is still starting. At
    // startup, applying the rules may itself depend on this call returning, so waiting could
    // deadlock.
    if (this.#managedTables.phase === 'enforcing') await this.settle();
  }

  /** Polls for changes to the ports, routes and the host's identity. Call this twice a second. */
  check(): void {
    if (this.#nameChanges.endInterval()) this.#managedTables.handleChange();
    this.#dropReader.poll();
    this.#netfilter.check();
    const snapshot = JSON.stringify([
      listBridgePortNames(this.#options.bridge),
      this.hostIdentity(),
      this.fault?.text,
      this.#deps.listRoutedNetworks(),
      this.#deps.hasPeerWithoutGossip(),
    ]);
    const isQuiet = this.#lastPorts.every(({ kind }) => kind === 'workload');
    if (isQuiet && snapshot === this.#lastSnapshot && ++this.#idleChecks < MAX_IDLE_CHECKS) return;
    this.#lastSnapshot = snapshot;
    this.#idleChecks = 0;
    this.#managedTables.handleChange();
  }

  /** Stops updating the tables, but leaves them in the kernel. */
  async stop(): Promise<void> {
    await this.#managedTables.stop();
    this.#dropReader.close();
    this.#conntrackFlusher.close();
  }

  hostIdentity(): AllowRuleIdentity | null {
    return this.#identities && getLocalHostIdentityForRules(this.#deps, this.#identities);
  }

  /** Returns the bridge ports of local workloads and VMs, and the evaluator for their rules. */
  describePorts(): { ports: readonly BridgePort[]; evaluator: RuleEvaluator } {
    return { ports: this.#lastPorts, evaluator: this.#createEvaluator() };
  }

  #createEvaluator(): RuleEvaluator {
    return this.#ruleNames.createEvaluator(this.#rules, 'enforce');
  }

  /** Falls back to the conntrack mark if the kernel lacks CONFIG_NF_CONNTRACK_LABELS. */
  #disableLabels(error: unknown): boolean {
    if (!this.#hasLabels || !/not supported/i.test(errorText(error))) return false;
    this.#hasLabels = false;
    this.#deps.env.log.warn('conntrack labels are unavailable; using the conntrack mark instead');
    return true;
  }

  /** Saves the names that currently protect this host, its workloads and its VMs. */
  #updateNames(identities: LocalIdentitySources, links: readonly LinkState[]): void {
    const { workloads, vms } = identities;
    const idsByPort = workloads.ports();
    const toAddresses = (cidrs: readonly string[]): Ip[] =>
      cidrs.flatMap((cidr) => (cidr.startsWith('net:') ? [] : parseCidr(cidr).address));
    const { addresses, labels } = getLocalHostIdentityForRules(this.#deps, identities);
    this.#ruleNames.update(this.#rules, {
      host: { label: labels[0] ?? '', addresses },
      workloads: links
        .filter(({ name }) => isWorkloadBridgePort(name))
        .map((link) => {
          const { index } = link;
          const id = workloadId(link, idsByPort);
          const port = this.#lastPorts.find((known) => known.index === index);
          return {
            id,
            index,
            addresses: [
              ...toAddresses(workloads.getSpec(id)?.cidrs ?? []),
              ...(port?.addresses ?? []),
            ],
            isRunning: port?.kind === 'workload' && !workloads.isResting(id),
          };
        }),
      isDetached: (id) => workloads.isDetached(id),
      vms: (vms?.list() ?? []).map(({ mac, target, cidrs }) => ({
        id: vmIdForMac(parseMac(mac)),
        label: target === mac ? null : target,
        addresses: toAddresses(cidrs),
      })),
    });
  }

  /**
   * Returns the bridge's ports, and those that the router is about to reattach. If these were left
   * out, they would lose their former names, and be blocked as new when they return.
   */
  #links(all = this.#allLinks()): LinkState[] {
    return all.filter(
      (link) => link.master === this.#options.bridge || isDetachedWorkloadPort(link),
    );
  }

  #allLinks(): readonly LinkState[] {
    const { ip, netns } = this.#deps.hostDeps;
    return ip.links(netns.host);
  }

  /** Records the sources' addresses, and returns those that a peer may wrongly still allow. */
  #trackSources(evaluator: RuleEvaluator): Ip[] {
    for (const name of new Set(this.#rules.map(({ from }) => from).filter(isNamedEndpoint))) {
      for (const address of evaluator.trustedAddresses(name))
        this.#seenSources.set(`${name} ${address}`, { name, address });
    }
    if (!this.#deps.hasPeerWithoutGossip()) return [];
    return [...this.#seenSources.values()]
      .filter(({ name, address }) => !evaluator.has(name, address))
      .map(({ address }) => address);
  }

  #compile(): readonly NftTableSpec[] {
    const { host, hostDeps, env } = this.#deps;
    const identities = this.#identities;
    const allLinks = this.#allLinks();
    const links = this.#links(allLinks);
    if (identities !== null) this.#updateNames(identities, links);
    const evaluator = this.#createEvaluator();
    this.blockedFlows.handleNames(evaluator, env.clock.nowMs());
    const self = this.hostIdentity();
    const { localNames } = this.#ruleNames;
    const entriesOf = (id: string) => [...(identities?.names.table.entriesOfContainer(id) ?? [])];
    const pods = new Map(host.portSecurity.ports()?.map((port) => [port.name, port.addresses]));
    const requestedAddresses = (id: string): Ip[] =>
      hostDeps.ipv6Mapping
        .withDerivedStrings(identities?.workloads.getSpec(id)?.cidrs ?? [])
        .flatMap((cidr) => (cidr.startsWith('net:') ? [] : parseCidr(cidr).address));
    const found = this.#portTracker.identifyPorts(
      {
        links,
        workloadIds: identities?.workloads.ports() ?? new Map(),
        addressesOf: (id, port) => [
          ...new Set([
            ...evaluator.addressesOf(entriesOf(id)),
            ...requestedAddresses(id),
            ...(pods.get(port) ?? []),
          ]),
        ],
        hasLostNames: identities?.hasLostNames ?? (() => false),
        lostVmPorts: this.#deps.store.state.lostVmPorts,
        vms: identities?.vms?.list() ?? [],
        portOf: (mac) => identities?.vms?.portOf(parseMac(mac)) ?? null,
        workloadLabelsOf: (port) => localNames.formerNamesOf(port),
        vmLabelsOf: (mac) => localNames.vmLabelsOf(vmIdForMac(parseMac(mac))),
        isLocal: (origin) => origin === identities?.names.table.localPeer,
      },
      evaluator,
      env.clock.nowMs(),
    );
    // Flush the conntrack entries of removed bridge ports, so that the next workload with the same
    // address does not inherit open connections.
    const present = new Set(found.ports.map(({ index }) => index));
    const removedAddresses = this.#lastPorts.flatMap((port) =>
      present.has(port.index) ? [] : port.addresses,
    );
    if (removedAddresses.length > 0) this.#conntrackFlusher.flush(new Set(removedAddresses));
    this.#lastPorts = found.ports;
    const overlay = host.exposures().map(({ cidr }) => networkOf(parseCidr(cidr)));
    const hasBridgeConntrack = this.#netfilter.problem === null;
    return compileAllowTables(evaluator, {
      ...this.#options,
      ...found,
      hostIdentity: self && { ...self, labels: localNames.hostLabels },
      hostAddresses: listHostAddresses(this.#deps),
      lanBridgeIndexes: listLanBridges(allLinks, []),
      formerSources: this.#trackSources(evaluator),
      hasBridgeConntrack,
      routes: this.#deps.listRoutedNetworks(),
      hasConntrackLabels: this.#hasLabels,
      isOverlayAddress: (address) => overlay.some((network) => cidrContains(network, address)),
      formerTargets: this.#ruleNames.listFormerNames().map(({ address }) => address),
    });
  }
}

/**
 * Returns the addresses and the name by which allow rules can match this host. The name is derived
 * from the host's nickname, so it matches even before it has been registered in DNS.
 */
export function getLocalHostIdentityForRules(
  deps: EnforcerDeps,
  { nickname }: LocalIdentitySources,
): AllowRuleIdentity {
  return { addresses: listHostAddresses(deps), labels: [toDnsLabel(nickname()) ?? ''] };
}

function listHostAddresses({ host, hostDeps }: EnforcerDeps): Ip[] {
  const exposed = host.exposures().map(({ cidr }) => parseCidr(cidr));
  return hostDeps.ipv6Mapping.withDerived(exposed).map(({ address }) => address);
}
