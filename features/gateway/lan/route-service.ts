/**
 * Implements `weave route`, which routes traffic to LANs behind other hosts. Commands only
 * change the stored state, from which a `RoutePlan` follows.
 */

import { isDeepStrictEqual } from 'node:util';
import { createLanProber, type LanProber } from '../../../host/linux/lan-prober.ts';
import { isDefaultRoute, listUplinks } from '../../../host/linux/link-state.ts';
import { withNetlink } from '../../../host/linux/netns-manager.ts';
import {
  EXIT_ROUTE,
  type LanRouteChangeReply,
  type LanRouteChangeRequest,
} from '../../../lib/api/allow-and-route-endpoints.ts';
import { LAN_ROUTING_TABLE } from '../../../lib/api/host-resource-names.ts';
import { isDockerBridge } from '../../../lib/core/containers.ts';
import { derive, type Fact, OwnedFact } from '../../../lib/core/facts.ts';
import { type Cidr, formatCidr, type Ip, isIpv6 } from '../../../lib/core/ip.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import type { KernelRouteEntry } from '../../../lib/sys/netlink/route-messages.ts';
import { type GatewayContext, listExposedCidrs, refusal } from '../context.ts';
import { MAX_OFFERS, parseRoutedNetwork } from '../route-record.ts';
import { findLanLink, findOfferObstacle, type HostSnapshot, NO_ADDRESS } from './offer-plan.ts';
import { OfferProber } from './offer-prober.ts';
import { describeLanRouteStatus, diagnoseRoute } from './route-diagnostics.ts';
import { RouteDirectory } from './route-directory.ts';
import { chooseRoute, EMPTY_PLAN, planRoutes, type RoutePlan } from './route-plan.ts';
import { followWorkloadRoutes } from './workload-routes.ts';

const NEEDS_ADDRESS = `${NO_ADDRESS.reason}; ${NO_ADDRESS.fix.text}`;
const USES_EXIT_NODE = "this host uses an exit node itself; run 'weave route use none' first";

export class LanRouteService {
  readonly directory: RouteDirectory;
  /** The routes to LANs that the kernel has. */
  readonly installedRoutes: Fact<readonly KernelRouteEntry[]>;
  readonly #context: GatewayContext;
  readonly #prober: LanProber;
  readonly #offerProber: OfferProber;
  readonly #plan = derive(() => this.#computePlan());
  /** Whether this process has planned a route, so that it knows what the routing table holds. */
  readonly #hasPlannedRoutes = new OwnedFact(false);

