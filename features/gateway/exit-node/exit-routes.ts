/**
 * Maintains the two routing tables of a host that uses an exit node: one for DNS queries, and one
 * for all traffic. Each has these routes:
 *
 *   throw NETWORK                    destinations that keep their usual routes
 *   0.0.0.0/1, 128.0.0.0/1 via EXIT  present while the exit node is usable
 *   unreachable default              remains if the kernel deletes the routes through the bridge
 *
 * All functions throw a `SysError` if a netlink request fails.
 */

import type { NetnsHandle } from '../../../host/linux/host-deps.js';
import {
  ANY_ADDRESS,
  createRoutingRule,
  POLICY_ROUTING,
  type PolicyRoutingSpec,
  syncPolicyRouting,
} from '../../../host/linux/policy-routing.js';
import { withNetlink } from '../../../host/linux/with-netlink.js';
import {
  EXIT_DNS_ROUTING_TABLE,
  EXIT_ROUTING_TABLE,
} from '../../../lib/api/host-resource-names.js';
import { type Cidr, type Family, type Ip, parseCidr } from '../../../lib/core/ip.js';
import type { KernelRouteEntry, RoutingRule } from '../../../lib/sys/netlink/route-messages.js';
import { EXIT_NODE_BYPASS_NETWORKS, type ExitPlan, INBOUND_MARK } from './exit-plan.js';

const IPV4_HALVES = ['0.0.0.0/1', '128.0.0.0/1'].map(parseCidr);

/**
 * Brings the exit node's routing tables up to date, and then adds any missing `ip rule` entries.
 * @param protectMesh Installs the routing rules that keep traffic between routers on the underlay.
 *   It is called before any rule is added, so that such traffic is never sent to the exit node.
 */
export function syncExitRoutes(netns: NetnsHandle, plan: ExitPlan, protectMesh: () => void): void {
  const spec: PolicyRoutingSpec = {
    purpose: 'exit',
    families: plan.families,
    routes: {
      [EXIT_ROUTING_TABLE]: routesFor(plan, [
        ...plan.internalNetworks,
        ...EXIT_NODE_BYPASS_NETWORKS,
      ]),
      [EXIT_DNS_ROUTING_TABLE]: routesFor(plan, plan.internalNetworks),
    },
    rules: plan.families.flatMap(rulesFor),
  };
  withNetlink(netns, (netlink) => syncPolicyRouting(netlink, spec, protectMesh));
}

function routesFor(
  { via, bridge, families }: ExitPlan,
  exempt: readonly Cidr[],
): KernelRouteEntry[] {
  const unreachable = (destination: Cidr) => ({ destination, interfaceIndex: 0, gateway: null });
  const diverted = via === null ? [] : IPV4_HALVES;
  return [
    ...exempt.map((destination) => ({ ...unreachable(destination), isThrow: true })),
    ...diverted.map((destination) => ({ destination, interfaceIndex: bridge.index, gateway: via })),
    ...families.map((family) => unreachable(ANY_ADDRESS[family])),
  ];
}

function rulesFor(family: Family): RoutingRule[] {
  const common = { priority: POLICY_ROUTING.exit.priority, withoutMarkBits: INBOUND_MARK };
  const destinationPorts = { first: 53, last: 53 };
  return [
    createRoutingRule(family, { ...common, table: EXIT_ROUTING_TABLE }),
    createRoutingRule(family, { ...common, table: EXIT_DNS_ROUTING_TABLE, destinationPorts }),
  ];
}

/** Reads the exit node's address from the kernel's routes. Returns null if no route uses one. */
export const readExitNextHop = (netns: NetnsHandle): Ip | null =>
  withNetlink(netns, (netlink) => netlink.routes(4, EXIT_ROUTING_TABLE)).find(
    ({ gateway }) => gateway !== null,
  )?.gateway ?? null;
