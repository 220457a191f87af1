/**
 * The parts of the host that this folder uses: interfaces, packet filter, network namespaces,
 * sysctls and container engines. io/ implements them with real processes and files, tests with
 * plain values. Every failure is a `WeaveError` with a stable code.
 */

import type { ContainerEngines } from '../../core/containers.js';
import type { Env } from '../../core/env.js';
import type { Cidr, Family, Ip } from '../../core/ip.js';
import type { Ipv6Twins } from '../../core/ipv6-twins.js';
import type { Mac } from '../../core/mac.js';
import type {
  ChainHook,
  ListedChain,
  ListedElement,
  ListedRule,
  SetElement,
  TraceStep,
} from '../../core/nftables.js';
import type { TableReadings } from './full-kernel-tables.js';
import type { IpChange } from './ip-change.js';
import type { LinkState, RouteState } from './link-state.js';

/**
 * A network namespace that is held open, so that it can neither disappear nor be confused with
 * another one (by a reused pid) between two steps.
 */
export interface NetnsHandle {
  /**
   * Path for setns, valid while the handle is open; null for the router's own namespace.
   */
  readonly path: string | null;
  /** Inode number: 32 bits, unique among the existing namespaces. */
  readonly inode: number;
  /** Idempotent. */
  close(): void;
}

/** A veth pair between a bridge of the host and a namespace. Both ends are down at first. */
export interface PairPlan {
  /** The end on the bridge. */
  readonly port: string;
  readonly bridge: string;
  /** The other end, and where it is to be. */
  readonly name: string;
  readonly netns: NetnsHandle;
  /** Of the other end; null: any. */
  readonly mac: Mac | null;
  /** Of both; null: that of the bridge. */
  readonly mtu: number | null;
  /** Text stored with the port, at most 255 bytes. */
  readonly alias?: string;
}

export interface UnderlayPlan {
  /** Name of the interface that leads into the overlay. */
  readonly bridge: string;
  /** Networks of the overlay itself. */
  readonly overlay: readonly Cidr[];
  /** The first of the router's ports. */
  readonly meshPort: number;
  /** At which other hosts are called. */
  readonly peerPorts: readonly number[];
}

export interface LanPlan {
  /** Of IPv4. */
  readonly routes: readonly RouteState[];
  /** Only packets from these follow them. */
  readonly sources: readonly Cidr[];
}

/** Interfaces, addresses and routes. */
export interface IpTool {
  /** All interfaces. @throws {SysError} */
  links(netns: NetnsHandle): LinkState[];
  /** @param which name or index. @returns null if there is none. @throws {SysError} */
  link(netns: NetnsHandle, which: string | number): LinkState | null;
  /** Of the main table. @param family IPv4 unless given. @throws {SysError} */
  routes(netns: NetnsHandle, family?: Family): RouteState[];
  /**
   * @returns name of the interface over which packets to the address leave, by all tables and
   *   rules; empty: none.
   */
  deviceTo(netns: NetnsHandle, address: Ip): string;
  /**
   * In order, up to the first failure. The effects of earlier changes remain.
   * @throws {WeaveError} `ip-failed` with the interface and the reason.
   */
  change(netns: NetnsHandle, changes: readonly IpChange[]): void;
  /** @returns what the port is. @throws {SysError} `EEXIST`; {WeaveError} `ip-failed` */
  addPair(plan: PairPlan): Pick<LinkState, 'index' | 'mac'>;
  /**
   * Removes an interface of the host, with its other end. Others go on meanwhile: it takes the
   * kernel some milliseconds. Resolves when it is gone, whoever removed it. @throws {SysError}
   */
  remove(index: number): Promise<void>;
  /**
   * Gives a bridge an MTU of its own, even if it is the present one. Until then it follows its
   * ports. @throws {SysError}
   */
  pinMtu(netns: NetnsHandle, bridge: string, mtuBytes: number): void;
  /**
   * Answers machines outside the overlay over the default route, although the address that this
   * host has there leads to theirs. Idempotent. @param own null: as without such an address.
   * @param hasOtherRoutes the default route may have changed since the last call.
   * @throws {SysError}
   */
  leadAnswers(netns: NetnsHandle, own: Cidr | null, hasOtherRoutes: boolean): void;
  /**
   * Leads what carries the overlay past routes into the overlay; null: as without a router. To be
   * called at the start, and when routes have changed. Idempotent. @throws {SysError}
   */
  keepUnderlay(netns: NetnsHandle, plan: UnderlayPlan | null): void;
  /** Makes these the routes of `weave route`. @returns whether they were others. @throws {SysError} */
  leadToLans(netns: NetnsHandle, plan: LanPlan): boolean;
}

