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
import { RequestError, WeaveError } from '../lib/core/errors.ts';
import { derive, OwnedFact, untracked } from '../lib/core/facts.ts';
import { deferFirewallError } from '../lib/core/io/commit-barrier.ts';
import { runAgainAfter } from '../lib/core/io/deadlines.ts';
import type { Pace } from '../lib/core/io/follower.ts';
import { type Cidr, formatCidr } from '../lib/core/ip.ts';
import { IPV6_MIN_MTU } from '../lib/core/limits.ts';
import { type Mac, parseMac } from '../lib/core/mac.ts';
import { chooseAdvice } from '../lib/core/pod-advice.ts';
import { type Fix, fixByRunning, type Problem } from '../lib/core/problem.ts';
import { PROTECTION_FAILED } from '../lib/core/problems.ts';
import type { Scope } from '../lib/core/scope.ts';
import { formatSetMtuCommand } from '../lib/health/problem-list.ts';
import { BootProtector } from './boot/boot-protector.ts';
import { AttachedWorkloadScanner } from './bridge/attached-workload-scanner.ts';
import { Bridge, type KernelPort } from './bridge/bridge.ts';
import { BridgeNetfilter } from './bridge/bridge-netfilter.ts';
import { ExternalPortRestorer } from './bridge/external-port-restorer.ts';
import { MulticastSnooping } from './bridge/multicast-snooping.ts';
import { PortAliasRestorer } from './bridge/port-alias-restorer.ts';
import { HostFacts } from './facts.ts';
import { isForwarding } from './forwarding/ipv4-forwarding.ts';
import { HostFirewall } from './host-firewall.ts';
import { JobQueue } from './job-queue.ts';
import type { HostNetworkContext } from './linux/host-deps.ts';
import { isVmBridgePort, isWorkloadBridgePort, leadsToWorkload } from './linux/interface-names.ts';
import { KernelTableMonitor } from './linux/kernel-table-monitor.ts';
import type { AttachedWorkload, LinkState } from './linux/link-state.ts';
import { PortSecurity } from './port-security.ts';
import { probeFirewall } from './probe-firewall.ts';
import { BRIDGE_MISCONFIGURED, OFFLOADS_UNCHECKED } from './problems.ts';
import type { KernelPlan } from './reconciler/kernel-plan.ts';
import type { ReconciledPlan } from './reconciler/reconciled-plan.ts';
import { Reconciler, UNTIL_STOPPED } from './reconciler/reconciler.ts';
import { listRemovableHostResources, removeLeftoverResources } from './removable-resources.ts';
import {
  ExposedAddressManager,
  type ExposedAddressRecord,
} from './routes/exposed-address-manager.ts';
import { HostRouteManager, Ipv6ForwardingChecker } from './routes/host-route-manager.ts';
import { addNodeRouting, type NodeRouting, planNodeRouting } from './routes/node-route-manager.ts';

/** Maximum number of pending calls. Further calls fail with `host-busy`. */
const MAX_WAITING_CALLS = 256;
/** The intervals limit the cost of constant changes, and of a program that undoes each repair. */
const PACES = {
  routes: { delayMs: 0, intervalMs: 1000 },
  /** The delay lets another program's script finish its steps, such as a firewall's reload. */
  repairs: { delayMs: 1000, intervalMs: 5000 },
};
/** The kernel announces neither that it has stopped snooping, nor that an eBPF program is gone. */
const BRIDGE_RECHECK_MS = 60_000;

