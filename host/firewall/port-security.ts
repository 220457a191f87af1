/**
 * Prevents local pods from spoofing source addresses. This module tracks the addresses that each
 * pod's bridge port may use. It also tracks which ports are blocked until their network policies
 * are applied. The state is stored in an nftables table, from which it is read back after a router
 * restart.
 */
import { BRIDGE_PORT_NFT_TABLE } from '../../lib/api/host-resource-names.ts';
import type { PortSecurityReport } from '../../lib/api/status-report.ts';
import { errorText, isResourceExhaustion } from '../../lib/core/errors.ts';
import { waitAtMost } from '../../lib/core/io/waiting.ts';
import { type Ip, parseCidr } from '../../lib/core/ip.ts';
import { parseMac } from '../../lib/core/mac.ts';
import type { NftSetElementInfo } from '../../lib/core/nftables-types.ts';
import type { HostNetworkContext } from '../linux/host-deps.ts';
import { isWorkloadBridgePort, WORKLOAD_VETH_NAME_PREFIX } from '../linux/interface-names.ts';
import type { AttachedWorkload } from '../linux/link-state.ts';
import type { PortTrafficCounters } from '../linux/netns-manager.ts';
import type { ManagedNftTables, NftTableManager } from './nft-table-manager.ts';
import { type GatewayPort, isAllowedSource } from './pod-source-rules.ts';
import {
  type BridgeSnapshot,
  buildTemporaryPortBlock,
  diffPortSecurityRules,
  EMPTY_BRIDGE_SNAPSHOT,
  type PortSecurityRuleState,
  renderPortSecurityRuleset,
} from './port-security-rules.ts';
import {
  type DeviceSeenOnBridgePort,
  decodeCommentsByPort,
  decodeDevicesSeenOnBridgePorts,
  decodePacketCountsByPort,
  decodePodBridgePorts,
  decodePortAddresses,
  type PodBridgePort,
} from './port-security-set-elements.ts';

/** How long a port stays blocked after it exceeds a traffic limit. */
const PENALTY_MS = 10_000;

type DropReason = PortSecurityReport['dropped'][number]['reason'];

/** A source address from which a pod has recently sent packets that were dropped. */
interface DroppedSource {
  readonly port: PodBridgePort;
  readonly address: Ip;
}

export class PortSecurity {
  readonly #context: HostNetworkContext;
  readonly #managedTables: ManagedNftTables<PortSecurityRuleState>;
  /** The bridge ports of the pods on this host, keyed by interface name. */
  readonly #ports = new Map<string, PodBridgePort>();
  /** The `NAMESPACE/NAME` of the pods that have a port, as far as known, keyed by pod ID. */
  #podNames: ReadonlyMap<string, string> = new Map();
  /** The callback that ends `waitUntilOpen`, by port. */
  readonly #openWaiters = new Map<string, () => void>();
  /**
   * The names of the bridge ports that were added since the last `reconcile` call. The next call
   * may receive an interface list that predates these ports, and must not treat them as deleted.
   */
  #recentlyAddedPorts = new Set<string>();
  readonly #trafficMonitor = new PortTrafficLimitMonitor();
  #penaltyEndMs = Number.NEGATIVE_INFINITY;
  #lastTrafficCheckMs = 0;
  #floodingPorts: string[] = [];
  /** Whether the kernel has ever accepted the table. It may lack support for bridge tables. */
  #isInstalled = false;
  #isOldNft = false;
  #bridge = EMPTY_BRIDGE_SNAPSHOT;
  /** Called whenever a pod's bridge port is added, removed or unblocked. */
  onPortsChanged: () => void = () => {};

  constructor(context: HostNetworkContext, filter: NftTableManager, onRepaired: () => void) {
    this.#context = context;
    this.#managedTables = filter.manage({
      tables: [{ family: 'bridge', name: BRIDGE_PORT_NFT_TABLE }],
      debounceMs: 0,
      rules: {
        compile: () => this.#compile(),
        renderAll: renderPortSecurityRuleset,
        renderChange: diffPortSecurityRules,
        adaptToError: (error) => this.#adaptToOldNft(error),
      },
      observer: {
        onApplied: () => {
          if (this.#isInstalled) return;
          this.#isInstalled = true;
          this.onPortsChanged();
        },
        onRepaired: ({ sinceMs }) => {
          onRepaired();
          const text = 'port security rules were modified by another program; restored them';
          context.env.log.warn(text, { sinceMs });
        },
      },
    });
    this.#managedTables.handleSynced();
    const what = 'the port security rules, which stop workloads from spoofing source addresses';
    context.env.health.watch(() => this.#managedTables.findFailure('firewall/ports', what));
  }

