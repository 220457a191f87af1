/**
 * Keeps this host's data plane in step with all publications, and its routes and firewall with those
 * of which it is an end. Stopping the router leaves the routes and rules in the kernel.
 */
import { isDeepStrictEqual } from 'node:util';
import type { PublishedPortTable } from '../../fastdp/published-port-guard.js';
import type { BootProtection } from '../../host/boot/boot-rules.js';
import type { ManagedNftTables } from '../../host/firewall/nft-table-manager.js';
import { NFT_TABLE_RENDERER, type NftTableSpec } from '../../host/firewall/nft-table-spec.js';
import { runInsideNetns, withNetlink } from '../../host/linux/netns-manager.js';
import { syncPolicyRouting } from '../../host/linux/policy-routing.js';
import { PUBLICATION_ROUTING_TABLES } from '../../lib/api/host-resource-names.js';
import { getOrInsert } from '../../lib/core/caches.js';
import { type Committable, noteChange } from '../../lib/core/io/commit-barrier.js';
import {
  type Cidr,
  cidrContains,
  type Ip,
  isIpv6,
  parseIp,
  toHostCidr,
} from '../../lib/core/ip.js';
import type { PeerName } from '../../lib/core/peer-name.js';
import { Conntrack } from '../../lib/sys/netlink/conntrack.js';
import { RouteChangeMonitor } from '../../lib/sys/netlink/route-change-monitor.js';
import {
  type CounterKind,
  compileBootProtection,
  compileRouting,
  compileTables,
  counterName,
  listNonClientNetworks,
  listServedPorts,
  PUBLICATION_TABLE,
  PUBLICATION_TABLE6,
  type PublicationPlan,
} from './compile-publications.js';
import type { MemberContext } from './context.js';
import { listProxiedPorts, type ProxiedPort } from './docker-proxies.js';
import { IP_PROTOCOLS, listPublications, type Ports, type Publication } from './publication.js';

const CHECK_INTERVAL_MS = 500;
/** A proxy is blocked in time, unless the firewall is flushed this soon after it starts. */
const PROXY_SCAN_INTERVAL_MS = 10_000;

export class PublicationService implements Committable {
  readonly medium = 'firewall';
  readonly #context: MemberContext;
  readonly #tables: ManagedNftTables<readonly NftTableSpec[]>;
  readonly #protectAtBoot: (protection: BootProtection) => void;
  #publications: readonly Publication[] | null = null;
  /**
   * The overlay addresses of all publications' ends. A host's name disappears while it is
   * unreachable, but its connections should outlast that.
   */
  #addresses: ReadonlyMap<PeerName, Ip> = new Map();
  #guardTable: PublishedPortTable | null = null;
  #proxies: { readonly ports: readonly ProxiedPort[]; readonly scannedMs: number } | null = null;
  #plan: PublicationPlan | null = null;
  /** The last plan that the kernel has accepted completely. */
  #appliedPlan: PublicationPlan | null = null;
  /** The ports that the previous run served, or null if they have not been read yet. */
  #formerPorts: readonly Ports[] | null = null;
  #routeChanges: RouteChangeMonitor | null = null;
  #running: Promise<void> = Promise.resolve();
  /** Whether the kernel may have rules, from this run or the previous one. */
  #isInUse: boolean;
  /** Whether the previous run has left its rules, which a boot removes. */
  readonly #hasFormerRules: boolean;

  constructor(context: MemberContext) {
    const { authority, host, env, scope } = context;
    this.#context = context;
    this.#tables = host.nftTables.manage({
      tables: [PUBLICATION_TABLE, PUBLICATION_TABLE6],
      debounceMs: 0,
      rules: {
        compile: () => (this.#plan === null ? [] : compileTables(this.#plan)),
        ...NFT_TABLE_RENDERER,
      },
    });
    this.#protectAtBoot = host.bootProtector.register('publications');
    this.#hasFormerRules = this.#tables.tablesExist();
    this.#isInUse = this.#hasFormerRules;
    authority.members.subscribe(() => {
      this.#publications = null;
      noteChange(this);
    });
    env.health.watch(() => this.#tables.findFailure('publications', 'the published ports'));
    const stopChecks = env.scheduler.every(CHECK_INTERVAL_MS, 'publications', () => this.commit());
    scope.add('publications', async () => {
      stopChecks();
      await this.#running.catch(() => {});
      this.#routeChanges?.close();
      await this.#tables.stop();
    });
    // The guard must be in place before the first frame arrives.
    this.#guardPorts();
  }

  /** All publications in the network. */
  get publications(): readonly Publication[] {
    this.#publications ??= listPublications(this.#context.authority.members);
    return this.#publications;
  }

