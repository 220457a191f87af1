/**
 * Interfaces to the host's links, firewall, network namespaces, sysctls and container engines.
 * host/linux/ and host/firewall/ provide the real implementations, and tests substitute fakes.
 * Errors carry a stable code.
 */

import type { ContainerEngines } from '../../lib/core/container-types.js';
import type { Env } from '../../lib/core/env.js';
import type { Cidr, Endpoint, Family, Ip } from '../../lib/core/ip.js';
import type { Ipv4ToIpv6Mapping } from '../../lib/core/ipv6-mapping.js';
import type { Mac } from '../../lib/core/mac.js';
import type {
  NftBaseChainSpec,
  NftChainInfo,
  NftRuleInfo,
  NftSetElement,
  NftSetElementInfo,
  NftTraceEvent,
} from '../../lib/core/nftables-types.js';
import type { NftablesBatch } from '../../lib/sys/netlink/nftables-batch.js';
import type { RouteLookupPorts } from '../../lib/sys/netlink/route-messages.js';
import type { KernelTableUsage } from './kernel-table-monitor.js';
import type { LinkState, RouteState } from './link-state.js';
import type { NetworkConfigChange } from './network-config-change.js';

/**
 * An open handle to a network namespace. It keeps the namespace alive, and is not affected by PID
 * reuse.
 */
export interface NetnsHandle {
  /**
   * A path for `setns` that is valid while the handle is open, or null for the router's own
   * namespace.
   */
  readonly path: string | null;
  /** The namespace's 32-bit inode number, which is unique among existing namespaces. */
  readonly inode: number;
  /** Closes the handle. Idempotent. */
  close(): void;
}

/**
 * Describes a veth pair between a host bridge and a namespace. Both ends are created in the down
 * state.
 */
export interface VethPairSpec {
  /** The name of the veth's host-side interface, which is attached to the bridge. */
  readonly portName: string;
  readonly bridge: string;
  /** The name of the veth's workload-side interface, which is created in `netns`. */
  readonly name: string;
  readonly netns: NetnsHandle;
  /** The MAC address of the workload-side interface, or null for a random address. */
  readonly mac: Mac | null;
  /** The MTU of both ends, or null to use the bridge's MTU. */
  readonly mtu: number | null;
  /** The alias of the host-side interface, at most 255 bytes. */
  readonly alias?: string;
}

export interface RateLimit {
  readonly bitsPerSecond: number;
  /** The amount that may be sent at full speed, or null to derive it from the rate. */
  readonly burstBits: number | null;
}

/** The limits for traffic to (ingress) and from (egress) a workload. Null means unlimited. */
export interface BandwidthLimits {
  readonly ingress: RateLimit | null;
  readonly egress: RateLimit | null;
}

export interface UnderlayRoutingPlan {
  /** The name of the overlay bridge. */
  readonly bridge: string;
  /** The overlay subnets in which this host has an address. */
  readonly overlayNetworks: readonly Cidr[];
  /**
   * The router's base port number (`--port`). The router also uses the port numbers that follow it.
   */
  readonly meshPort: number;
  /** The destination ports that this router uses to connect to other hosts. */
  readonly peerPorts: readonly number[];
  /** The peers that this router has dialled on a port other than the default. */
  readonly peerEndpoints?: readonly Endpoint[];
}

export interface LanRoutingPlan {
  /** The IPv4 routes to install. */
  readonly routes: readonly RouteState[];
  /** The source networks to which the routes apply. They also apply to new outgoing connections. */
  readonly sources: readonly Cidr[];
  /** Whether to keep all installed routes and rules, and only add the missing ones. */
  readonly keepsExistingRoutes?: boolean;
}

