/**
 * Keeps this host's data plane in step with all publications, and its routes and firewall with those
 * of which it is an end. Stopping the router leaves the routes and rules in the kernel.
 */

import { isDeepStrictEqual } from 'node:util';
import { isHostAddressEntry } from '../../dns/host-name-guard.js';
import type { PublishedPortTable } from '../../fastdp/published-port-guard.js';
import { TABLES } from '../../host/firewall/layout.js';
import { runInsideNetns } from '../../host/linux/netns-manager.js';
import {
  type KernelPlan,
  lastAppliedPlan,
  type PlanState,
} from '../../host/reconciler/kernel-plan.js';
import type { ReconciledPlan } from '../../host/reconciler/reconciled-plan.js';
import { PUBLICATION_ROUTING_TABLES } from '../../lib/api/host-resource-names.js';
import { getOrInsert } from '../../lib/core/caches.js';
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
import {
  type CounterKind,
  compileBootProtection,
  compileRouting,
  compileTables,
  counterName,
  listNonClientNetworks,
  listServedPorts,
  PUBLICATION_TABLE,
  type PublicationPlan,
} from './compile-publications.js';
import type { MemberContext } from './context.js';
import { listProxiedPorts, type ProxiedPort } from './docker-proxies.js';
import { IP_PROTOCOLS, type Ports, type Publication } from './publication.js';
import type { PublicationList } from './publication-list.js';

/** A proxy is blocked in time, unless the firewall is flushed this soon after it starts. */
const PROXY_SCAN_INTERVAL_MS = 10_000;

/** `own` is null if this host is an end of no publication. */
type Plan = KernelPlan & { readonly own: PublicationPlan | null };

export class PublicationService {
  readonly #context: MemberContext;
  readonly #publications: PublicationList;
  readonly #plan: ReconciledPlan<Plan>;
  /**
   * The overlay addresses of all publications' ends. A host's name disappears while it is
   * unreachable, but its connections should outlast that.
   */
  #addresses: ReadonlyMap<PeerName, Ip> = new Map();
  #guardTable: PublishedPortTable | null = null;
  #proxies: { readonly ports: readonly ProxiedPort[]; readonly scannedMs: number } | null = null;
  /** The ports that the previous run served. */
  readonly #formerPorts: readonly Ports[];

