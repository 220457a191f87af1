/**
 * Maintains a separate routing table for the LANs behind other hosts (`weave route`). Packets that
 * this host sends from its underlay address do not use the table. This way, adding a route does not
 * disconnect an administrator who is logged in from one of those LANs.
 */
import { LAN_ROUTING_TABLE } from '../../lib/api/host-resource-names.ts';
import type { Cidr } from '../../lib/core/ip.ts';
import type { KernelRouteEntry } from '../../lib/sys/netlink/route-messages.ts';
import type { RouteNetlink } from '../../lib/sys/netlink/rtnetlink.ts';
import type { RouteState } from './link-state.ts';
import { type NetnsHandle, withNetlink } from './netns-manager.ts';
import {
  createRoutingRule,
  NO_SOURCE,
  type PolicyRoutingSpec,
  readRules,
  syncPolicyRouting,
} from './policy-routing.ts';
import { EARLY_PRIORITIES } from './rule-order.ts';

export interface LanRoutingPlan {
  /** The IPv4 routes to install. */
  readonly routes: readonly RouteState[];
  /** The source networks to which the routes apply. They also apply to new outgoing connections. */
  readonly sources: readonly Cidr[];
  /** Whether to keep all installed routes and rules, and only add the missing ones. */
  readonly keepsExistingRoutes?: boolean;
}

/** Replaces the LAN routes of a workload. Returns whether anything changed. */
export const syncLanRoutes = (netns: NetnsHandle, plan: LanRoutingPlan): boolean =>
  withNetlink(netns, (netlink) => syncPolicyRouting(netlink, compile(netlink, plan)));

export const compileLanRoutes = (netns: NetnsHandle, plan: LanRoutingPlan): PolicyRoutingSpec =>
  withNetlink(netns, (netlink) => compile(netlink, plan));

function compile(netlink: RouteNetlink, plan: LanRoutingPlan): PolicyRoutingSpec {
  const table = LAN_ROUTING_TABLE;
  const priority = EARLY_PRIORITIES.lan;
  const routes = plan.routes.map(
    ({ destination, gateway, device }): KernelRouteEntry => ({
      destination,
      gateway,
      interfaceIndex: device === '' ? 0 : netlink.link(device).index,
    }),
  );
  const sources = routes.length === 0 ? [] : [NO_SOURCE, ...plan.sources];
  const rules = sources.map((source) => createRoutingRule(4, { priority, table, source }));
  if (plan.keepsExistingRoutes) {
    routes.unshift(...netlink.routes(4, table));
    rules.unshift(...readRules(netlink, 'lan', 4).map((rule) => ({ ...rule, priority })));
  }
  return { purpose: 'lan', families: [4], routes: { [table]: routes }, rules };
}