/** Reads and changes interfaces, addresses and routes. */
export interface IpConfigurator {
  /**
   * Returns all interfaces in the namespace.
   * @throws {SysError} If the netlink request fails.
   */
  links(netns: NetnsHandle): LinkState[];
  /**
   * Returns the interface with the given name or index, or null if there is none.
   * @throws {SysError} If the netlink request fails.
   */
  link(netns: NetnsHandle, nameOrIndex: string | number): LinkState | null;
  /**
   * Returns the routes in the main table. The family defaults to IPv4.
   * @throws {SysError} If the netlink request fails.
   */
  routes(netns: NetnsHandle, family?: Family): RouteState[];
  /**
   * Returns the name of the egress interface for an address, taking policy routing into account.
   * Returns an empty string if there is no route.
   */
  egressDevice(netns: NetnsHandle, address: Ip, ports?: RouteLookupPorts): string;
  /**
   * Applies the changes in order, and stops at the first failure without rolling back.
   * @throws {WeaveError} `ip-failed`, naming the interface and the cause.
   */
  change(netns: NetnsHandle, changes: readonly NetworkConfigChange[]): void;
  /**
   * Creates a veth pair, and returns the index and MAC address of its host end.
   * @throws {SysError} `EEXIST` if either name is in use.
   * @throws {WeaveError} `ip-failed` for any other failure.
   */
  addVethPair(plan: VethPairSpec): Pick<LinkState, 'index' | 'mac'>;
  /**
   * Limits the bandwidth of the workload behind a bridge port. An egress limit creates the device
   * `deriveIfbName(portName)`, which the caller must delete together with the port. Idempotent.
   * @throws {WeaveError} `ip-failed` if the kernel cannot apply a limit.
   */
  limitBandwidth(portName: string, limits: BandwidthLimits): void;
  /**
   * Deletes a host interface and its veth peer. The method is asynchronous because the kernel takes
   * several milliseconds. It succeeds even if the interface no longer exists.
   * @throws {SysError} If the netlink request fails.
   */
  remove(index: number): Promise<void>;
  /**
   * Sets a bridge's MTU explicitly, so that the kernel stops deriving it from the bridge's ports.
   * @throws {SysError} If the netlink request fails.
   */
  pinMtu(netns: NetnsHandle, bridge: string, mtuBytes: number): void;
  /**
   * Installs routing rules for replies to clients outside the overlay whose addresses happen to be
   * in the overlay range. The rules send those replies over the default route instead of to the
   * bridge. Idempotent.
   * @param overlayAddress This host's overlay address, or null to remove the rules.
   * @param routesChanged Whether the default route may have changed since the last call.
   * @throws {SysError} If the netlink request fails.
   */
  syncReplyRoutes(netns: NetnsHandle, overlayAddress: Cidr | null, routesChanged: boolean): void;
  /**
   * Installs routing rules that keep the mesh's own traffic off the overlay. Call this at startup
   * and whenever routes change. Idempotent.
   * @throws {SysError} If the netlink request fails.
   */
  syncUnderlayRoutes(netns: NetnsHandle, plan: UnderlayRoutingPlan): void;
  /**
   * Replaces the kernel routes to LANs behind other hosts (`weave route`). Returns whether anything
   * changed.
   * @throws {SysError} If the netlink request fails.
   */
  syncLanRoutes(netns: NetnsHandle, plan: LanRoutingPlan): boolean;
}

/** Identifies an nftables table by family and name. */
export interface NftTableName {
  readonly family: 'ip' | 'ip6' | 'inet' | 'arp' | 'bridge';
  readonly name: string;
}

interface NftChainName {
  readonly family: string;
  readonly table: string;
  readonly name: string;
}

/** An atomic update to the set elements of `bridge` family tables. */
export interface NftSetElementUpdate {
  /** Elements to delete. Elements that do not exist are ignored. */
  readonly removed: readonly NftSetElement[];
  readonly added: readonly NftSetElement[];
  /**
   * Base chains to change in the same transaction. The chains are attached to their netfilter hooks
   * if `isHooked` is true, and are removed otherwise.
   */
  readonly hooks?: { readonly chains: readonly NftBaseChainSpec[]; readonly isHooked: boolean };
}

/**
 * An nftables filter in a workload's namespace that only accepts multicast sent from the
 * interface's subnets. Each interface has a separate chain.
 */
export interface MulticastSourceFilter {
  readonly table: string;
  readonly chain: string;
  readonly interfaceName: string;
  readonly networks: readonly Cidr[];
}

/** A netlink socket for nftables. Closing it deletes the tables that it owns. */
export interface NftSocket {
  /**
   * Applies a transaction, and then reports all earlier changes to the callers of `NftTool.watch`.
   * @throws {SysError} If the kernel rejects it.
   */
  commit(batch: NftablesBatch): void;
  close(): void;
}

