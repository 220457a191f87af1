/**
 * Tracks the VMs on the bridge, and reserves the addresses that they use so that the allocator does
 * not assign them to other workloads.
 *
 *    nftables: observed NICs ──> VM registry ──> allocator: claim, release ──> other hosts
 */

import { isVmBridgePort, isWeaveBridgePort } from '../../host/linux/interface-names.ts';
import type { WorkloadAttachmentInfo } from '../../lib/api/workload-endpoints.ts';
import { RequestError } from '../../lib/core/errors.ts';
import { OwnedFact } from '../../lib/core/facts.ts';
import { readKernelBootId } from '../../lib/core/io/tolerant-read.ts';
import { type Cidr, cidrContains, formatCidr, type Ip } from '../../lib/core/ip.ts';
import { formatMac, type Mac, parseMac } from '../../lib/core/mac.ts';
import { formatIpv4, type Ipv4 } from '../../lib/core/numeric-ipv4.ts';
import type { Problem } from '../../lib/core/problem.ts';
import type { AddressContext, AddressService } from '../addresses/address-service.ts';
import type { NameService } from '../names/name-service.ts';
import type { VmNameState } from '../names/vm-name-registrar.ts';
import type { StoredVm } from '../registry/workload-store.ts';
import { hasExternalPorts } from './external-ports.ts';
import { DUPLICATE_VM_MAC, VM_WITHOUT_ADDRESS } from './problems.ts';
import {
  type ExternalBridgePort,
  MAX_ADDRESSES_PER_PORT,
  MAX_VMS,
  macFromVmId,
  type VmAction,
  VmRegistry,
  vmIdForMac,
} from './vm-registry.ts';

/** The context of the services for VMs, which exist only if IPAM is enabled. */
export interface VmContext extends AddressContext {
  readonly ipam: AddressService;
  readonly names: NameService | null;
}

/**
 * How long after a possible migration the previous host sends ARP probes for the VM, and the new
 * host looks for the VM's DNS record.
 */
const MIGRATION_WINDOW_MS = 30_000;
/**
 * The interval between checks for VM addresses that are also in use on another host. It is longer
 * than a typical live migration, during which a VM briefly appears on two hosts.
 */
const CONFLICT_CHECK_INTERVAL_MS = 10_000;
/**
 * How long a VM's DNS name is kept after the VM disappears. If the VM has migrated, this gives its
 * new host time to register the name.
 */
const NAME_GRACE_MS = 5_000;
/**
 * How long after its start a VM that got a name suffix still takes the plain name if that becomes
 * free. A VM that replaces another one can start before the old record is gone. Later, the suffix
 * stays, so that a clone does not take the name whenever the original reboots.
 */
const NAME_HANDOVER_MS = 20_000;

export class VmService {
  readonly #context: VmContext;
  readonly #registry: VmRegistry;
  readonly #bootId = readKernelBootId();
  /**
   * The VM list at the last poll, as JSON without timestamps. It is used to detect changes that
   * must be saved to disk.
   */
  #storedState = '[]';
  #isFirstPoll = true;
  /** Whether the last poll found a VM or an external port, whose loss the next one must handle. */
  readonly #wasInUse = new OwnedFact(false);
  /**
   * The MAC addresses that were also active on another host at the last check, each with whether it
   * was at the check before too. A migrating VM briefly appears on both hosts.
   */
  #duplicateMacs = new Map<Mac, boolean>();
  /**
   * The space-separated names of the bridge ports that Weave Net did not create, as of the last
   * poll.
   */
  externalPortNames = '';
  /**
   * The interface indexes of the bridge ports that have exceeded an address limit. A port stays
   * here until it goes down, because the VM may still be using an unreserved address.
   */
  #refusedPorts = new Set<number>();

