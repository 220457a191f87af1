/**
 * Installs routes inside workloads, so that they can reply to LANs that are routed without
 * masquerading. A Docker container's default route points to one of Docker's bridges, so its
 * replies to a LAN machine would otherwise leave through the wrong interface.
 *
 * The next hop of each route is this host, which forwards the traffic to the LAN's gateway. The
 * routes are in a separate routing table (see host/linux/lan-routes.ts), so they do not affect the
 * workload's own routes or its replies on published ports.
 */

import type { HostNetwork } from '../../../host/host-network.js';
import { readCarrierChanges } from '../../../host/linux/carrier-changes.js';
import type { HostDeps, LanRoutingPlan } from '../../../host/linux/host-deps.js';
import {
  type AttachedWorkload,
  isDefaultRoute,
  type RouteState,
} from '../../../host/linux/link-state.js';
import type { Env } from '../../../lib/core/env.js';
import { errorText } from '../../../lib/core/errors.js';
import {
  type Cidr,
  cidrContains,
  cidrsOverlap,
  networkOf,
  parseCidr,
} from '../../../lib/core/ip.js';
import { createWarning, type Problem } from '../../../lib/core/problem.js';

/** The number of `sync` calls after which workloads are rescanned even if nothing has changed. */
const MAX_IDLE_SYNCS = 60;

export interface WorkloadLanRoutesDeps {
  readonly host: Pick<HostNetwork, 'attachments'>;
  readonly hostDeps: Pick<HostDeps, 'ip' | 'netns'>;
  readonly env: Pick<Env, 'health'>;
}

export class WorkloadLanRoutes {
  readonly #bridge: string;
  readonly #deps: WorkloadLanRoutesDeps;
  #mayHaveRoutes: boolean;
  #lastInputs = '';
  #idleSyncs = 0;
  #failedPorts: ReadonlySet<string> = new Set();

  /** @param mayHaveRoutes Whether the previous router may have installed routes in workloads. */
  constructor(bridge: string, mayHaveRoutes: boolean, deps: WorkloadLanRoutesDeps) {
    this.#bridge = bridge;
    this.#mayHaveRoutes = mayHaveRoutes;
    this.#deps = deps;
  }

  /**
   * Installs routes to `networks` in each workload, and removes LAN routes that are no longer
   * needed. Call this twice a second. Two consecutive failures for a workload raise a health
   * warning.
   * @param exposed This host's IPv4 overlay addresses.
   */
  async sync(networks: readonly Cidr[], exposed: readonly Cidr[]): Promise<void> {
    if (networks.length === 0 && !this.#mayHaveRoutes) return;
    const { host, hostDeps, env } = this.#deps;
    const { ip, netns } = hostDeps;
    const ports = ip
      .links(netns.host)
      .filter((link) => link.master === this.#bridge && link.carrier);
    const portStates = ports.map(({ index, name }) => [index, readCarrierChanges(name)]);
    const inputs = JSON.stringify([networks, exposed, portStates]);
    if (inputs === this.#lastInputs && ++this.#idleSyncs < MAX_IDLE_SYNCS) return;
    const workloads = (await host.attachments()).filter(({ isUp }) => isUp);
    const errors = new Map<string, Problem>();
    for (const path of new Set(workloads.map(({ netnsPath }) => netnsPath))) {
      const interfaces = workloads.filter(({ netnsPath }) => netnsPath === path);
      try {
        const handle = netns.open(path);
        try {
          ip.syncLanRoutes(handle, planRoutes(interfaces, ip.routes(handle), networks, exposed));
        } finally {
          handle.close();
        }
      } catch (error) {
        for (const { portName, target } of interfaces) {
          errors.set(
            portName,
            createWarning(
              'workload-routes-failed',
              `workloads/${target}`,
              `failed to install LAN routes in ${target}: ${errorText(error)}`,
            ),
          );
        }
      }
    }
    // Warn only after a second failure, because the first may just mean that the workload is
    // exiting.
    const lasting = [...errors].flatMap(([port, problem]) =>
      this.#failedPorts.has(port) ? problem : [],
    );
    env.health.set('workload LAN routes', lasting);
    this.#failedPorts = new Set(errors.keys());
    this.#lastInputs = lasting.length === errors.size ? inputs : '';
    this.#idleSyncs = 0;
    this.#mayHaveRoutes = networks.length + errors.size > 0;
  }
}

/** Plans the routes for one namespace, given its overlay interfaces and its main routing table. */
function planRoutes(
  interfaces: readonly AttachedWorkload[],
  ownRoutes: readonly RouteState[],
  networks: readonly Cidr[],
  exposed: readonly Cidr[],
): LanRoutingPlan {
  const defaultDevice = ownRoutes.find(isDefaultRoute)?.device;
  const [hop] = interfaces.flatMap(({ interfaceName: device, cidrs }) =>
    cidrs.map(parseCidr).flatMap((cidr) => {
      const gateway = exposed.find(({ address }) => cidrContains(cidr, address))?.address;
      return gateway === undefined ? [] : [{ device, gateway, subnet: networkOf(cidr) }];
    }),
  );
  if (hop === undefined || hop.device === defaultDevice) return { routes: [], sources: [] };
  const { device, gateway, subnet } = hop;
  // The workload's own routes, other than its default route, take precedence over LAN routes.
  const specific = ownRoutes.filter(({ destination }) => destination.prefixLength > 1);
  const routes = networks.flatMap((network) => {
    const own = specific.filter(({ destination }) => cidrsOverlap(destination, network));
    const isCovered = own.some((route) => route.destination.prefixLength <= network.prefixLength);
    return isCovered ? [] : [{ destination: network, gateway, device }, ...own];
  });
  return { routes, sources: [subnet] };
}
