/**
 * Implements `weave route`, which routes traffic to LANs behind other hosts. Each check reads a
 * snapshot of the host and of the advertisements, computes a `RoutePlan` from it, and applies the
 * plan. Queries change nothing.
 */

import { listAttachedPorts } from '../../../host/firewall/isolation-rules.js';
import type { HostNetwork } from '../../../host/host-network.js';
import type { HostDeps } from '../../../host/linux/host-deps.js';
import { createLanProber, type LanProber } from '../../../host/linux/lan-prober.js';
import { isDefaultRoute } from '../../../host/linux/link-state.js';
import type { RoutedNetwork } from '../../../host/routes/routed-network.js';
import type {
  AdvertisedRouteInfo,
  LanRouteChangeReply,
  LanRouteChangeRequest,
} from '../../../lib/api/allow-and-route-endpoints.js';
import type { Env } from '../../../lib/core/env.js';
import { errorText } from '../../../lib/core/errors.js';
import { type Cidr, type Ip, isIpv6, parseCidr } from '../../../lib/core/ip.js';
import type { Problem } from '../../../lib/core/problem.js';
import { SerialQueue } from '../../../lib/core/serial-queue.js';
import type { StoredState } from '../../../lib/core/stored-state.js';
import type { PolicyAuthority } from '../../../mesh/members/enforced-policies.js';
import { changeRoute } from './change-route.js';
import type { HostSnapshot } from './host-snapshot.js';
import { enableForwardingIfNeeded, isForwardingFrom } from './ip-forwarding.js';
import { OfferProber } from './offer-prober.js';
import { describeLanRouteStatus, diagnoseRoute } from './route-diagnostics.js';
import type { RouteDirectory } from './route-directory.js';
import { EMPTY_PLAN, planRoutes, type RoutePlan } from './route-plan.js';
import type { LanGatewayState } from './state.js';
import { WorkloadLanRoutes } from './workload-routes.js';

/**
 * The host's routing table is read again after this many periodic checks, even if no advertised
 * route has changed.
 */
const MAX_SKIPPED_CHECKS = 6;

export interface LanRouteServiceOptions {
  readonly bridge: string;
  readonly dockerBridges: readonly string[];
  /** The IPAM range, or null if IPAM is disabled. */
  readonly allocationRange: Cidr | null;
}

export interface LanRouteServiceDeps {
  readonly directory: RouteDirectory;
  readonly authority: PolicyAuthority | null;
  readonly host: HostNetwork;
  readonly hostDeps: HostDeps;
  readonly store: StoredState<LanGatewayState>;
  readonly env: Env;
  /**
   * Returns whether this router has received the other hosts' route advertisements since it
   * started. Until then, the existing kernel routes are left unchanged.
   */
  readonly isSynced: () => boolean;
  /** Returns whether the access rules block this host's pings to an address. */
  readonly blocksPing: (address: Ip) => boolean;
}

export class LanRouteService {
  readonly #options: LanRouteServiceOptions;
  readonly #deps: LanRouteServiceDeps;
  readonly #prober: LanProber;
  readonly #offerProber: OfferProber;
  readonly #queue = new SerialQueue();
  /** The latest plan, which may still have to be applied. */
  #plan = EMPTY_PLAN;
  /** The inputs of the latest plan, or null unless it has been applied completely. */
  #appliedInputs: string | null = null;
  #skippedChecks = 0;
  #stopChecks: readonly (() => void)[] = [];