/** As `nft` writes it. */
export interface TableName {
  readonly family: 'ip' | 'ip6' | 'inet' | 'bridge';
  readonly name: string;
}

export interface ChainName {
  readonly family: string;
  readonly table: string;
  readonly name: string;
}

/** Of tables of family `bridge`, in one transaction. */
export interface ElementChange {
  /** What is removed need not be there. */
  readonly removed: readonly SetElement[];
  readonly added: readonly SetElement[];
  /** Makes packets pass these chains, or not any more. */
  readonly hooks?: { readonly chains: readonly ChainHook[]; readonly isHooked: boolean };
}

/**
 * Rules inside a workload: multicast enters an interface from its own networks only. Each interface
 * has a chain.
 */
export interface MulticastGuard {
  readonly table: string;
  readonly chain: string;
  readonly interfaceName: string;
  readonly networks: readonly Cidr[];
}

export interface NftTool {
  /** Without starting a program. Replaces the rules of that interface. @throws {WeaveError} */
  guardMulticast(netns: NetnsHandle, guard: MulticastGuard): void;
  /**
   * Removes a chain of family `ip`, and the table with its last chain; all of it without a chain.
   * Idempotent, and without starting a program. @throws {WeaveError} `nft-failed`
   */
  removeChain(netns: NetnsHandle, table: string, chain: string | null): void;
  /** Applies a script as one transaction. @throws {WeaveError} `nft-failed` */
  apply(netns: NetnsHandle, script: string): Promise<void>;
  /**
   * What tells one content of tables from another: flags, chains, rules and sets with their
   * elements; empty if none of the tables is there. @throws {SysError}
   */
  fingerprint(netns: NetnsHandle, tables: readonly TableName[]): string;
  /**
   * Calls back when another program has changed one of the tables, or perhaps. @returns how to end
   * that.
   */
  watch(
    netns: NetnsHandle,
    tables: readonly TableName[],
    onTouched: () => void,
  ): () => Promise<void>;
  /** Elements of a set of family `bridge`. @throws {SysError} `ENOENT` if there is no such set. */
  listElements(netns: NetnsHandle, table: string, set: string): readonly ListedElement[];
  /** Without starting a program. @throws {SysError} */
  changeElements(netns: NetnsHandle, change: ElementChange): void;
  /** @returns all chains of all families. @throws {SysError} */
  listChains(netns: NetnsHandle): readonly ListedChain[];
  /** @returns the chain as `FAMILY TABLE CHAIN`, and the rule as `nft` writes it. */
  describeRule(
    netns: NetnsHandle,
    step: Pick<TraceStep, 'family' | 'table' | 'chain' | 'handle'>,
  ): Promise<{ readonly chain: string; readonly rule: string | null }>;
  /** @returns the rules of a chain; none if it is missing. @throws {SysError} */
  readRules(netns: NetnsHandle, chain: ChainName): readonly ListedRule[];
}

export interface PacketTool {
  /**
   * Has a packet pass the kernel. @param device receives it, a frame; null: this host sends it, an
   * IPv4 packet. @param isOver whether these steps are enough.
   * @returns the steps of all packets that are traced. @throws {SysError}
   */
  follow(
    netns: NetnsHandle,
    packet: { readonly bytes: Uint8Array; readonly device: string | null },
    isOver: (steps: readonly TraceStep[]) => boolean,
  ): Promise<readonly TraceStep[]>;
}

