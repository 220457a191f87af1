/**
 * Routes to networks behind other hosts (`weave route`), in a table of their own. Only some sources
 * follow it. Machines of such a network that call this host at its own address are answered the way
 * they came, or an administrator would be locked out. underlay-routes.ts keeps the mesh out of it.
 */
import { LAN_TABLE, ROUTING_PROTOCOL } from '../../api/host-resources.js';
import { formatCidr, parseCidr } from '../../core/ip.js';
import type { Route, RoutingRule } from '../../sys/netlink/route-messages.js';
import type { LanPlan, NetnsHandle } from './host-modules.js';
import { fill } from './underlay-routes.js';
import { withNetlink } from './with-netlink.js';

/** After the rules of others, as for VPNs, and before those of reply-routes.ts. */
const PRIORITY = 32_760;

/** See `IpTool.leadToLans`. */
export const leadToLans = (netns: NetnsHandle, { routes, sources }: LanPlan): boolean =>
  withNetlink(netns, (netlink) => {
    const wanted = routes.map(({ destination, gateway, device }): Route => {
      return { destination, gateway, device: device === '' ? 0 : netlink.link(device).index };
    });
    const isFilled = fill(netlink, netlink.routes(4, LAN_TABLE), wanted, LAN_TABLE);
    const present = netlink.rules(4).filter(({ table }) => table === LAN_TABLE);
    const texts = routes.length === 0 ? [] : [...new Set(sources.map(formatCidr))];
    const had = present.map(({ source }) => formatCidr(source));
    const gone = present.filter(
      (_, at) => !texts.includes(had[at] ?? '') || had.indexOf(had[at] ?? '') < at,
    );
    const fresh = texts.filter((text) => !had.includes(text));
    for (const rule of gone) netlink.deleteRule(rule);
    for (const text of fresh) netlink.addRule(ruleFrom(text));
    return isFilled || gone.length + fresh.length > 0;
  });

const ruleFrom = (source: string): RoutingRule => ({
  source: parseCidr(source),
  destination: parseCidr('0.0.0.0/0'),
  isOwn: false,
  longerThan: null,
  priority: PRIORITY,
  table: LAN_TABLE,
  protocol: ROUTING_PROTOCOL,
});

/** @returns rules and routes that `leadToLans` has made, for people. */
export const lanRoutes = (netns: NetnsHandle): string[] =>
  withNetlink(netns, (netlink) => [
    ...netlink
      .rules(4)
      .flatMap(({ table, source }) =>
        table === LAN_TABLE ? `rule from ${formatCidr(source)}` : [],
      ),
    ...netlink
      .routes(4, LAN_TABLE)
      .map(({ destination }) => `${formatCidr(destination)} by a host`),
  ]);
