/**
 * Registers this host's DNS names, stores them, and replicates them to other hosts. Stored names
 * are restored before the mesh starts, because neighbours send their copies of this peer's DNS
 * entries as soon as they connect.
 *
 *    mesh ── gossip ──> names <── control API, attach, workload registry
 *                         ├──> name-server.ts ── external names ──> upstream resolvers
 *                         └──> host-dns-configurator.ts ──> /etc/hosts, systemd-resolved
 */

import { HostNameGuard } from '../../dns/host-name-guard.ts';
import { registerDnsReplication } from '../../dns/legacy/nameserver-gossip-channel.ts';
import type { DnsNameEntry } from '../../dns/name-entry.ts';
import { type DnsEntryFilter, DnsNameRegistry } from '../../dns/name-registry.ts';
import type { DnsNameTable } from '../../dns/name-table.ts';
import { type DnsRecordData, parseAddressRecord } from '../../dns/record-data.ts';
import { listThrottledDnsClients } from '../../host/firewall/dns-rate-limit-rules.ts';
import { WORKLOAD_VETH_NAME_PREFIX } from '../../host/linux/interface-names.ts';
import { EXPOSED_HOST_OWNER_ID } from '../../ipam/allocator-types.ts';
import type { ComposeReplica } from '../../lib/core/compose-labels.ts';
import {
  EXTERNAL_ADDRESS_ID,
  HOST_DNS_PSEUDO_CONTAINER_ID,
  isContainerId,
} from '../../lib/core/containers.ts';
import { isSingleLabel } from '../../lib/core/domain-name.ts';
import { errorText, RequestError } from '../../lib/core/errors.ts';
import { hasPassed } from '../../lib/core/io/deadlines.ts';
import { cidrContains, type Ip, parseCidr, stripPrefixLength } from '../../lib/core/ip.ts';
import { RateLimitedLog } from '../../lib/core/log.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { inspectContainer } from '../registry/container-inspector.ts';
import type { RegistryContext } from '../registry/registry-runner.ts';
import type { StoredDnsName } from '../registry/workload-store.ts';
import type { DnsReportInput, HostDnsNameEntry } from './dns-report.ts';
import { HostDnsConfigurator } from './host-dns-configurator.ts';
import { HostDnsNameRegistrar } from './host-name-registrar.ts';
import { type NameContext, NameServer } from './name-server.ts';
import type { DnsConfig } from './options.ts';
import { explainDnsProblems } from './problems.ts';
import { VmDnsNameRegistrar } from './vm-name-registrar.ts';
import {
  type PreviousContainerNames,
  WorkloadDnsNameRegistrar,
} from './workload-name-registrar.ts';

/**
 * How long to wait for other hosts to connect before registering this host's DNS name. The router
 * needs their DNS entries to check whether the name is already taken.
 */
const PEER_SYNC_TIMEOUT_MS = 30_000;

/** The enforcement of the access rules, which starts before the workloads. */
export interface WorkloadRules {
  /** Applies a workload's rules. An attach or a DHCP reply waits for this. */
  admitWorkload(id: string): Promise<void>;
  /**
   * Is called when an operator removes names, even if no registered name matches the filter.
   * Returns whether the rules have released a name.
   */
  releaseNames(filter: DnsEntryFilter): boolean;
  /** Returns the name that a VM must keep because rules protect it, or else null. */
  pinnedVmLabel(id: string): string | null;
}

/** Creates the empty registry of DNS names, which `NameService` fills. */
export function createNameRegistry(
  { env, localPeer, mesh, members, workloadStore }: RegistryContext,
  { domain }: DnsConfig,
): DnsNameRegistry {
  const { clock, log } = env;
  const limited = new RateLimitedLog({ log });
  const names = new DnsNameRegistry(
    { localPeer, domain },
    {
      clock,
      guard: members && new HostNameGuard(domain, () => members.hostNames),
      // A refused member must not pass for a Weave Net 2 host, whose names are unsigned.
      isKnownPeer: (name) =>
        mesh.findPeer(name) !== undefined &&
        members?.store.holderOf(name) === members?.store.acceptedKeyOf(name),
      warn: (kind, text, fields) => limited.warn(kind, text, fields, clock.nowMs()),
    },
  );
  members?.subscribe(({ records }) => {
    const entries = records.flatMap((record) => record.entries);
    // Only hosts and grants decide which names the guard hides.
    if (
      entries.length === 0 ||
      entries.some((entry) => !('text' in entry) || entry.type === 'grant')
    )
      names.table.handleHostNamesChanged();
  });
  names.onLocalEntriesChanged = () => workloadStore.markDirty();
  return names;
}

