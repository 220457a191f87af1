/**
 * Maintains a separate routing table for the LANs behind other hosts (`weave route`). Packets that
 * this host sends from its underlay address do not use the table. This way, adding a route does not
 * disconnect an administrator who is logged in from one of those LANs.
 */
import { LAN_ROUTING_TABLE, ROUTING_RULE_PROTOCOL_ID } from '../../api/host-resources.js';
import { formatCidr, parseCidr } from '../../core/ip.js';
import type { KernelRouteEntry, RoutingRule } from '../../sys/netlink/route-messages.js';
import type { LanRoutingPlan, NetnsHandle } from './host-deps.js';
import { syncRouteTable } from './underlay-routes.js';
import { withNetlink } from './with-netlink.js';

/**
 * The priority of the LAN routing rules. They are evaluated after the rules of other programs, such
 * as VPNs, and before the rules in reply-routes.ts.
 */
const PRIORITY = 32_760;
/**
 * A routing rule with this source (0.0.0.0) matches new outgoing connections, because the kernel
 * looks up a connection's route before it chooses a source address.
 */
export const NO_SOURCE = parseCidr('0.0.0.0/32');

/** Replaces the LAN routes and their routing rules. Returns whether anything changed. */
export const syncLanRoutes = (netns: NetnsHandle, plan: LanRoutingPlan): boolean =>
  withNetlink(netns, (netlink) => {
    const { routes, sources, keepsExisting = false } = plan;
    const wanted = routes.map(({ destination, gateway, device }): KernelRouteEntry => {
      return { destination, gateway, device: device === '' ? 0 : netlink.link(device).index };
    });
    const installed = netlink.routes(4, LAN_ROUTING_TABLE);
    const all = keepsExisting ? [...installed, ...wanted] : wanted;
    const routesChanged = syncRouteTable(netlink, installed, all, LAN_ROUTING_TABLE);
    const present = netlink.rules(4).filter(({ table }) => table === LAN_ROUTING_TABLE);
    const had = present.map(({ source }) => formatCidr(source));
    const needed = routes.length === 0 ? [] : sources.map(formatCidr);
    const texts = [...new Set(keepsExisting ? [...had, ...needed] : needed)];
    const removed = present.filter(
      (_, at) => !texts.includes(had[at] ?? '') || had.indexOf(had[at] ?? '') < at,
    );
    const added = texts.filter((text) => !had.includes(text));
    for (const text of added) netlink.addRule(ruleFrom(text));
    for (const rule of removed) netlink.deleteRule(rule);
    return routesChanged || removed.length + added.length > 0;
  });

const ruleFrom = (source: string): RoutingRule => ({
  source: parseCidr(source),
  destination: parseCidr('0.0.0.0/0'),
  isLocalOrigin: false,
  suppressPrefixLength: null,
  priority: PRIORITY,
  table: LAN_ROUTING_TABLE,
  protocol: ROUTING_RULE_PROTOCOL_ID,
});

/** Returns human-readable descriptions of the installed LAN routes and rules. */
export const describeLanRoutes = (netns: NetnsHandle): string[] =>
  withNetlink(netns, (netlink) => [
    ...netlink
      .rules(4)
      .flatMap(({ table, source }) =>
        table === LAN_ROUTING_TABLE ? `rule from ${formatCidr(source)}` : [],
      ),
    ...netlink
      .routes(4, LAN_ROUTING_TABLE)
      .map(({ destination }) => `${formatCidr(destination)} via a LAN gateway`),
  ]);