  /**
   * Applies the port security rules at startup. The pods' bridge ports are restored from the
   * nftables table that the previous router process left in the kernel.
   * @param present The names of all host interfaces, including those that are detached from the
   *   bridge.
   * @param attached Lists the workloads on the bridge. It is used to find pods that are missing
   *   from the table.
   */
  async setUp(
    present: ReadonlySet<string>,
    attached: () => Promise<readonly AttachedWorkload[]>,
    bridge = this.#bridge,
  ): Promise<void> {
    const { portSecurity: checksPods, expectNpc } = this.#context.config;
    this.#bridge = bridge;
    const stored = checksPods ? this.#storedPorts().filter(({ name }) => present.has(name)) : [];
    const isUntracked = (name: string): boolean =>
      name.startsWith(WORKLOAD_VETH_NAME_PREFIX) && !stored.some((port) => port.name === name);
    // Adopt running pods that are missing from the nftables table, for example after an upgrade.
    // Their bridge ports start unblocked, so that their traffic is not interrupted.
    const untracked =
      checksPods && expectNpc && [...present].some(isUntracked)
        ? (await attached()).flatMap(toPodPorts).filter(({ name }) => isUntracked(name))
        : [];
    for (const port of [...stored, ...untracked]) {
      this.#ports.set(port.name, expectNpc ? port : { ...port, isClosed: false });
    }
    // Gateway pods keep their ranges even if the API server cannot name the pods now.
    const names = this.#listSetElements((list) => decodeCommentsByPort(list('gateways')));
    this.#podNames = new Map(
      stored.flatMap(({ name, pod }) => {
        const podName = names?.get(name);
        return podName === undefined || pod === '' ? [] : [[pod, podName]];
      }),
    );
    this.#managedTables.start();
    await this.#settle();
    this.onPortsChanged();
  }

  /**
   * Allows a pod to send from its addresses on its bridge port. Call this before bringing the pod's
   * interface up.
   * @param waitForOthers Delays the transaction, so that other pods' ports can become part of it.
   * @throws {WeaveError} If the kernel rejects the update.
   */
  async add(
    port: Omit<PodBridgePort, 'isClosed'>,
    waitForOthers?: () => Promise<void>,
  ): Promise<void> {
    if (!this.#context.config.portSecurity) return;
    const known = this.#ports.get(port.name);
    const isSame = known !== undefined && known.pod === port.pod && known.mac === port.mac;
    const isClosed = isSame ? known.isClosed : this.#context.config.expectNpc && this.#isInstalled;
    this.#ports.set(port.name, { ...port, isClosed });
    this.#recentlyAddedPorts.add(port.name);
    // If the kernel has never accepted the table, let the pod start without port security. `weave
    // status` shows a fault in that case.
    if (!this.#isInstalled) return;
    await waitForOthers?.();
    // Wait for the rules, because the pod must not start without them.
    await this.#managedTables.settle();
    this.onPortsChanged();
  }

  /** Removes a pod's port. Call this after the interface has been deleted. Idempotent. */
  async delete(name: string): Promise<void> {
    if (!this.#ports.delete(name)) return;
    await this.#settle();
    this.onPortsChanged();
  }

  /** Returns the ports of local pods, or null if port security is disabled or not installed. */
  ports(): readonly PodBridgePort[] | null {
    return this.#context.config.portSecurity && this.#isInstalled
      ? [...this.#ports.values()]
      : null;
  }

  /** Whether `--pod-sources` names any pod, so that `namePods` must be called for each new port. */
  get needsPodNames(): boolean {
    return this.#context.config.podSources.length > 0;
  }

  /**
   * Applies the ranges of `--pod-sources` to the pods that it names.
   * @param names The `NAMESPACE/NAME` of local pods, keyed by pod ID. Other pods keep their names.
   */
  async namePods(names: ReadonlyMap<string, string>): Promise<void> {
    const present = new Set([...this.#ports.values()].map(({ pod }) => pod));
    this.#podNames = new Map([...this.#podNames, ...names].filter(([pod]) => present.has(pod)));
    await this.#settle();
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
    return [...this.#ports.values()].flatMap(({ name, mac, pod }) => {
      const podName = this.#podNames.get(pod);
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
    const closed = ports.filter((port) => port.isClosed && this.#ports.get(port.name) === port);
    if (closed.length === 0) return;
    for (const port of closed) this.#ports.set(port.name, { ...port, isClosed: false });
    for (const { name } of closed) this.#openWaiters.get(name)?.();
    this.#managedTables.handleChange();
    this.onPortsChanged();
  }

  /**
   * Waits until the kernel passes the traffic of a pod's port. Returns false if `openPorts` has not
   * unblocked the port in time. Calls for the same port must not overlap.
   * @throws {WeaveError} If the kernel rejects the update, or the router is stopping.
   */
  async waitUntilOpen(name: string, timeoutMs: number): Promise<boolean> {
    if (!this.#isInstalled || !this.#ports.has(name)) return true;
    if (this.#ports.get(name)?.isClosed) {
      await waitAtMost(
        new Promise<void>((resolve) => this.#openWaiters.set(name, resolve)),
        timeoutMs,
      );
      this.#openWaiters.delete(name);
    }
    const isOpen = this.#ports.get(name)?.isClosed === false;
    await this.#managedTables.settle();
    return isOpen;
  }

  /**
   * Removes the rules for bridge ports that no longer exist, and temporarily blocks ports that
   * exceed the traffic limits. Call this every few seconds.
   * @param present The names of all host interfaces.
   */
  async reconcile(present: ReadonlySet<string>, bridge = this.#bridge): Promise<void> {
    this.#bridge = bridge;
    const recent = this.#recentlyAddedPorts;
    this.#recentlyAddedPorts = new Set();
    const gone = [...this.#ports.keys()].filter((name) => !present.has(name) && !recent.has(name));
    for (const name of gone) this.#ports.delete(name);
    if (gone.length > 0) this.onPortsChanged();
    if (this.#floodingPorts.length === 0) this.checkTraffic();
    const flooding = this.#floodingPorts.splice(0).filter((name) => present.has(name));
    await this.#settle();
    if (flooding.length > 0) this.#blockTemporarily(flooding);
  }

  /**
   * Returns true if workload bridge ports exceed the traffic limits, which the next `reconcile` then
   * blocks temporarily. A port is omitted if it is already blocked until its network policies are
   * applied. Otherwise, the port would be unblocked too early when the temporary block expires.
   */
  checkTraffic(): boolean {
    const { netns } = this.#context;
    const traffic = netns.readPortTraffic(netns.host);
    this.#lastTrafficCheckMs = traffic.atMs;
    this.#floodingPorts = this.#trafficMonitor
      .check(traffic)
      .filter(isWorkloadBridgePort)
      .filter((name) => this.#ports.get(name)?.isClosed !== true);
    if (this.#floodingPorts.length === 0) return false;
    this.#penaltyEndMs = traffic.atMs + PENALTY_MS;
    return true;
  }

  #blockTemporarily(names: readonly string[]): void {
    const { nft, netns, env } = this.#context;
    try {
      const added = names.map((name) => buildTemporaryPortBlock(name, PENALTY_MS));
      nft.changeElements(netns.host, { removed: [], added });
      const text = 'workloads exceeded the traffic limit; blocking their ports for 10 s';
      env.log.warn(text, { ports: names.join(' ') });
    } catch (error) {
      // Another program has probably just deleted the table. The rule enforcer will restore it.
      env.log.debug('failed to block ports that exceeded the traffic limit', {
        error: errorText(error),
      });
    }
  }

  #compile(): PortSecurityRuleState {
    const ports = [...this.#ports.values()];
    return {
      ports,
      gateways: this.#listGateways(),
      bridge: this.#bridge,
      isOldNft: this.#isOldNft,
      hasClosedPorts:
        ports.some(({ isClosed }) => isClosed) || this.#lastTrafficCheckMs < this.#penaltyEndMs,
      isForPods: this.#context.config.expectNpc,
      allowsIpv6Routers: this.#context.config.allowsIpv6Routers,
    };
  }

  #adaptToOldNft(error: unknown): boolean {
    const text = errorText(error);
    // Older versions of `nft` reject the rules with one of these errors: 1.0.2 with "variable sized
    // data types", and 0.9.3 with "syntax error".
    if (this.#isOldNft || !/variable sized data types|syntax error/.test(text)) return false;
    this.#isOldNft = true;
    const message = 'nft is older than 1.0.3, so pods cannot send ICMP errors or IPv6 packets';
    this.#context.env.log.info(message, { error: text });
    return true;
  }

  /** Applies the rules. A failure is retried, and reported as a fault and by the barrier. */
  async #settle(): Promise<void> {
    await this.#managedTables.settle().catch(() => {});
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

  /** The bridge's MTU, MAC address and external ports, as last passed to `setUp` or `reconcile`. */
  get bridge(): BridgeSnapshot {
    return this.#bridge;
  }

  /**
   * Returns the external bridge ports that are part of a loop. A port is in a loop if it recently
   * received a frame sent by this host.
   */
  loopedPorts(): readonly string[] {
    const looped = this.#listSetElements((list) => decodePacketCountsByPort(list('looped')));
    return this.#bridge.externalPorts.filter((port) => looped?.has(port));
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
        ([port, frames]) => ({
          port,
          reason,
          frames,
        }),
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
