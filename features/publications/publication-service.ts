/**
 * Keeps this host's data plane in step with all publications, and its routes and firewall with those
 * of which it is an end. Stopping the router leaves the routes and rules in the kernel.
 */

import { isDeepStrictEqual } from 'node:util';
import { TABLES } from '../../host/firewall/layout.ts';
import { type KernelPlan, lastAppliedPlan } from '../../host/reconciler/kernel-plan.ts';
import type { ReconciledPlan } from '../../host/reconciler/reconciled-plan.ts';
import { PUBLICATION_ROUTING_TABLES } from '../../lib/api/host-resource-names.ts';
import { derive } from '../../lib/core/facts.ts';
import {
  anyCidrContains,
  FAMILIES,
  type Family,
  type Ip,
  ipFamily,
  selectFamily,
} from '../../lib/core/ip.ts';
import { findDnsPort, listInternalNetworks, type MemberContext } from './context.ts';
import { EndAddresses } from './end-addresses.ts';
import {
  type CounterKind,
  counterName,
  type FamilyPlan,
  listServedPorts,
  type Served,
} from './family-plan.ts';
import { forgetConnections } from './forget-connections.ts';
import { type ForwardingPlan, Ipv6Forwarding } from './ipv6-forwarding.ts';
import { HostListeners, isOnPorts, type Listener, selectListenersFor } from './listeners.ts';
import { compileGuardTable } from './port-guard.ts';
import type { Ports, Publication, PublicationEnd } from './publication.ts';
import type { PublicationList } from './publication-list.ts';
import { compileHostRouting, readExitState } from './reply-routes.ts';
import { ServerPorts } from './server-ports.ts';
import { buildServerChains, compileBootProtection } from './server-rules.ts';
import { buildTargetChains, buildTargetSets } from './target-rules.ts';
import { WorkloadRouter } from './workload-router.ts';

const TABLE_OF = { 4: TABLES.publications[0], 6: TABLES.publications[1] };

/** Picks one of the counters that were read together. A missing counter is zero. */
export type CounterReader = (family: Family, ports: Ports, kind: CounterKind) => number;

interface Plan extends KernelPlan {
  /** One plan for each family that the kernel has, starting with IPv4. */
  readonly families: readonly FamilyPlan[];
  readonly forwarding: ForwardingPlan;
}

const listServed = (plan: Plan | null): Served[] =>
  plan?.families.flatMap(({ served }) => served) ?? [];

