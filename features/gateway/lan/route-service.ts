/**
 * Implements `weave route`, which routes traffic to LANs behind other hosts. Each check reads a
 * snapshot of the host and of the advertisements, computes a `RoutePlan` from it, and applies the
 * plan. Queries change nothing.
 */

import { isDeepStrictEqual } from 'node:util';
import type { BootProtection } from '../../../host/boot/boot-rules.ts';
import { createLanProber, type LanProber } from '../../../host/linux/lan-prober.ts';
import { isDefaultRoute } from '../../../host/linux/link-state.ts';
import {
  EXIT_ROUTE,
  type LanRouteChangeReply,
  type LanRouteChangeRequest,
} from '../../../lib/api/allow-and-route-endpoints.ts';
import { isDockerBridge } from '../../../lib/core/containers.ts';
import { errorText } from '../../../lib/core/errors.ts';
import { deferFirewallError } from '../../../lib/core/io/commit-barrier.ts';
import { type Cidr, formatCidr, type Ip, isIpv6 } from '../../../lib/core/ip.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import { SerialQueue } from '../../../lib/core/promises.ts';
import { type GatewayContext, listExposedCidrs, refusal } from '../context.ts';
import { MAX_OFFERS, parseRoutedNetwork } from '../route-record.ts';
import type { GatewayState } from '../state.ts';
import { findLanLink, findOfferObstacle, type HostSnapshot, NO_ADDRESS } from './offer-plan.ts';
import { OfferProber } from './offer-prober.ts';
import { describeLanRouteStatus, diagnoseRoute } from './route-diagnostics.ts';
import { RouteDirectory } from './route-directory.ts';
import { chooseRoute, EMPTY_PLAN, planRoutes, type RoutePlan } from './route-plan.ts';
import { WorkloadLanRoutes } from './workload-routes.ts';

const NEEDS_ADDRESS = `${NO_ADDRESS.reason}; ${NO_ADDRESS.fix.text}`;
const USES_EXIT_NODE = "this host uses an exit node itself; run 'weave route use none' first";

export interface PingRules {
  /** Returns whether the access rules block this host's pings to an address. */
  blocksPing(address: Ip): boolean;
}

export class LanRouteService {
  readonly directory: RouteDirectory;
  /** The latest plan, which may still have to be applied. */
  plan = EMPTY_PLAN;
  readonly #context: GatewayContext;
  readonly #prober: LanProber;
  readonly #offerProber: OfferProber;
  readonly #protectAtBoot: (protection: BootProtection) => void;
  readonly #queue = new SerialQueue();
  /** The inputs of the latest plan, or null unless it has been applied completely. */
  #appliedInputs: string | null = null;
  /** The value of `isSynced` if the latest check succeeded and found no routes, otherwise null. */
  #syncedWhenIdle: boolean | null = null;
  /** Whether this process has planned a route, so that it knows what the routing table holds. */
  #hasPlannedRoutes = false;
  #forwardsForPublications = false;