export interface NetnsTool {
  /** The namespace of the router, or the one that tests put in its place. */
  readonly host: NetnsHandle;
  /** @throws {WeaveError} `netns-not-found`, `netns-invalid`; see also `isShortage`. */
  open(path: string): NetnsHandle;
  /** Path of a namespace made by `ip netns add`, or null. */
  findNamed(name: string): string | null;
  /** Path of the namespace of a process, or null if there is no such process. */
  findProcess(pid: number): string | null;
  /** Name of a namespace made by `ip netns add`, or null. */
  nameOf(inode: number): string | null;
  /** Full id of the container that a process belongs to, or null. */
  containerOf(pid: number): string | null;
  /**
   * @returns what `peerNetnsId` is for interfaces of the host whose other end is in this namespace,
   *   as interface indexes alone are not unique; null: there are none.
   */
  idOf(netns: NetnsHandle): number | null;
  /** @returns all namespaces that have a name or a process, each once. See also `isShortage`. */
  list(): readonly KnownNetns[];
  /**
   * Sends gratuitous ARP requests for the addresses of an interface that is up, as soon as its port
   * on the bridge forwards.
   */
  announce(netns: NetnsHandle, interfaceName: string): Promise<void>;
  /** Has the kernel load a module, by a program of the host's own, if this process may do that. */
  loadModule(name: string): void;
  /** @returns what all interfaces have received. */
  traffic(netns: NetnsHandle): PortTraffic;
  /** @returns whether some process captures packets on this interface. */
  isCaptured(netns: NetnsHandle, interfaceIndex: number): boolean;
  /** How full tables of the kernel are. */
  readTables(netns: NetnsHandle): TableReadings;
  /** @returns null if there is no table `filter` of iptables-legacy. @throws {SysError} */
  legacyFilter(netns: NetnsHandle): LegacyFilter | null;
}

/** What the table `filter` of iptables-legacy does. */
export interface LegacyFilter {
  /** What no rule decides on is dropped. */
  readonly dropsInput: boolean;
  readonly dropsForwarded: boolean;
  /** Interfaces from which some rule accepts packets. */
  readonly acceptedFrom: ReadonlySet<string>;
  /** Interfaces to which some rule lets nothing pass. */
  readonly droppedTo: ReadonlySet<string>;
  /** UDP ports of this host that rules open; `from` is an interface, or empty for any. */
  readonly openPorts: readonly {
    readonly from: string;
    readonly first: number;
    readonly last: number;
  }[];
}

export interface KnownNetns {
  /** In /run/netns; null: only a process stands for it. */
  readonly name: string | null;
  /** Its name, else a process id. */
  readonly target: string;
  readonly path: string;
  readonly inode: number;
}

/** What ports have received from their workloads since they were made. */
export interface PortTraffic {
  readonly atMs: number;
  readonly ports: ReadonlyMap<string, { readonly frames: number; readonly bytes: number }>;
}

export interface SysctlTool {
  /** @param key path below `sys`, e.g. `net/ipv4/ip_forward`. @returns trimmed; null: absent. */
  read(netns: NetnsHandle, key: string): string | null;
  /**
   * Sets what differs. Never throws: traffic does not depend on these settings.
   */
  writeAll(netns: NetnsHandle, settings: readonly (readonly [key: string, value: string])[]): void;
}

/** All of the above; made by host/create-host-modules.ts. */
export interface HostModules {
  readonly ip: IpTool;
  readonly nft: NftTool;
  readonly packets: PacketTool;
  readonly netns: NetnsTool;
  readonly sysctl: SysctlTool;
  /** The host speaks IPv6, be it for itself alone. */
  readonly hasIpv6: boolean;
  /** Which IPv6 addresses interfaces on the overlay have here. */
  readonly twins: Ipv6Twins;
  readonly engines: ContainerEngines;
  readonly env: Env;
}
