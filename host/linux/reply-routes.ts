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
import { REPLY_ROUTING_TABLE } from '../../lib/api/host-resource-names.js';
import { type Cidr, networkOf } from '../../lib/core/ip.js';
import { type RoutingRule, RT_TABLE_MAIN } from '../../lib/sys/netlink/route-messages.js';
import type { NetnsHandle } from './host-deps.js';
import {
  createRoutingRule,
  hasExactRules,
  NO_SOURCE,
  POLICY_ROUTING,
  syncPolicyRouting,
} from './policy-routing.js';
import { withNetlink } from './with-netlink.js';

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
    const scope = { purpose: 'reply', families: [4] } as const;
    const rules = overlayAddress === null ? [] : rulesFor(overlayAddress);
    const needsDefaultRoute = overlayAddress !== null && routesChanged;
    if (!needsDefaultRoute && hasExactRules(netlink, { ...scope, rules })) return;
    const defaultRoute = netlink
      .routes(4)
      .find(
        ({ destination, interfaceIndex }) => destination.prefixLength === 0 && interfaceIndex !== 0,
      );
    syncPolicyRouting(
      netlink,
      overlayAddress === null || defaultRoute === undefined
        ? { ...scope, routes: {}, rules: [] }
        : { ...scope, routes: { [REPLY_ROUTING_TABLE]: [defaultRoute] }, rules },
    );
  });

function rulesFor(overlayAddress: Cidr): readonly RoutingRule[] {
  const { address, prefixLength } = overlayAddress;
  const destination = networkOf(overlayAddress);
  return [
    { table: RT_TABLE_MAIN, source: NO_SOURCE },
    { table: RT_TABLE_MAIN, source: { address, prefixLength: 32 } },
    { table: RT_TABLE_MAIN, isLocalOrigin: true, suppressPrefixLength: prefixLength },
    { table: REPLY_ROUTING_TABLE, isLocalOrigin: true },
  ].map((fields, i) =>
    createRoutingRule(4, { ...fields, destination, priority: POLICY_ROUTING.reply.priority + i }),
  );
}
