/**
 * Prevents local pods from spoofing source addresses. This module tracks the addresses that each
 * pod's bridge port may use. It also tracks which ports are blocked until their network policies
 * are applied. The state is stored in an nftables table, from which it is read back after a router
 * restart.
 */
import { BRIDGE_PORT_NFT_TABLE } from '../lib/api/host-resource-names.ts';
import type { PortSecurityReport } from '../lib/api/status-report.ts';
import { errorText, isResourceExhaustion } from '../lib/core/errors.ts';
import { OwnedFact } from '../lib/core/facts.ts';
import { hasPassed } from '../lib/core/io/deadlines.ts';
import { waitAtMost } from '../lib/core/io/waiting.ts';
import { type Ip, parseCidr } from '../lib/core/ip.ts';
import { parseMac } from '../lib/core/mac.ts';
import type { NftSetElementInfo } from '../lib/core/nftables-types.ts';
import type { HostFacts } from './facts.ts';
import { TABLES } from './firewall/layout.ts';
import { type GatewayPort, isAllowedSource } from './firewall/pod-source-rules.ts';
import {
  type BridgeSnapshot,
  buildPortSecurityTable,
  diffPortSecurityElements,
  EMPTY_BRIDGE_SNAPSHOT,
  PENALTY_MS,
  type PortPenalty,
  type PortSecurityRuleState,
} from './firewall/port-security-rules.ts';
import {
  type DeviceSeenOnBridgePort,
  decodeCommentsByPort,
  decodeDevicesSeenOnBridgePorts,
  decodePacketCountsByPort,
  decodePodBridgePorts,
  decodePortAddresses,
  type PodBridgePort,
} from './firewall/port-security-set-elements.ts';
import type { HostNetworkContext } from './linux/host-deps.ts';
import {
  isVmBridgePort,
  isWeaveBridgePort,
  isWorkloadBridgePort,
  WORKLOAD_VETH_NAME_PREFIX,
} from './linux/interface-names.ts';
import type { AttachedWorkload, LinkState } from './linux/link-state.ts';
import type { PortTrafficCounters } from './linux/netns-manager.ts';
import type { KernelPlan } from './reconciler/kernel-plan.ts';
import type { ReconciledPlan } from './reconciler/reconciled-plan.ts';
import { type Reconciler, UNTIL_STOPPED } from './reconciler/reconciler.ts';

const TRAFFIC_SAMPLE_INTERVAL_MS = 5000;

type DropReason = PortSecurityReport['dropped'][number]['reason'];

/** A source address from which a pod has recently sent packets that were dropped. */
interface DroppedSource {
  readonly port: PodBridgePort;
  readonly address: Ip;
}

interface PortSecurityPlan extends KernelPlan, PortSecurityRuleState {}

interface PortSecurityHost {
  readonly reconciler: Pick<Reconciler, 'add'>;
  readonly facts: Pick<HostFacts, 'podNames'>;
}