export class HostNetwork {
  readonly #queue = new JobQueue(MAX_WAITING_CALLS);
  /** A separate queue for firewall probes, so that they do not delay configuration changes. */
  readonly #probeQueue = new JobQueue(MAX_WAITING_CALLS);
  /** Applies the plans of the host and of the features. */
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
  /** Null until `setUpFirewall`. The previous run's rules stay until then. */
  readonly #firewall = new OwnedFact<HostFirewall | null>(null, Object.is);
  #bridgePlan: ReconciledPlan<KernelPlan> | null = null;
  readonly routes: HostRouteManager;
  /** The routes to other Kubernetes nodes, or null unless this is a cluster's primary network. */
  #nodeRouting: NodeRouting | null = null;
  readonly bootProtector: BootProtector;
  readonly ipv6Forwarding: Ipv6ForwardingChecker;
  readonly portSecurity: PortSecurity;
  readonly #context: HostNetworkContext;
  readonly #kernelTableMonitor = new KernelTableMonitor();
  readonly #scope: Pick<Scope, 'isStopping'>;
  readonly #repairPace: Pace;
  /** The host's interfaces without workloads' ports, whose changes then disturb no reader. */
  readonly #links = derive(() =>
    this.#bridge.links().filter(({ name }) => !isWorkloadBridgePort(name)),
  );
  readonly #bridgeMtu = derive(
    () => this.#links.value.find(({ name }) => name === this.#context.config.bridge)?.mtu,
  );
  readonly #counters = {
    ruleRepairs: 0,
    bridgeRepairs: 0,
    tapRepairs: 0,
    addressRepairs: 0,
    portRepairs: 0,
  };

  /** Creates the manager without changing the host. */
  constructor(
    context: HostNetworkContext,
    scope: Pick<Scope, 'isStopping'> = { isStopping: false },
    paces = PACES,
  ) {
    const { bridge, expectNpc, kubernetes } = context.config;
    this.#context = context;
    this.#scope = scope;
    this.#repairPace = paces.repairs;
    this.#bridge = new Bridge(context);
    // Pass bridged packets through netfilter if network policies are enabled, or if Weave Net is
    // the primary pod network. In the second case, kube-proxy must be able to apply NAT to Service
    // replies between pods on the same node.
    const needsNetfilter = expectNpc || kubernetes?.isSecondNetwork === false;
    this.#netfilter = needsNetfilter ? new BridgeNetfilter(bridge, context) : null;
    this.#exposures = new ExposedAddressManager(context, this.#bridge, () =>
      this.routes.createConflictChecker(),
    );
    this.routes = new HostRouteManager(context, this.#exposures, this.facts, paces.routes);
    this.bootProtector = new BootProtector(context, this.routes);
    const { routes, bootProtector } = this;
    this.reconciler = new Reconciler({ ...context, routes, bootProtector });
    this.ipv6Forwarding = new Ipv6ForwardingChecker(context);
    this.#externalPortRestorer = new ExternalPortRestorer(context);
    this.#workloadScanner = new AttachedWorkloadScanner(this.#bridge, context);
    this.portSecurity = new PortSecurity(context, this, () => {
      this.#counters.portRepairs += 1;
    });
    context.env.health.watch(() => this.#findProblems());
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
      if (hasOldRules) this.#exposures.restoreAddresses();
      return hasOldRules;
    });
  }

  /**
   * Applies the firewall rules, updates workload MTUs, and starts to repair what other programs
   * change. Call this after `setUpBridge`.
   * @throws {WeaveError} `ip-failed` or `nft-failed`.
   */
  async setUpFirewall(): Promise<void> {
    await this.#queue.run(async () => {
      this.#firewall.value ??= this.#createFirewall();
      await this.#firewall.value.settle();
      await this.reconciler.flushGuard.start();
      this.#exposures.restoreAddresses();
      await this.#workloadScanner.syncMtu(this.#bridge.previousMtu);
      this.ensureBridgeNetfilter();
      await this.portSecurity.setUp(() => this.#workloadScanner.list());
      await this.#guardOffloads(this.#bridge.links());
      this.routes.check();
      this.bootProtector.start(this.#firewall.value);
    });
    this.#bridgePlan ??= this.#addBridgePlan();
    // The plan retries a failure.
    await this.#bridgePlan.settle().catch(() => {});
  }

  #createFirewall(): HostFirewall {
    const { reconciler, facts } = this;
    const context = this.#context;
    if (context.config.kubernetes?.isSecondNetwork === false) {
      this.#nodeRouting = addNodeRouting(context, reconciler, () => {
        const wanted = facts.nodeRoutes.value;
        return (
          wanted && planNodeRouting(context, this.#links.value, this.routes.exposedCidrs(), wanted)
        );
      });
    }
    return new HostFirewall({
      ...context,
      reconciler,
      facts,
      scope: this.#scope,
      repairPace: this.#repairPace,
      links: this.#links,
      exposures: this.#exposures,
      routedNodes: this.#nodeRouting?.nodes ?? null,
      counters: this.#counters,
    });
  }

  /** The repairs are chosen in the queue, because a request before them may change the bridge. */
  #addBridgePlan(): ReconciledPlan<KernelPlan> {
    const { monitor, env } = this.#context;
    return this.reconciler.add<KernelPlan>(UNTIL_STOPPED, {
      name: 'bridge/repair',
      what: 'the bridge and its ports',
      pace: this.#repairPace,
      plan: () => {
        monitor.changeCount('interfaces');
        // A saved address may wait for a conflicting route to go.
        monitor.changeCount('paths');
        runAgainAfter(env.clock, BRIDGE_RECHECK_MS);
        return this.#scope.isStopping ? null : {};
      },
      onApplied: () => this.#queue.run(() => this.#repairBridge()),
    });
  }

  /**
   * Attaches the TAP device to the bridge. The data plane must have opened the device first.
   * Idempotent.
   * @param kernelPort The VXLAN device to attach instead, or null to attach the TAP
   *   device. If omitted, the value from the previous call is used.
   */
  attachTap(kernelPort?: KernelPort | null): Promise<void> {
    return this.#queue.run(async () => this.#bridge.attachTap(kernelPort));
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
      const changed = await this.#exposures.expose(cidr, options, async () => {
        await this.#firewall.value?.settle();
        // A stopping router keeps its rules as they are, so they may lack the address.
        if (this.#scope.isStopping) throw new WeaveError('stopping', 'the router is stopping');
      });
      this.routes.check();
      return changed;
    });
  }

  /** Removes an overlay address from the host (`weave hide`), and returns whether it had it. */
  hide(cidr: string): Promise<boolean> {
    return this.#queue.run(async () => {
      const changed = this.#exposures.hide(cidr);
      await this.#firewall.value?.settle().catch(deferFirewallError);
      this.routes.check();
      return changed;
    });
  }

  /**
   * Resolves once the host's own tables, routes and forwarding match the current facts. It does
   * nothing before `setUpFirewall`.
   */
  async settleFirewall(): Promise<void> {
    const firewall = untracked(() => this.#firewall.value);
    if (firewall === null) return;
    await this.#nodeRouting?.settle();
    this.routes.check();
    await firewall.settle();
  }

  /** Filters the other interfaces of a container. Call this before its new port is brought up. */
  async filterAttachedContainers(): Promise<void> {
    await this.#firewall.value?.settleBridgeTable();
  }

  /** A fact: whether the kernel has the DNS redirect, which needs `setUpFirewall` and NAT. */
  get redirectsDns(): boolean {
    return this.#firewall.value?.redirectsDns ?? false;
  }

  /** Call this only after the data plane has stopped, because it may admit workers to port 53. */
  async removeDnsRedirect(): Promise<void> {
    await this.#firewall.value?.removeDnsRedirect();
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

  /** Repairs now what other programs have changed, and returns whether there was anything. */
  async reconcile(): Promise<boolean> {
    const before = this.counters();
    this.checkUnannouncedState();
    this.#context.monitor.dispatchTableChanges();
    await this.#bridgePlan?.commit();
    await this.settleFirewall();
    return !isDeepStrictEqual(this.#counters, before);
  }

  /** Checks the state whose changes the kernel does not announce. Call this every five seconds. */
  checkUnannouncedState(): void {
    if (this.#bridgePlan === null) return;
    const { netns, sysctl } = this.#context;
    this.#firewall.value?.thirdPartyChains.readIptablesLegacy();
    if (this.#bridge.repairKernelPort()) this.#counters.tapRepairs += 1;
    sysctl.retryFailedWrites();
    this.#kernelTableMonitor.check(netns.readTableUsage(netns.host));
  }

  async #repairBridge(): Promise<void> {
    const { config, env, ip, netns } = this.#context;
    const counters = this.#counters;
    let links = this.#bridge.links();
    const wanted = (link: LinkState): boolean => link.name === config.bridge;
    if (!links.some(wanted)) {
      env.log.warn('the bridge has disappeared; recreating it', { bridge: config.bridge });
      await this.#bridge.setUp();
      counters.bridgeRepairs += 1;
      links = this.#bridge.links();
    }
    if (this.#bridge.repairState(links)) counters.bridgeRepairs += 1;
    if (this.#bridge.repairPorts(links)) counters.bridgeRepairs += 1;
    if (this.#bridge.repairTap(links)) counters.tapRepairs += 1;
    this.#bridge.checkPorts(links);
    const bridge = links.find(wanted) ?? this.#bridge.requireLink().bridge;
    if (this.#externalPortRestorer.repair(bridge, links)) {
      counters.bridgeRepairs += 1;
      links = this.#bridge.links();
    }
    counters.addressRepairs += this.#exposures.repairAddresses(bridge);
    this.ensureBridgeNetfilter();
    ip.change(netns.host, this.#snooping.planRepairs(bridge, links, env.clock.nowMs()));
    ip.change(netns.host, this.#aliasRestorer.planRepairs(bridge.name, links));
    await this.#guardOffloads(links);
  }

  #guardOffloads(links: readonly LinkState[]): Promise<void> {
    const { config, offloadGuard } = this.#context;
    return offloadGuard.reconcile(listWorkloadEntrances(config.bridge, links));
  }

  /** Whether the kernel routes IPv4 packets that arrive on the bridge. */
  get forwardsIpv4(): boolean {
    return isForwarding(this.#context, this.#context.config.bridge);
  }

  /** Whether another program has disabled IPv6 on the bridge by lowering its MTU. */
  get hasLostIpv6(): boolean {
    return (
      this.#context.ipv6Mapping.range !== null && (this.#bridgeMtu.value ?? Infinity) < IPV6_MIN_MTU
    );
  }

  #findProblems(): Problem[] {
    const problems = this.#kernelTableMonitor.problems();
    if (this.hasLostIpv6) {
      const text = `this host has no IPv6 overlay address because the bridge MTU was lowered to ${this.#bridgeMtu.value}`;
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

  /** Whether the bridge has containers that Weave Net 2 attached. It is a fact. */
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

  get needsBridgeNetfilter(): boolean {
    return this.#netfilter !== null;
  }

  /** Ensures that bridged packets between workloads traverse netfilter. Call this every second. */
  ensureBridgeNetfilter(): void {
    if (this.#netfilter?.check()) this.#counters.ruleRepairs += 1;
  }

  /** Stops maintaining the host's configuration, and leaves it in place. */
  async stop(): Promise<void> {
    this.#bridgePlan = null;
    this.routes.stop();
    await Promise.all([this.bootProtector.stop(), this.reconciler.stop()]);
  }

  /**
   * Removes all rules and interfaces, including those in workloads, for `weave reset`.
   * @throws {WeaveError} `reset-incomplete` if anything could not be removed.
   */
  async tearDown(): Promise<void> {
    // This precedes the queue, because a plan that is being applied may wait for its turn there.
    await this.stop();
    await this.#queue.run(async () => {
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
