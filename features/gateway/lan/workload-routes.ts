/**
 * Installs routes inside workloads, so that they can reply to LANs that are routed without
 * masquerading. A Docker container's default route points to one of Docker's bridges, so its
 * replies to a LAN machine would otherwise leave through the wrong interface.
 *
 * The next hop of each route is this host, which forwards the traffic to the LAN's gateway. The
 * routes are in a separate routing table (see `syncLanRoutes`), so they do not affect the
 * workload's own routes or its replies on published ports.
 */

import type { LanRoutingPlan } from '../../../host/linux/lan-routes.ts';
import {
  type AttachedWorkload,
  isDefaultRoute,
  type RouteState,
} from '../../../host/linux/link-state.ts';
import { errorText } from '../../../lib/core/errors.ts';
import {
  type Cidr,
  cidrContains,
  cidrCovers,
  cidrsOverlap,
  networkOf,
  parseCidr,
} from '../../../lib/core/ip.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import { OPERATION_FAILED } from '../../../lib/core/problems.ts';
import { type GatewayContext, listExposedCidrs } from '../context.ts';

/** The number of `sync` calls after which workloads are rescanned even if nothing has changed. */
const MAX_IDLE_SYNCS = 60;

export class WorkloadLanRoutes {
  readonly #context: GatewayContext;
  #mayHaveRoutes: boolean;
  #lastInputs = '';
  #idleSyncs = 0;
  /**
   * The bridge ports for which the last scan failed. A first failure has no problem, because the
   * workload may just be exiting.
   */
  #failures: ReadonlyMap<string, Problem | null> = new Map();

  /** @param mayHaveRoutes Whether the previous router may have installed routes in workloads. */
  constructor(context: GatewayContext, mayHaveRoutes: boolean) {
    this.#mayHaveRoutes = mayHaveRoutes;
    this.#context = context;
    context.env.health.watch(() =>
      [...this.#failures.values()].filter((problem) => problem !== null),
    );
  }

  needsSync(networks: readonly Cidr[]): boolean {
    return networks.length > 0 || this.#mayHaveRoutes;
  }

  /**
   * Installs routes to `networks` in each workload, and removes LAN routes that are no longer
   * needed. Call this twice a second. Two consecutive failures for a workload raise a health
   * warning.
   */
  async sync(networks: readonly Cidr[]): Promise<void> {
    if (!this.needsSync(networks)) return;
    const { host, hostDeps } = this.#context;
    const exposed = listExposedCidrs(this.#context);
    const { ip, netns } = hostDeps;
    const inputs = JSON.stringify([networks, exposed, hostDeps.monitor.changeCount('interfaces')]);
    if (inputs === this.#lastInputs && ++this.#idleSyncs < MAX_IDLE_SYNCS) return;
    const workloads = (await host.attachments()).filter(({ isUp }) => isUp);
    const failures = new Map<string, Problem | null>();
    for (const path of new Set(workloads.map(({ netnsPath }) => netnsPath))) {
      const interfaces = workloads.filter(({ netnsPath }) => netnsPath === path);
      try {
        using handle = netns.open(path);
        ip.syncLanRoutes(handle, planRoutes(interfaces, ip.routes(handle), networks, exposed));
      } catch (error) {
        for (const { portName, target } of interfaces) {
          const text = `failed to install LAN routes in ${target}: ${errorText(error)}`;
          const problem = OPERATION_FAILED.create(`routes/workload/${target}`, text);
          failures.set(portName, this.#failures.has(portName) ? problem : null);
        }
      }
    }
    this.#failures = failures;
    this.#lastInputs = [...failures.values()].includes(null) ? '' : inputs;
    this.#idleSyncs = 0;
    this.#mayHaveRoutes = networks.length + failures.size > 0;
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
    return own.some(({ destination }) => cidrCovers(destination, network))
      ? []
      : [{ destination: network, gateway, device }, ...own];
  });
  return { routes, sources: [subnet] };
}
