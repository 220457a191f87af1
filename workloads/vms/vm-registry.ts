/**
 * The registry of this host's VMs, which are identified by MAC address. nftables records the IP
 * addresses that each VM sends from. The allocator then reserves those addresses, and keeps them
 * reserved while the VM is shut down.
 *
 * A stopped VM's addresses are released in any of three cases: the VM has been stopped for 30 days,
 * the VM appears on another host, or the user runs `weave detach`. The addresses themselves are
 * stored only in the allocator. `VmService` drives this class.
 */
import { type Cidr, cidrContains, type Ip } from '../../core/ip.js';
import { formatMac, type Mac, parseMac } from '../../core/mac.js';
import type { DeviceSeenOnBridgePort } from '../../host/firewall/port-elements.js';
import { VM_OWNER_ID_PREFIX } from '../../ipam/interfaces.js';

/** The stored form of a VM. */
export interface StoredVm {
  /** The ID under which the VM's addresses are allocated. */
  readonly id: string;
  /**
   * The VM's DNS name without the domain, taken from the hostname in its DHCP request. It is null
   * if the hostname is unknown.
   */
  readonly label: string | null;
  /** The wall-clock time at which the VM was last seen running. */
  readonly seenMs: number;
}

interface Entry {
  label: string | null;
  seenMs: number;
  /**
   * The interface index of the bridge port on which the VM was last seen, or null if the VM has not
   * been seen since the router started.
   */
  port: number | null;
  /** Whether the VM is running on this host. */
  isOn: boolean;
}

/** A bridge port that Weave Net did not create, such as a VM's tap device or a physical NIC. */
export interface ExternalBridgePort {
  readonly index: number;
  /** Whether the port has carrier. */
  readonly isOn: boolean;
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
  readonly #entries = new Map<string, Entry>();
  readonly #range: Cidr;
  readonly #allocations: VmAllocationView;

  /**
   * Restores the VMs that still hold addresses.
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
    for (const id of held.filter(isVmId)) {
      const { label = null, seenMs = wallMs } = known.get(id) ?? {};
      this.#entries.set(id, { label, seenMs, port: null, isOn: false });
    }
  }

  list(): readonly StoredVm[] {
    return [...this.#entries].map(([id, { label, seenMs }]) => ({ id, label, seenMs }));
  }

  isOn(id: string): boolean {
    return this.#entries.get(id)?.isOn === true;
  }

  /**
   * Returns the interface index of the bridge port on which the VM was last seen, or null if it has
   * not been seen.
   */
  portOf(id: string): number | null {
    return this.#entries.get(id)?.port ?? null;
  }

  /**
   * Registers a VM that is about to get a new address over DHCP. Returns false if a limit has been
   * reached.
   */
  admit(id: string, port: number, wallMs: number): boolean {
    const isReplaced = this.#entries.get(id)?.port === port;
    if (!isReplaced && !this.#hasRoom(id, this.#usage().get(port))) return false;
    this.#place(id, port, wallMs);
    return true;
  }

  #hasRoom(id: string, used = 0): boolean {
    // Apply the address limit to the VM's MAC address as well as to its bridge port. VMs on several
    // ports could otherwise pile up addresses under one spoofed MAC address.
    if (Math.max(used, this.#allocations.countOf(id)) >= MAX_ADDRESSES_PER_PORT) return false;
    return this.#entries.has(id) || this.#entries.size < MAX_VMS;
  }

  /**
   * Returns the number of allocated addresses behind each bridge port, keyed by interface index. A
   * VM that has no address yet is counted as having one.
   */
  #usage(): Map<number | null, number> {
    const usage = new Map<number | null, number>();
    for (const [id, { port }] of this.#entries) {
      usage.set(port, (usage.get(port) ?? 0) + Math.max(1, this.#allocations.countOf(id)));
    }
    return usage;
  }

  #place(id: string, port: number, wallMs: number): void {
    const label = this.#entries.get(id)?.label ?? null;
    this.#entries.set(id, { label, seenMs: wallMs, port, isOn: true });
  }

  /**
   * Records that a VM was seen at `wallMs`. If `label` is not null, it becomes the VM's DNS name
   * (without the domain).
   */
  note(id: string, label: string | null, wallMs: number): void {
    const entry = this.#entries.get(id);
    this.#entries.set(id, {
      port: null,
      isOn: false,
      ...entry,
      label: label ?? entry?.label ?? null,
      seenMs: wallMs,
    });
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
    // Record the ports of known VMs first, so that their existing addresses count towards the
    // per-port limit.
    for (const { port, mac } of nics) {
      const [id, portInfo] = [vmIdForMac(mac), ports.get(port)];
      if (portInfo?.isVm && portInfo.isOn && this.#entries.has(id)) {
        this.#place(id, portInfo.index, wallMs);
      }
    }
    const usage = this.#usage();
    for (const { port, mac, address } of nics) {
      const portInfo = ports.get(port);
      if (portInfo === undefined || !cidrContains(this.#range, address)) continue;
      const id = vmIdForMac(mac);
      const owner = this.#allocations.findOwner(address);
      if (owner !== null && owner !== id) actions.push({ type: 'contest', address, mac });
      if (owner !== null || !portInfo.isVm) continue;
      const used = usage.get(portInfo.index) ?? 0;
      if (!this.#hasRoom(id, used)) {
        actions.push({ type: 'refuse', port: portInfo.index });
        continue;
      }
      usage.set(portInfo.index, used + 1);
      this.#place(id, portInfo.index, wallMs);
      actions.push({ type: 'hold', id, address });
    }
    const on = new Set([...ports.values()].flatMap((port) => (port.isOn ? port.index : [])));
    for (const [id, entry] of this.#entries) {
      entry.isOn &&= entry.port !== null && on.has(entry.port);
      if (entry.isOn) entry.seenMs = wallMs;
      else if (wallMs - entry.seenMs > RETENTION_MS) actions.push(this.release(id));
    }
    return actions;
  }

  release(id: string): VmAction {
    this.#entries.delete(id);
    return { type: 'release', id };
  }
}