  /**
   * Returns whether this host's kernel has the rules for a publication. Returns null if that is
   * unknown, because an update has failed, or because the previous run's rules are still there.
   */
  isApplied(text: string): boolean | null {
    if (this.#tables.lastError !== null || (this.#isInUse && this.#appliedPlan === null))
      return null;
    const { served = [], received = [], servers = [] } = this.#appliedPlan ?? {};
    const hasRoute = ({ server }: Publication): boolean =>
      servers.some(({ host, address }) => host === server.host && address !== null);
    const applied = [...served, ...received.filter(hasRoute)];
    return applied.some((each) => each.text === text);
  }

  /** The publications that this host's kernel forwards. */
  get served(): readonly Publication[] {
    return this.#appliedPlan?.served ?? [];
  }

  /** Returns those of the ports on which Docker's proxy listens, from a scan that is recent enough. */
  findProxiedPorts({ protocol, first, last }: Ports, maxAgeMs: number): ProxiedPort[] {
    const { env, hostDeps } = this.#context;
    const nowMs = env.clock.nowMs();
    if (this.#proxies === null || nowMs - this.#proxies.scannedMs >= maxAgeMs)
      this.#proxies = { ports: listProxiedPorts(hostDeps.netns.host.inode), scannedMs: nowMs };
    return this.#proxies.ports.filter(
      (proxy) => proxy.protocol === protocol && first <= proxy.port && proxy.port <= last,
    );
  }

  /** Reads the counters, and returns a function that picks one. A missing counter is zero. */
  readCounters(): (ports: Ports, kind: CounterKind) => number {
    const { nft, netns } = this.#context.hostDeps;
    const counters = this.#isInUse ? nft.readCounters(netns.host, PUBLICATION_TABLE) : null;
    return (ports, kind) => {
      const { bytes = 0, packets = 0 } = counters?.get(counterName(ports, kind)) ?? {};
      return kind === 'received' || kind === 'sent' ? bytes : packets;
    };
  }

  /** Resolves once the kernel matches the current publications. It is cheap if there are none. */
  commit(): Promise<void> {
    this.#running = this.#running.catch(() => {}).then(() => this.#apply());
    return this.#running;
  }

  async #apply(): Promise<void> {
    const { hostDeps, lans, config, scope, hasWaitedForPeers } = this.#context;
    const { netns, nft, sysctl } = hostDeps;
    const hasPublications = this.#ownPublications().length > 0;
    if (scope.isStopping) return;
    this.#guardPorts();
    if (!(hasPublications || this.#isInUse)) return this.#protectAtBoot({});
    this.#isInUse = true;
    this.#routeChanges ??= runInsideNetns(netns.host, () => new RouteChangeMonitor());
    const hasHostChanged = this.#routeChanges.pollHasChanged();
    const plan = this.#readPlan();
    const before = this.#appliedPlan;
    const isCurrent = this.#plan === before && isDeepStrictEqual(plan, before);
    if (isCurrent && !hasHostChanged) return;
    // The previous run's rules stay until the other ends' addresses have had time to arrive.
    if (!hasWaitedForPeers()) return;
    this.#formerPorts ??= listServedPorts(nft.readCounters(netns.host, PUBLICATION_TABLE).keys());
    this.#plan = plan;
    if (plan.received.length > 0)
      sysctl.writeAll(netns.host, [[`net/ipv4/conf/${config.bridge}/src_valid_mark`, '1']]);
    withNetlink(netns.host, (netlink) => syncPolicyRouting(netlink, compileRouting(plan)));
    await lans.setForwardsForPublications(plan.served.length > 0);
    this.#tables.start();
    this.#tables.handleSynced();
    await this.#tables.settle();
    this.#forgetConnections(before?.served ?? [], plan.served);
    this.#formerPorts = [];
    this.#appliedPlan = plan;
    this.#isInUse = hasPublications;
    this.#protectAtBoot(compileBootProtection(plan));
    this.#guardPorts();
  }

  /** Returns whether the kernel keeps this host's replies to clients off its own uplink. */
  #routesReplies(text: string): boolean {
    if (this.#appliedPlan === null) return this.#hasFormerRules;
    const { address, received } = this.#appliedPlan;
    return address !== null && received.some((each) => each.text === text);
  }

  #ownPublications(): Publication[] {
    const { localPeer } = this.#context;
    return this.publications.filter(({ server, target }) =>
      [server.host, target.host].includes(localPeer),
    );
  }

  #readPlan(): PublicationPlan {
    const { config, hostDeps, localPeer } = this.#context;
    const own = this.#ownPublications();
    const subnets = this.#listSubnets();
    // An address outside this host's subnets would be routed to the underlay.
    const onLink = new Map(
      [...this.#addresses].filter(([, ip]) => subnets.some((net) => cidrContains(net, ip))),
    );
    const outgoing = own.filter(({ server }) => server.host === localPeer);
    const incoming = own.filter(({ target }) => target.host === localPeer);
    const servers = [...new Set(incoming.map(({ server }) => server.host))].slice(
      0,
      PUBLICATION_ROUTING_TABLES.length,
    );
    const bridge = hostDeps.ip
      .links(hostDeps.netns.host)
      .find(({ name }) => name === config.bridge);
    const addresses = [...subnets, ...(bridge?.addresses ?? [])].map(({ address }) => address);
    return {
      bridge: { name: config.bridge, index: bridge?.up ? bridge.index : 0 },
      ownAddresses: [...new Set(addresses)],
      address: onLink.get(localPeer) ?? null,
      internalNetworks: this.#listInternalNetworks(),
      served: outgoing.flatMap((publication) => {
        const to = onLink.get(publication.target.host);
        return to ? { ...publication, to } : [];
      }),
      unservedPorts: outgoing.flatMap(({ server, target }) =>
        onLink.has(target.host) ? [] : server.ports,
      ),
      received: incoming.filter(({ server }) => servers.includes(server.host)),
      proxiedPorts: incoming.flatMap(({ target }) =>
        this.findProxiedPorts(target.ports, PROXY_SCAN_INTERVAL_MS),
      ),
      servers: servers.map((peer) => ({
        host: peer,
        address: bridge?.up ? (onLink.get(peer) ?? null) : null,
      })),
    };
  }

  #listSubnets(): Cidr[] {
    return this.#context.host.exposedCidrs().filter(({ address }) => !isIpv6(address));
  }