export interface NftTool {
  openSocket(netns: NetnsHandle): NftSocket;
  /**
   * Replaces an interface's multicast filter, using netlink.
   * @throws {WeaveError} `nft-failed` if the kernel rejects it.
   */
  guardMulticast(netns: NetnsHandle, guard: MulticastSourceFilter): void;
  /**
   * Deletes a chain from an `ip` family table, using netlink. The table is deleted too if this was
   * its last chain, or if `chain` is null. Idempotent.
   * @throws {WeaveError} `nft-failed` if the kernel rejects it.
   */
  removeChain(netns: NetnsHandle, table: string, chain: string | null): void;
  /**
   * Applies an `nft` script as a single transaction.
   * @throws {WeaveError} `nft-failed` if the script is rejected.
   */
  apply(netns: NetnsHandle, script: string): Promise<void>;
  /**
   * Returns a digest of the tables' flags, chains, rules, sets and elements, or an empty string if
   * none of the tables exist.
   * @throws {SysError} If the netlink request fails.
   */
  fingerprint(netns: NetnsHandle, tables: readonly NftTableName[]): string;
  /**
   * Calls `onTouched` whenever another process may have changed one of the tables. Returns a
   * function that stops watching.
   */
  watch(
    netns: NetnsHandle,
    tables: readonly NftTableName[],
    onTouched: () => void,
  ): () => Promise<void>;
  /**
   * Returns the elements of a set. The table's family is `bridge` by default.
   * @throws {SysError} `ENOENT` if the set does not exist.
   */
  listElements(
    netns: NetnsHandle,
    table: string,
    set: string,
    family?: NftTableName['family'],
  ): readonly NftSetElementInfo[];
  /**
   * Adds and deletes set elements over netlink, without running `nft`.
   * @throws {SysError} If the kernel rejects the update.
   */
  changeElements(netns: NetnsHandle, change: NftSetElementUpdate): void;
  /**
   * Returns the chains of all tables in all families.
   * @throws {SysError} If the netlink request fails.
   */
  listChains(netns: NetnsHandle): readonly NftChainInfo[];
  /**
   * Looks up the rule that an nftrace event refers to. Returns the chain as `FAMILY TABLE CHAIN`,
   * and the rule in `nft` syntax.
   */
  describeRule(
    netns: NetnsHandle,
    step: Pick<NftTraceEvent, 'family' | 'table' | 'chain' | 'handle'>,
  ): Promise<{ readonly chain: string; readonly rule: string | null }>;
  /**
   * Returns the rules of a chain, or an empty list if the chain does not exist.
   * @throws {SysError} If the netlink request fails.
   */
  readRules(netns: NetnsHandle, chain: NftChainName): readonly NftRuleInfo[];
}

export interface FirewallPacketTracer {
  /**
   * Injects a packet, and returns the trace events of all packets traced in the meantime.
   * @param packet An Ethernet frame to be received on `device`, or an IP packet to be sent from
   *   this host if `device` is null. `egress` is the interface through which to send it.
   * @param isComplete Returns whether enough events have been collected.
   * @throws {SysError} If the packet cannot be injected.
   */
  trace(
    netns: NetnsHandle,
    packet: {
      readonly bytes: Uint8Array;
      readonly device: string | null;
      readonly egress?: string | undefined;
    },
    isComplete: (steps: readonly NftTraceEvent[]) => boolean,
  ): Promise<readonly NftTraceEvent[]>;
}

export interface NetnsManager {
  /**
   * The host's network namespace, in which the router runs. Tests can substitute another namespace.
   */
  readonly host: NetnsHandle;
  /**
   * Opens the namespace at `path`. Resource exhaustion errors are rethrown unchanged (see
   * `isResourceExhaustion`).
   * @throws {WeaveError} `netns-not-found` or `netns-invalid`.
   */
  open(path: string): NetnsHandle;
  /** Returns the path of a namespace created by `ip netns add`, or null if there is none. */
  findNamed(name: string): string | null;
  /** Returns the path of a process's network namespace, or null if there is no such process. */
  findProcess(pid: number): string | null;
  /** Returns the `ip netns` name of a namespace, or null if it has none. */
  nameOf(inode: number): string | null;
  /** Returns the full ID of a process's container, or null if it has none or that is ambiguous. */
  containerOf(pid: number): string | null;
  /**
   * Returns the namespace's ID (nsid) as seen from the host, or null if no ID is assigned. The ID
   * equals the `peerNetnsId` of host veths that lead into the namespace.
   */
  idOf(netns: NetnsHandle): number | null;
  /**
   * Returns every network namespace that is named in /run/netns or used by a process, without
   * duplicates. Throws if the host is out of file descriptors or memory.
   */
  list(): readonly DiscoveredNetns[];
  /**
   * Sends gratuitous ARP requests for an interface's addresses, after waiting for its bridge port
   * to start forwarding.
   */
  announceAddresses(netns: NetnsHandle, interfaceName: string): Promise<void>;
  /**
   * Asks the kernel to load a module through the host's modprobe. This has no effect without the
   * required privileges.
   */
  loadModule(name: string): void;
  /** Returns the receive counters of all interfaces. */
  readPortTraffic(netns: NetnsHandle): PortTrafficCounters;
  /** Returns whether any process is capturing packets on the interface. */
  hasPacketCapture(netns: NetnsHandle, interfaceIndex: number): boolean;
  /** Returns the usage of the kernel's neighbour and conntrack tables. */
  readTableUsage(netns: NetnsHandle): KernelTableUsage;
  /**
   * Returns a summary of the iptables-legacy `filter` table, or null if it does not exist.
   * @throws {SysError} If the table cannot be read.
   */
  readIptablesLegacyFilter(netns: NetnsHandle): IptablesLegacyFilter | null;
}

