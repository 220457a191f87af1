/**
 * Plans the nftables tables of the `weave allow` rules, and holds what they need from the kernel:
 * br_netfilter, conntrack, and the log of dropped packets. It exists only while there is a rule.
 */

import { BridgeNetfilter } from '../../../host/bridge/bridge-netfilter.ts';
import { isDetachedWorkloadPort } from '../../../host/bridge/bridge-plan.ts';
import { ConntrackFlusher } from '../../../host/filter/conntrack-flusher.ts';
import { DroppedPacketReader } from '../../../host/filter/dropped-packet-reader.ts';
import { DROP_NFLOG_GROUP } from '../../../host/filter/filter-rule.ts';
import { NFLOG_CAPTURE_BYTES } from '../../../host/filter/parse-flow.ts';
import { listLanBridges } from '../../../host/firewall/link-roles.ts';
import { isWorkloadBridgePort } from '../../../host/linux/interface-names.ts';
import type { LinkState } from '../../../host/linux/link-state.ts';
import { errorText } from '../../../lib/core/errors.ts';
import { cidrContains, type Ip } from '../../../lib/core/ip.ts';
import { parseMac } from '../../../lib/core/mac.ts';
import { vmIdForMac } from '../../../workloads/vms/vm-registry.ts';
import {
  type AccessContext,
  type EnforcementContext,
  getHostIdentity,
  listHostAddresses,
  type WithDns,
} from '../context.ts';
import type { RuleEvaluator } from '../names/rule-evaluator.ts';
import type { RuleNameTracker } from '../names/rule-name-tracker.ts';
import type { AllowRule } from '../rules/rule.ts';
import type { RuleFault } from '../rules/rule-faults.ts';
import type { BlockedFlowHistory } from './blocked-flow-history.ts';
import { BridgePortTracker, toAddresses, workloadId } from './bridge-port-tracker.ts';
import {
  type AllowRuleCompilerInput,
  type BridgePort,
  compileAllowTables,
  listProtectedTargets,
} from './compile-nft-tables.ts';

export class RuleTables {
  readonly #context: EnforcementContext;
  readonly #ruleNames: RuleNameTracker;
  readonly #blockedFlows: BlockedFlowHistory;
  readonly #netfilter: BridgeNetfilter;
  readonly #portTracker: BridgePortTracker;
  readonly #dropReader: DroppedPacketReader;
  readonly #conntrackFlusher: ConntrackFlusher;
  /** The rules and the ports of the last plan. */
  #rules: readonly AllowRule[] = [];
  #lastPorts: readonly BridgePort[] = [];
  #hasLabels = true;

  constructor(
    context: EnforcementContext,
    ruleNames: RuleNameTracker,
    blockedFlows: BlockedFlowHistory,
  ) {
    const { config, hostDeps, env } = context;
    const { clock } = env;
    this.#context = context;
    this.#ruleNames = ruleNames;
    this.#blockedFlows = blockedFlows;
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
  }

  /** Why the tables do not see all bridged packets, or null if they do. */
  get fault(): RuleFault | null {
    const cause = this.#netfilter.problem;
    if (cause === null) return null;
    return {
      code: 'bridge-netfilter',
      text: `${cause}; as a result, existing connections are not closed, and protected workloads cannot receive UDP replies from other workloads`,
    };
  }

  /** @param network The source of all names. While it is null, all ports are closed. */
  plan(rules: readonly AllowRule[], network: WithDns<AccessContext> | null) {
    const { config, host, env } = this.#context;
    this.#rules = rules;
    const allLinks = this.#allLinks();
    const links = this.#links(allLinks);
    const evaluator =
      network === null ? this.#createEvaluator() : this.#updateNames(network, links);
    this.#blockedFlows.handleNames(evaluator, env.clock.nowMs());
    const found = this.#portTracker.identifyPorts(links, network, evaluator);
    // Flush the conntrack entries of removed bridge ports, so that the next workload with the same
    // address does not inherit open connections.
    const present = new Set(found.ports.map(({ index }) => index));
    const removedAddresses = this.#lastPorts.flatMap((port) =>
      present.has(port.index) ? [] : port.addresses,
    );
    if (removedAddresses.length > 0) this.#conntrackFlusher.flush(new Set(removedAddresses));
    this.#lastPorts = found.ports;
    const overlay = this.#context.hostDeps.ipv6Mapping.withDerived(host.exposedCidrs());
    const hostAddresses = listHostAddresses(this.#context);
    const input = {
      bridge: config.bridge,
      dns: this.#describeDnsServer(network, hostAddresses),
      ...found,
      otherPorts: allLinks.flatMap(({ master, index }) =>
        master === null || master === config.bridge ? [] : index,
      ),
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
    return {
      tables: compileAllowTables(evaluator, input),
      protectedTargets: listProtectedTargets(evaluator, input),
    };
  }

  #describeDnsServer(network: WithDns<AccessContext> | null, hostAddresses: readonly Ip[]) {
    const { dns } = this.#context.config;
    if (dns === null) return null;
    const { clientPort } = dns.listen;
    const { port, addresses } = network?.names.server.listening ?? { ...dns.listen, addresses: [] };
    // Without a redirect, the port of any other address may belong to another program.
    const isServed = (address: Ip): boolean => port !== clientPort || addresses.includes(address);
    return { clientPort, port, addresses: hostAddresses.filter(isServed) };
  }

  /** Lets the next plan open a workload's bridge port, because its DNS names are registered. */
  handleWorkloadNamed(id: string, network: AccessContext | null): void {
    this.#portTracker.handleWorkloadNamed(id, this.#links(), network);
  }

  /** Returns the inputs of a plan that change without an event. */
  watch(network: AccessContext | null): unknown {
    return [this.#netfilter.problem, network && this.#portTracker.watch(network)];
  }

  /** Reads the dropped packets, and repairs the bridge's option. Call this every second. */
  check(): void {
    this.#dropReader.poll();
    this.#netfilter.check();
  }

  close(): void {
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
  disableLabels(error: unknown): boolean {
    if (!this.#hasLabels || !/not supported/i.test(errorText(error))) return false;
    this.#hasLabels = false;
    this.#context.env.log.warn(
      'conntrack labels are unavailable; using the conntrack mark instead',
    );
    return true;
  }

  /** Saves the names that currently protect this host, its workloads and its VMs. */
  #updateNames(network: WithDns<AccessContext>, links: readonly LinkState[]): RuleEvaluator {
    const { registry } = network.workloads;
    const idsByPort = registry.ports();
    const lastPorts = new Map(this.#lastPorts.map((port) => [port.index, port]));
    const { addresses, labels } = getHostIdentity(network);
    return this.#ruleNames.update(this.#rules, {
      host: { label: labels[0] ?? '', addresses },
      workloads: links
        .filter(({ name }) => isWorkloadBridgePort(name))
        .map((link) => {
          const { index } = link;
          const id = workloadId(link, idsByPort);
          const port = lastPorts.get(index);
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
}