  #listInternalNetworks(): Cidr[] {
    const { config, listLans } = this.#context;
    return [
      ...this.#listSubnets(),
      ...(config.ipam === null ? [] : [config.ipam.universe]),
      ...listLans().map(({ cidr }) => cidr),
    ];
  }

  /** Updates the ends' addresses, and gives the data plane the ports of every target. */
  #guardPorts(): void {
    const { names, sleeve, localPeer } = this.#context;
    if (this.publications.length === 0 && this.#guardTable === null) return;
    const ends = new Set(this.publications.flatMap((each) => [each.server.host, each.target.host]));
    const announced = (names?.hosts ?? [])
      .filter(({ peer }) => ends.has(peer))
      .map(({ peer, address }) => [peer, parseIp(address)] as const);
    this.#addresses = new Map(
      [...this.#addresses, ...announced].filter(([peer]) => ends.has(peer)),
    );
    const byTarget = new Map<PeerName, Publication[]>();
    for (const each of this.publications)
      getOrInsert(byTarget, each.target.host, () => []).push(each);
    const targets = [...byTarget].map(([host, received]) => ({
      addresses: this.#listAddressesOf(host),
      ports: received.map(({ server, target, text }) => ({
        ...target.ports,
        protocol: IP_PROTOCOLS[target.ports.protocol],
        server: server.host,
        acceptsClients: host !== localPeer || this.#routesReplies(text),
      })),
    }));
    const nonClients = listNonClientNetworks(this.#listInternalNetworks());
    const table = targets.length === 0 ? null : { nonClients, targets };
    if (isDeepStrictEqual(table, this.#guardTable)) return;
    this.#guardTable = table;
    sleeve.setPublishedPorts(table);
  }

  /** A service may listen on every address of its host, and a routed LAN leads to one of them. */
  #listAddressesOf(peer: PeerName): Ip[] {
    const { host, hostDeps, localPeer } = this.#context;
    const { ip, ipv6Mapping, netns } = hostDeps;
    const announced = this.#addresses.get(peer);
    const cidrs =
      peer === localPeer
        ? [...host.exposedCidrs(), ...ip.links(netns.host).flatMap(({ addresses }) => addresses)]
        : ipv6Mapping.withDerived(announced === undefined ? [] : [toHostCidr(announced)]);
    return [...new Set(cidrs.map(({ address }) => address))];
  }

  /**
   * Deletes the conntrack entries that a change has made wrong. Otherwise, a client would keep the
   * former target, or the lack of one, for as long as it keeps sending.
   */
  #forgetConnections(before: PublicationPlan['served'], after: PublicationPlan['served']): void {
    const { hostDeps, localPeer } = this.#context;
    const { ip, netns } = hostDeps;
    const except = (some: typeof before, others: typeof before) =>
      some.filter(
        ({ text, to }) => !others.some((other) => other.text === text && other.to === to),
      );
    const own = ip.links(netns.host).flatMap(({ addresses }) => addresses.map((a) => a.address));
    const subnets = this.#listSubnets();
    const overlay = { has: (address: Ip) => subnets.some((net) => cidrContains(net, address)) };
    // These publications were removed while the router was down, so their targets are unknown.
    const removed = (this.#formerPorts ?? []).filter((ports) =>
      this.publications.every(
        ({ server }) => !isDeepStrictEqual(server, { host: localPeer, ports }),
      ),
    );
    const changes = [
      ...except(before, after).map(({ server, to }) => ({
        ...server.ports,
        addresses: new Set([to]),
      })),
      ...except(after, before).map(({ server }) => ({ ...server.ports, addresses: new Set(own) })),
      ...removed.map((ports) => ({ ...ports, addresses: overlay })),
    ];
    if (changes.length === 0) return;
    const conntrack = runInsideNetns(netns.host, () => new Conntrack());
    try {
      for (const { addresses, protocol, first, last } of changes)
        conntrack.deleteAnsweredBy(addresses, IP_PROTOCOLS[protocol], { first, last });
    } finally {
      conntrack.close();
    }
  }
}