  /** This must precede the host's first firewall plan, which needs the saved routes' rules. */
  constructor(context: GatewayContext) {
    const { env, scope, host, hostDeps, facts, hasWaitedForPeers } = context;
    this.#context = context;
    this.directory = new RouteDirectory(context);
    this.#prober = createLanProber(hostDeps.netns.host);
    this.#offerProber = new OfferProber(context, this.directory, this.#prober);
    env.health.watch(() => this.plan.problems);
    facts.approvedLans.provide(() => this.directory.approvals?.listLans() ?? []);
    facts.offeredLans.provide(() => this.directory.listOffers());
    facts.routedLans.provide(() => this.plan.routedNetworks);
    facts.isExitNode.provide(() => context.store.state.isExitNode);
    facts.lanProbeTargets.provide(() =>
      this.plan.statuses.flatMap((it) =>
        it.kind === 'routed' ? [...it.probeTargets, it.via] : [],
      ),
    );
    host.facts.lans.provide(() => this.plan.firewall);
    host.facts.forwardingDevices.provide(() => this.#listForwardingDevices());
    const kernelPlan = host.reconciler.add(scope, {
      name: 'routes',
      what: 'the routes to LANs',
      routing: 'lan',
      protectsAtBoot: true,
      plan: () => {
        const { routing, firewall, record, statuses } = this.plan;
        const atBoot = hasWaitedForPeers() ? { networks: firewall.remoteLans ?? [] } : null;
        const lines = statuses.map(describeLanRouteStatus);
        if (routing?.routes.length === 0 && !routing.keepsExistingRoutes)
          return { atBoot, record, lines };
        const spec = routing && hostDeps.ip.compileLanRoutes(hostDeps.netns.host, routing);
        return { atBoot, record, lines, routing: spec };
      },
      onApplied: ({ routing, record, lines }, previous) => {
        if (routing !== null) this.#hasPlannedRoutes.value = true;
        for (const route of new Set(lines).difference(new Set(previous?.lines)))
          env.log.info('LAN route changed', { route });
        // Other hosts may send traffic as soon as they have the record.
        return host.settleFirewall().then(() => this.directory.publish(record));
      },
    });
    this.installedRoutes = derive(() => {
      // The plan's outcome precedes the kernel's event, and so makes a request wait for the readers.
      void kernelPlan.state;
      return withNetlink(hostDeps.netns.host, (netlink) => netlink.routes(4, LAN_ROUTING_TABLE));
    });
    const networks = derive(() => this.plan.workloadNetworks);
    followWorkloadRoutes(context, networks, this.plan.statuses.length > 0);
  }

  /** The plan for the current facts, which the kernel may not have yet. */
  get plan(): RoutePlan {
    return this.#plan.value;
  }

  /**
   * Changes this host's offer, its choice to use a route, or a gateway's approval. On an admin,
   * adding or removing an offer also changes the approval for this host.
   * @throws {RequestError} If the network is invalid, this host cannot be its gateway, or the
   *   change needs an admin.
   */
  change(request: LanRouteChangeRequest): LanRouteChangeReply {
    const { store } = this.#context;
    // Approvals that have just arrived from other hosts must not count as this request's change.
    this.directory.approvals?.update();
    const before = { ...store.state };
    const isSigned = this.#saveRequest(request);
    return { changed: !isDeepStrictEqual(before, { ...store.state }), isSigned };
  }

  /** Validates a command, and records it in the state. Returns whether an approval was signed. */
  #saveRequest(request: LanRouteChangeRequest): boolean {
    const { network: text, action, gateway = '', site = null, masquerade = true } = request;
    const { store } = this.#context;
    const { approvals } = this.directory;
    const host = this.#readHostSnapshot();
    if (text === EXIT_ROUTE && !masquerade) {
      throw refusal(
        'an exit node must masquerade, because the Internet has no route to the overlay',
      );
    }
    if (text === EXIT_ROUTE && (action === 'add' || action === 'remove')) {
      if (action === 'add' && host.exposedCidrs.length === 0) throw refusal(NEEDS_ADDRESS);
      if (action === 'add' && store.state.exitNode !== null) throw refusal(USES_EXIT_NODE);
      store.update({ isExitNode: action === 'add' });
      return false;
    }
    const network = parseRoutedNetwork(text);
    const name = formatCidr(network);
    if (action === 'add') return this.#addOffer(network, { site, masquerade }, host);
    if (action === 'remove') return this.#removeOffer(name);
    if (action === 'accept' || action === 'decline') {
      store.update({ routeChoices: chooseRoute(store.state.routeChoices, network, action) });
      return false;
    }
    if (approvals !== null) return approvals[action](name, gateway);
    throw refusal('this network has no password, so its routes need no approval');
  }

