/**
 * Runs the DNS server from dns/ on this host, and reports the addresses at which workloads and
 * local programs can reach it.
 */

import { listHostInterfaceAddresses } from '../../dns/io/client-allowlist.ts';
import { type DnsQueryClient, DnsServer } from '../../dns/io/dns-server.ts';
import { LocalDnsZone, type ReplicaSelector } from '../../dns/local-zone.ts';
import type { DnsNameRegistry } from '../../dns/name-registry.ts';
import { toReverseLookupName } from '../../dns/record-data.ts';
import { cidrListIncludesCidr, formatUniqueSubnets } from '../../lib/core/cidr-validation.ts';
import { RequestError } from '../../lib/core/errors.ts';
import { OwnedFact } from '../../lib/core/facts.ts';
import type { ResolvConfSettings } from '../../lib/core/io/netns-resolv-conf.ts';
import {
  type Cidr,
  cidrCovers,
  formatCidr,
  type Ip,
  joinHostPort,
  parseCidr,
  parseIp,
} from '../../lib/core/ip.ts';
import { isLoopback } from '../../lib/core/listen-address.ts';
import type { AddressService } from '../addresses/address-service.ts';
import {
  type ContainerDirectory,
  preferring,
  selectReplicas,
} from '../containers/container-directory.ts';
import type { LocalContainerTracker } from '../containers/local-container-tracker.ts';
import type { RegistryContext } from '../registry/registry-runner.ts';
import { DnsRedirector } from './dns-redirector.ts';
import { createQueryDurationHistogram, type DnsReportInput } from './dns-report.ts';
import type { DnsConfig } from './options.ts';

/** The context of the name service's components, which exist only if DNS is enabled. */
export interface NameContext extends RegistryContext {
  readonly dns: DnsConfig;
  readonly ipam: AddressService | null;
  readonly nameRegistry: DnsNameRegistry;
  readonly containers: ContainerDirectory;
  readonly localContainers: LocalContainerTracker;
}

/** A scan searches every namespace, so a burst of new ports shares one. */
const SCAN_INTERVAL_MS = 1000;

