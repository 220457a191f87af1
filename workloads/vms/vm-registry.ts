/**
 * The registry of this host's VMs, which are identified by MAC address. nftables records the IP
 * addresses that each VM sends from. The allocator then reserves those addresses, and keeps them
 * reserved while the VM is shut down.
 *
 * A MAC address belongs to the bridge port on which it first appeared, for as long as that port is
 * up. A VM on another port cannot take over the entry by spoofing the MAC address.
 *
 * A stopped VM's addresses are released if the VM has been stopped for 30 days, if it appears on
 * another host, if the user runs `weave detach`, or if a new VM needs its place in the registry.
 * The addresses themselves are stored only in the allocator. `VmService` drives this class.
 */

import type { DeviceSeenOnBridgePort } from '../../host/firewall/port-security-set-elements.ts';
import { VM_OWNER_ID_PREFIX } from '../../ipam/allocator-types.ts';
import { type Cidr, cidrContains, type Ip } from '../../lib/core/ip.ts';
import { formatMac, type Mac, parseMac } from '../../lib/core/mac.ts';
import type { StoredVm } from '../registry/workload-store.ts';

interface VmEntry extends Omit<StoredVm, 'id'> {
  /**
   * The interface index of the bridge port on which the VM was last seen, or null if the VM has not
   * been seen since the router started.
   */
  portIndex: number | null;
  /** Whether the VM is running on this host. */
  isRunning: boolean;
  /** The wall-clock time at which the VM first appeared on `port`. */
  boundMs: number;
  /**
   * The address that the VM released with DHCPRELEASE, and the time of the release. It is null if
   * the VM has not released an address, or has obtained one again.
   */
  released: { readonly address: Ip; readonly atMs: number } | null;
}

/** A bridge port that Weave Net did not create, such as a VM's tap device or a physical NIC. */
export interface ExternalBridgePort {
  readonly index: number;
  /** An ID for the port that survives router restarts. Unlike an ifindex, it is never reused. */
  readonly key: string;
  /** Whether the port has carrier. */
  readonly hasCarrier: boolean;
  /**
   * Whether the bridge port leads to a VM. If false, it leads to a physical network through a NIC,
   * VLAN or bond.
   */
  readonly isVm: boolean;
}

export type VmAction =
  /** Reserve an address that the VM is using but that has not been allocated on this host. */
  | { readonly type: 'hold'; readonly id: string; readonly address: Ip }
  /**
   * Report an address conflict: this NIC is using an address that is allocated to another local
   * workload.
   */
  | { readonly type: 'contest'; readonly address: Ip; readonly mac: Mac }
  /**
   * Reports that a VM's address was not reserved because a limit was reached. Either the bridge
   * port has too many addresses, or the host has too many VMs.
   */
  | { readonly type: 'refuse'; readonly port: number }
  /** Release all of the VM's addresses. */
  | { readonly type: 'release'; readonly id: string };

/**
 * How long a stopped VM keeps its addresses. This is long enough for a VM that only runs once a
 * month.
 */
const RETENTION_MS = 30 * 24 * 3600 * 1000;
/**
 * How long ago, at most, a VM counts as last seen if it was running when the registry was saved.
 * The saved time can be months old, because the registry is only saved when something else changes.
 */
const MAX_ASSUMED_ABSENCE_MS = 3600 * 1000;
/**
 * How long after a DHCPRELEASE to ignore reports that the address is in use. nftables keeps
 * reporting an address for 10 s after its last use.
 */
const RELEASE_SETTLE_MS = 11_000;
const UNBOUND = {
  portIndex: null,
  isRunning: false,
  boundMs: Number.NEGATIVE_INFINITY,
  released: null,
};
const UNKNOWN_VM = { label: null, dnsLabel: null, portKey: null, usesDhcp: false, lease: null };
/** The maximum number of VMs that one host tracks and reserves addresses for. */
export const MAX_VMS = 1000;
/**
 * Maximum number of addresses per bridge port. The limit applies per port because a VM can spoof
 * MAC and IP addresses, but cannot change which port it is connected to.
 */