export class PublicationService {
  readonly addresses: EndAddresses;
  readonly hostListeners: HostListeners;
  readonly ipv6Forwarding: Ipv6Forwarding;
  readonly workloads: WorkloadRouter;
  /** The ports of this host itself to which publications lead. */
  readonly hostPorts = derive(() =>
    this.listIncoming().flatMap(({ target }) => (target.workload ? [] : target.ports)),
  );
  readonly #context: MemberContext;
  readonly #publications: PublicationList;
  readonly #plan: ReconciledPlan<Plan>;
  /** The ports that the previous run served. */
  readonly #formerPorts: readonly Ports[];
  readonly #serverPorts: ServerPorts;
  readonly #incoming = derive(() => this.#listByEnd('target'));
  readonly #outgoing = derive(() =>
    this.#listByEnd('server').filter(
      ({ server }) => !this.#serverPorts.isUsedByProgram(server.ports),
    ),
  );
  readonly #families = derive(() =>
    (this.#context.hostDeps.hasIpv6 ? FAMILIES : ([4] as const)).map((it) => this.#planFamily(it)),
  );
  /** Whether the address of an end is missing, and may still arrive. */
  readonly #awaitsAddresses = derive(
    () =>
      !this.#context.hasWaitedForPeers() &&
      [...this.#incoming.value, ...this.#outgoing.value]
        .flatMap(({ server, target }) => [server, target])
        .some((end) => this.#findOnLink(end, 4) === null),
  );

  constructor(context: MemberContext, publications: PublicationList) {
    const { host, hostDeps, facts, sleeve, scope } = context;
    this.#context = context;
    this.#publications = publications;
    this.#serverPorts = new ServerPorts(context, publications);
    this.addresses = new EndAddresses(context, publications);
    this.hostListeners = new HostListeners(context, this.hostPorts);
    this.ipv6Forwarding = new Ipv6Forwarding(context);
    this.workloads = new WorkloadRouter(
      context,
      derive(() => (this.#awaitsAddresses.value ? null : this.#families.value), Object.is),
      this.listIncoming().some(({ target }) => target.workload !== undefined),
    );
    const counters = hostDeps.nft.readCounters(hostDeps.netns.host, TABLE_OF[4]);
    this.#formerPorts = listServedPorts(counters.keys());
    this.#plan = host.reconciler.add<Plan>(scope, {
      name: 'publications',
      what: 'the published ports',
      tables: TABLES.publications,
      routing: 'publications',
      protectsAtBoot: true,
      plan: () => this.#computePlan(),
      onApplied: (plan, previous) => this.#handleApplied(plan, previous),
    });
    facts.servesPublications.provide(() => this.listServed(4).length > 0);
    const guardTable = derive(() =>
      compileGuardTable(context, publications.list(), this.addresses, (publication, family) =>
        this.#acceptsClients(publication, family),
      ),
    );
    this.#plan.guard(() => sleeve.setPublishedPorts(guardTable.value));
  }

  /**
   * Returns whether this host's kernel has the rules for a publication. Returns null if that is
   * unknown, because an update has failed, or because the previous run's rules are still there.
   */
  isApplied(text: string): boolean | null {
    const { state } = this.#plan;
    if (state.kind !== 'applied' || state.plan.routing === null) return null;
    const { served, received, inWorkloads, servers } = state.plan.families[0] as FamilyPlan;
    const hasRoute = ({ server }: Publication): boolean =>
      servers.some(({ host, address }) => host === server.host && address !== null);
    const routed = inWorkloads.filter((each) => this.workloads.isRouted(each, each.to));
    const applied = [...served, ...[...received, ...routed].filter(hasRoute)];
    return applied.some((each) => each.text === text);
  }

  /** Lists the publications that this host's kernel forwards. */
  listServed(family: Family): readonly Served[] {
    return listServed(lastAppliedPlan(this.#plan.state)).filter(
      ({ to }) => ipFamily(to) === family,
    );
  }

  /** Lists the publications that lead to this host or its containers. */
  listIncoming(): readonly Publication[] {
    return this.#incoming.value;
  }

  /** Lists the sockets on the target ports of one of those publications. */
  listListeners(publication: Publication): Listener[] {
    const { target } = publication;
    if (target.workload !== undefined) return this.workloads.listListeners(publication);
    return this.hostListeners.found.value.filter((each) => isOnPorts(each, target.ports));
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
  async commit(): Promise<void> {
    await Promise.all([this.#plan.commit(), this.workloads.plan.commit()]);
  }

  #listByEnd(end: 'server' | 'target'): Publication[] {
    return this.#publications.list().filter((each) => each[end].host === this.#context.localPeer);
  }

  #isAnEnd(): boolean {
    return this.#outgoing.value.length + this.#incoming.value.length > 0;
  }

  #computePlan(): Plan {
    const { config, hasWaitedForPeers } = this.#context;
    const families = this.#families.value;
    const forwarding = this.ipv6Forwarding.plan((families[1]?.served.length ?? 0) > 0);
    const { sysctls } = forwarding;
    const common = { families, forwarding, sysctls, isProvisional: !hasWaitedForPeers() };
    if (!this.#isAnEnd()) return common;
    const validMarks: [string, string] = [`net/ipv4/conf/${config.bridge}/src_valid_mark`, '1'];
    const isComplete = !this.#awaitsAddresses.value;
    return {
      ...common,
      tables: families.map((plan) => ({
        ...TABLE_OF[plan.family],
        sets: buildTargetSets(plan),
        chains: {
          ...buildServerChains(plan),
          ...buildTargetChains(plan),
          ...(plan.family === 6 && forwarding.chains),
        },
      })),
      routing: isComplete ? compileHostRouting(families) : null,
      sysctls: families[0]?.received.length ? [...sysctls, validMarks] : sysctls,
      atBoot: isComplete ? compileBootProtection(families) : null,
    };
  }

  #planFamily(family: Family): FamilyPlan {
    const { config, host, hostDeps } = this.#context;
    const hasFamily = ({ isDualStack }: Publication): boolean => family === 4 || !!isDualStack;
    const outgoing = this.#outgoing.value.filter(hasFamily);
    const incoming = this.listIncoming();
    const servers = [
      ...new Map(incoming.map(({ server }) => [server.host, server])).values(),
    ].slice(0, PUBLICATION_ROUTING_TABLES.length);
    const routable = incoming.filter(({ server }) => servers.some((it) => it.host === server.host));
    const toHost = routable.filter(({ target }) => !target.workload);
    const links = this.#isAnEnd() ? hostDeps.ip.links(hostDeps.netns.host, 'paths') : [];
    const bridge = links.find(({ name }) => name === config.bridge);
    const own = selectFamily(family, [...host.routes.exposedCidrs(), ...(bridge?.addresses ?? [])]);
    const address = toHost[0] ? this.#findOnLink(toHost[0].target, family) : null;
    const served = this.#resolve(outgoing, family);
    const listeners =
      address === null ? [] : selectListenersFor(this.hostListeners.found.value, address);
    return {
      family,
      bridge: { name: config.bridge, index: bridge?.up ? bridge.index : 0 },
      ownAddresses: [...new Set(own.map((cidr) => cidr.address))],
      address,
      internalNetworks: selectFamily(family, listInternalNetworks(this.#context)),
      attachedNetworks: selectFamily(
        family,
        family === 6 || host.exposures().some(({ open }) => open)
          ? links.flatMap((link) => (link === bridge ? [] : link.addresses))
          : [],
      ),
      served,
      unservedPorts: outgoing.flatMap(({ text, server }) =>
        served.some((each) => each.text === text) ? [] : server.ports,
      ),
      received: family === 6 && address === null ? [] : toHost.filter(hasFamily),
      inWorkloads: this.#resolve(routable, family).filter(({ target }) => target.workload),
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
    return address && anyCidrContains(subnets, address) ? address : null;
  }

  async #handleApplied(plan: Plan, previous: Plan | null): Promise<void> {
    const [before, served] = [listServed(previous), listServed(plan)];
    // The server must forward before it reports a publication as applied.
    if (before.length + served.length > 0) await this.#context.host.settleFirewall();
    await this.ipv6Forwarding.enable(plan.forwarding);
    const removed = (previous === null ? this.#formerPorts : []).filter((ports) =>
      this.#outgoing.value.every(({ server }) => !isDeepStrictEqual(server.ports, ports)),
    );
    forgetConnections(this.#context, before, served, removed);
  }

  /** A target accepts clients only while the kernel keeps its replies off its own uplink. */
  #acceptsClients(publication: Publication, family: Family): boolean {
    const { text, target, isDualStack } = publication;
    if (family === 6 && !isDualStack) return false;
    if (target.host !== this.#context.localPeer) return true;
    if (findDnsPort(target, this.#context) !== undefined) return false;
    if (target.workload)
      return this.workloads.isRouted(publication, this.addresses.find(target, 4)) ?? true;
    const { state } = this.#plan;
    if (state.kind === 'inherited') return state.hasTables;
    const applied = lastAppliedPlan(state);
    const plan = applied?.routing ? applied.families.find((it) => it.family === family) : null;
    return !!plan?.address && plan.received.some((each) => each.text === text);
  }
}