export class NameService {
  readonly server: NameServer;
  readonly vms: VmDnsNameRegistrar;
  readonly hostResolver: HostDnsConfigurator;
  readonly #context: NameContext;
  /** Null in a network without a password, which cannot have rules. */
  readonly #rules: WorkloadRules | null;
  readonly #names: DnsNameRegistry;
  readonly #workloadRegistrar: WorkloadDnsNameRegistrar;
  readonly #hostRegistrar: HostDnsNameRegistrar | null;
  /** The frozen form in which each local entry was last saved, whose text the store reuses. */
  readonly #storedByEntry = new WeakMap<DnsNameEntry, StoredDnsName>();
  readonly #startedMs: number;

  constructor(context: NameContext, rules: WorkloadRules | null) {
    const { config, dns, localPeer, mesh, nameRegistry, workloads } = context;
    const { clock, log } = context.env;
    this.#context = context;
    this.#rules = rules;
    this.#names = nameRegistry;
    this.server = new NameServer(context);
    this.#workloadRegistrar = new WorkloadDnsNameRegistrar(dns.naming, {
      names: this.#names,
      inspect: (target) => inspectContainer(config.engineSockets, target),
      registry: workloads.registry,
      ipv6Mapping: context.hostDeps.ipv6Mapping,
      log,
    });
    this.#startedMs = clock.nowMs();
    this.#hostRegistrar = config.exposesItself
      ? new HostDnsNameRegistrar(localPeer, {
          names: nameRegistry,
          log,
          // The topology adopts a new certified name only at the mesh's next poll.
          nickname: () =>
            context.members?.hostNames.nameOf(localPeer) ?? mesh.topology.self.nickname,
          addresses: () => this.#ownAddresses(),
          isSynced: () => this.#hasPeerNames(),
        })
      : null;
    this.hostResolver = new HostDnsConfigurator(context);
    this.vms = new VmDnsNameRegistrar(nameRegistry, (id) => rules?.pinnedVmLabel(id) ?? null);
  }

  get table(): DnsNameTable {
    return this.#names.table;
  }

  get domain(): string {
    return this.#names.domain;
  }

  /**
   * Restores the stored names and joins DNS gossip. Call this after the bridge is set up and before
   * the mesh starts.
   */
  async start(): Promise<void> {
    const { mesh, members, scope, workloads, workloadStore } = this.#context;
    const { clock, scheduler } = this.#context.env;
    const names = this.#names;
    await this.server.reloadNetworks();
    this.#restore();
    // The first records after a restart replace the old ones, so they must have the host's name.
    if (members?.hostNames.nameOf(this.#context.localPeer)) this.#hostRegistrar?.check();
    await this.#nameWorkloads(false);
    workloadStore.registerProvider('names', () => this.#storedNames());
    workloads.setActionHandlers({ names });
    registerDnsReplication(mesh, { names, clock });
    mesh.onPeerGone((name) => names.handlePeerGone(name, clock.nowMs()));
    const follow = (name: string, run: () => void): void => {
      const follower = scheduler.follow(name, run);
      scope.add(name, () => follower.stop());
    };
    follow('the DNS table', () => {
      while (hasPassed(clock, names.nextTimeoutMs())) names.handleTimeout(clock.nowMs());
      if (members !== null) names.table.forgetDroppedPeers((peer) => members.isRevoked(peer));
    });
    follow("this host's DNS name", () => this.#hostRegistrar?.check());
    this.hostResolver.start(this.server, this.#hostRegistrar);
    workloads.subscribe({ handleContainersListed: () => this.#nameWorkloads(true) });
  }

  /** The hosts that have a DNS name on the overlay, including this one. */
  get hosts(): readonly HostDnsNameEntry[] {
    return this.#hostRegistrar?.list() ?? [];
  }

  /**
   * Returns the addresses that this host's DNS name should resolve to: one overlay address and its
   * derived IPv6 address. An address in the allocation range is preferred, because other hosts can
   * reach it.
   */
  #ownAddresses(): readonly string[] {
    const { ipam } = this.#context.config;
    const exposed = this.#context.host.exposures().map(({ cidr }) => cidr);
    const isShared = (cidr: string): boolean =>
      ipam !== null && cidrContains(ipam.universe, parseCidr(cidr).address);
    const chosen = exposed.find(isShared) ?? exposed[0];
    if (chosen === undefined) return [];
    const all = this.#context.host.hasLostIpv6 ? [chosen] : this.#withDerivedIpv6([chosen]);
    return all.map(stripPrefixLength);
  }

  #hasPeerNames(): boolean {
    const { mesh, peers } = this.#context;
    const { clock } = this.#context.env;
    if (mesh.catchUp.isPending) return false;
    if (peers.targetCount() === 0 || mesh.topology.peers.size > 1) return true;
    return hasPassed(clock, this.#startedMs + PEER_SYNC_TIMEOUT_MS);
  }

  report(): DnsReportInput {
    const { domain, table, counters } = this.#names;
    return {
      domain,
      ...this.server.report(),
      listEntries: () => this.list(),
      liveEntries: table.size - table.tombstoneCount,
      tombstones: table.tombstoneCount,
      lastSeen: table.droppedPeerEntries,
      counters,
    };
  }

  listProblems(): Problem[] {
    const { domain, table } = this.#names;
    const isHidden = (entry: DnsNameEntry): boolean =>
      entry.containerId !== HOST_DNS_PSEUDO_CONTAINER_ID && table.guard?.allows(entry) === false;
    return explainDnsProblems({
      domain,
      server: this.server.report().server,
      entries: table.all(),
      hiddenNames: this.#names
        .listLocalEntries()
        .filter(isHidden)
        .map(({ hostname }) => hostname),
      throttledClients: listThrottledDnsClients(this.#context.hostDeps),
      clockSkewS: this.#names.clockSkewSeconds(this.#context.env.clock.nowMs()),
    });
  }

  /** Returns the name, without the domain, of the service or container that has a record. */
  mainNameOf({ origin, containerId }: DnsNameEntry): string | null {
    const container = this.#context.containers.find(origin, containerId);
    if (container === null) return null;
    const { name, replica } = container;
    return (replica ? `${replica.service}.${replica.project}` : name).toLowerCase();
  }

  /** Returns the entries of all peers, including tombstones. */
  list() {
    return [...this.#names.table.allVisible()];
  }

  /**
   * Checks a name that the user wants to register.
   * @param containerId The ID to register the name under. By default, it is that of a workload.
   * @throws {RequestError} `name-reserved` if the name is in a host's certificate.
   */
  assertNotReserved(name: string, containerId = ''): void {
    const hostname = isSingleLabel(name) ? `${name}${this.domain}` : name;
    const origin = this.#context.localPeer;
    if (this.table.guard?.allows({ hostname, origin, containerId }) !== false) return;
    const text = `cannot register ${hostname.replace(/\.$/, '')} because it is the name of a host; choose another name, or run 'weave rename' on an admin`;
    throw new RequestError('name-reserved', text, 409);
  }

  /**
   * Registers a DNS record, and returns whether it is new.
   * @param name A fully qualified name within the domain, or null to derive it from the container.
   * @param options.checkAlive Whether the ID refers to a container. If so, the ID is expanded to
   *   the full container ID, and the name is only added if the container is running.
   */
  async add(
    containerId: string,
    record: DnsRecordData,
    name: string | null,
    { checkAlive }: { readonly checkAlive: boolean },
  ): Promise<boolean> {
    const { workloads } = this.#context;
    const id = checkAlive ? await this.#identify(containerId) : containerId;
    const hostname =
      name ?? (checkAlive ? await this.#workloadRegistrar.nameOf(containerId) : null);
    if (hostname === null)
      throw new RequestError(
        'name-missing',
        `cannot derive a DNS name for ${containerId}; specify one`,
      );
    const shown = hostname.replace(/\.$/, '');
    if (!this.#names.isInLocalDomain(hostname)) {
      const text = `${shown} is outside this network's DNS domain, ${this.domain}; nothing was added`;
      throw new RequestError('name-foreign', text);
    }
    this.assertNotReserved(hostname, id);
    const exposed = this.#context.host
      .exposures()
      .find(({ cidr }) => stripPrefixLength(cidr) === record.data);
    const records =
      id === EXPOSED_HOST_OWNER_ID && exposed !== undefined
        ? this.#addressesOf([exposed.cidr]).map(parseAddressRecord)
        : [record];
    const changed = this.#names.detectChange(() => {
      for (const data of records) this.#names.register(hostname, id, data);
    });
    if (checkAlive && (await this.#inspect(containerId))?.isRunning === false) {
      this.#names.remove({ containerId: id });
      throw new RequestError(
        'container-ended',
        `container ${containerId} is not running; nothing was added`,
        409,
      );
    }
    if (checkAlive && workloads.registry.mayRun(id)) workloads.expectWorkload(id);
    return changed;
  }

  /** Removes the matching local records, and returns whether there were any. */
  async remove(filter: DnsEntryFilter): Promise<boolean> {
    const { containerId } = filter;
    const id = containerId === undefined ? undefined : await this.#identify(containerId);
    const resolved = id === undefined ? filter : { ...filter, containerId: id };
    const isReleased = this.#rules?.releaseNames(resolved);
    const removed = [filter, resolved].flatMap((selected) => this.#names.remove(selected));
    const changed = isReleased || removed.length > 0;
    if (filter.record?.type !== 'A' || containerId === EXTERNAL_ADDRESS_ID) return changed;
    // Also remove the AAAA record derived from this IPv4 address, or the name would still resolve.
    const [, derived] = this.#addressesOf([`${filter.record.data}/32`]);
    if (derived === undefined) return changed;
    return (await this.remove({ ...filter, record: parseAddressRecord(derived) })) || changed;
  }

  /** Returns the addresses and their derived IPv6 addresses, without prefix lengths. */
  #addressesOf(cidrs: readonly string[]): string[] {
    return this.#withDerivedIpv6(cidrs).map(stripPrefixLength);
  }

  #withDerivedIpv6(cidrs: readonly string[]): readonly string[] {
    return this.#context.hostDeps.ipv6Mapping.withDerivedStrings(cidrs);
  }

  /** Registers the DNS names of a newly attached workload, and returns whether any changed. */
  async handleWorkloadAttached(
    id: string,
    cidrs: readonly string[],
    names: readonly string[],
    former: PreviousContainerNames | null = null,
    endpoint?: ComposeReplica,
  ): Promise<boolean> {
    await this.#context.localContainers.refresh(id);
    const changed = await this.#workloadRegistrar.handleAttached(
      id,
      cidrs,
      names,
      former,
      endpoint,
    );
    this.server.addNetworks(cidrs);
    await this.#rules?.admitWorkload(id);
    return changed;
  }

  /** Removes the names that a refused attach has registered. */
  removeGivenNames(id: string, names: readonly string[]): void {
    for (const name of names) {
      const hostname = isSingleLabel(name) ? `${name}${this.domain}` : name;
      this.#names.remove({ hostname, containerId: id });
    }
  }

  /** Removes the DNS records for addresses that were detached from a workload. */
  handleWorkloadDetached(id: string, cidrs: readonly string[]): void {
    this.#workloadRegistrar.handleDetached(id, cidrs);
  }

  /**
   * Registers the address `after` under every local DNS name that resolves to the address `before`.
   * This is used when a workload is given a new address.
   */
  copyNames(before: string, after: string): void {
    const former = this.#addressesOf([before]);
    const next = this.#addressesOf([after]);
    for (const { hostname, containerId, data, isAutomatic } of this.#names.listLocalEntries()) {
      const address = next[former.indexOf(data)];
      if (address !== undefined) {
        this.#names.register(hostname, containerId, parseAddressRecord(address), isAutomatic);
      }
    }
  }

  /**
   * Updates the DNS server after the host's overlay addresses have changed.
   * @param hidden The addresses that were removed.
   */
  async handleExposureChanged(hidden: readonly string[]): Promise<void> {
    for (const record of this.#addressesOf(hidden).map(parseAddressRecord)) {
      this.#names.remove({ containerId: EXPOSED_HOST_OWNER_ID, record });
    }
    await this.server.handleExposureChanged();
  }

  #inspect(target: string) {
    return inspectContainer(this.#context.config.engineSockets, target).catch(() => null);
  }

  /**
   * Returns the workload ID for a container name, container ID, namespace or PID. Returns `target`
   * unchanged if no such workload is found.
   */
  async #identify(target: string): Promise<string> {
    const { workloads } = this.#context;
    const known = await workloads.identify(target).catch(() => null);
    return (known ?? (await this.#inspect(target)))?.id ?? target;
  }

  #storedNames(): StoredDnsName[] {
    const { registry: workloadRegistry } = this.#context.workloads;
    return this.#names.listLocalEntries().map((entry) => {
      const { hostname, containerId, type, data, isAutomatic } = entry;
      const isHost =
        containerId === EXPOSED_HOST_OWNER_ID || containerId === HOST_DNS_PSEUDO_CONTAINER_ID;
      const attached = isHost || workloadRegistry.isAttached(containerId);
      const known = this.#storedByEntry.get(entry);
      if (known?.attached === attached) return known;
      const isDerivedIpv6 = this.#isDerivedIpv6(entry);
      const name = { hostname, containerId, type, data, attached, isDerivedIpv6 };
      const stored = Object.freeze({ ...name, ...(isAutomatic && { isAutomatic }) });
      this.#storedByEntry.set(entry, stored);
      return stored;
    });
  }

  #isDerivedIpv6({ type, data }: Pick<StoredDnsName, 'type' | 'data'>): boolean {
    return type === 'AAAA' && this.#context.hostDeps.ipv6Mapping.toIpv4(data as Ip) !== null;
  }

  /** Re-registers the stored names, except those of workloads that have since exited. */
  #restore(): void {
    const { host, workloads, workloadStore } = this.#context;
    const { log } = this.#context.env;
    const exposed = this.#addressesOf(host.exposures().map(({ cidr }) => cidr));
    for (const stored of workloadStore.loaded.names) {
      const { hostname, containerId, attached, isDerivedIpv6, isAutomatic, ...record } = stored;
      if (containerId === HOST_DNS_PSEUDO_CONTAINER_ID) this.#hostRegistrar?.restore(hostname);
      const isPresent =
        containerId === EXPOSED_HOST_OWNER_ID
          ? exposed.includes(record.data)
          : workloads.registry.isAttached(containerId);
      if (attached && !isPresent) continue;
      // Skip records that are outside the current DNS domain, or that were derived from a previous
      // IPv6 prefix.
      if (!this.#names.isInLocalDomain(hostname) || (isDerivedIpv6 && !this.#isDerivedIpv6(record)))
        continue;
      try {
        this.#names.register(hostname, containerId, record, isAutomatic);
      } catch (error) {
        if (!(error instanceof RequestError)) throw error;
        log.warn('failed to restore a stored DNS name', { error: errorText(error) });
      }
      // Track the container, so that its names are removed if its engine reports that it has
      // exited.
      if (isContainerId(containerId)) workloads.expectWorkload(containerId);
    }
  }

  /**
   * Registers any missing DNS names for workloads that are already attached. A name can be missing
   * if DNS was disabled or the container engine was unreachable when the workload was attached.
   * @param areContainers True to process only containers, or false to process only other workloads.
   *   Containers can only be processed while their engine is reachable.
   */
  async #nameWorkloads(areContainers: boolean): Promise<void> {
    const { host, workloads } = this.#context;
    const ports = workloads.registry.ports();
    for (const { ident, portName, cidrs } of await host.attachments()) {
      const id = [ports.get(portName) ?? '', ident].find(isContainerId) ?? ident;
      // Skip workloads of the kind that was not requested. Also skip containers on Docker networks,
      // because the Docker plugin registers their names.
      if (isContainerId(id) !== areContainers || !portName.startsWith(WORKLOAD_VETH_NAME_PREFIX))
        continue;
      const spec = workloads.registry.getSpec(id);
      // Only register the addresses that Weave Net assigned. Other addresses on the interface may
      // be floating IPs, for example from keepalived.
      const requested = spec?.cidrs.filter((cidr) => cidrs.includes(cidr));
      const assignedCidrs = requested === undefined ? cidrs : this.#withDerivedIpv6(requested);
      await this.#context.localContainers.refresh(id);
      await this.#workloadRegistrar.handleAttached(id, assignedCidrs, spec?.names ?? []);
    }
  }
}