export const MAX_ADDRESSES_PER_PORT = 32;

/** A read-only view of this host's allocations. */
export interface VmAllocationView {
  readonly findOwner: (address: Ip) => string | null;
  readonly countOf: (id: string) => number;
}

export const vmIdForMac = (mac: Mac): string => VM_OWNER_ID_PREFIX + formatMac(mac);
export const macFromVmId = (id: string): Mac => parseMac(id.slice(VM_OWNER_ID_PREFIX.length));
export const isVmId = (id: string): boolean => id.startsWith(VM_OWNER_ID_PREFIX);

export class VmRegistry {
  /** The VMs by ID. Holds at most MAX_VMS entries. */
  readonly #entries = new Map<string, VmEntry>();
  readonly #range: Cidr;
  readonly #allocations: VmAllocationView;

  /**
   * Restores the saved VMs and those that hold addresses. A saved VM has no address if the
   * allocator's data was lost, but rules must still protect it under its name.
   * @param range The allocation range.
   * @param held The IDs of all address owners in the allocator.
   */
  constructor(
    range: Cidr,
    stored: readonly StoredVm[],
    held: readonly string[],
    allocations: VmAllocationView,
    wallMs: number,
  ) {
    this.#range = range;
    this.#allocations = allocations;
    const known = new Map(stored.map((vm) => [vm.id, vm]));
    for (const id of new Set([...known.keys(), ...held.filter(isVmId)])) {
      const entry = { ...UNKNOWN_VM, lastSeenMs: wallMs, ...known.get(id), ...UNBOUND };
      if (entry.portKey !== null) {
        entry.lastSeenMs = Math.max(entry.lastSeenMs, wallMs - MAX_ASSUMED_ABSENCE_MS);
      }
      this.#entries.set(id, entry);
    }
  }

  list(): readonly StoredVm[] {
    return [...this.#entries].map(
      ([id, { label, dnsLabel, lastSeenMs, portKey, usesDhcp, lease }]) => ({
        id,
        label,
        dnsLabel,
        lastSeenMs,
        portKey,
        usesDhcp,
        lease,
      }),
    );
  }

  has(id: string): boolean {
    return this.#entries.has(id);
  }

  labelOf(id: string): string | null {
    return this.#entries.get(id)?.label ?? null;
  }

  isRunning(id: string): boolean {
    return this.#entries.get(id)?.isRunning === true;
  }

  /**
   * Returns the interface index of the bridge port on which the VM was last seen, or null if it has
   * not been seen.
   */
  portOf(id: string): number | null {
    return this.#entries.get(id)?.portIndex ?? null;
  }