export class PortSecurity {
  readonly #context: HostNetworkContext;
  readonly #host: PortSecurityHost;
  readonly #onRepaired: () => void;
  /** Null until `setUp` has adopted the previous router's ports. */
  #plan: ReconciledPlan<PortSecurityPlan> | null = null;
  /** The bridge ports of the pods on this host, keyed by interface name. */
  readonly #ports = new Map<string, PodBridgePort>();
  /** The ports as a fact. It lags while `add` lets other pods join a transaction. */
  readonly #published = new OwnedFact<readonly PodBridgePort[]>(
    [],
    (a, b) => a.length === b.length && a.every((port, at) => port === b[at]),
  );
  /** The `NAMESPACE/NAME` of the previous router's gateway pods, keyed by pod ID. */
  readonly #adoptedNames = new Map<string, string>();
  /** The callback that ends `waitUntilOpen`, by port. */
  readonly #openWaiters = new Map<string, () => void>();
  readonly #trafficMonitor = new PortTrafficLimitMonitor();
  readonly #penalties = new OwnedFact<readonly PortPenalty[]>([]);
  /** Whether the kernel has ever accepted the table. It may lack support for bridge tables. */
  readonly #isInstalled = new OwnedFact(false);
  readonly #isOldNft = new OwnedFact(false);
  readonly #hasWorkloads = new OwnedFact(false);
  readonly #bridge = new OwnedFact(EMPTY_BRIDGE_SNAPSHOT);

  constructor(context: HostNetworkContext, host: PortSecurityHost, onRepaired: () => void) {
    this.#context = context;
    this.#host = host;
    this.#onRepaired = onRepaired;
  }

  /**
   * Applies the port security rules at startup, and maintains them from then on. Idempotent.
   * @param attached Lists the workloads on the bridge. It is used to find pods that are missing
   *   from the table.
   */
  async setUp(attached: () => Promise<readonly AttachedWorkload[]>): Promise<void> {
    if (this.#plan !== null) return;
    const { config, env } = this.#context;
    if (config.portSecurity) await this.#adoptPorts(attached);
    // The plan does not read the interfaces itself, so that a pod's start does not wait for that.
    env.scheduler.follow("the bridge's ports", () => this.#readInterfaces()).catchUp();
    env.scheduler.everyWhile(
      () => this.#hasWorkloads.value,
      TRAFFIC_SAMPLE_INTERVAL_MS,
      'the traffic limit',
      () => this.checkTraffic(),
    );
    this.#plan = this.#host.reconciler.add<PortSecurityPlan>(UNTIL_STOPPED, {
      name: 'firewall/ports',
      what: 'the port security rules, which stop workloads from spoofing source addresses',
      tables: TABLES.portSecurity,
      isOptional: true,
      plan: () => this.#planTable(),
      diffElements: diffPortSecurityElements,
      adaptToError: (error) => this.#adaptToOldNft(error),
      onApplied: (_plan, _previous, { isRepair }) => {
        this.#isInstalled.value = true;
        if (isRepair) this.#onRepaired();
      },
    });
    await this.#settle();
  }

  /** Restores the pods' ports from the table that the previous router process left. */
  async #adoptPorts(attached: () => Promise<readonly AttachedWorkload[]>): Promise<void> {
    const { config, ip, netns } = this.#context;
    const stored = this.#storedPorts();
    const isUntracked = ({ name }: { readonly name: string }): boolean =>
      name.startsWith(WORKLOAD_VETH_NAME_PREFIX) && !stored.some((port) => port.name === name);
    // Adopt running pods that are missing from the nftables table, for example after an upgrade.
    // Their bridge ports start unblocked, so that their traffic is not interrupted.
    const untracked =
      config.expectNpc && ip.links(netns.host).some(isUntracked)
        ? (await attached()).flatMap(toPodPorts).filter(isUntracked)
        : [];
    // Gateway pods keep their ranges even if the API server cannot name the pods now.
    const names = this.#listSetElements((list) => decodeCommentsByPort(list('gateways')));
    for (const port of [...stored, ...untracked]) {
      this.#ports.set(port.name, config.expectNpc ? port : { ...port, isClosed: false });
      const podName = names?.get(port.name);
      if (podName !== undefined && port.pod !== '') this.#adoptedNames.set(port.pod, podName);
    }
    this.#publish();
  }

  /** Describes the bridge, and forgets each port whose interface is gone, and not just detached. */
  #readInterfaces(): void {
    const { config, ip, netns } = this.#context;
    const links = ip.links(netns.host, 'announced');
    const bridge = links.find(({ name }) => name === config.bridge);
    if (bridge !== undefined) this.#bridge.value = describeBridge(bridge, links);
    const present = new Set(links.map(({ name }) => name).filter(isWorkloadBridgePort));
    this.#hasWorkloads.value = present.size > 0;
    const gone = [...this.#ports.keys()].filter((name) => !present.has(name));
    for (const name of gone) this.#ports.delete(name);
    if (gone.length > 0) this.#publish();
  }

  #publish(): void {
    this.#published.value = [...this.#ports.values()];
  }

  #planTable(): PortSecurityPlan {
    const { config, env } = this.#context;
    const ports = this.#published.value;
    const state = {
      ports,
      // A port that waits for its network policies must not open when a penalty expires.
      penalties: this.#penalties.value.filter(
        ({ name, untilMs }) =>
          !hasPassed(env.clock, untilMs) && !ports.some((it) => it.name === name && it.isClosed),
      ),
      gateways: this.#listGateways(),
      bridge: this.#bridge.value,
      isOldNft: this.#isOldNft.value,
      isForPods: config.expectNpc,
      allowsIpv6Routers: config.allowsIpv6Routers,
    };
    return { ...state, tables: [buildPortSecurityTable(state)] };
  }

  /**
   * Allows a pod to send from its addresses on its bridge port. Call this after creating the pod's
   * interface, and before bringing it up.
   * @param waitForOthers Delays the transaction, so that other pods' ports can become part of it.
   * @throws {WeaveError} If the kernel rejects the update.
   */
  async add(
    port: Omit<PodBridgePort, 'isClosed'>,
    waitForOthers?: () => Promise<void>,
  ): Promise<void> {
    const { portSecurity, expectNpc } = this.#context.config;
    if (!portSecurity) return;
    // A first transaction that is in progress lacks this port. Its table would learn the pod as an
    // ordinary workload, which may then use any source address for five minutes.
    if (!this.#isInstalled.value) await this.#settle();
    const isInstalled = this.#isInstalled.value;
    const known = this.#ports.get(port.name);
    const isSame = known !== undefined && known.pod === port.pod && known.mac === port.mac;
    const isClosed = isSame ? known.isClosed : expectNpc && isInstalled;
    this.#ports.set(port.name, { ...port, isClosed });
    if (isInstalled) await waitForOthers?.();
    this.#publish();
    // The pod must not start without its rules, unless the kernel has never accepted the table.
    // `weave status` shows a fault in that case.
    if (isInstalled) await this.#plan?.settleAnnounced();
  }

  /** Removes a pod's port. Call this after the interface has been deleted. Idempotent. */
  async delete(name: string): Promise<void> {
    if (this.#ports.delete(name)) this.#publish();
    // The kernel's event may have removed the port first, and that change may still be pending.
    if (this.ports() !== null && !this.#plan?.isSettled) await this.#settle();
  }

  /** A fact: the ports of local pods, or null if port security is disabled or not installed. */
  ports(): readonly PodBridgePort[] | null {
    const isActive = this.#context.config.portSecurity && this.#isInstalled.value;
    return isActive ? this.#published.value : null;
  }

  /** Whether `--pod-sources` names any pod, so that `HostFacts.podNames` must name every pod. */
  get needsPodNames(): boolean {
    return this.#context.config.podSources.length > 0;
  }

  /** Returns the sources that pods have recently used, and still may not use. */
  droppedSources(): readonly DroppedSource[] {
    const recorded = this.#listSetElements((list) =>
      decodePortAddresses([...list('dropped-ipv4'), ...list('dropped-ipv6')]),
    );
    const gateways = this.#listGateways();
    return (recorded ?? []).flatMap(({ portName, address }) => {
      const port = this.#ports.get(portName);
      const isAllowed = gateways.some((it) => it.name === portName && isAllowedSource(it, address));
      return port === undefined || isAllowed ? [] : { port, address };
    });
  }

  #listGateways(): GatewayPort[] {
    const { podSources, ipam } = this.#context.config;
    const overlay = [ipam?.universe, ipam?.ipv6Range].flatMap((range) => range ?? []);
    const names = this.#host.facts.podNames.value;
    return this.#published.value.flatMap(({ name, mac, pod }) => {
      const podName = names.get(pod) ?? this.#adoptedNames.get(pod);
      if (podName === undefined) return [];
      const ranges = podSources.flatMap((source) => (source.pod === podName ? source.range : []));
      return ranges.length === 0 ? [] : { name, mac, podName, ranges, overlay };
    });
  }

  /**
   * Unblocks pod ports after their network policies have been applied. Ports that have since been
   * removed or changed are skipped.
   */
  openPorts(ports: readonly PodBridgePort[]): void {
    for (const port of ports) {
      if (!port.isClosed || this.#ports.get(port.name) !== port) continue;
      this.#ports.set(port.name, { ...port, isClosed: false });
      this.#openWaiters.get(port.name)?.();
    }
    this.#publish();
  }

  /**
   * Waits until the kernel passes the traffic of a pod's port. Returns false if `openPorts` has not
   * unblocked the port in time. Calls for the same port must not overlap.
   * @throws {WeaveError} If the kernel rejects the update, or the router is stopping.
   */
  async waitUntilOpen(name: string, timeoutMs: number): Promise<boolean> {
    if (!this.#isInstalled.value || !this.#ports.has(name)) return true;
    if (this.#ports.get(name)?.isClosed) {
      await waitAtMost(
        new Promise<void>((resolve) => this.#openWaiters.set(name, resolve)),
        timeoutMs,
      );
      this.#openWaiters.delete(name);
    }
    const isOpen = this.#ports.get(name)?.isClosed === false;
    await this.#plan?.settleAnnounced();
    return isOpen;
  }

  /** Temporarily blocks the workloads that have exceeded a traffic limit since the last call. */
  checkTraffic(): void {
    const { netns, env } = this.#context;
    const flooding = this.#trafficMonitor
      .check(netns.readPortTraffic(netns.host))
      .filter(isWorkloadBridgePort);
    if (flooding.length === 0) return;
    const nowMs = env.clock.nowMs();
    this.#penalties.value = [
      ...this.#penalties.value.filter((it) => it.untilMs > nowMs && !flooding.includes(it.name)),
      ...flooding.map((name) => ({ name, untilMs: nowMs + PENALTY_MS })),
    ];
    const text = 'workloads exceeded the traffic limit; blocking their ports for 10 s';
    env.log.warn(text, { ports: flooding.join(' ') });
  }

  #adaptToOldNft(error: unknown): boolean {
    const text = errorText(error);
    // Older versions of `nft` reject the rules with one of these errors: 1.0.2 with "variable sized
    // data types", and 0.9.3 with "syntax error".
    if (this.#isOldNft.value || !/variable sized data types|syntax error/.test(text)) return false;
    this.#isOldNft.value = true;
    const message = 'nft is older than 1.0.3, so pods cannot send ICMP errors or IPv6 packets';
    this.#context.env.log.info(message, { error: text });
    return true;
  }

  /** Applies the rules. A failure is retried, and reported as a fault and by the barrier. */
  async #settle(): Promise<void> {
    await this.#plan?.settleAnnounced().catch(() => {});
  }

  /**
   * Returns whether the port security nftables table exists in the kernel. The previous router
   * process may have created it.
   */
  hasTable(): boolean {
    return this.#listSetElements((list) => list('flood')) !== null;
  }

  /** Returns the allowed source addresses of each pod port, as read from the kernel. */
  addressesByPort(): ReadonlyMap<string, readonly Ip[]> {
    return new Map(this.#storedPorts().map(({ name, addresses }) => [name, addresses]));
  }

  /**
   * Returns the MAC and IP addresses that VMs and LAN devices on the bridge have sent from in the
   * last few seconds.
   */
  observedNics(): readonly DeviceSeenOnBridgePort[] {
    return this.#listSetElements((list) => decodeDevicesSeenOnBridgePorts(list('nics'))) ?? [];
  }

  /** The bridge's MTU, MAC address and external ports. It is a fact. */
  get bridge(): BridgeSnapshot {
    return this.#bridge.value;
  }

  /**
   * Returns the external bridge ports that are part of a loop. A port is in a loop if it recently
   * received a frame sent by this host.
   */
  loopedPorts(): readonly string[] {
    const looped = this.#listSetElements((list) => decodePacketCountsByPort(list('looped')));
    return this.bridge.externalPorts.filter((port) => looped?.has(port));
  }

  #storedPorts(): readonly PodBridgePort[] {
    return this.#listSetElements(decodePodBridgePorts) ?? [];
  }

  /**
   * Calls `read` with a function that lists the elements of a set in the port security nftables
   * table. Returns the result of `read`, or null if the table does not exist.
   */
  #listSetElements<T>(read: (list: (set: string) => readonly NftSetElementInfo[]) => T): T | null {
    const { nft, netns } = this.#context;
    try {
      return read((set) => nft.listElements(netns.host, BRIDGE_PORT_NFT_TABLE, set));
    } catch (error) {
      // Rethrow errors such as running out of file descriptors. If they were treated as a missing
      // table, the router would discard the rules of existing pods.
      if (isResourceExhaustion(error)) throw error;
      return null;
    }
  }

  report(): PortSecurityReport {
    const dropped = (set: string, reason: DropReason) =>
      [...(this.#listSetElements((list) => decodePacketCountsByPort(list(set))) ?? [])].map(
        ([port, frames]) => ({ port, reason, frames }),
      );
    return {
      pods: this.#ports.size,
      isolated: [...this.#ports.values()].filter(({ isClosed }) => isClosed).length,
      dropped: [
        ...dropped('unknown', 'unknown-source'),
        ...dropped('flood', 'rate-limit'),
        ...dropped('multicast-flood', 'multicast-limit'),
        ...dropped('blocked', 'closed'),
        ...dropped('routers', 'ipv6-router'),
      ],
    };
  }
}

function describeBridge(
  { name, mtu, mac }: LinkState,
  links: readonly LinkState[],
): BridgeSnapshot {
  const others = links.filter((link) => link.master === name && !isWeaveBridgePort(link.name));
  const externalPorts = others.map((link) => link.name);
  const hasPhysicalNetworks = !others.every(isVmBridgePort);
  const elsewhere = links.filter(({ master }) => master !== null && master !== name);
  const lans = new Set(
    elsewhere.filter((link) => !isVmBridgePort(link)).map(({ master }) => master),
  );
  const lanPorts = elsewhere.filter(({ master }) => lans.has(master)).map(({ index }) => index);
  return { mtu, mac, externalPorts, hasPhysicalNetworks, lanPorts };
}

/**
 * Converts an attachment to a pod port. Returns an empty list if the workload was not attached
 * through CNI.
 */
function toPodPorts({ target, portName, mac, cidrs }: AttachedWorkload): PodBridgePort[] {
  if (!target.startsWith('cni:')) return [];
  const addresses = cidrs.map((cidr) => parseCidr(cidr).address);
  return [{ name: portName, mac: parseMac(mac), addresses, pod: '', isClosed: false }];
}

/** The maximum number of frames and bytes per second that a workload may send into the bridge. */
export const PORT_TRAFFIC_LIMITS_PER_SECOND = { frames: 1_000_000, bytes: 12_500_000_000 } as const;

/**
 * Detects bridge ports that exceed `PORT_TRAFFIC_LIMITS_PER_SECOND`. It polls the kernel's
 * interface counters, because an nftables rate limit on every packet would use too much CPU.
 */
export class PortTrafficLimitMonitor {
  #previousCounters: PortTrafficCounters = { atMs: 0, ports: new Map() };

  /** Returns the ports that exceeded a limit since the previous call. */
  check(now: PortTrafficCounters): string[] {
    const last = this.#previousCounters;
    this.#previousCounters = now;
    const seconds = (now.atMs - last.atMs) / 1000;
    if (seconds <= 0) return [];
    return [...now.ports].flatMap(([name, { frames, bytes }]) => {
      const before = last.ports.get(name);
      if (before === undefined) return [];
      const isAbove =
        frames - before.frames > PORT_TRAFFIC_LIMITS_PER_SECOND.frames * seconds ||
        bytes - before.bytes > PORT_TRAFFIC_LIMITS_PER_SECOND.bytes * seconds;
      return isAbove ? [name] : [];
    });
  }
}
