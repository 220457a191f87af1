/**
 * Connects the name service (dns/) with the rest of the router. Names are restored before the mesh
 * starts, since neighbours send at once what they remember of this peer.
 *
 *   mesh ── gossip ──> names <── control API, attach, book of workloads
 *                        └──> DNS server ── other names ──> resolvers of the host
 */

import { HOST_IDENT } from '../../api/workloads.js';
import { isContainerId } from '../../core/containers.js';
import type { Env } from '../../core/env.js';
import { errorCode, errorText, RequestError } from '../../core/errors.js';
import { hostLine } from '../../core/etc-hosts-of-host.js';
import { hasCidr } from '../../core/host-cidr.js';
import type { Resolver } from '../../core/io/netns-resolver.js';
import {
  type Cidr,
  cidrContains,
  formatCidr,
  isIpv6,
  networkOf,
  parseCidr,
  parseIp,
  toIp,
} from '../../core/ip.js';
import type { PeerName } from '../../core/peer-name.js';
import { RateLimitedLog } from '../../core/rate-limited-log.js';
import { DnsServer } from '../../dns/io/dns-server.js';
import { localAddresses } from '../../dns/io/served-networks.js';
import { registerNames } from '../../dns/legacy/name-channel.js';
import type { NameTable } from '../../dns/name-table.js';
import { type NameFilter, Names } from '../../dns/names.js';
import { parseAddress, type RecordData } from '../../dns/record-data.js';
import type { HostNetwork } from '../../host/host-network.js';
import type { HostModules } from '../../host/linux/host-modules.js';
import { WORKLOAD_PORT_PREFIX } from '../../host/linux/interface-names.js';
import { EXPOSE_IDENT } from '../../ipam/interfaces.js';
import type { Members } from '../../mesh/members/members.js';
import type { Mesh } from '../../mesh/mesh.js';
import type { BookRunner } from '../registry/book-runner.js';
import { inspectContainer } from '../registry/container-inspector.js';
import type { StoredName, WorkloadStore } from '../registry/workload-store.js';
import { HostNames } from './host-names.js';
import { MachineNames } from './machine-names.js';
import type { AddNameOptions, NamesControl } from './names-control.js';
import type { DnsConfig } from './options.js';
import type { DnsReportInput, NamedHost } from './report.js';
import { addressOf, type FormerNames, WorkloadNames } from './workload-names.js';
import { HostsFile } from './write-etc-hosts.js';

/** After a start, other hosts are waited for this long: one of them may have our name. */
const OTHERS_TIMEOUT_MS = 30_000;

export interface NameServiceOptions {
  readonly config: DnsConfig;
  readonly localPeer: PeerName;
  readonly bridge: string;
  /** `--docker-bridge` */
  readonly dockerBridges: readonly string[];
  /** Range from which addresses are allocated; null: the allocator is off. */
  readonly range: Cidr | null;
  readonly engineSockets: readonly string[];
  /** This host gets a name by itself: its nickname in the mesh. */
  readonly namesHost: boolean;
  /** The names of hosts go into `etc/hosts` there; null: nowhere. */
  readonly hostsRoot: string | null;
}

export interface NameServiceDeps {
  readonly env: Env;
  readonly mesh: Mesh;
  /** null: without a password nobody has a key. */
  readonly members: Members | null;
  readonly host: HostNetwork;
  readonly hostModules: Pick<HostModules, 'twins'>;
  readonly workloads: BookRunner;
  readonly workloadStore: WorkloadStore;
  /** Number of peers that this router is to connect to. */
  readonly targetCount: () => number;
}

export class NameService implements NamesControl {
  /** A workload has its names. Its attach waits for this. */
  onNamed: (id: string) => Promise<void> = async () => {};
  readonly #options: NameServiceOptions;
  readonly #deps: NameServiceDeps;
  readonly #names: Names;
  readonly #server: DnsServer;
  readonly #workloads: WorkloadNames;
  readonly #hosts: HostNames | null;
  readonly #hostsFile: HostsFile | null;
  #endTable: () => void = () => {};
  #endHosts: () => void = () => {};
  readonly #startedMs: number;
  #networks: readonly Cidr[] = [];