  /** Creates the service. The allocator must already be running. */
  constructor(context: VmContext) {
    this.#context = context;
    const { ipam, workloadStore } = context;
    const { clock, scheduler, health } = context.env;
    this.#registry = new VmRegistry(
      ipam.universe,
      workloadStore.loaded.vms,
      ipam.client.list().map(({ ident }) => ident),
      {
        findOwner: (address) => ipam.client.findOwner(address),
        countOf: (id) => this.allocatedAddresses(id).length,
      },
      clock.wallMs(),
    );
    this.refreshPorts();
    workloadStore.registerProvider('vms', () => [...this.#registry.list()]);
    const isNeeded = (): boolean => this.isNeeded;
    scheduler.everyWhile(isNeeded, 1000, 'VM poll', () => this.#poll());
    scheduler.everyWhile(isNeeded, CONFLICT_CHECK_INTERVAL_MS, 'VM address conflict check', () =>
      this.#checkConflicts(),
    );
    health.watch(() => this.#explainRefusedPorts());
    health.watch(() => this.#explainDuplicateMacs());
  }

  /**
   * Returns all VMs on this host, including those that are shut down. Each VM is listed under the
   * hostname that it asked for, so that the rules for that name protect it even if another VM has
   * the DNS name.
   */
  list(): readonly WorkloadAttachmentInfo[] {
    return this.#registry.list().map(({ id, label }) => this.#describe(id, label));
  }

  /** Returns the VMs for `weave ps`, which shows each VM under the name that it has in DNS. */
  listByDnsName(): readonly WorkloadAttachmentInfo[] {
    return this.#registry
      .list()
      .map(({ id, label, dnsLabel }) => this.#describe(id, dnsLabel ?? label))
      .filter(({ cidrs }) => cidrs.length > 0);
  }

  #describe(id: string, label: string | null): WorkloadAttachmentInfo {
    const mac = formatMac(macFromVmId(id));
    const isOff = !this.#registry.isRunning(id);
    const cidrs = this.allocatedAddresses(id).map(formatCidr);
    return { target: label ?? mac, container: null, mac, cidrs, ...(isOff && { isOff }) };
  }

  /**
   * Releases the addresses of a VM that is shut down, and returns them. Returns null if there is no
   * such VM.
   * @param target The VM's name or MAC address.
   * @throws {RequestError} `machine-on` if the VM is still running.
   */
  async release(target: string): Promise<readonly string[] | null> {
    const matches = this.listByDnsName().filter((vm) => [vm.target, vm.mac].includes(target));
    // A stopped VM is listed under the name that it asked for, which its replacement may now have.
    const stopped = matches.filter(({ isOff }) => isOff);
    const holder = this.#registry.list().find(({ dnsLabel }) => dnsLabel === target);
    const holderMac = holder && formatMac(macFromVmId(holder.id));
    const found = stopped.find(({ mac }) => mac === holderMac) ?? stopped[0] ?? matches[0];
    if (found === undefined) return null;
    if (found.isOff !== true) {
      const text = `VM ${target} is still using its address; shut it down or detach its NIC from the bridge first`;
      throw new RequestError('machine-on', text, 409);
    }
    const id = vmIdForMac(parseMac(found.mac));
    const label = this.#registry.labelOf(id);
    this.#perform(this.#registry.release(id));
    // The operator has freed the name, so a VM that asked for it gets it even if rules protect it.
    for (const vm of this.#registry.list()) if (vm.label === label) this.#updateName(vm, true);
    await this.#context.ipam.client.flush();
    return found.cidrs;
  }

  /** Reads the bridge ports that Weave Net did not create, and updates which VMs are running. */
  refreshPorts(): ReadonlyMap<string, ExternalBridgePort> {
    const ports = this.#ports();
    this.#registry.updatePorts(ports, this.#context.env.clock.wallMs());
    return ports;
  }

  isRunning(nicMac: Mac): boolean {
    return this.#registry.isRunning(vmIdForMac(nicMac));
  }

  /** Returns the MAC addresses of the VMs that are running behind a bridge port. */
  runningVmsOnPort(port: number): readonly Mac[] {
    return this.#registry.runningVmsOnPort(port).map(macFromVmId);
  }

  /** Returns whether a bridge port has running VMs, and each of them has had a DHCP lease. */
  hasLeasesOn(port: number): boolean {
    const ids = this.#registry.runningVmsOnPort(port);
    const vms = this.#registry.list().filter(({ id }) => ids.includes(id));
    return vms.length > 0 && vms.every(({ usesDhcp }) => usesDhcp);
  }

  /**
   * Returns whether a DHCP message on a bridge port is accepted as coming from this MAC address.
   * @param port The interface index of the message's ingress port.
   */
  mayUsePort(nicMac: Mac, port: number): boolean {
    const id = vmIdForMac(nicMac);
    if (this.#registry.has(id)) return this.#registry.mayUsePort(id, port);
    // A VM that migrates here gets a new bridge port. If the MAC address of a VM on another host
    // appears on a port that a local VM is already using, treat it as spoofed.
    const isPortInUse = this.#registry.runningVmsOnPort(port).length > 0;
    return !isPortInUse || this.#context.names?.vms.isRegistered(id) !== true;
  }

  /**
   * Registers a VM that has sent a DHCP request. Check the port with `mayUsePort` first. Returns
   * false if the per-port or per-host limit has been reached.
   * @param label The hostname in the request, or null if there is none.
   */
  admit(nicMac: Mac, port: number, label: string | null): boolean {
    const id = vmIdForMac(nicMac);
    const actions = this.#registry.admit(id, port, this.#context.env.clock.wallMs());
    for (const action of actions) this.#perform(action);
    if (label !== null) this.#registry.updateEntry(id, { label });
    return this.#registry.has(id);
  }

  /** Records that a VM has been given an address by DHCP. */
  handleLeased(nicMac: Mac): void {
    this.#registry.updateEntry(vmIdForMac(nicMac), { usesDhcp: true, released: null });
  }

  /** Records the settings that a DHCPACK has given to a VM. */
  handleAcknowledged(nicMac: Mac, lease: StoredVm['lease']): void {
    this.#registry.updateEntry(vmIdForMac(nicMac), { lease });
  }

  listRunning(): readonly StoredVm[] {
    return this.#registry.list().filter(({ id }) => this.#registry.isRunning(id));
  }

  /**
   * Frees an address after a DHCPRELEASE. The VM stays in the registry, so that it can get the same
   * address again if that is still free.
   */
  async handleReleased(nicMac: Mac, address: Ip): Promise<void> {
    const id = vmIdForMac(nicMac);
    // Do not free the address of a VM that access rules protect. Its DNS record is kept, and would
    // point to another workload if the address were reused.
    if (this.#context.names?.vms.isPinned(id)) return;
    const released = { address, atMs: this.#context.env.clock.wallMs() };
    this.#registry.updateEntry(id, { usesDhcp: true, released });
    await this.#context.ipam.client.free(id, address);
  }

  /** Returns the address that a VM gave up with DHCPRELEASE, or null. */
  releasedAddressOf(nicMac: Mac): Ip | null {
    return this.#registry.releasedAddressOf(vmIdForMac(nicMac));
  }

  /** Adds the prefix length to an address that a VM has chosen from the allocation range. */
  cidrOf(address: Ip): Cidr {
    const { defaultSubnet, universe } = this.#context.ipam;
    const { prefixLength } = cidrContains(defaultSubnet, address) ? defaultSubnet : universe;
    return { address, prefixLength };
  }

  /** Returns the IPv4 addresses that are allocated to a VM. */
  addressesOf(nicMac: Mac): readonly Ip[] {
    return this.allocatedAddresses(vmIdForMac(nicMac)).map(({ address }) => address);
  }

  /** Whether this host has any known VMs, or any external bridge ports. It is a fact. */
  get isNeeded(): boolean {
    const hasPorts = hasExternalPorts(this.#context.host);
    return this.#wasInUse.value || hasPorts || this.#registry.list().length > 0;
  }

  /**
   * Returns the interface index of the bridge port on which a MAC address was last seen, or null if
   * it has not been seen.
   */
  portOf(nicMac: Mac): number | null {
    return this.#registry.portOf(vmIdForMac(nicMac));
  }

  /**
   * Returns the local VMs that have sent traffic in the last few seconds, as a map from MAC address
   * to the interface index of the VM's bridge port.
   */
  #localVmPorts(): ReadonlyMap<Mac, number> {
    const indexes = [...this.#ports().values()].flatMap(({ isVm, index }) => (isVm ? index : []));
    const nics = indexes.length === 0 ? [] : this.#context.host.portSecurity.observedNics();
    return new Map(
      nics.flatMap(({ portIndex, mac }) => (indexes.includes(portIndex) ? [[mac, portIndex]] : [])),
    );
  }

  async #poll(): Promise<void> {
    const { host, names } = this.#context;
    const { clock } = this.#context.env;
    const present = [...this.#ports().keys()].join(' ');
    // Skip the pause between the bridge's repairs, because they attach a new port's offload guard.
    if (present !== this.externalPortNames) await host.reconcile();
    this.externalPortNames = present;
    // Read the ports again, because DHCP may have registered a VM on a new port in the meantime.
    const ports = this.#ports();
    const nics = present === '' ? [] : host.portSecurity.observedNics();
    const actions = this.#registry.update(ports, nics, clock.wallMs());
    for (const action of actions) this.#perform(action);
    this.#refusedPorts = new Set(this.#listRefusedPorts().map(([, { index }]) => index));
    this.#inheritLabels();
    this.#restoreLabels();
    for (const vm of this.#registry.list()) {
      const isNew = this.#registry.uptimeMsOf(vm.id, clock.wallMs()) < NAME_HANDOVER_MS;
      // A protected name may be missing only because its owner's host is restarting.
      this.#updateName(vm, isNew && names?.vms.isPinned(vm.id) === false);
    }
    const state = JSON.stringify(this.#registry.list().map((vm) => ({ ...vm, lastSeenMs: 0 })));
    if (state !== this.#storedState) this.#context.workloadStore.markDirty();
    this.#storedState = state;
    this.#wasInUse.value = present !== '' || state !== '[]';
    await this.#detectMigrations();
  }

  /**
   * Gives each VM that has just migrated here the name that it had on its previous host. The lookup
   * is repeated, because that host's DNS record can arrive later than the VM.
   */
  #inheritLabels(): void {
    const { names, env } = this.#context;
    for (const { id, label, usesDhcp } of this.#registry.list()) {
      const isNew = this.#registry.uptimeMsOf(id, env.clock.wallMs()) < MIGRATION_WINDOW_MS;
      if (isNew && label === null && !usesDhcp)
        this.#registry.updateEntry(id, { label: names?.vms.labelOf(id) ?? null });
    }
  }

  /**
   * Gives each protected VM its name back if `workloads.json` was lost. Other VMs get theirs when
   * they renew their leases.
   */
  #restoreLabels(): void {
    const { names, hasWaitedForPeers, env } = this.#context;
    // A restored name must not displace its owner on another host.
    if (names === null || !hasWaitedForPeers()) return;
    for (const { id, label, lastSeenMs } of this.#registry.list()) {
      // A stopped VM counts as just seen after the loss, and would take its successor's name.
      const isInGrace =
        !this.#registry.isRunning(id) && env.clock.wallMs() - lastSeenMs < NAME_GRACE_MS;
      if (label === null && !isInGrace)
        this.#registry.updateEntry(id, { label: names.vms.pinnedLabelOf(id) });
    }
  }

  #updateName({ id, label, dnsLabel, lastSeenMs }: StoredVm, mayDropSuffix: boolean): void {
    const { names, env } = this.#context;
    if (names === null) return;
    const isThere = this.#registry.isRunning(id) || env.clock.wallMs() - lastSeenMs < NAME_GRACE_MS;
    const addresses = isThere ? this.allocatedAddresses(id).map(({ address }) => address) : [];
    let state: VmNameState = { kind: 'offline', registered: dnsLabel };
    if (label === null) state = { kind: 'nameless' };
    else if (addresses.length > 0)
      state = { kind: 'online', requested: label, addresses, registered: dnsLabel, mayDropSuffix };
    this.#registry.updateEntry(id, { dnsLabel: names.vms.set(id, state) });
  }

  #listRefusedPorts(): [name: string, port: ExternalBridgePort][] {
    const ports = this.#refusedPorts.size === 0 ? [] : [...this.#ports()];
    return ports.filter(([, { index, hasCarrier }]) => hasCarrier && this.#refusedPorts.has(index));
  }

  #explainRefusedPorts(): Problem | null {
    const refused = this.#listRefusedPorts();
    if (refused.length === 0) return null;
    return VM_WITHOUT_ADDRESS.create(
      'VMs',
      `the VM on port ${refused.map(([name]) => name).join(', ')} exceeds the limit of ${MAX_ADDRESSES_PER_PORT} addresses per port or ${MAX_VMS} NICs per host, so further addresses are neither reserved nor offered by DHCP`,
      "use addresses outside --ipalloc-range, or detach the unused NICs listed by 'weave ps'",
    );
  }

  #explainDuplicateMacs(): Problem[] {
    return [...this.#duplicateMacs].flatMap(([mac, isLasting]) => {
      const text = `a VM on this host and a VM on another host share the MAC address ${formatMac(mac)}, and therefore the same IP address`;
      return isLasting && this.isRunning(mac)
        ? DUPLICATE_VM_MAC.create(`VMs/${formatMac(mac)}`, text)
        : [];
    });
  }

  #ports(): ReadonlyMap<string, ExternalBridgePort> {
    const { bridge } = this.#context.config;
    const { ip, netns } = this.#context.hostDeps;
    const links = ip.links(netns.host).filter((link) => link.master === bridge);
    return new Map(
      links
        .filter(({ name }) => !isWeaveBridgePort(name))
        .map((link) => {
          const { name, index, carrier, mac } = link;
          const key = `${this.#bootId}/${index}/${mac}`;
          return [name, { index, key, hasCarrier: carrier, isVm: isVmBridgePort(link) }];
        }),
    );
  }

  #perform(action: VmAction): void {
    const { ipam, names } = this.#context;
    switch (action.type) {
      case 'hold':
        ipam.client.adopt(action.id, this.cidrOf(action.address));
        return;
      case 'contest':
        ipam.client.recordUnmanaged(action);
        return;
      case 'refuse':
        this.#refusedPorts.add(action.port);
        return;
      case 'release':
        names?.vms.set(action.id, { kind: 'nameless' });
        void ipam.client.release(action.id);
    }
  }

  /**
   * Detects VMs that have migrated to another host, by sending ARP probes for VMs that recently
   * disappeared. A migrated VM's ARP reply makes its new host claim the address. Once that has
   * happened, this host releases the address.
   */
  async #detectMigrations(): Promise<void> {
    const { ipam, arpProber } = this.#context;
    const { clock } = this.#context.env;
    const nowMs = clock.wallMs();
    const isWanted = ({ id, lastSeenMs }: StoredVm): boolean =>
      !this.#registry.isRunning(id) &&
      this.#registry.releasedAddressOf(id) === null &&
      (this.#isFirstPoll || nowMs - lastSeenMs < MIGRATION_WINDOW_MS);
    const gone = this.#registry.list().filter(isWanted);
    this.#isFirstPoll = false;
    const releaseIfMigrated = async ({ id }: StoredVm): Promise<void> => {
      const [first] = this.allocatedAddresses(id);
      const users = first === undefined ? [] : await arpProber.findAllOwners(first.address);
      const isElsewhere =
        users.includes(macFromVmId(id)) && !this.#localVmPorts().has(macFromVmId(id));
      const isLeft =
        first === undefined ||
        (isElsewhere && includesAddress(ipam.client.localConflicts().moved, first.address));
      // The VM may have started again while the probe was in progress.
      if (isLeft && !this.#registry.isRunning(id)) this.#perform(this.#registry.release(id));
    };
    await Promise.all(gone.map(releaseIfMigrated));
  }

  /**
   * Checks for VM addresses that are also allocated on another host. An address is released if the
   * local VM no longer uses it. It also finds running VMs that share a MAC address.
   */
  async #checkConflicts(): Promise<void> {
    const { ipam, arpProber } = this.#context;
    const { moved, duplicates } = ipam.client.localConflicts();
    const macs = moved.flatMap(({ ident }) =>
      this.#registry.isRunning(ident) ? macFromVmId(ident) : [],
    );
    this.#duplicateMacs = new Map(macs.map((mac) => [mac, this.#duplicateMacs.has(mac)]));
    const left = moved.filter(({ ident }) => !this.#registry.isRunning(ident));
    for (const { ident, cidr } of left)
      await ipam.client.freeIfOwnedBy(ident, formatIpv4(cidr.address));
    for (const { ident, cidr } of duplicates.filter((duplicate) =>
      this.#registry.isRunning(duplicate.ident),
    )) {
      const address = formatIpv4(cidr.address);
      // Check whether the VM still uses the duplicate address, because it may since have obtained a
      // different address over DHCP.
      const isUsed = (await arpProber.findAllOwners(address)).includes(macFromVmId(ident));
      if (!isUsed) await ipam.client.freeIfOwnedBy(ident, address);
    }
  }

  allocatedAddresses(id: string): readonly Cidr[] {
    return this.#context.ipam.client.lookup(id, this.#context.ipam.universe);
  }
}

/** Returns whether one of the allocator's conflicts is about the address. */
export const includesAddress = (
  conflicts: readonly { cidr: { address: Ipv4 } }[],
  address: Ip,
): boolean => conflicts.some(({ cidr }) => formatIpv4(cidr.address) === address);
