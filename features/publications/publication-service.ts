/**
 * Keeps this host's data plane in step with all publications, and its routes and firewall with those
 * of which it is an end. Stopping the router leaves the routes and rules in the kernel.
 */

import { isDeepStrictEqual } from 'node:util';
import { isHostAddressEntry } from '../../dns/host-name-guard.ts';
import type { PublishedPortTable } from '../../fastdp/published-port-guard.ts';
import { TABLES } from '../../host/firewall/layout.ts';
import { addFormerPlanner, type FormerPlan } from '../../host/reconciler/former-planner.ts';
import {
  type KernelPlan,
  lastAppliedPlan,
  type PlanState,
} from '../../host/reconciler/kernel-plan.ts';
import { PUBLICATION_ROUTING_TABLES } from '../../lib/api/host-resource-names.ts';
import { cidrContains, FAMILIES, type Family, type Ip, ipFamily } from '../../lib/core/ip.ts';
import {
  findDnsPort,
  listInternalNetworks,
  listNonClients,
  type MemberContext,
} from './context.ts';
import { EndAddresses, identifyEnd } from './end-addresses.ts';
import {
  type CounterKind,
  counterName,
  type FamilyPlan,
  listServedPorts,
  type Served,
  selectFamily,
} from './family-plan.ts';
import { forgetConnections } from './forget-connections.ts';
import { type ForwardingPlan, Ipv6Forwarding } from './ipv6-forwarding.ts';
import { HostListeners, isOnPorts, type Listener, selectListenersFor } from './listeners.ts';
import { IP_PROTOCOLS, type Ports, type Publication, type PublicationEnd } from './publication.ts';
import type { PublicationList } from './publication-list.ts';
import { compileHostRouting, readExitState } from './reply-routes.ts';
import { buildServerChains, compileBootProtection } from './server-rules.ts';
import { buildTargetChains, buildTargetSets } from './target-rules.ts';
import { WorkloadRouter, type WorkloadTargets } from './workload-router.ts';

const TABLE_OF = { 4: TABLES.publications[0], 6: TABLES.publications[1] };

/** Picks one of the counters that were read together. A missing counter is zero. */
export type CounterReader = (family: Family, ports: Ports, kind: CounterKind) => number;

interface Plan extends KernelPlan {
  /** One plan for each family that the kernel has, starting with IPv4. */
  readonly families: readonly FamilyPlan[];
  readonly workloads: WorkloadTargets;
  readonly forwarding: ForwardingPlan;
}

const listServed = (plan: Plan | null): Served[] =>
  plan?.families.flatMap(({ served }) => served) ?? [];

export class PublicationService {
  readonly addresses: EndAddresses;
  readonly hostListeners: HostListeners;
  readonly ipv6Forwarding: Ipv6Forwarding;
  readonly #context: MemberContext;
  readonly #publications: PublicationList;
  readonly #workloads: WorkloadRouter;
  readonly #plan: FormerPlan<Plan>;
  #guardTable: PublishedPortTable | null = null;
  /** The ports that the previous run served. */
  readonly #formerPorts: readonly Ports[];