  /**
   * Returns how long ago a VM appeared on its bridge port. The result is infinite if the VM was
   * already running when the router started.
   */
  uptimeMsOf(id: string, wallMs: number): number {
    return wallMs - (this.#entries.get(id) ?? UNBOUND).boundMs;
  }

  /** Returns the IDs of the VMs that are running behind a bridge port. */
  runningVmsOnPort(port: number): string[] {
    return [...this.#entries].flatMap(([id, entry]) =>
      entry.isRunning && entry.portIndex === port ? id : [],
    );
  }

  /** Returns the address that the VM gave up with DHCPRELEASE, or null. */
  releasedAddressOf(id: string): Ip | null {
    return this.#entries.get(id)?.released?.address ?? null;
  }

  /**
   * Returns whether a VM's MAC address may be used on the given bridge port. A VM usually gets a
   * new port each time it starts, so a change of port is normally allowed. It is treated as MAC
   * spoofing if the VM is still running on its old port, or if another VM was already using the new
   * port when this VM was last running.
   */
  mayUsePort(id: string, port: number): boolean {
    const entry = this.#entries.get(id);
    if (entry === undefined || entry.portIndex === port) return true;
    const isOlderNic = (other: VmEntry): boolean =>
      other.isRunning && other.portIndex === port && other.boundMs < entry.lastSeenMs;
    return !entry.isRunning && !this.#entries.values().some(isOlderNic);
  }

  /**
   * Registers a VM that has sent a DHCP request. Check the port with `mayUsePort` first. Returns
   * the actions that the caller must perform. The last action is `refuse` if the per-port or
   * per-host limit has been reached.
   */
  admit(id: string, port: number, wallMs: number): VmAction[] {
    const actions: VmAction[] = [];
    const hasRoom =
      this.#entries.has(id) || this.#makeRoomForAddress(id, port, this.#usage(), actions);
    if (hasRoom) this.#place(id, port, wallMs);
    else actions.push({ type: 'refuse', port });
    return actions;
  }

  /**
   * Returns whether the VM may get another address, evicting other VMs if necessary. Evictions are
   * subtracted from `usage` and appended to `actions`.
   */
  #makeRoomForAddress(
    id: string,
    port: number,
    usage: Map<number | null, number>,
    actions: VmAction[],
  ) {
    // Apply the address limit to the VM's MAC address as well as to its bridge port, because the
    // VM keeps its addresses when it moves to a new port.
    if (this.#allocations.countOf(id) >= MAX_ADDRESSES_PER_PORT) return false;
    const evict = (isCandidate: (entry: VmEntry, id: string) => boolean): boolean => {
      const [victim] = [...this.#entries]
        .filter(([other, entry]) => other !== id && isCandidate(entry, other))
        .sort(([, a], [, b]) => evictionRank(a) - evictionRank(b) || a.lastSeenMs - b.lastSeenMs);
      if (victim === undefined) return false;
      const [victimId, { portIndex: victimPort }] = victim;
      usage.set(victimPort, (usage.get(victimPort) ?? 0) - this.#addressCount(victimId));
      actions.push(this.release(victimId));
      return true;
    };
    // If the port is at its address limit, evict DHCP clients that no longer use it. Some
    // hypervisors reuse one TAP device for many short-lived VMs.
    const hasLeftPort = (entry: VmEntry, other: string): boolean =>
      entry.portIndex === port &&
      entry.usesDhcp &&
      (!entry.isRunning || (entry.released !== null && this.#allocations.countOf(other) === 0));
    while ((usage.get(port) ?? 0) >= MAX_ADDRESSES_PER_PORT) if (!evict(hasLeftPort)) return false;
    return (
      this.#entries.has(id) || this.#entries.size < MAX_VMS || evict(({ isRunning }) => !isRunning)
    );
  }

  #addressCount(id: string): number {
    return Math.max(1, this.#allocations.countOf(id));
  }

  /**
   * Returns the number of allocated addresses behind each bridge port, keyed by interface index. A
   * VM that has no address yet is counted as having one.
   */
  #usage(): Map<number | null, number> {
    const usage = new Map<number | null, number>();
    for (const [id, { portIndex }] of this.#entries) {
      usage.set(portIndex, (usage.get(portIndex) ?? 0) + this.#addressCount(id));
    }
    return usage;
  }

  #place(id: string, portIndex: number, wallMs: number): void {
    const entry = { ...UNKNOWN_VM, ...UNBOUND, ...this.#entries.get(id) };
    const boundMs = entry.isRunning && entry.portIndex === portIndex ? entry.boundMs : wallMs;
    this.#entries.set(id, { ...entry, lastSeenMs: wallMs, portIndex, isRunning: true, boundMs });
  }

  /** Changes the given fields of a VM. Does nothing if the VM is unknown. */
  updateEntry(
    id: string,
    fields: Partial<Pick<VmEntry, 'label' | 'dnsLabel' | 'usesDhcp' | 'lease' | 'released'>>,
  ): void {
    const entry = this.#entries.get(id);
    if (entry !== undefined) Object.assign(entry, fields);
  }

  /**
   * Marks VMs as stopped if their bridge ports are down. After a router restart, this also restores
   * the saved binding of each running VM to its port, so that no other port can claim the VM's MAC
   * address first.
   */
  updatePorts(ports: ReadonlyMap<string, ExternalBridgePort>, wallMs: number): void {
    const up = [...ports.values()].filter(({ hasCarrier }) => hasCarrier);
    const keys = new Map<number | null, string>(up.map(({ index, key }) => [index, key]));
    for (const entry of this.#entries.values()) {
      if (entry.portIndex === null && entry.portKey !== null) {
        entry.portIndex = up.find(({ key }) => key === entry.portKey)?.index ?? null;
        entry.isRunning = entry.portIndex !== null;
      }
      entry.portKey = entry.isRunning ? (keys.get(entry.portIndex) ?? null) : null;
      entry.isRunning = entry.portKey !== null;
      if (entry.isRunning) entry.lastSeenMs = wallMs;
      else entry.lease = null;
    }
  }

  /**
   * Updates the registry from the NICs that were recently seen on the bridge, and returns the
   * actions that the caller must perform. Call this every second.
   * @param ports The bridge ports that Weave Net did not create, keyed by name.
   * @param nics The NICs seen on those ports in the last few seconds.
   */
  update(
    ports: ReadonlyMap<string, ExternalBridgePort>,
    nics: readonly DeviceSeenOnBridgePort[],
    wallMs: number,
  ): VmAction[] {
    const actions: VmAction[] = [];
    const portsByIndex = new Map([...ports.values()].map((port) => [port.index, port]));
    this.updatePorts(ports, wallMs);
    // Record the ports of known VMs first, so that their existing addresses count towards the
    // per-port limit.
    for (const { portIndex, mac } of nics) {
      const id = vmIdForMac(mac);
      const portInfo = portsByIndex.get(portIndex);
      if (
        portInfo?.isVm &&
        portInfo.hasCarrier &&
        this.has(id) &&
        this.mayUsePort(id, portInfo.index)
      ) {
        this.#place(id, portInfo.index, wallMs);
      }
    }
    const usage = this.#usage();
    for (const { portIndex, mac, address } of nics) {
      const portInfo = portsByIndex.get(portIndex);
      if (portInfo === undefined || !cidrContains(this.#range, address)) continue;
      const id = vmIdForMac(mac);
      const owner = this.#allocations.findOwner(address);
      if (owner !== null && owner !== id) actions.push({ type: 'contest', address, mac });
      if (owner !== null || !portInfo.isVm || !this.mayUsePort(id, portInfo.index)) continue;
      const released = this.#entries.get(id)?.released;
      if (released?.address === address && wallMs - released.atMs < RELEASE_SETTLE_MS) continue;
      if (!this.#makeRoomForAddress(id, portInfo.index, usage, actions)) {
        actions.push({ type: 'refuse', port: portInfo.index });
        continue;
      }
      usage.set(portInfo.index, (usage.get(portInfo.index) ?? 0) + 1);
      this.updateEntry(id, { released: null });
      this.#place(id, portInfo.index, wallMs);
      actions.push({ type: 'hold', id, address });
    }
    this.updatePorts(ports, wallMs);
    for (const [id, { lastSeenMs }] of this.#entries) {
      if (wallMs - lastSeenMs > RETENTION_MS) actions.push(this.release(id));
    }
    return actions;
  }

  release(id: string): VmAction {
    this.#entries.delete(id);
    return { type: 'release', id };
  }
}

/**
 * Returns a VM's eviction rank; the lowest rank is evicted first. VMs that have released their DHCP
 * lease go first, followed by other DHCP clients. VMs with a static address go last, because they
 * would use the same address again at their next start.
 */
function evictionRank({ released, usesDhcp }: VmEntry): number {
  if (released !== null) return 0;
  return usesDhcp ? 1 : 2;
}