/** A summary of the iptables-legacy `filter` table. */
export interface IptablesLegacyFilter {
  /** Whether the `INPUT` chain drops unmatched packets. */
  readonly dropsInput: boolean;
  readonly dropsForwarded: boolean;
  /** The names of the input interfaces whose packets are accepted by an iptables rule. */
  readonly acceptedInputInterfaces: ReadonlySet<string>;
  /** The names of the output interfaces for which an iptables rule drops all packets. */
  readonly droppedOutputInterfaces: ReadonlySet<string>;
  /**
   * The UDP port ranges that the `INPUT` chain accepts. `from` is the input interface, or an empty
   * string for all interfaces.
   */
  readonly allowedUdpPorts: readonly {
    readonly inputInterface: string;
    readonly first: number;
    readonly last: number;
  }[];
}

export interface DiscoveredNetns {
  /** The namespace's name in /run/netns, or null if it is only reachable through a process. */
  readonly name: string | null;
  /** The namespace's name if it has one, and otherwise the PID of a process in it. */
  readonly target: string;
  readonly path: string;
  readonly inode: number;
}

/** The cumulative receive counters of each bridge port, sampled at time `atMs`. */
export interface PortTrafficCounters {
  readonly atMs: number;
  readonly ports: ReadonlyMap<string, { readonly frames: number; readonly bytes: number }>;
}

export interface SysctlFiles {
  /**
   * Returns the trimmed value of a sysctl, or null if it does not exist.
   * @param key The path relative to /proc/sys, such as `net/ipv4/ip_forward`.
   */
  read(netns: NetnsHandle, key: string): string | null;
  /**
   * Writes each sysctl that does not already have the given value. A failed write is reported or
   * logged instead of thrown, because forwarding works without these settings.
   */
  writeAll(netns: NetnsHandle, settings: readonly (readonly [key: string, value: string])[]): void;
  /** Repeats the writes to the host's sysctls that have failed. */
  retryFailedWrites(): void;
}

/** The dependencies for accessing the host, as created by `createHostDeps`. */
export interface HostDeps {
  readonly ip: IpConfigurator;
  readonly nft: NftTool;
  readonly offloadGuard: OffloadGuard;
  readonly packetTracer: FirewallPacketTracer;
  readonly netns: NetnsManager;
  readonly sysctl: SysctlFiles;
  /** Whether the kernel supports IPv6, even if the overlay does not use it. */
  readonly hasIpv6: boolean;
  /** Maps overlay IPv4 addresses to their derived IPv6 addresses. */
  readonly ipv6Mapping: Ipv4ToIpv6Mapping;
  readonly engines: ContainerEngines;
  readonly env: Env;
}

/** Checks the offload requests of incoming frames. See ../firewall/offload-guard.ts. */
export interface OffloadGuard {
  /** An unguarded interface and the reason, or null if all are guarded. */
  readonly failure: string | null;
  /** Guards an interface, or records the failure. Idempotent. */
  attach(link: Pick<LinkState, 'index' | 'name'>): void;
  /** Guards these interfaces, and forgets the failures of all others. */
  reconcile(links: readonly LinkState[]): Promise<void>;
  isAttached(index: number): boolean;
  detach(index: number): void;
}