  constructor(context: MemberContext, publications: PublicationList) {
    const { authority, names, hostDeps, scope, hasWaitedForPeers } = context;
    this.#context = context;
    this.#publications = publications;
    this.addresses = new EndAddresses(context);
    this.hostListeners = new HostListeners(hostDeps.netns.host);
    this.ipv6Forwarding = new Ipv6Forwarding(context);
    const hasWorkloads = this.listIncoming().some(({ target }) => target.workload !== undefined);
    this.#workloads = new WorkloadRouter(context, hasWorkloads);
    this.#plan = addFormerPlanner<Plan>(context, scope, {
      name: 'publications',
      what: 'the published ports',
      tables: TABLES.publications,
      routing: 'publications',
      protectsAtBoot: true,
      follows: 'paths',
      // The other ends' addresses must have had time to arrive.
      isReady: (hasTables) => hasWaitedForPeers() || !(hasTables || this.#isAnEnd()),
      watch: () => this.#watch(),
      guard: (state) => this.#guardPorts(state),
      plan: () => this.#computePlan(),
      onApplied: (plan, previous) => this.#handleApplied(plan, previous),
    });
    context.facts.servesPublications.provide(
      () => listServed(lastAppliedPlan(this.#plan.state)).length > 0,
    );
    const counters = hostDeps.nft.readCounters(hostDeps.netns.host, TABLE_OF[4]);
    this.#formerPorts = listServedPorts(counters.keys());
    authority.members.subscribe(() => this.#plan.update());
    names?.table.subscribe((entry) => {
      if (this.#guardTable === null) return;
      const isTarget = ({ target }: Publication): boolean =>
        entry?.hostname.toLowerCase() === `${target.workload}.${names.domain}`;
      if (entry === null || isHostAddressEntry(entry) || publications.list().some(isTarget))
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
    const { served = [], received = [], servers = [] } = state.plan.families[0] ?? {};
    const hasRoute = ({ server }: Publication): boolean =>
      servers.some(({ host, address }) => host === server.host && address !== null);
    const inWorkloads = state.plan.workloads[4].filter((it) => this.#workloads.isRouted(it.text));
    const applied = [...served, ...[...received, ...inWorkloads].filter(hasRoute)];
    return applied.some((each) => each.text === text);
  }

  /** Lists the publications that this host's kernel forwards. */
  listServed(family: Family): readonly Served[] {
    return listServed(lastAppliedPlan(this.#plan.state)).filter(
      ({ to }) => ipFamily(to) === family,
    );
  }

  /** Lists the publications that lead to this host or its containers. */
  listIncoming(): Publication[] {
    return this.#publications
      .list()
      .filter(({ target }) => target.host === this.#context.localPeer);
  }

  /** Lists the sockets on the target ports of one of those publications. */
  listListeners(publication: Publication): Listener[] {
    const { target } = publication;
    if (target.workload !== undefined) return this.#workloads.listListeners(publication);
    return this.#listHostListeners().filter((each) => isOnPorts(each, target.ports));
  }

  /** Returns whether one of those publications leads to a container that has no carrier. */
  lacksCarrier(publication: Publication): boolean {
    return this.#workloads.lacksCarrier(publication);
  }

  readCounters(): CounterReader {
    const { nft, netns } = this.#context.hostDeps;
    const read = (family: Family) =>
      this.#isAnEnd() ? nft.readCounters(netns.host, TABLE_OF[family]) : null;
    const counters = { 4: read(4), 6: read(6) };
    return (family, ports, kind) => {
      const { bytes = 0, packets = 0 } = counters[family]?.get(counterName(ports, kind)) ?? {};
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
    const { hostDeps, host, facts } = this.#context;
    const publications = this.#publications.list();
    if (publications.length === 0) return null;
    return [
      publications,
      this.#listHostListeners().filter(({ proxy }) => proxy !== null),
      this.#listOutgoing().length > 0 && host.ipv6Forwarding.isEnabled,
      facts.approvedLans.value,
      hostDeps.monitor.changeCount('paths'),
    ];
  }

  #listOutgoing(): Publication[] {
    return this.#publications
      .list()
      .filter(({ server }) => server.host === this.#context.localPeer);
  }

  #isAnEnd(): boolean {
    return this.#listOutgoing().length + this.listIncoming().length > 0;
  }

  #listHostListeners(): readonly Listener[] {
    const ports = this.listIncoming().flatMap(({ target }) =>
      target.workload ? [] : target.ports,
    );
    return this.hostListeners.list(ports, this.#context.env.clock.nowMs());
  }

  #computePlan(): Plan {
    const { hostDeps, config } = this.#context;
    const families = (hostDeps.hasIpv6 ? FAMILIES : ([4] as const)).map((family) =>
      this.#planFamily(family),
    );
    const forwarding = this.ipv6Forwarding.plan((families[1]?.served.length ?? 0) > 0);
    const [ipv4] = families as [FamilyPlan];
    const inWorkloads = (family: Family): Served[] =>
      this.#resolve(this.listIncoming(), family).filter(
        ({ server, target }) =>
          target.workload !== undefined && ipv4.servers.some(({ host }) => host === server.host),
      );
    const workloads = { 4: inWorkloads(4), 6: inWorkloads(6) };
    const { sysctls } = forwarding;
    if (!this.#isAnEnd()) return { families, workloads, forwarding, sysctls, tables: [] };
    const validMarks: [string, string] = [`net/ipv4/conf/${config.bridge}/src_valid_mark`, '1'];
    return {
      ...{ families, workloads, forwarding },
      tables: families.map((plan) => ({
        ...TABLE_OF[plan.family],
        sets: buildTargetSets(plan),
        chains: {
          ...buildServerChains(plan),
          ...buildTargetChains(plan),
          ...(plan.family === 6 && forwarding.chains),
        },
      })),
      routing: compileHostRouting(families),
      sysctls: ipv4.received.length > 0 ? [...sysctls, validMarks] : sysctls,
      atBoot: compileBootProtection(families),
    };
  }

  #planFamily(family: Family): FamilyPlan {
    const { config, host, hostDeps } = this.#context;
    const hasFamily = ({ isDualStack }: Publication): boolean => family === 4 || !!isDualStack;
    const outgoing = this.#listOutgoing().filter(hasFamily);
    const incoming = this.listIncoming();
    const servers = [
      ...new Map(incoming.map(({ server }) => [server.host, server])).values(),
    ].slice(0, PUBLICATION_ROUTING_TABLES.length);
    const toHost = incoming.filter(
      ({ server, target }) => !target.workload && servers.some(({ host }) => host === server.host),
    );
    const links = this.#isAnEnd() ? hostDeps.ip.links(hostDeps.netns.host) : [];
    const bridge = links.find(({ name }) => name === config.bridge);
    const own = selectFamily(family, [...host.routes.exposedCidrs(), ...(bridge?.addresses ?? [])]);
    const address = toHost[0] ? this.#findOnLink(toHost[0].target, family) : null;
    const served = this.#resolve(outgoing, family);
    const listeners =
      address === null ? [] : selectListenersFor(this.#listHostListeners(), address);
    return {
      family,
      bridge: { name: config.bridge, index: bridge?.up ? bridge.index : 0 },
      ownAddresses: [...new Set(own.map((cidr) => cidr.address))],
      address,
      internalNetworks: selectFamily(family, listInternalNetworks(this.#context)),
      attachedNetworks: selectFamily(
        family,
        links.flatMap((link) => (link === bridge ? [] : link.addresses)),
      ),
      served,
      unservedPorts: outgoing.flatMap(({ text, server }) =>
        served.some((each) => each.text === text) ? [] : server.ports,
      ),
      received: family === 6 && address === null ? [] : toHost.filter(hasFamily),
      guardedPorts: toHost.map(({ target }) => target.ports),
      proxies: listeners.filter(({ proxy }) => proxy !== null),
      exit:
        family === 4 && toHost.length + served.length > 0
          ? readExitState(hostDeps.netns.host)
          : 'none',
      servers: servers.map((end) => ({
        host: end.host,
        address: bridge?.up ? this.#findOnLink(end, family) : null,
      })),
    };
  }

  /** Returns those of the publications that have the family, and whose target's address is known. */
  #resolve(publications: readonly Publication[], family: Family): Served[] {
    return publications.flatMap((each) => {
      const to = family === 4 || each.isDualStack ? this.#findOnLink(each.target, family) : null;
      return to === null ? [] : { ...each, to };
    });
  }

  /** An address outside this host's subnets would be routed to the underlay. */
  #findOnLink(end: PublicationEnd, family: Family): Ip | null {
    const address = this.addresses.find(end, family);
    const subnets = this.#context.host.routes.exposedCidrs();
    return address && subnets.some((subnet) => cidrContains(subnet, address)) ? address : null;
  }

  async #handleApplied(plan: Plan, previous: Plan | null): Promise<void> {
    const [before, served] = [listServed(previous), listServed(plan)];
    await this.ipv6Forwarding.enable(plan.forwarding);
    const removed = (previous === null ? this.#formerPorts : []).filter((ports) =>
      this.#listOutgoing().every(({ server }) => !isDeepStrictEqual(server.ports, ports)),
    );
    forgetConnections(this.#context, before, served, removed);
    await this.#workloads.sync(plan.families, plan.workloads);
    this.#guardPorts(this.#plan.state);
  }

  /** Updates the ends' addresses, and gives the data plane the ports of every target. */
  #guardPorts(state: PlanState<Plan>): void {
    const publications = this.#publications.list();
    if (publications.length === 0 && this.#guardTable === null) return;
    this.addresses.update(publications);
    const byTarget = new Map<string, Publication[]>();
    for (const each of publications) byTarget.getOrInsert(identifyEnd(each.target), []).push(each);
    const targets = [...byTarget.values()].map((received) => ({
      addresses: this.#listAddressesOf((received[0] as Publication).target),
      ports: received.map((publication) => ({
        ...publication.target.ports,
        protocol: IP_PROTOCOLS[publication.target.ports.protocol],
        server: publication.server.host,
        clientFamilies: FAMILIES.filter((it) => this.#acceptsClients(state, publication, it)),
      })),
    }));
    const nonClients = listNonClients(this.#context);
    const table = targets.length === 0 ? null : { nonClients, targets };
    if (isDeepStrictEqual(table, this.#guardTable)) return;
    this.#guardTable = table;
    this.#context.sleeve.setPublishedPorts(table);
  }

  /** A target accepts clients only while the kernel keeps its replies off its own uplink. */
  #acceptsClients(state: PlanState<Plan>, publication: Publication, family: Family): boolean {
    const { text, target, isDualStack } = publication;
    if (family === 6 && !isDualStack) return false;
    if (target.host !== this.#context.localPeer) return true;
    if (findDnsPort(target, this.#context) !== undefined) return false;
    if (target.workload) return state.kind === 'inherited' || this.#workloads.isRouted(text);
    if (state.kind === 'inherited') return state.hasTables;
    const plan = lastAppliedPlan(state)?.families.find((each) => each.family === family);
    return !!plan?.address && plan.received.some((each) => each.text === text);
  }

  /** A service may listen on every address of its host, and a routed LAN leads to one of them. */
  #listAddressesOf(end: PublicationEnd): Ip[] {
    const { host, hostDeps, localPeer } = this.#context;
    const { ip, netns } = hostDeps;
    // These outlast `weave hide`, so that they are already guarded when they return to the bridge.
    const known = FAMILIES.flatMap((family) => this.addresses.find(end, family) ?? []);
    if (end.host !== localPeer || end.workload !== undefined) return known;
    const cidrs = [
      ...host.routes.exposedCidrs(),
      ...ip.links(netns.host).flatMap((it) => it.addresses),
    ];
    return [...new Set([...cidrs.map(({ address }) => address), ...known])];
  }
}