  constructor(options: NameServiceOptions, deps: NameServiceDeps) {
    const { config, localPeer, bridge, dockerBridges, engineSockets } = options;
    const { mesh, workloads, workloadStore } = deps;
    const { clock, random, log } = deps.env;
    this.#options = options;
    this.#deps = deps;
    const limited = new RateLimitedLog({ log });
    this.#names = new Names(
      { localPeer, domain: config.domain },
      {
        clock,
        isKnownPeer: (name) => mesh.topology.peers.has(name),
        warn: (kind, text, fields) => limited.warn(kind, text, fields, clock.nowMs()),
      },
    );
    this.#names.onOwnChanged = () => workloadStore.touch();
    const { listen, ttlSeconds, upstreamTimeoutMs, resolvConfPath, allowed } = config;
    this.#server = new DnsServer(
      {
        domain: this.#names.domain,
        listen: { ...listen, bridges: [bridge, ...dockerBridges] },
        ttlSeconds,
        upstreamTimeoutMs,
        resolvConfPath,
        allowed,
      },
      {
        table: this.#names.table,
        overlayNetworks: () => this.#networks,
        clock,
        random,
        log,
        onAddresses: (addresses) => void this.#leadClients(addresses),
      },
    );
    this.#workloads = new WorkloadNames(config.naming, {
      names: this.#names,
      inspect: (target) => inspectContainer(engineSockets, target),
      book: workloads.book,
      twins: deps.hostModules.twins,
      log,
    });
    const { namesHost, hostsRoot } = options;
    this.#startedMs = clock.nowMs();
    this.#hostsFile = hostsRoot === null ? null : new HostsFile(hostsRoot, deps.env.health);
    const others = {
      nickname: () => mesh.topology.self.nickname,
      addresses: () => this.#ownAddresses(),
      knowsOthers: () => this.#knowsOthers(),
    };
    this.#hosts = namesHost
      ? new HostNames(localPeer, { names: this.#names, log, ...others })
      : null;
  }

  get machines(): MachineNames {
    return new MachineNames(this.#names);
  }

  get table(): NameTable {
    return this.#names.table;
  }

  get domain(): string {
    return this.#names.domain;
  }

  /** Answers queries from now on. @throws {WeaveError} */
  async serve(): Promise<void> {
    await this.#server.start();
    await this.#leadClients(this.#server.status().addresses);
  }

  /** To the port on which the server listens, where it is another one than they ask. */
  async #leadClients(addresses: readonly string[]): Promise<void> {
    const { port, clientPort } = this.#options.config.listen;
    if (port === clientPort) return;
    const { host } = this.#deps;
    const { log } = this.#deps.env;
    try {
      await host.setNameServer({ addresses, port, clientPort });
    } catch (error) {
      log.error('cannot serve names', { code: errorCode(error), error: errorText(error) });
    }
  }

  /** With the bridge in place and before the mesh starts. @throws {WeaveError} */
  async start(): Promise<void> {
    const { mesh, workloads, workloadStore } = this.#deps;
    const { clock, scheduler } = this.#deps.env;
    const names = this.#names;
    await this.#learnNetworks();
    this.#restore();
    await this.#nameWorkloads(false);
    workloadStore.keep('names', () => this.#storedNames());
    workloads.use({ names });
    registerNames(mesh, { names, clock });
    mesh.onPeerGone((name) => names.handlePeerGone(name, clock.nowMs()));
    this.#endTable = scheduler.every(500, 'the table of names', () => {
      const nowMs = clock.nowMs();
      if (names.nextTimeout().atMs <= nowMs) names.handleTimeout(nowMs);
    });
    // It may have lines of a run without `--no-expose`.
    if (this.#hosts === null) this.forgetHosts();
    else {
      this.#endHosts = scheduler.every(500, 'names of hosts', () => this.#checkHosts());
    }
    workloads.subscribe({
      handlePortsChanged: () => this.#learnNetworks(),
      handleContainersListed: () => this.#nameWorkloads(true),
    });
  }

  /** Hosts with a name on the overlay, this one included. */
  get hosts(): readonly NamedHost[] {
    return this.#hosts?.list() ?? [];
  }

  /** The router ends for longer: this host reaches no others then. */
  forgetHosts(): void {
    this.#endHosts();
    this.#hostsFile?.write([]);
  }

  /** One within the range, where other hosts have theirs, comes first. */
  #ownAddresses(): readonly string[] {
    const { range } = this.#options;
    const exposed = this.#deps.host.exposures().map(({ cidr }) => cidr);
    const isShared = (cidr: string): boolean =>
      range !== null && cidrContains(range, parseCidr(cidr).address);
    const chosen = exposed.find(isShared) ?? exposed[0];
    return this.#complete(chosen === undefined ? [] : [chosen]).map(addressOf);
  }

  #knowsOthers(): boolean {
    const { mesh, targetCount } = this.#deps;
    const { clock } = this.#deps.env;
    if (targetCount() === 0 || mesh.topology.peers.size > 1) return true;
    return clock.nowMs() - this.#startedMs > OTHERS_TIMEOUT_MS;
  }

  #checkHosts(): void {
    this.#hosts?.check();
    const exposed = this.#deps.host.exposures().map(({ cidr }) => networkOf(parseCidr(cidr)));
    const hosts = this.hosts;
    const isNamed = hosts.some(({ peer }) => peer === this.#options.localPeer);
    // Until then, the file has the hosts of the last run.
    if (exposed.length > 0 && !isNamed) return;
    const reached = hosts.filter(({ address }) =>
      exposed.some((network) => cidrContains(network, parseIp(address))),
    );
    this.#hostsFile?.write(reached.map(({ address, hostname }) => hostLine(address, hostname)));
  }

  async stop(): Promise<void> {
    this.#endHosts();
    this.#endTable();
    await this.#server.close();
    // Another name server may answer there now.
    await this.#leadClients([]);
  }

  report(): DnsReportInput {
    const { domain, table, counters } = this.#names;
    return {
      domain,
      ttlSeconds: this.#options.config.ttlSeconds,
      address: this.#withPort(this.servedAddress() ?? '0.0.0.0'),
      entries: [...table.all()],
      tombstones: table.tombstoneCount,
      counters,
      clockSkewS: this.#names.clockSkewS(this.#deps.env.clock.nowMs()),
      server: this.#server.status(),
    };
  }

  /**
   * The address that workloads should ask: of all that are served, the one most likely reachable.
   * @throws {RequestError} `dns-not-served`: any other address would lead to another server.
   */
  address(): string {
    const address = this.servedAddress();
    if (address !== null) return address;
    const text = 'the DNS server of this router listens on no address that workloads reach';
    const hint = "give this host one on the overlay with 'weave expose'";
    throw new RequestError('dns-not-served', `${text}; ${hint}`, 503);
  }

  /** The same, or null. */
  servedAddress(): string | null {
    const { host } = this.#options.config.listen;
    const { addresses } = this.#server.status();
    if (host !== null && host !== '0.0.0.0' && host !== '::') return host;
    const served = localAddresses().filter(({ address }) => addresses.includes(address));
    const { bridge, dockerBridges } = this.#options;
    const ofBridges = [...dockerBridges, 'docker0', bridge].flatMap((name) =>
      served.filter(({ interfaceName, isIpv4 }) => isIpv4 && interfaceName === name),
    );
    const chosen = ofBridges[0] ?? served.find(({ isInternal }) => !isInternal);
    return chosen?.address ?? null;
  }

  /**
   * @param gateway address of this host that a workload reaches.
   * @returns where the workload can ask for names with an ordinary resolv.conf, or null.
   */
  resolverBeside(gateway: string): Resolver | null {
    const { host, clientPort } = this.#options.config.listen;
    const address = host === null || host === '0.0.0.0' ? gateway : host;
    const isServed = this.#server.status().addresses.includes(address);
    return clientPort === 53 && isServed ? { address, search: this.domain } : null;
  }

  /** For programs of this host. @throws {RequestError} as `address` */
  addressAndPort(): string {
    const { port, clientPort } = this.#options.config.listen;
    // No firewall is in the way there, and no other name server.
    return port === clientPort ? this.#withPort(this.address()) : `127.0.0.1:${port}`;
  }

  #withPort(address: string): string {
    const { clientPort } = this.#options.config.listen;
    return `${address.includes(':') ? `[${address}]` : address}:${clientPort}`;
  }

  list() {
    return [...this.#names.table.all()];
  }

  async add(
    containerId: string,
    record: RecordData,
    name: string | null,
    { checkAlive }: AddNameOptions,
  ): Promise<void> {
    const { workloads, workloadStore } = this.#deps;
    const id = checkAlive ? await this.#identify(containerId) : containerId;
    const hostname = name ?? (checkAlive ? await this.#workloads.nameOf(containerId) : null);
    if (hostname === null)
      throw new RequestError('name-missing', `${containerId} has no name; give one`);
    const shown = hostname.replace(/\.$/, '');
    if (!this.#names.isLocal(hostname)) {
      const text = `${shown} is not in the domain ${this.domain} of this network`;
      throw new RequestError('name-foreign', `${text}; nothing was added`);
    }
    this.#names.register(hostname, id, record);
    const exposed = this.#deps.host.exposures().find(({ cidr }) => addressOf(cidr) === record.data);
    if (id === EXPOSE_IDENT && exposed !== undefined) {
      const addresses = this.#complete([exposed.cidr]).map(addressOf);
      for (const one of addresses) this.#names.register(hostname, id, parseAddress(one));
    }
    if (checkAlive && (await this.#isDead(containerId))) {
      this.#names.remove({ containerId: id });
      throw new RequestError(
        'container-ended',
        `${containerId} is not running; nothing was added`,
        409,
      );
    }
    if (checkAlive && workloads.book.mayRun(id)) workloads.expect(id);
    const fault = await workloadStore.saved();
    if (fault === null) return;
    const text = `${shown} was added, but a restart of the router would lose it: ${fault}`;
    throw new RequestError('names-unsaved', text, 503);
  }

  async remove(filter: NameFilter): Promise<void> {
    const { containerId } = filter;
    const id = containerId === undefined ? undefined : await this.#identify(containerId);
    this.#names.remove(filter);
    if (id !== undefined && id !== containerId) {
      this.#names.remove({ ...filter, containerId: id });
    }
  }

  #complete(cidrs: readonly string[]): readonly string[] {
    return this.#deps.hostModules.twins.completeTexts(cidrs);
  }

  /** See `WorkloadNames.attached`. */
  async workloadAttached(
    id: string,
    cidrs: readonly string[],
    names: readonly string[],
    former: FormerNames | null = null,
  ): Promise<void> {
    await this.#workloads.attached(id, cidrs, names, former);
    // To list all workloads for each one that comes would take long where there are many.
    const fresh = networksOf(cidrs).filter((network) => !hasCidr(this.#networks, network));
    this.#networks = [...this.#networks, ...fresh];
    await this.onNamed(id);
  }

  /** @param id as in the book. */
  workloadDetached(id: string, cidrs: readonly string[]): void {
    this.#workloads.detached(id, cidrs);
  }

  /** What has the first address gets the second one: all its names lead there, too. */
  follow(before: string, after: string): void {
    const former = this.#complete([before]).map(addressOf);
    const next = this.#complete([after]).map(addressOf);
    for (const { hostname, containerId, data } of this.#names.own()) {
      const address = next[former.indexOf(data)];
      if (address !== undefined) {
        this.#names.register(hostname, containerId, parseAddress(address));
      }
    }
  }

  /** @param hidden addresses that the host no longer has on the overlay. */
  async exposureChanged(hidden: readonly string[]): Promise<void> {
    for (const cidr of this.#complete(hidden)) {
      const record = parseAddress(addressOf(cidr));
      this.#names.remove({ containerId: EXPOSE_IDENT, record });
    }
    await this.#learnNetworks();
    await this.#server.refresh();
  }

  async #isDead(target: string): Promise<boolean> {
    const container = await inspectContainer(this.#options.engineSockets, target).catch(() => null);
    return container !== null && !container.isRunning;
  }

  /** @returns the identifier in the book, however the workload is written. */
  async #identify(target: string): Promise<string> {
    const { workloads } = this.#deps;
    const known = await workloads.identify(target).catch(() => null);
    if (known !== null) return known.id;
    const { engineSockets } = this.#options;
    return (await inspectContainer(engineSockets, target).catch(() => null))?.id ?? target;
  }

  #storedNames(): StoredName[] {
    const { book } = this.#deps.workloads;
    return this.#names.own().map(({ hostname, containerId, type, data }) => {
      const isHost = containerId === EXPOSE_IDENT || containerId === HOST_IDENT;
      return {
        hostname,
        containerId,
        type,
        data,
        attached: isHost || book.isAttached(containerId),
        isTwin: this.#isTwin(data),
      };
    });
  }

  #isTwin(data: string): boolean {
    const address = toIp(data);
    return (
      address !== null && isIpv6(address) && this.#deps.hostModules.twins.ipv4Of(address) !== null
    );
  }

  /** Registers the stored names again, except those of workloads that ended in the meantime. */
  #restore(): void {
    const { host, workloads, workloadStore } = this.#deps;
    const { log } = this.#deps.env;
    const exposed = this.#complete(host.exposures().map(({ cidr }) => cidr)).map(addressOf);
    for (const { hostname, containerId, attached, isTwin, ...record } of workloadStore.loaded
      .names) {
      if (containerId === HOST_IDENT) this.#hosts?.restore(hostname);
      const isPresent =
        containerId === EXPOSE_IDENT
          ? exposed.includes(record.data)
          : workloads.book.isAttached(containerId);
      if (attached && !isPresent) continue;
      // The network has another domain now, or another range for IPv6, or none.
      if (!this.#names.isLocal(hostname) || (isTwin && !this.#isTwin(record.data))) continue;
      try {
        this.#names.register(hostname, containerId, record);
      } catch (error) {
        if (!(error instanceof RequestError)) throw error;
        log.warn('could not restore a stored name', { error: errorText(error) });
      }
      // It may have ended, which its engine will tell.
      if (isContainerId(containerId)) workloads.expect(containerId);
    }
  }

  /**
   * Those that were attached while names were off, in another domain, or while their engine could
   * not be asked for them. @param areContainers an engine was reached.
   */
  async #nameWorkloads(areContainers: boolean): Promise<void> {
    const { host, workloads } = this.#deps;
    const ports = workloads.book.ports();
    for (const { ident, portName, cidrs } of await host.attachments()) {
      const id = [ports.get(portName) ?? '', ident].find(isContainerId) ?? ident;
      // Containers on networks of Docker get their names from docker-service.ts.
      if (isContainerId(id) !== areContainers || !portName.startsWith(WORKLOAD_PORT_PREFIX))
        continue;
      const wish = workloads.book.wishOf(id);
      // Others on its interface may be on their way through several, as those of keepalived.
      const wished = wish?.cidrs.filter((cidr) => cidrs.includes(cidr));
      const own = wished === undefined ? cidrs : this.#complete(wished);
      await this.#workloads.attached(id, own, wish?.names ?? []);
    }
  }

  /** Reverse lookups for networks of the overlay are never forwarded to other resolvers. */
  async #learnNetworks(): Promise<void> {
    const { host } = this.#deps;
    const before = this.#networks;
    const [workloads, bridge] = await Promise.all([host.attachments(), host.bridgeState()]);
    const cidrs = [...bridge.cidrs, ...workloads.flatMap((workload) => workload.cidrs)];
    const { range } = this.#options;
    // Of workloads that were attached while the others were listed.
    const recent = this.#networks.filter((network) => !before.includes(network));
    const shared = this.#deps.hostModules.twins.complete(range === null ? [] : [range]);
    this.#networks = [...shared, ...networksOf(cidrs), ...recent];
  }
}

/** @returns their networks, each once. */
const networksOf = (cidrs: readonly string[]): Cidr[] =>
  [...new Set(cidrs.map((cidr) => formatCidr(networkOf(parseCidr(cidr)))))].map(parseCidr);
