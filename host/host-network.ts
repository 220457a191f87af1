/**
 * Manages the router's configuration of the host: the bridge, workload interfaces, exposed
 * addresses and firewall rules. A queue serialises the calls, because each one reads the host's
 * state and then changes it. Nothing is undone when the router stops, so local workloads can still
 * reach each other.
 * Source: spec/weave-net-2/host-network.md.
 */

import { isDeepStrictEqual } from 'node:util';
import { ALLOW_RULES_NFT_TABLE } from '../lib/api/host-resource-names.ts';
import type { PacketVerdict, ProbePacket } from '../lib/api/probe-endpoints.ts';
import { cidrListIncludesCidr, parseInterfaceCidr } from '../lib/core/cidr-validation.ts';
import { ConfigError, RequestError, WeaveError } from '../lib/core/errors.ts';
import { OwnedFact } from '../lib/core/facts.ts';
import { deferFirewallError } from '../lib/core/io/commit-barrier.ts';
import { type Cidr, formatCidr } from '../lib/core/ip.ts';
import { IPV6_MIN_MTU } from '../lib/core/limits.ts';
import { type Mac, parseMac } from '../lib/core/mac.ts';
import { chooseAdvice } from '../lib/core/pod-advice.ts';
import { type Fix, fixByRunning, type Problem } from '../lib/core/problem.ts';
import { PROTECTION_FAILED } from '../lib/core/problems.ts';
import { formatSetMtuCommand } from '../lib/health/problem-list.ts';
import { BootProtector } from './boot/boot-protector.ts';
import { AttachedWorkloadScanner } from './bridge/attached-workload-scanner.ts';
import { Bridge, type KernelPort } from './bridge/bridge.ts';
import { BridgeNetfilter } from './bridge/bridge-netfilter.ts';
import { MIN_BRIDGE_MTU } from './bridge/bridge-plan.ts';
import { ExternalPortRestorer } from './bridge/external-port-restorer.ts';
import { MulticastSnooping } from './bridge/multicast-snooping.ts';
import { PortAliasRestorer } from './bridge/port-alias-restorer.ts';
import { HostFacts } from './facts.ts';
import { NftTableManager } from './firewall/nft-table-manager.ts';
import { PortSecurity } from './firewall/port-security.ts';
import { probeFirewall } from './firewall/probe-firewall.ts';
import { listServedNetworks, type RoutedLanSubnets } from './firewall/ruleset-input.ts';
import { forwardingKey, Ipv4Forwarding } from './forwarding/ipv4-forwarding.ts';
import { HostFirewall } from './host-firewall.ts';
import { JobQueue } from './job-queue.ts';
import type { HostNetworkContext } from './linux/host-deps.ts';
import { isVmBridgePort, leadsToWorkload } from './linux/interface-names.ts';
import { KernelTableMonitor } from './linux/kernel-table-monitor.ts';
import type { AttachedWorkload, LinkState } from './linux/link-state.ts';
import { BRIDGE_MISCONFIGURED, OFFLOADS_UNCHECKED } from './problems.ts';
import { Reconciler } from './reconciler/reconciler.ts';
import { listRemovableHostResources, removeLeftoverResources } from './removable-resources.ts';
import {
  ExposedAddressManager,
  type ExposedAddressRecord,
} from './routes/exposed-address-manager.ts';
import { HostRouteManager, Ipv6ForwardingChecker } from './routes/host-route-manager.ts';
import { NodeRouteManager, type NodeRoutingPlan } from './routes/node-route-manager.ts';

/** Maximum number of pending calls. Further calls fail with `host-busy`. */
const MAX_WAITING_CALLS = 256;