  #addOffer(
    network: Cidr,
    options: { readonly site: string | null; readonly masquerade: boolean },
    host: HostSnapshot,
  ): boolean {
    const { store } = this.#context;
    const name = formatCidr(network);
    const others = store.state.routes.filter((offer) => offer.network !== name);
    if (others.length >= MAX_OFFERS)
      throw refusal(`a host can advertise routes to at most ${MAX_OFFERS} networks`);
    const obstacle = findOfferObstacle(host, network);
    if (obstacle !== null) throw refusal(obstacle === NO_ADDRESS ? NEEDS_ADDRESS : obstacle.reason);
    const isSigned = this.directory.approvals?.setOwnApproval(name, true) ?? false;
    const ranks = this.directory.gatewaysOf(name).map(({ offer }) => offer.rank);
    const previous = store.state.routes.find((offer) => offer.network === name);
    const added = {
      network: name,
      rank: Math.max(0, ...ranks) + 1,
      sameLan: [],
      ...previous,
      ...options,
    };
    const { routes } = store.state;
    store.update({
      routes: previous ? routes.with(routes.indexOf(previous), added) : [...routes, added],
    });
    return isSigned;
  }

  #removeOffer(name: string): boolean {
    const { store } = this.#context;
    const routes = store.state.routes.filter((offer) => offer.network !== name);
    const { withdrawnRoutes } = store.state;
    const wasWithdrawn = withdrawnRoutes.includes(name);
    if (routes.length === store.state.routes.length && !wasWithdrawn) {
      throw refusal(`this host does not advertise a route to ${name}`);
    }
    const isSigned = this.directory.approvals?.setOwnApproval(name, false) ?? false;
    store.update({ routes });
    if (!wasWithdrawn)
      store.update({ withdrawnRoutes: [...withdrawnRoutes, name].slice(-MAX_OFFERS) });
    return isSigned;
  }

  #computePlan(): RoutePlan {
    const { config, store, host, localPeer, isSynced, hasWaitedForPeers } = this.#context;
    const { networks, selections } = this.directory.select();
    const localOffers = this.#offerProber.localOffers.value;
    const hasWaited = hasWaitedForPeers();
    const mayClearRoutes = this.#hasPlannedRoutes.value || isSynced();
    // A host without routes does not depend on its interfaces.
    if (networks.length + localOffers.length === 0 && !store.state.isExitNode) {
      const routing = hasWaited && mayClearRoutes ? { routes: [], sources: [] } : null;
      return { ...EMPTY_PLAN, routing };
    }
    const snapshot = this.#readHostSnapshot();
    return planRoutes({
      ...{ networks, selections, localOffers, hasWaited, mayClearRoutes },
      self: localPeer,
      host: snapshot,
      dockerAddresses: snapshot.links
        .filter(({ name }) => isDockerBridge(name, config.dockerBridges))
        .flatMap(({ addresses }) => addresses),
      isForwarding: host.forwardsIpv4,
      settings: store.state,
      nicknameOf: (peer) => this.directory.nicknameOf(peer),
    });
  }

  /** Returns null unless the host offers or accepts a route, uses an exit node or is a server. */
  #listForwardingDevices(): string[] | null {
    const { store, facts } = this.#context;
    const { routes, routeChoices, isExitNode, exitNode } = store.state;
    const needsUplinks = isExitNode || facts.servesPublications.value;
    const isClient = exitNode !== null || Object.values(routeChoices).includes('accept');
    if (routes.length === 0 && !needsUplinks) return isClient ? [] : null;
    const host = this.#readHostSnapshot();
    const lans = routes.flatMap(
      ({ network }) => findLanLink(host, parseRoutedNetwork(network)) ?? [],
    );
    return [...lans.map(({ name }) => name), ...(needsUplinks ? listUplinks(host.routes) : [])];
  }

  /** Checks each route against the kernel's routing decision, and sends probes along it. */
  async diagnose(): Promise<Problem[]> {
    const { ip, netns } = this.#context.hostDeps;
    const localRoutes = this.#readHostSnapshot().routes.filter((route) => !isDefaultRoute(route));
    const host = {
      bridge: this.#context.config.bridge,
      localRoutes: localRoutes.map(({ destination }) => destination),
      egressDevice: (address: Ip) => ip.egressDevice(netns.host, address),
      blocksPing: (address: Ip) => this.#context.facts.blockedPings.value.includes(address),
      ping: this.#prober.ping,
    };
    const checks = this.plan.statuses.map((status) => diagnoseRoute(status, host));
    return (await Promise.all(checks)).flat();
  }

  #readHostSnapshot(): HostSnapshot {
    const { ip, netns } = this.#context.hostDeps;
    const { bridge, ipam } = this.#context.config;
    return {
      bridge,
      allocationRange: ipam?.universe ?? null,
      exposedCidrs: listExposedCidrs(this.#context),
      links: ip.links(netns.host),
      routes: [
        ...ip.routes(netns.host),
        ...ip.vpnRoutes(netns.host).filter(({ destination }) => !isIpv6(destination.address)),
      ],
    };
  }
}