  constructor(options: LanRouteServiceOptions, deps: LanRouteServiceDeps) {
    this.#options = options;
    this.#deps = deps;
    this.#prober = createLanProber(deps.hostDeps.netns.host);
    this.#offerProber = new OfferProber(options.bridge, { ...deps, prober: this.#prober });
    deps.env.health.watch(() => this.#plan.problems);
  }

  /**
   * Restores the saved routes, and starts the periodic checks. Call this before the first firewall
   * update, which would otherwise remove the rules that existing connections depend on.
   */
  start(): void {
    const { directory, env, isSynced } = this.#deps;
    directory.approvals?.update();
    this.#applyRoutes(this.#updatePlan(false)).catch((error: unknown) =>
      env.log.warn('failed to restore the firewall rules for routes', { error: errorText(error) }),
    );
    const mayHaveRoutes = this.#plan.statuses.length > 0;
    const workloads = new WorkloadLanRoutes(this.#options.bridge, mayHaveRoutes, this.#deps);
    const syncWorkloads = () => workloads.sync(this.#plan.workloadNetworks, this.#exposedCidrs());
    this.#stopChecks = [
      env.scheduler.every(500, 'LAN route check', () => this.check()),
      env.scheduler.every(500, 'workload LAN routes', async () => {
        if (isSynced()) await this.#queue.run('workloads', syncWorkloads);
      }),
      env.scheduler.every(1000, 'LAN survey', async () => {
        if (isSynced()) await this.#offerProber.poll();
      }),
    ];
  }

  /** Stops the periodic checks, and leaves the kernel routes in place. */
  async stop(): Promise<void> {
    for (const end of this.#stopChecks) end();
    this.#offerProber.close();
    await Promise.all(['host', 'workloads'].map((key) => this.#queue.run(key, async () => {})));
  }

  /**
   * Carries out a command of `weave route`, and applies its result.
   * @throws {RequestError} If `changeRoute` refuses the command.
   */
  async change(request: LanRouteChangeRequest): Promise<LanRouteChangeReply> {
    const { store, directory, authority } = this.#deps;
    const reply = changeRoute(request, { store, directory, host: this.#readHostSnapshot() });
    await this.check();
    await Promise.all([store.flush(), authority?.flush()]);
    return reply;
  }

  /** Plans and applies the routes, if anything that they depend on has changed. */
  check(): Promise<void> {
    return this.#queue.run('host', async () => {
      const { directory, isSynced } = this.#deps;
      directory.update();
      const inputs = this.#serialiseInputs();
      const isApplied = inputs === this.#appliedInputs;
      if (isApplied && (this.#isUnused() || ++this.#skippedChecks < MAX_SKIPPED_CHECKS)) return;
      this.#skippedChecks = 0;
      this.#appliedInputs = null;
      const plan = this.#updatePlan(isSynced());
      await this.#applyRoutes(plan);
      directory.publish(plan.record);
      this.#appliedInputs = inputs;
    });
  }

  /** Serialises the inputs of a plan that are cheap enough to read twice a second. */
  #serialiseInputs(): string {
    const { directory, store, isSynced } = this.#deps;
    const { ip, netns } = this.#deps.hostDeps;
    const { routeChoices, isExitNode, exitNode, hasEnabledForwarding } = store.state;
    const { networks, selections } = directory.select();
    const hasRemoteLans = this.#plan.firewall.remoteLans !== undefined;
    return JSON.stringify([
      [isSynced(), networks, [...selections]],
      [routeChoices, isExitNode, exitNode, hasEnabledForwarding],
      this.#offerProber.localOffers(),
      this.#exposedCidrs(),
      hasRemoteLans && listAttachedPorts(ip.links(netns.host), this.#options.bridge),
    ]);
  }

  /** Returns whether the applied plan is empty whatever the host's interfaces and routes are. */
  #isUnused(): boolean {
    const { routes, isExitNode, exitNode } = this.#deps.store.state;
    const hasLans = this.#plan.statuses.length + routes.length > 0;
    return !hasLans && !isExitNode && exitNode === null;
  }

  #updatePlan(isSynced: boolean): RoutePlan {
    const { directory, store, env } = this.#deps;
    const host = this.#readHostSnapshot();
    // This cannot be part of the plan, because the plan depends on whether it succeeds.
    enableForwardingIfNeeded(host, this.#deps);
    const before = new Set(this.#plan.summary);
    this.#plan = planRoutes({
      ...directory.select(),
      self: directory.self,
      host,
      dockerBridges: this.#options.dockerBridges,
      isForwarding: isForwardingFrom(this.#options.bridge, this.#deps.hostDeps),
      settings: store.state,
      localOffers: this.#offerProber.localOffers(),
      isSynced,
      nicknameOf: (peer) => directory.nicknameOf(peer),
    });
    for (const route of this.#plan.statuses.map(describeLanRouteStatus)) {
      if (!before.has(route)) env.log.info('LAN route changed', { route });
    }
    return this.#plan;
  }

  /** Installs the kernel routes and queues the firewall update, both before it returns. */
  #applyRoutes({ routing, firewall }: RoutePlan): Promise<void> {
    const { host, hostDeps } = this.#deps;
    if (routing !== null && hostDeps.ip.syncLanRoutes(hostDeps.netns.host, routing))
      host.routes.check();
    return host.setLans(firewall);
  }

  list(): readonly AdvertisedRouteInfo[] {
    return this.#deps.directory.list({
      exposedCidrs: this.#exposedCidrs(),
      allocationRange: this.#options.allocationRange,
    });
  }

  /** Returns the routed networks, including those that this host does not use. */
  listRoutedNetworks(): readonly RoutedNetwork[] {
    return this.#plan.routedNetworks;
  }

  /** Returns one line for each network, saying what this host does with its traffic. */
  summarise(): readonly string[] {
    return this.#plan.summary;
  }

  /** Checks each route against the kernel's routing decision, and sends probes along it. */
  async diagnose(): Promise<Problem[]> {
    const { ip, netns } = this.#deps.hostDeps;
    const localRoutes = ip.routes(netns.host).filter((route) => !isDefaultRoute(route));
    const host = {
      bridge: this.#options.bridge,
      localRoutes: localRoutes.map(({ destination }) => destination),
      egressDevice: (address: Ip) => ip.egressDevice(netns.host, address),
      blocksPing: this.#deps.blocksPing,
      ping: this.#prober.ping,
    };
    const checks = this.#plan.statuses.map((status) => diagnoseRoute(status, host));
    return (await Promise.all(checks)).flat();
  }

  #readHostSnapshot(): HostSnapshot {
    const { ip, netns } = this.#deps.hostDeps;
    const { bridge, allocationRange } = this.#options;
    const exposedCidrs = this.#exposedCidrs();
    return {
      bridge,
      allocationRange,
      exposedCidrs,
      links: ip.links(netns.host),
      routes: ip.routes(netns.host),
    };
  }

  #exposedCidrs(): Cidr[] {
    const all = this.#deps.host.exposures().map(({ cidr }) => parseCidr(cidr));
    return all.filter(({ address }) => !isIpv6(address));
  }
}