  constructor(context: MemberContext, publications: PublicationList) {
    const { authority, names, host, hostDeps, scope, hasWaitedForPeers } = context;
    this.#context = context;
    this.#publications = publications;
    this.#plan = host.reconciler.add<Plan>(scope, {
      name: 'publications',
      what: 'the published ports',
      tables: TABLES.publications,
      routing: 'publications',
      protectsAtBoot: true,
      follows: 'paths',
      // The other ends' addresses must have had time to arrive.
      isReady: (hasTables) => hasWaitedForPeers() || !(hasTables || this.#listOwn().length > 0),
      watch: () => this.#watch(),
      guard: (state) => this.#guardPorts(state),
      plan: () => (this.#listOwn().length > 0 ? toKernelPlan(this.#readPlan()) : NOTHING),
      onApplied: async ({ own }, previous) => {
        const [before, served] = [previous?.own?.served ?? [], own?.served ?? []];
        if (before.length + served.length > 0)
          await context.lans.setForwardsForPublications(served.length > 0);
        this.#forgetConnections(before, served, previous === null ? this.#formerPorts : []);
      },
    });
    const counters = hostDeps.nft.readCounters(hostDeps.netns.host, PUBLICATION_TABLE);
    this.#formerPorts = listServedPorts(counters.keys());
    authority.members.subscribe(() => this.#plan.update());
    names?.table.subscribe((entry) => {
      if (this.#guardTable !== null && (entry === null || isHostAddressEntry(entry)))
        this.#plan.update();
    });
    // The guard must be in place before the first frame arrives.
    this.#guardPorts(this.#plan.state);
  }

  /**
   * Returns whether this host's kernel has the rules for a publication. Returns null if that is
   * unknown, because an update has failed, or because the previous run's rules are still there.
   */
  isApplied(text: string): boolean | null {
    const { state } = this.#plan;
    if (state.kind !== 'applied') return null;
    const { served = [], received = [], servers = [] } = state.plan.own ?? {};
    const hasRoute = ({ server }: Publication): boolean =>
      servers.some(({ host, address }) => host === server.host && address !== null);
    const applied = [...served, ...received.filter(hasRoute)];
    return applied.some((each) => each.text === text);
  }

  /** The publications that this host's kernel forwards. */
  get served(): readonly Publication[] {
    return lastAppliedPlan(this.#plan.state)?.own?.served ?? [];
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
    const counters =
      this.#listOwn().length > 0 ? nft.readCounters(netns.host, PUBLICATION_TABLE) : null;
    return (ports, kind) => {
      const { bytes = 0, packets = 0 } = counters?.get(counterName(ports, kind)) ?? {};
      return kind === 'received' || kind === 'sent' ? bytes : packets;
    };
  }

  /** Resolves once the kernel matches the current publications. */
  commit(): Promise<void> {
    this.#plan.poll();
    return this.#plan.commit();
  }

  /** The guard lists this host's addresses, even if the host has no tables. */
  #watch(): unknown {
    const { hostDeps, listLans, localPeer } = this.#context;
    const publications = this.#publications.list();
    if (publications.length === 0) return null;
    const proxies = this.#listOwn()
      .filter(({ target }) => target.host === localPeer)
      .map(({ target }) => this.findProxiedPorts(target.ports, PROXY_SCAN_INTERVAL_MS));
    return [publications, proxies, listLans(), hostDeps.monitor.changeCount('paths')];
  }

  #listOwn(): Publication[] {
    const { localPeer } = this.#context;
    return this.#publications
      .list()
      .filter(({ server, target }) => [server.host, target.host].includes(localPeer));
  }

  #readPlan(): PublicationPlan {
    const { config, hostDeps, localPeer } = this.#context;
    const own = this.#listOwn();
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
  #guardPorts(state: PlanState<Plan>): void {
    const { names, sleeve, localPeer } = this.#context;
    const publications = this.#publications.list();
    if (publications.length === 0 && this.#guardTable === null) return;
    const ends = new Set(publications.flatMap((each) => [each.server.host, each.target.host]));
    const announced = (names?.hosts ?? [])
      .filter(({ peer }) => ends.has(peer))
      .map(({ peer, address }) => [peer, parseIp(address)] as const);
    this.#addresses = new Map(
      [...this.#addresses, ...announced].filter(([peer]) => ends.has(peer)),
    );
    const byTarget = new Map<PeerName, Publication[]>();
    for (const each of publications) getOrInsert(byTarget, each.target.host, () => []).push(each);
    const targets = [...byTarget].map(([host, received]) => ({
      addresses: this.#listAddressesOf(host),
      ports: received.map(({ server, target, text }) => ({
        ...target.ports,
        protocol: IP_PROTOCOLS[target.ports.protocol],
        server: server.host,
        acceptsClients: host !== localPeer || routesReplies(state, text),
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
  #forgetConnections(
    before: PublicationPlan['served'],
    after: PublicationPlan['served'],
    formerPorts: readonly Ports[],
  ): void {
    if (before.length + after.length + formerPorts.length === 0) return;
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
    const removed = formerPorts.filter((ports) =>
      this.#publications
        .list()
        .every(({ server }) => !isDeepStrictEqual(server, { host: localPeer, ports })),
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

const NOTHING: Plan = { tables: [], own: null };

const toKernelPlan = (own: PublicationPlan): Plan => ({
  own,
  tables: compileTables(own),
  routing: compileRouting(own),
  sysctls:
    own.received.length > 0 ? [[`net/ipv4/conf/${own.bridge.name}/src_valid_mark`, '1']] : [],
  atBoot: compileBootProtection(own),
});

/** Returns whether the kernel keeps this host's replies to clients off its own uplink. */
function routesReplies(state: PlanState<Plan>, text: string): boolean {
  if (state.kind === 'inherited') return state.hasTables;
  const { address = null, received = [] } = lastAppliedPlan(state)?.own ?? {};
  return address !== null && received.some((each) => each.text === text);
}
