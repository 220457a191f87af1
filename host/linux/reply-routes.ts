/**
 * Keeps this host reachable by external clients whose addresses fall within the overlay range. Once
 * the host has an overlay address, it routes the whole range to the bridge. Replies to those
 * clients would be lost, which could lock out an administrator.
 *
 * With the routing rules below, the host uses the bridge only for connections that it initiates and
 * for packets from its overlay address. Replies from its other addresses use a separate table,
 * which holds a copy of the default route:
 *
 *    from 0.0.0.0 to RANGE            main      locally initiated connections
 *    from OVERLAY_ADDRESS to RANGE    main
 *    to RANGE, sent by this host      main      more specific routes only, such as a VPN's
 *    to RANGE, sent by this host      TABLE     default via …
 */
import {
  EXIT_DNS_ROUTING_TABLE,
  EXIT_ROUTING_TABLE,
  LAN_ROUTING_TABLE,
  REPLY_ROUTING_TABLE,
  ROUTING_RULE_PROTOCOL_ID,
  UNDERLAY_ROUTING_TABLE,
} from '../../api/host-resources.js';
import { type Cidr, formatCidr, networkOf, parseCidr } from '../../core/ip.js';
import {
  type KernelRouteEntry,
  type RoutingRule,
  RT_TABLE_MAIN,
} from '../../sys/netlink/route-messages.js';
import type { NetnsHandle } from './host-deps.js';
import { withNetlink } from './with-netlink.js';

/**
 * The priority of the first reply routing rule. The rules are evaluated just before the main table,
 * so other programs' rules take precedence.
 */
const FIRST_PRIORITY = 32_762;
/** The routing tables whose rules belong to other modules of the router. */
const OTHER_TABLES = [
  UNDERLAY_ROUTING_TABLE,
  LAN_ROUTING_TABLE,
  EXIT_ROUTING_TABLE,
  EXIT_DNS_ROUTING_TABLE,
];
const NO_ADDRESS = parseCidr('0.0.0.0/32');
const ANY_ADDRESS = parseCidr('0.0.0.0/0');

/**
 * Installs or removes the reply routing rules. Idempotent.
 * @param overlayAddress This host's overlay address, or null to remove the rules.
 * @param routesChanged Whether the default route may have changed since the last call. If not, the
 *   slow read of the routing table is skipped.
 * @throws {SysError} If a netlink request fails.
 */
export const syncReplyRoutes = (
  netns: NetnsHandle,
  overlayAddress: Cidr | null,
  routesChanged: boolean,
): void =>
  withNetlink(netns, (netlink) => {
    const rules = filterReplyRoutingRules(netlink.rules(4));
    const expected = overlayAddress === null ? [] : rulesFor(overlayAddress);
    const isSame = serialise(rules, []) === serialise(expected, []);
    if (isSame && (overlayAddress === null || !routesChanged)) return;
    const routes = netlink.routes(4, REPLY_ROUTING_TABLE);
    const defaultRoute = netlink
      .routes(4)
      .find(({ destination, device }) => !destination.prefixLength && device);
    const isNeeded = overlayAddress !== null && defaultRoute !== undefined;
    const wanted = isNeeded ? [defaultRoute] : [];
    const wantedRules = isNeeded ? expected : [];
    if (serialise(rules, routes) === serialise(wantedRules, wanted)) return;
    for (const rule of rules) netlink.deleteRule(rule);
    for (const route of routes) netlink.deleteRoute(route, REPLY_ROUTING_TABLE);
    for (const route of wanted) netlink.addRoute(route, REPLY_ROUTING_TABLE);
    for (const rule of wantedRules) netlink.addRule(rule);
  });

/** Returns human-readable descriptions of the installed reply routes and rules. */
export const describeReplyRoutes = (netns: NetnsHandle): string[] =>
  withNetlink(netns, (netlink) => [
    ...filterReplyRoutingRules(netlink.rules(4)).map(({ priority }) => `rule ${priority}`),
    ...netlink.routes(4, REPLY_ROUTING_TABLE).map(({ destination }) => formatCidr(destination)),
  ]);

function rulesFor(overlayAddress: Cidr): readonly RoutingRule[] {
  const destination = networkOf(overlayAddress);
  const any = {
    source: ANY_ADDRESS,
    isLocalOrigin: false,
    table: RT_TABLE_MAIN,
    suppressPrefixLength: null,
  };
  return [
    { ...any, source: NO_ADDRESS },
    { ...any, source: { address: overlayAddress.address, prefixLength: 32 } },
    { ...any, isLocalOrigin: true, suppressPrefixLength: overlayAddress.prefixLength },
    { ...any, isLocalOrigin: true, table: REPLY_ROUTING_TABLE },
  ].map((rule, i) => {
    return {
      ...rule,
      destination,
      priority: FIRST_PRIORITY + i,
      protocol: ROUTING_RULE_PROTOCOL_ID,
    };
  });
}

/**
 * Filters the host's routing rules, and returns the ones that this module installed. These rules
 * are normally recognised by their `protocol` attribute. They are also recognised by their table
 * and destination, because tools that save and restore rules may drop that attribute.
 */
function filterReplyRoutingRules(rules: readonly RoutingRule[]): RoutingRule[] {
  const ranges = rules
    .filter(({ table }) => table === REPLY_ROUTING_TABLE)
    .map(({ destination }) => formatCidr(destination));
  return rules.filter(
    ({ protocol, table, source, destination, suppressPrefixLength }) =>
      (protocol === ROUTING_RULE_PROTOCOL_ID && !OTHER_TABLES.includes(table)) ||
      table === REPLY_ROUTING_TABLE ||
      (table === RT_TABLE_MAIN &&
        ranges.includes(formatCidr(destination)) &&
        (source.prefixLength > 0 || suppressPrefixLength !== null)),
  );
}

const serialise = (rules: readonly RoutingRule[], routes: readonly KernelRouteEntry[]): string =>
  JSON.stringify([
    rules.map(({ priority, source, destination, isLocalOrigin, table, suppressPrefixLength }) => {
      return [priority, source, destination, isLocalOrigin, table, suppressPrefixLength];
    }),
    routes.map(({ gateway, device }) => [gateway, device]),
  ]);