  /**
   * Restores the saved routes, and starts the periodic checks. This must precede the first firewall
   * update, which would otherwise remove the rules that existing connections depend on.
   */
  constructor(context: GatewayContext) {
    const { env, scope, hostDeps, hasWaitedForPeers } = context;
    this.#context = context;
    this.#protectAtBoot = context.host.bootProtector.register('LAN routes');
    this.directory = new RouteDirectory(context);
    this.#prober = createLanProber(hostDeps.netns.host);
    this.#offerProber = new OfferProber(context, this.directory, this.#prober);
    env.health.watch(() => this.plan.problems);
    this.directory.approvals?.update();
    this.#planAndApply(false).catch((error: unknown) =>
      env.log.warn('failed to restore the firewall rules for routes', { error: errorText(error) }),
    );
    const workloads = new WorkloadLanRoutes(context, this.plan.statuses.length > 0);
    const syncWorkloads = () => workloads.sync(this.plan.workloadNetworks);
    const stopChecks = [
      env.scheduler.every(500, 'LAN route check', () =>
        this.#syncedWhenIdle === context.isSynced() && this.#isIdle() ? undefined : this.check(),
      ),
      env.scheduler.every(500, 'workload LAN routes', () =>
        workloads.needsSync(this.plan.workloadNetworks) && hasWaitedForPeers()
          ? this.#queue.run('workloads', syncWorkloads)
          : undefined,
      ),
      env.scheduler.every(1000, 'LAN survey', async () => {
        if (hasWaitedForPeers()) await this.#offerProber.poll();
      }),
    ];
    scope.add('LAN routes', () => {
      for (const stop of stopChecks) stop();
      return Promise.all(['host', 'workloads'].map((key) => this.#queue.run(key, async () => {})));
    });
  }

  /**
   * Changes this host's offer, its choice to use a route, or a gateway's approval. On an admin,
   * adding or removing an offer also changes the approval for this host.
   * @throws {RequestError} If the network is invalid, this host cannot be its gateway, or the
   *   change needs an admin.
   */
  async change(request: LanRouteChangeRequest): Promise<LanRouteChangeReply> {
    const { store } = this.#context;
    // Approvals that have just arrived from other hosts must not count as this request's change.
    this.directory.approvals?.update();
    const before = { ...store.state };
    const isSigned = this.#saveRequest(request);
    const changed = !isDeepStrictEqual(before, { ...store.state });
    await this.check().catch(deferFirewallError);
    return { changed, isSigned };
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
    const routes = previous === undefined ? [...others, added] : store.state.routes;
    store.update({
      routes: routes.map((offer) => (offer === previous ? added : offer)),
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

  /** Keeps IP forwarding enabled from the uplinks to the overlay, for a server of publications. */
  setForwardsForPublications(isNeeded: boolean): Promise<void> {
    this.#forwardsForPublications = isNeeded;
    return this.check();
  }

  /** Plans and applies the routes, if anything that they depend on has changed. */
  check(): Promise<void> {
    return this.#queue.run('host', async () => {
      this.directory.update();
      const inputs = this.#serialiseInputs();
      const isApplied = inputs === this.#appliedInputs;
      this.#syncedWhenIdle = isApplied && this.#isIdle() ? this.#context.isSynced() : null;
      if (isApplied) return;
      this.#appliedInputs = null;
      const plan = await this.#planAndApply(this.#context.hasWaitedForPeers());
      this.directory.publish(plan.record);
      this.#appliedInputs = inputs;
    });
  }

  /** Serialises the inputs of a plan that are cheap enough to read twice a second. */
  #serialiseInputs(): string {
    const { host, hostDeps, store, isSynced, hasWaitedForPeers } = this.#context;
    const { routeChoices, isExitNode, exitNode } = store.state;
    const { networks, selections } = this.directory.select();
    return JSON.stringify([
      [isSynced(), hasWaitedForPeers(), networks, [...selections]],
      [routeChoices, isExitNode, exitNode, this.#forwardsForPublications],
      this.#offerProber.localOffers(),
      listExposedCidrs(this.#context),
      this.#isUnused() || [hostDeps.monitor.changeCount('anything'), host.forwardsIpv4],
    ]);
  }

  /** Returns whether the applied plan is empty whatever the host's interfaces and routes are. */
  #isUnused(): boolean {
    const { routes, isExitNode, exitNode } = this.#context.store.state;
    const hasLans = this.plan.statuses.length + routes.length > 0;
    return !hasLans && !isExitNode && exitNode === null && !this.#forwardsForPublications;
  }

  #isIdle(): boolean {
    return this.#context.hasWaitedForPeers() && this.#isUnused() && this.directory.pollIsEmpty();
  }

  /** Computes a plan, installs its routes and queues the firewall update, all before it returns. */
  async #planAndApply(hasWaited: boolean): Promise<RoutePlan> {
    const { host, hostDeps, store } = this.#context;
    const snapshot = this.#readHostSnapshot();
    // This cannot be part of the plan, because the plan depends on whether it succeeds.
    const devices = listForwardingDevices(snapshot, this.#forwardsForPublications, store.state);
    const forwarding = host.setForwarding(devices);
    const apply = async (): Promise<RoutePlan> => {
      const plan = this.#updatePlan(snapshot, hasWaited);
      if (plan.routing !== null && hostDeps.ip.syncLanRoutes(hostDeps.netns.host, plan.routing))
        host.routes.check();
      await host.setLans(plan.firewall);
      return plan;
    };
    const [plan] = await Promise.all([apply(), forwarding]);
    if (hasWaited) this.#protectAtBoot({ networks: plan.firewall.remoteLans ?? [] });
    return plan;
  }

  #updatePlan(host: HostSnapshot, hasWaited: boolean): RoutePlan {
    const { config, store, env, localPeer } = this.#context;
    const before = new Set(this.plan.summary);
    this.plan = planRoutes({
      ...this.directory.select(),
      self: localPeer,
      host,
      dockerAddresses: host.links
        .filter(({ name }) => isDockerBridge(name, config.dockerBridges))
        .flatMap(({ addresses }) => addresses),
      isForwarding: this.#context.host.forwardsIpv4,
      settings: store.state,
      localOffers: this.#offerProber.localOffers(),
      hasWaited,
      mayClearRoutes: this.#hasPlannedRoutes || this.#context.isSynced(),
      nicknameOf: (peer) => this.directory.nicknameOf(peer),
    });
    this.#hasPlannedRoutes ||= this.plan.routing !== null;
    for (const route of this.plan.statuses.map(describeLanRouteStatus)) {
      if (!before.has(route)) env.log.info('LAN route changed', { route });
    }
    return this.plan;
  }

  /** Checks each route against the kernel's routing decision, and sends probes along it. */
  async diagnose(rules: PingRules | null): Promise<Problem[]> {
    const { ip, netns } = this.#context.hostDeps;
    const localRoutes = this.#readHostSnapshot().routes.filter((route) => !isDefaultRoute(route));
    const host = {
      bridge: this.#context.config.bridge,
      localRoutes: localRoutes.map(({ destination }) => destination),
      egressDevice: (address: Ip) => ip.egressDevice(netns.host, address),
      blocksPing: (address: Ip) => rules?.blocksPing(address) ?? false,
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

/**
 * Returns the LAN interfaces and uplinks that must forward. Returns null unless the host offers a
 * route, has accepted one, uses an exit node or serves a publication.
 */
function listForwardingDevices(
  host: HostSnapshot,
  isServer: boolean,
  { routes, routeChoices, isExitNode, exitNode }: GatewayState,
): string[] | null {
  const isClient = exitNode !== null || Object.values(routeChoices).includes('accept');
  if (routes.length === 0 && !isExitNode && !isClient && !isServer) return null;
  const lans = routes.flatMap(
    ({ network }) => findLanLink(host, parseRoutedNetwork(network)) ?? [],
  );
  const uplinks = isExitNode || isServer ? host.routes.filter(isDefaultRoute) : [];
  return [...lans.map(({ name }) => name), ...uplinks.flatMap(({ device }) => device || [])];
}