export class NameServer {
  readonly queryDurations = createQueryDurationHistogram();
  readonly selectReplicas: ReplicaSelector = (entries) =>
    selectReplicas(entries, this.#context.containers);
  readonly redirector: DnsRedirector;
  readonly #context: NameContext;
  readonly #server: DnsServer;
  /** The overlay's subnets. Reverse DNS lookups for them are never forwarded upstream. */
  #networks: readonly Cidr[] = [];
  /** The subnets of each workload, by the index of its bridge port. */
  #networksByPort: ReadonlyMap<number, readonly Cidr[]> = new Map();
  /** The bridge's ports when `#networksByPort` was last updated. */
  readonly #scannedPorts = new OwnedFact<readonly number[] | null>(null, Object.is);
  #isAvoided: (address: Ip) => boolean = () => false;
  #isOverlayOnly: (client: Ip) => boolean = () => false;

  constructor(context: NameContext) {
    const { config, dns, env, nameRegistry, scope } = context;
    this.#context = context;
    const listen = { ...dns.listen, bridges: [config.bridge, ...config.dockerBridges] };
    this.#server = new DnsServer(
      { ...dns, listen, allowedClientCidrs: dns.allowed },
      {
        ...env,
        nameTable: nameRegistry.table,
        selectReplicas: (entries) =>
          this.selectReplicas(preferring(entries, ({ data }) => !this.#isAvoided(data as Ip))),
        isKnownClient: (client) => this.#isKnownClient(parseClient(client)),
        isOverlayOnly: (client) => this.#isOverlayOnly(parseClient(client)),
        onAnswered: (durationMs) => this.queryDurations.observe(durationMs / 1000),
        overlayNetworks: () => this.#networks,
        otherServers: {
          has: (address) => this.redirector.hasOtherServer(address),
          connect: (address, transport) => this.redirector.connect(address, transport),
        },
      },
    );
    this.redirector = new DnsRedirector(context, this.#server);
    scope.add('DNS server', () => this.#server.close());
  }

  /**
   * Starts answering DNS queries.
   * @throws {WeaveError} If the server cannot start.
   */
  async start(): Promise<void> {
    const { env, scope, workloads } = this.#context;
    const isOutdated = (): boolean => {
      // Without ports, the bridge is being repaired.
      const ports = workloads.bridgePorts.value;
      return ports.length > 0 && ports !== this.#scannedPorts.value;
    };
    const scan = () => this.#scanNewPorts(this.#listPortsInRange());
    const name = 'subnets of workloads';
    scope.add(name, env.scheduler.everyWhile(isOutdated, SCAN_INTERVAL_MS, name, scan));
    await this.#server.start();
    await this.redirector.start();
  }

  get ttlSeconds(): number {
    return this.#context.dns.ttlSeconds;
  }

  /**
   * Sets the addresses that this server's clients cannot reach. They are left out of an answer,
   * unless the name has no other. The views from `createZone` are not affected.
   */
  avoid(isAvoided: (address: Ip) => boolean): void {
    this.#isAvoided = isAvoided;
  }

  /** Sets the clients whose queries for names outside the overlay are refused. */
  restrictForwarding(isOverlayOnly: (client: Ip) => boolean): void {
    this.#isOverlayOnly = isOverlayOnly;
  }

  #isKnownClient(address: Ip): boolean {
    const { ipam, nameRegistry } = this.#context;
    if (ipam?.client.findOwner(address) || isLoopback({ kind: 'tcp', host: address, port: 0 }))
      return true;
    const name = toReverseLookupName(address);
    return [...nameRegistry.table.lookUpReverse(name)].length > 0;
  }

  /** The addresses and the port on which the server is listening. */
  get listening(): Pick<DnsServer, 'addresses' | 'port'> {
    return { addresses: this.#server.addresses, port: this.#server.port };
  }

  /** Creates a view of the zone for an IPv4 client that chooses its own replicas. */
  createZone(select: ReplicaSelector): LocalDnsZone {
    const { domain, table: nameTable } = this.#context.nameRegistry;
    return new LocalDnsZone(
      { domain, ttlSeconds: this.ttlSeconds, hidesDerivedIpv6: true },
      { nameTable, overlayNetworks: () => this.#networks, selectReplicas: select },
    );
  }

  /** See `DnsServer.admitQuery`. */
  admitQuery(message: Buffer, client: DnsQueryClient): Promise<boolean> {
    return this.#server.admitQuery(message, client);
  }

  /** See `DnsServer.handleFault`. */
  handleFault(error: unknown, client: DnsQueryClient): void {
    this.#server.handleFault(error, client);
  }

  /** Answers a query that arrived on a socket other than the server's own. */
  handleQuery(message: Buffer, client: DnsQueryClient): Promise<void> {
    return this.#server.handleQuery(message, client);
  }

  report(): Pick<DnsReportInput, 'ttlSeconds' | 'address' | 'server'> {
    return {
      ttlSeconds: this.#context.dns.ttlSeconds,
      address: this.#withPort(this.#servedAddress() ?? '0.0.0.0'),
      server: this.#server.status(),
    };
  }

  /**
   * Returns the DNS server address that workloads should use.
   * @throws {RequestError} `dns-not-served` if the server is not listening on any address that
   *   workloads can reach.
   */
  address(): string {
    const address = this.#servedAddress();
    if (address !== null && this.#isUsableByWorkloads(address)) return address;
    const fix =
      address === null
        ? "run 'weave expose --closed' to give this host an overlay address"
        : 'remove dns-listen-address, or set it to port 53 of an address other than loopback';
    const text = `the DNS server is not listening on any address that workloads can reach; ${fix}`;
    throw new RequestError('dns-not-served', text, 503);
  }

  /** A workload has its own loopback interface, and its resolv.conf cannot name a port. */
  #isUsableByWorkloads(host: string): boolean {
    const port = this.#context.dns.listen.clientPort;
    return port === 53 && !isLoopback({ kind: 'tcp', host, port });
  }

  /**
   * Returns the DNS server address that workloads should use, preferring an address on a Docker
   * bridge or the Weave bridge. Returns null if the server has no suitable address.
   */
  #servedAddress(): string | null {
    const { host } = this.#context.dns.listen;
    const { addresses } = this.#server.status();
    if (isSpecificAddress(host)) return host;
    const served = listHostInterfaceAddresses().filter(({ address }) =>
      addresses.includes(address),
    );
    const { bridge, dockerBridges } = this.#context.config;
    const bridgeAddresses = [...dockerBridges, 'docker0', bridge].flatMap((name) =>
      served.filter(({ interfaceName, isIpv4 }) => isIpv4 && interfaceName === name),
    );
    const chosen = bridgeAddresses[0] ?? served.find(({ isInternal }) => !isInternal);
    return chosen?.address ?? null;
  }

  /**
   * Returns the resolv.conf settings for a workload, or null if it cannot reach the DNS server on
   * port 53.
   * @param gateway This host's address in the workload's subnet.
   */
  resolverForGateway(gateway: string): ResolvConfSettings | null {
    const { host } = this.#context.dns.listen;
    const address = isSpecificAddress(host) ? host : gateway;
    const isServed = this.#server.status().addresses.includes(address);
    return isServed && this.#isUsableByWorkloads(address)
      ? { nameserver: address, searchDomain: this.#context.nameRegistry.domain }
      : null;
  }

  /**
   * Returns the DNS server's address and port for use by local programs.
   */
  addressAndPort(): string {
    const { port, clientPort } = this.#context.dns.listen;
    // If port 53 is redirected to the DNS server by NAT, return the server's real port on 127.0.0.1
    // instead. That address works even if a firewall blocks port 53 or another DNS server uses it.
    const address = port === clientPort ? this.#servedAddress() : null;
    return address === null ? `127.0.0.1:${this.#server.port}` : this.#withPort(address);
  }

  /**
   * Returns the address and port for the host's resolver, or null if the server is not listening.
   */
  addressForHostResolver(): string | null {
    if (this.#server.status().addresses.length === 0) return null;
    const { host } = this.#context.dns.listen;
    return isSpecificAddress(host) ? this.#withPort(host) : `127.0.0.1:${this.#server.port}`;
  }

  /**
   * Adds the subnets of a newly attached workload to the overlay's subnets. Calling
   * `reloadNetworks` on every attach would be too slow.
   */
  addNetworks(cidrs: readonly string[]): void {
    const fresh = networksOf(cidrs).filter(
      (network) => !cidrListIncludesCidr(this.#networks, network),
    );
    this.#networks = [...this.#networks, ...fresh];
    // The workload's port may be one that has been read before.
    const shared = this.#listSharedNetworks();
    const isShared = (network: Cidr) => shared.some((range) => cidrCovers(range, network));
    if (!networksOf(cidrs).every(isShared)) this.#networksByPort = new Map();
  }

  /** Rebuilds the list of overlay subnets from the bridge and all its workloads. */
  reloadNetworks(): Promise<void> {
    this.#networksByPort = new Map();
    return this.#scanNewPorts(new Set());
  }

  /** Adds the subnets of the workloads that are new, and drops those of the ones that have gone. */
  async #scanNewPorts(skipped: ReadonlySet<string | null>): Promise<void> {
    const { host, workloads } = this.#context;
    const ports = workloads.bridgePorts.value;
    const [before, known] = [this.#networks, this.#networksByPort];
    const [added, bridge] = await Promise.all([
      host.attachments(({ index, name }) => !known.has(index) && !skipped.has(name)),
      host.bridgeState(),
    ]);
    const { links } = this.#context.hostDeps.monitor.interfaces();
    const read = new Map(added.map(({ portName, cidrs }) => [portName, networksOf(cidrs)]));
    const byPort = new Map(
      links.flatMap(({ index, name }) => {
        const networks = read.get(name) ?? known.get(index) ?? [];
        // A workload without an address may be about to get one.
        return networks.length > 0 ? [[index, networks] as const] : [];
      }),
    );
    if (this.#networksByPort === known) this.#networksByPort = byPort;
    const cidrs = [...bridge.cidrs, ...new Set([...byPort.values()].flat().map(formatCidr))];
    // Keep any subnets that were added during the `await` above. They belong to newly attached
    // workloads, which may not have been read.
    const recent = this.#networks.filter((network) => !before.includes(network));
    this.#networks = [...this.#listSharedNetworks(), ...networksOf(cidrs), ...recent];
    this.#scannedPorts.value = ports;
  }

  /** Returns the ports of the workloads that were attached only to the allocation range. */
  #listPortsInRange(): ReadonlySet<string | null> {
    const shared = this.#listSharedNetworks();
    const isInRange = (cidr: string): boolean =>
      !cidr.startsWith('net:') && shared.some((range) => cidrCovers(range, parseCidr(cidr)));
    const attached = this.#context.workloads.registry.attachedWorkloads();
    return new Set(
      attached.flatMap(({ port, spec }) => (spec?.cidrs.every(isInRange) ? port : [])),
    );
  }

  #listSharedNetworks(): readonly Cidr[] {
    const { config, hostDeps } = this.#context;
    return hostDeps.ipv6Mapping.withDerived(config.ipam === null ? [] : [config.ipam.universe]);
  }

  /** Updates the subnets and listeners after the host's overlay addresses have changed. */
  async handleExposureChanged(): Promise<void> {
    await this.reloadNetworks();
    await this.#server.refresh();
    await this.redirector.settle();
  }

  #withPort(address: string): string {
    const { clientPort } = this.#context.dns.listen;
    return joinHostPort(address, clientPort);
  }
}

/** A socket reports a link-local client with its zone, and an IPv4 client as `::ffff:a.b.c.d`. */
const parseClient = (client: string): Ip => parseIp(client.replace(/^::ffff:(?=\d+\.)|%.*/, ''));

/** Returns whether the configured listen address is a single address rather than a wildcard. */
const isSpecificAddress = (host: string | null): host is string =>
  host !== null && host !== '0.0.0.0' && host !== '::';

/** Returns the distinct subnets of the given addresses. */
const networksOf = (cidrs: readonly string[]): Cidr[] =>
  formatUniqueSubnets(cidrs.map(parseCidr)).map(parseCidr);
