/**
 * Keeps the nftables tables in sync with the `weave allow` rules. An enforcer exists only while
 * there is at least one rule.
 *
 *   rules, names, ports ──> compile-nft-tables.ts ──> kernel ──> log of dropped packets
 */

import type { DnsNameEntry } from '../../dns/name-entry.js';
import { BridgeNetfilter } from '../../host/bridge/bridge-netfilter.js';
import { isDetachedWorkloadPort } from '../../host/bridge/bridge-plan.js';
import { ConntrackFlusher } from '../../host/filter/conntrack-flusher.js';
import { DroppedPacketReader } from '../../host/filter/dropped-packet-reader.js';
import { DROP_NFLOG_GROUP } from '../../host/filter/filter-rule.js';
import { NFLOG_CAPTURE_BYTES } from '../../host/filter/parse-flow.js';
import { TABLES } from '../../host/firewall/layout.js';
import { listLanBridges } from '../../host/firewall/link-roles.js';
import type { ManagedNftTables } from '../../host/firewall/nft-table-manager.js';
import { NFT_TABLE_RENDERER, type NftTableSpec } from '../../host/firewall/nft-table-spec.js';
import { isWorkloadBridgePort } from '../../host/linux/interface-names.js';
import type { LinkState } from '../../host/linux/link-state.js';
import { errorText } from '../../lib/core/errors.js';
import { cidrContains } from '../../lib/core/ip.js';
import { parseMac } from '../../lib/core/mac.js';
import type { PeerName } from '../../lib/core/peer-name.js';
import { listBridgePortNames } from '../../workloads/registry/registry-runner.js';
import { vmIdForMac } from '../../workloads/vms/vm-registry.js';
import type { BlockedFlowHistory } from './blocked-flow-history.js';
import { BridgePortTracker, toAddresses, workloadId } from './bridge-port-tracker.js';
import {
  type AllowRuleCompilerInput,
  type BridgePort,
  compileAllowTables,
  listProtectedTargets,
} from './compile-nft-tables.js';
import {
  type EnforcementContext,
  getHostIdentity,
  listHostAddresses,
  type RulesContext,
  type WithDns,
} from './context.js';
import type { AllowRule } from './rule.js';
import type { RuleEvaluator } from './rule-evaluator.js';
import type { RuleFault } from './rule-faults.js';
import type { RuleNameTracker } from './rule-name-tracker.js';
import { isStaticEntry } from './target-record-trust.js';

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
/**
 * The batching threshold. Rule updates are deferred if more than this many new DNS names have
 * arrived in the current or the previous interval.
 */
const MAX_PROMPT_NAMES = 100;

interface EnforcerOwner {
  readonly names: RuleNameTracker;
  readonly blockedFlows: BlockedFlowHistory;
  /** Called before each compilation. */
  onCompile(): void;
  /**
   * Called with the addresses and networks that the tables protect: first when the tables have been
   * compiled, and again when the kernel has them.
   */
  handleProtected(targets: readonly string[], isApplied: boolean): void;
}

export class AllowRuleEnforcer {
  readonly #owner: EnforcerOwner;
  readonly #context: EnforcementContext;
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
  #network: WithDns<RulesContext> | null = null;
  #lastPorts: readonly BridgePort[] = [];
  readonly #protectedBy = new WeakMap<readonly NftTableSpec[], readonly string[]>();
  #lastSnapshot = '';
  #idleChecks = 0;
  readonly #nameChanges = new NameChangeBatcher();
  #hasLabels = true;