export class HostNetwork {
  readonly #queue = new JobQueue(MAX_WAITING_CALLS);
  /** A separate queue for firewall probes, so that they do not delay configuration changes. */
  readonly #probeQueue = new JobQueue(MAX_WAITING_CALLS);
  /** The writer for all of the host's nftables tables. */
  readonly nftTables: NftTableManager;
  /** Applies the features' plans. */
  readonly reconciler: Reconciler;
  readonly facts = new HostFacts();
  readonly #bridge: Bridge;
  /**
   * Keeps br_netfilter enabled on the bridge. It is null if no feature needs bridged packets to be
   * filtered.
   */
  readonly #netfilter: BridgeNetfilter | null;
  readonly #snooping = new MulticastSnooping();
  readonly #aliasRestorer = new PortAliasRestorer();
  readonly #externalPortRestorer: ExternalPortRestorer;
  readonly #workloadScanner: AttachedWorkloadScanner;
  readonly #exposures: ExposedAddressManager;
  readonly #firewall: HostFirewall;
  readonly #forwarding: Ipv4Forwarding;
  readonly routes: HostRouteManager;
  /** The routes to other Kubernetes nodes, or null unless this is a cluster's primary network. */
  readonly #nodeRoutes: NodeRouteManager | null;
  readonly bootProtector: BootProtector;
  readonly ipv6Forwarding: Ipv6ForwardingChecker;
  readonly portSecurity: PortSecurity;
  readonly #context: HostNetworkContext;
  readonly #kernelTableMonitor = new KernelTableMonitor();
  #isUp = false;
  /** The bridge's MTU at the last check, or null before the first check. */
  readonly #checkedMtu = new OwnedFact<number | null>(null);
  readonly #counters = {
    ruleRepairs: 0,
    bridgeRepairs: 0,
    tapRepairs: 0,
    addressRepairs: 0,
    portRepairs: 0,
  };

  /**
   * Creates the manager without changing the host.
   * @throws {ConfigError} If the MTU is out of range.
   */
  constructor(context: HostNetworkContext) {
    const { bridge, mtu, expectNpc, kubernetes } = context.config;
    checkMtu(mtu);
    this.#context = context;
    this.#bridge = new Bridge(context);
    // Pass bridged packets through netfilter if network policies are enabled, or if Weave Net is
    // the primary pod network. In the second case, kube-proxy must be able to apply NAT to Service
    // replies between pods on the same node.
    const needsNetfilter = expectNpc || kubernetes?.isSecondNetwork === false;
    this.#netfilter = needsNetfilter ? new BridgeNetfilter(bridge, context) : null;
    this.#exposures = new ExposedAddressManager(context, this.#bridge);
    this.routes = new HostRouteManager(context, this.#exposures, this.facts);
    this.#nodeRoutes = kubernetes?.isSecondNetwork === false ? new NodeRouteManager(context) : null;
    this.bootProtector = new BootProtector(context, this.routes);
    const { routes, bootProtector } = this;
    this.reconciler = new Reconciler({ ...context, routes, bootProtector });
    this.nftTables = new NftTableManager(context, this.reconciler.flushGuard);
    this.#forwarding = new Ipv4Forwarding(context);
    this.ipv6Forwarding = new Ipv6ForwardingChecker(context);
    this.#externalPortRestorer = new ExternalPortRestorer(context);
    this.#workloadScanner = new AttachedWorkloadScanner(this.#bridge, context);
    this.portSecurity = new PortSecurity(context, this, () => {
      this.#counters.portRepairs += 1;
    });
    const { nftTables } = this;
    const parts = {
      nftTables,
      routes,
      nodeRoutes: this.#nodeRoutes,
      bridge: this.#bridge,
      exposures: this.#exposures,
      forwarding: this.#forwarding,
    };
    this.#firewall = new HostFirewall({ ...context, ...parts }, () => {
      this.#counters.ruleRepairs += 1;
      // A reloaded firewall has lost the accept rules too. `reconcile` retries after a failure.
      this.#queue.run(() => this.#firewall.apply()).catch(() => {});
    });
    context.env.health.watch(() => this.#findProblems());
    context.env.scheduler.follow('the rules for routed LANs', () => this.settleFirewall());
  }

  /**
   * Creates or adopts the bridge and applies the firewall rules. Idempotent.
   * @throws {WeaveError} `nft-failed`, or any error from `setUpBridge`.
   */
  async setUp(): Promise<void> {
    await this.setUpBridge();
    await this.setUpFirewall();
  }

  /**
   * Creates the bridge, or adopts the existing bridge and its addresses. Call this before the data
   * plane opens the TAP device, because an open TAP device is taken as a sign that another router
   * is running.
   * @param isTapHandedOver Whether an old router still has the TAP device open during a take-over.
   * @returns Whether the previous router process left its firewall rules in place. If it did,
   *   forwarding can resume before `setUpFirewall` has finished.
   * @throws {WeaveError} `router-running`, `bridge-type-differs`, `bridge-name-taken`,
   *   `tool-missing` or `ip-failed`.
   */
  setUpBridge({ isTapHandedOver = false } = {}): Promise<boolean> {
    return this.#queue.run(async () => {
      this.#exposures.adopt(await this.#bridge.setUp(isTapHandedOver));
      const { bridge, links } = this.#bridge.requireLink();
      this.#externalPortRestorer.repair(bridge, links);
      const hasOldRules = this.portSecurity.hasTable();
      if (hasOldRules) this.#exposures.restoreAddresses(() => this.routes.createConflictChecker());
      return hasOldRules;
    });
  }

  /**
   * Applies the firewall rules and updates workload MTUs. Call this after `setUpBridge`.
   * @throws {WeaveError} `ip-failed` or `nft-failed`.
   */
  setUpFirewall(): Promise<void> {
    return this.#queue.run(async () => {
      this.#forwarding.adopt();
      this.#nodeRoutes?.adopt();
      await this.#firewall.start();
      this.#exposures.restoreAddresses(() => this.routes.createConflictChecker());
      await this.#workloadScanner.syncMtu(this.#bridge.previousMtu);
      const links = this.#bridge.links();
      this.ensureBridgeNetfilter();
      await this.portSecurity.setUp(() => this.#workloadScanner.list());
      await this.#context.offloadGuard.reconcile(
        listWorkloadEntrances(this.#context.config.bridge, links),
      );
      this.routes.check();
      this.#isUp = true;
      await this.#applyForwarding();
      this.bootProtector.start();
    });
  }

  /**
   * Attaches the TAP device to the bridge. The data plane must have opened the device first.
   * Idempotent.
   * @param kernelPort The VXLAN device to attach instead, or null to attach the TAP
   *   device. If omitted, the value from the previous call is used.
   */
  attachTap(kernelPort?: KernelPort | null): Promise<void> {
    return this.#queue.run(() => this.#bridge.attachTap(kernelPort));
  }

  /**
   * Returns the names of all host interfaces, including ports that were detached from the bridge.
   */
  interfaceNames(): Promise<ReadonlySet<string>> {
    return this.#queue.run(async () => linkNames(this.#bridge.links()));
  }

  /**
   * Assigns an overlay address to the host's bridge (`weave expose`). `automatic` is true if the
   * router chose the address, and false if the user did. If the host already has the address, the
   * call updates the address's options, or does nothing if `automatic` is true. If `open` is
   * omitted, a new address is closed to the underlay, and an existing one keeps its setting.
   * @throws {RequestError} `network-taken` if the address's subnet conflicts with a host route.
   */
  expose(
    cidr: string,
    {
      masquerade,
      automatic = false,
      open,
    }: { readonly masquerade: boolean; readonly automatic?: boolean; readonly open?: boolean },
  ): Promise<boolean> {
    return this.#queue.run(async () => {
      const existing = this.#exposures.list().find((exposure) => exposure.cidr === cidr);
      if (automatic && existing !== undefined) return false;
      const address = parseInterfaceCidr(cidr);
      // A saved address is missing from the bridge if it was withheld because of a conflict.
      const isAssigned =
        existing !== undefined &&
        cidrListIncludesCidr(this.#bridge.requireLink().bridge.addresses, address);
      const wider = automatic ? this.routes.widerRouteConflict(address) : null;
      const problem = isAssigned ? null : (this.routes.createConflictChecker()(address) ?? wider);
      if (problem !== null) throw new RequestError('network-taken', problem, 409);
      const options = { masquerade, automatic, open: open ?? existing?.open ?? false };
      const changed = await this.#exposures.expose(cidr, options, () => this.#firewall.apply());
      this.routes.check();
      this.bootProtector.update();
      return changed;
    });
  }

  /** Removes an overlay address from the host (`weave hide`), and returns whether it had it. */
  hide(cidr: string): Promise<boolean> {
    return this.#queue.run(async () => {
      const changed = this.#exposures.hide(cidr);
      await this.#firewall.apply().catch(deferFirewallError);
      this.routes.check();
      this.bootProtector.update();
      return changed;
    });
  }

  /** Updates the firewall rules for the LANs of `weave route`. Idempotent. */
  setLans(lans: RoutedLanSubnets): Promise<void> {
    return this.#queue.run(async () => {
      this.routes.setServedNetworks(listServedNetworks(lans));
      await this.#firewall.setLans(lans);
    });
  }

  async #syncNodeRoutes(plan?: NodeRoutingPlan): Promise<void> {
    if (!this.#isUp || this.#nodeRoutes === null) return;
    const before = this.#nodeRoutes.addresses;
    this.#nodeRoutes.sync(this.routes.exposedCidrs(), plan);
    if (plan !== undefined || !isDeepStrictEqual(before, this.#nodeRoutes.addresses))
      await this.#firewall.apply();
  }

  /**
   * Enables IPv4 forwarding for the overlay's flows. `forwardsIpv4` shows the outcome immediately,
   * and the promise resolves once the other interfaces forward too. Idempotent.
   * @param devices The LAN interfaces and uplinks that must forward, or null to enable no more.
   */
  setForwarding(devices: readonly string[] | null): Promise<void> {
    if (devices !== null) this.#forwarding.enableOnBridge();
    return this.#queue.run(() => {
      this.#forwarding.requiredDevices = devices;
      return this.#applyForwarding();
    });
  }

  /** Lifts the forwarding filter if another program has taken over. Call this every second. */
  checkForwarding(): Promise<void> | undefined {
    if (!this.#forwarding.isSuperseded) return undefined;
    return this.#queue.run(() => this.#applyForwarding());
  }

  async #applyForwarding(): Promise<void> {
    if (this.#isUp) await this.#forwarding.apply(() => this.#firewall.apply());
  }

  /** Resolves once the host's own tables and forwarding match the current facts. */
  async settleFirewall(): Promise<void> {
    const { unmasqueradedRanges, dnsRedirect, nodeRoutes, neighbours } = this.facts;
    const [ranges, server, plan] = [unmasqueradedRanges.value, dnsRedirect.value, nodeRoutes.value];
    void neighbours.value;
    await Promise.all([
      ranges && this.#queue.run(() => this.#firewall.setUnmasqueradedRanges(ranges)),
      server && this.#queue.run(() => this.#firewall.setDnsRedirect(server)),
      plan && this.#queue.run(() => this.#syncNodeRoutes(plan)),
      this.#queue.run(() => this.#firewall.apply()),
      this.setForwarding(this.facts.forwardingDevices.value),
      this.setLans(this.facts.lans.value),
    ]);
  }

  /** Filters the other interfaces of a container. Call this before its new port is brought up. */
  filterAttachedContainers(): Promise<void> {
    return this.#firewall.applyTransitRules();
  }

  /** Whether the kernel has the DNS redirect, which it lacks before the set-up, or without NAT. */
  get redirectsDns(): boolean {
    return this.#firewall.redirectsDns;
  }

  /** Call this only after the data plane has stopped, because it may admit workers to port 53. */
  removeDnsRedirect(): Promise<void> {
    this.facts.dnsRedirect.value = null;
    return this.#queue.run(() => this.#firewall.removeDnsRedirect());
  }

  /** Returns the overlay addresses that this host may announce, which excludes one being added. */
  exposures(): ExposedAddressRecord[] {
    return this.#exposures.listAssigned();
  }

  /** Returns this host's overlay addresses, including one being added, but no derived IPv6 ones. */
  exposedCidrs(): Cidr[] {
    return this.#exposures.cidrs();
  }

  attachments(isWanted?: (port: LinkState) => boolean): Promise<AttachedWorkload[]> {
    return this.#queue.run(() => this.#workloadScanner.list(isWanted));
  }

  /** Returns the bridge's MAC address, MTU, and IPv4 and IPv6 addresses. */
  bridgeState(): Promise<{ readonly mac: Mac; readonly mtu: number; readonly cidrs: string[] }> {
    return this.#queue.run(async () => {
      const { bridge } = this.#bridge.requireLink();
      const cidrs = bridge.addresses.map(formatCidr);
      return { mac: parseMac(bridge.mac), mtu: bridge.mtu, cidrs };
    });
  }

  /**
   * Restores the host's network configuration if another program has changed it. Returns whether
   * anything was repaired. Call this every few seconds.
   */
  reconcile(nowMs = this.#context.env.clock.nowMs()): Promise<boolean> {
    return this.#queue.run(() => this.#reconcile(nowMs));
  }

  /**
   * Checks the state whose changes the kernel does not announce, which is much cheaper than
   * `reconcile`. Returns true if `reconcile` is needed although the host is unchanged.
   */
  checkUnannouncedState(): boolean {
    if (!this.#isUp) return false;
    const { netns, sysctl } = this.#context;
    if (netns.readIptablesLegacyFilter(netns.host) !== null) return true;
    if (this.#bridge.repairKernelPort()) this.#counters.tapRepairs += 1;
    sysctl.retryFailedWrites();
    this.bootProtector.checkStrandedSockets();
    this.#kernelTableMonitor.check(netns.readTableUsage(netns.host));
    return false;
  }

  async #reconcile(nowMs: number): Promise<boolean> {
    // Do not repair anything before `setUp` has finished or after `tearDown`.
    if (!this.#isUp) return false;
    const { config, env, ip, netns, sysctl, offloadGuard } = this.#context;
    const counters = this.#counters;
    const before = this.counters();
    let links = this.#bridge.links();
    const wanted = (link: LinkState): boolean => link.name === config.bridge;
    if (!links.some(wanted)) {
      env.log.warn('the bridge has disappeared; recreating it', { bridge: config.bridge });
      await this.#bridge.setUp();
      counters.bridgeRepairs += 1;
      links = this.#bridge.links();
    }
    if (await this.#bridge.repairState(links)) counters.bridgeRepairs += 1;
    if (await this.#bridge.repairPorts(links)) counters.bridgeRepairs += 1;
    if (await this.#bridge.repairTap(links)) counters.tapRepairs += 1;
    if (this.#bridge.repairKernelPort()) counters.tapRepairs += 1;
    this.#bridge.checkPorts(links);
    sysctl.retryFailedWrites();
    const bridge = links.find(wanted) ?? this.#bridge.requireLink().bridge;
    if (this.#externalPortRestorer.repair(bridge, links)) {
      counters.bridgeRepairs += 1;
      links = this.#bridge.links();
    }
    this.#checkedMtu.value = bridge.mtu;
    counters.addressRepairs += this.#exposures.repairAddresses(bridge, () =>
      this.routes.createConflictChecker(),
    );
    if (await this.#firewall.repair(links)) counters.ruleRepairs += 1;
    this.ensureBridgeNetfilter();
    ip.change(netns.host, this.#snooping.planRepairs(bridge, links, nowMs));
    ip.change(netns.host, this.#aliasRestorer.planRepairs(bridge.name, links));
    await offloadGuard.reconcile(listWorkloadEntrances(config.bridge, links));
    this.routes.repair();
    await this.#applyForwarding();
    this.bootProtector.update();
    this.#kernelTableMonitor.check(netns.readTableUsage(netns.host));
    await this.#syncNodeRoutes();
    return !isDeepStrictEqual(counters, before);
  }

  /** Whether the kernel routes IPv4 packets that arrive on the bridge. */
  get forwardsIpv4(): boolean {
    const { sysctl, netns } = this.#context;
    return sysctl.read(netns.host, forwardingKey(this.#context.config.bridge)) !== '0';
  }

  /** Whether another program has disabled IPv6 on the bridge by lowering its MTU. */
  get hasLostIpv6(): boolean {
    return (
      this.#context.ipv6Mapping.range !== null &&
      (this.#checkedMtu.value ?? Infinity) < IPV6_MIN_MTU
    );
  }

  #findProblems(): Problem[] {
    const problems = this.#kernelTableMonitor.problems();
    if (this.hasLostIpv6) {
      const text = `this host has no IPv6 overlay address because the bridge MTU was lowered to ${this.#checkedMtu.value}`;
      const fix = chooseAdvice<Fix | string>(
        fixByRunning(formatSetMtuCommand(IPV6_MIN_MTU)),
        'raise WEAVE_MTU in the DaemonSet',
      );
      problems.push(BRIDGE_MISCONFIGURED.create('bridge', text, fix));
    }
    if (this.policyProblem !== null) {
      const text = `network policies and Services do not work between pods on this host: ${this.policyProblem}`;
      problems.push(PROTECTION_FAILED.create('bridge', text, 'the router keeps trying'));
    }
    const { failure } = this.#context.offloadGuard;
    if (failure !== null && this.#restrictsWorkloads()) {
      const text = `VMs and workloads with NET_RAW can bypass filters, because offload requests are not checked on ${failure}`;
      problems.push(OFFLOADS_UNCHECKED.create('firewall/offloads', text));
    }
    return problems;
  }

  /** Returns whether this host has pods, or any container or VM while access rules are in force. */
  #restrictsWorkloads(): boolean {
    if (this.portSecurity.ports()?.length) return true;
    const hasRules =
      this.#context.config.expectNpc || this.reconciler.isMaintaining(ALLOW_RULES_NFT_TABLE);
    return hasRules && this.#bridge.links().some(leadsToWorkload);
  }

  /** Whether the bridge has containers that Weave Net 2 attached. `reconcile` updates the value. */
  get hasLegacyContainers(): boolean {
    return this.#snooping.hasLegacyContainers.value;
  }

  /**
   * Traces probe packets through the firewall and returns the verdicts.
   * @throws {RequestError} If the kernel cannot trace packets.
   */
  probeFirewall(queries: readonly ProbePacket[]): Promise<PacketVerdict[]> {
    const { bridge } = this.#context.config;
    return this.#probeQueue.run(async () => {
      const workloads = await this.attachments();
      return probeFirewall(
        queries,
        { bridge, links: this.#bridge.links(), workloads },
        this.#context,
      );
    });
  }

  /**
   * The reason why network policies cannot be enforced between local pods, or null if they can be
   * enforced.
   */
  get policyProblem(): string | null {
    return this.#netfilter?.problem.value ?? null;
  }

  /** Ensures that bridged packets between workloads traverse netfilter. Call this every second. */
  ensureBridgeNetfilter(): void {
    if (this.#netfilter?.check()) this.#counters.ruleRepairs += 1;
  }

  /**
   * Removes all rules and interfaces, including those in workloads, for `weave reset`.
   * @throws {WeaveError} `reset-incomplete` if anything could not be removed.
   */
  tearDown(): Promise<void> {
    return this.#queue.run(async () => {
      this.#isUp = false;
      this.routes.stop();
      await this.bootProtector.stop();
      await this.reconciler.stop();
      await this.nftTables.stop();
      this.#exposures.forget();
      const leftovers = listRemovableHostResources(this.#context.config.bridge, this.#context);
      const problems = await removeLeftoverResources(leftovers);
      if (problems.length > 0) throw new WeaveError('reset-incomplete', problems.join('; '));
    });
  }

  counters() {
    return { ...this.#counters };
  }
}

/**
 * Returns the interfaces on which frames from local workloads arrive: their ports on the Weave
 * bridge, and other bridges, such as Docker's, whose traffic the host routes and filters.
 */
const listWorkloadEntrances = (bridge: string, links: readonly LinkState[]): LinkState[] =>
  links.filter((link) =>
    link.master === bridge
      ? leadsToWorkload(link)
      : link.kind === 'bridge' &&
        link.name !== bridge &&
        links.every((port) => port.master !== link.name || isVmBridgePort(port)),
  );

const linkNames = (links: readonly LinkState[]): ReadonlySet<string> =>
  new Set(links.map(({ name }) => name));

function checkMtu(mtu: number | null): void {
  if (mtu === null) return;
  if (Number.isInteger(mtu) && mtu >= MIN_BRIDGE_MTU && mtu <= 65535) return;
  throw new ConfigError('--mtu', `expected an MTU between ${MIN_BRIDGE_MTU} and 65535, got ${mtu}`);
}