  constructor(context: EnforcementContext, rules: readonly AllowRule[], owner: EnforcerOwner) {
    const { config, host, hostDeps, env } = context;
    const { clock, log } = env;
    const { names: ruleNames, blockedFlows } = owner;
    this.#owner = owner;
    this.#context = context;
    this.#rules = rules;
    this.#ruleNames = ruleNames;
    this.#portTracker = new BridgePortTracker(context, ruleNames.localNames, this.#links());
    this.#conntrackFlusher = new ConntrackFlusher(env);
    this.#netfilter = new BridgeNetfilter(config.bridge, hostDeps);
    this.#netfilter.check();
    this.#dropReader = new DroppedPacketReader(DROP_NFLOG_GROUP, NFLOG_CAPTURE_BYTES, {
      env,
      onPacket: ({ payload, prefix }) =>
        blockedFlows.handlePacket(payload, prefix, this.#createEvaluator(), clock.nowMs()),
      onLost: () => {},
    });
    this.#dropReader.poll();
    this.#managedTables = host.nftTables.manage({
      tables: TABLES.access,
      debounceMs: DEBOUNCE_MS,
      rules: {
        compile: () => {
          owner.onCompile();
          return this.#compile();
        },
        ...NFT_TABLE_RENDERER,
        adaptToError: (error) => this.#disableLabels(error),
      },
      observer: {
        onApplied: ({ state }) => owner.handleProtected(this.#protectedBy.get(state) ?? [], true),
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

  update(rules: readonly AllowRule[], network: WithDns<RulesContext> | null): void {
    this.#rules = rules;
    this.#network = network;
    this.#managedTables.handleChange();
  }

  /**
   * Schedules a rebuild after a change to the name table.
   * @param added The new entry, or null if an entry was deleted.
   */
  handleNameChange(added: DnsNameEntry | null): void {
    if (!this.#nameChanges.shouldPostpone(added, this.#context.localPeer))
      this.#managedTables.handleChange();
  }

  /** Whether the kernel's tables are no longer those of the previous run. */
  get isEnforcing(): boolean {
    return this.#managedTables.phase === 'enforcing';
  }

  /** Waits until the kernel has the current rules. */
  commit(): Promise<void> {
    return this.#managedTables.commit();
  }

  /**
   * Waits until the kernel has accepted or rejected the current rules, for a caller that carries on
   * either way. A rejection is reported through `fault`, and new ports stay blocked.
   */
  async settle(): Promise<void> {
    await this.#managedTables.settle().catch(() => {});
  }

  /** Unblocks a workload's bridge port after its DNS names have been registered. */
  async admitWorkload(id: string): Promise<void> {
    this.#portTracker.handleWorkloadNamed(id, this.#links(), this.#network);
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
      listBridgePortNames(this.#context.config.bridge),
      this.#network && getHostIdentity(this.#network),
      this.fault?.text,
      this.#network?.lans.plan.routedNetworks,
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
    this.#context.env.log.warn(
      'conntrack labels are unavailable; using the conntrack mark instead',
    );
    return true;
  }

  /** Saves the names that currently protect this host, its workloads and its VMs. */
  #updateNames(network: WithDns<RulesContext>, links: readonly LinkState[]): void {
    const { registry } = network.workloads;
    const idsByPort = registry.ports();
    const { addresses, labels } = getHostIdentity(network);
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
              ...toAddresses(registry.getSpec(id)?.cidrs ?? []),
              ...(port?.addresses ?? []),
            ],
            isRunning: port?.kind === 'workload' && !registry.isResting(id),
          };
        }),
      isDetached: (id) => registry.isDetached(id),
      vms: (network.vms?.list() ?? []).map(({ mac, target, cidrs }) => ({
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
      (link) => link.master === this.#context.config.bridge || isDetachedWorkloadPort(link),
    );
  }

  #allLinks(): readonly LinkState[] {
    const { ip, netns } = this.#context.hostDeps;
    return ip.links(netns.host);
  }

  #compile(): readonly NftTableSpec[] {
    const { config, host, env } = this.#context;
    const network = this.#network;
    const allLinks = this.#allLinks();
    const links = this.#links(allLinks);
    if (network !== null) this.#updateNames(network, links);
    const evaluator = this.#createEvaluator();
    this.#owner.blockedFlows.handleNames(evaluator, env.clock.nowMs());
    const found = this.#portTracker.identifyPorts(links, network, evaluator);
    // Flush the conntrack entries of removed bridge ports, so that the next workload with the same
    // address does not inherit open connections.
    const present = new Set(found.ports.map(({ index }) => index));
    const removedAddresses = this.#lastPorts.flatMap((port) =>
      present.has(port.index) ? [] : port.addresses,
    );
    if (removedAddresses.length > 0) this.#conntrackFlusher.flush(new Set(removedAddresses));
    this.#lastPorts = found.ports;
    const overlay = host.exposedCidrs();
    const hostAddresses = listHostAddresses(this.#context);
    const input = {
      bridge: config.bridge,
      dnsPort: config.dns?.listen.clientPort ?? null,
      ...found,
      hostIdentity: network && {
        addresses: hostAddresses,
        labels: this.#ruleNames.localNames.hostLabels,
      },
      hostAddresses,
      lanBridgeIndexes: listLanBridges(allLinks, this.#context.config),
      hasBridgeConntrack: this.#netfilter.problem === null,
      routes: network?.lans.plan.routedNetworks ?? [],
      hasConntrackLabels: this.#hasLabels,
      isOverlayAddress: (address) => overlay.some((subnet) => cidrContains(subnet, address)),
      formerTargets: this.#ruleNames.listFormerNames().map(({ address }) => address),
    } satisfies AllowRuleCompilerInput;
    const tables = compileAllowTables(evaluator, input);
    const targets = listProtectedTargets(evaluator, input);
    this.#protectedBy.set(tables, targets);
    this.#owner.handleProtected(targets, false);
    return tables;
  }
}

/**
 * Batches DNS name changes, so that the nftables access rules are not rebuilt for each one. A
 * router that joins a large network learns thousands of names in a short time.
 *
 * Only new names of remote hosts and workloads are deferred until the next periodic check, so at
 * worst their traffic is allowed slightly late. Deletions, local names and names from
 * `weave dns-add` can restrict access, so they are always applied immediately.
 */
export class NameChangeBatcher {
  #currentCount = 0;
  #previousCount = 0;

  /**
   * Records a DNS name change. Returns true if the rule update should be deferred until the end of
   * the interval.
   * @param added The new entry, or null if an entry was deleted.
   */
  shouldPostpone(added: DnsNameEntry | null, localPeer: PeerName): boolean {
    if (added === null || added.origin === localPeer || isStaticEntry(added)) return false;
    this.#currentCount++;
    return this.#isFlooded;
  }

  /** Starts a new batching interval. Returns true if there are deferred DNS changes to apply. */
  endInterval(): boolean {
    const hasPostponed = this.#isFlooded && this.#currentCount > 0;
    this.#previousCount = this.#currentCount;
    this.#currentCount = 0;
    return hasPostponed;
  }

  get #isFlooded(): boolean {
    return Math.max(this.#currentCount, this.#previousCount) > MAX_PROMPT_NAMES;
  }
}
