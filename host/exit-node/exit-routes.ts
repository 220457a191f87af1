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
import {
  EXIT_DNS_ROUTING_TABLE,
  EXIT_ROUTING_TABLE,
  ROUTING_RULE_PROTOCOL_ID,
} from '../../api/host-resources.js';
import {
  type Cidr,
  FAMILIES,
  type Family,
  formatCidr,
  type Ip,
  ipFamily,
  parseCidr,
} from '../../core/ip.js';
import type { KernelRouteEntry, RoutingRule } from '../../sys/netlink/route-messages.js';
import type { NetnsHandle } from '../linux/host-deps.js';
import { syncRouteTable } from '../linux/underlay-routes.js';
import { withNetlink } from '../linux/with-netlink.js';
import { EXIT_NODE_BYPASS_NETWORKS, type ExitPlan, INBOUND_MARK } from './exit-plan.js';

/**
 * The `ip rule` priority of the exit node's routing rules. The rules for underlay traffic and for
 * LAN routes are evaluated before them.
 */
const PRIORITY = 32_761;
const TABLES = [EXIT_ROUTING_TABLE, EXIT_DNS_ROUTING_TABLE];
const ANY = { 4: parseCidr('0.0.0.0/0'), 6: parseCidr('::/0') };
const IPV4_HALVES = ['0.0.0.0/1', '128.0.0.0/1'].map(parseCidr);

/**
 * Brings the exit node's routing tables up to date, and then adds any missing `ip rule` entries.
 * @param protectMesh Installs the routing rules that keep traffic between routers on the underlay.
 *   It is called before any rule is added, so that such traffic is never sent to the exit node.
 */
export const syncExitRoutes = (netns: NetnsHandle, plan: ExitPlan, protectMesh: () => void): void =>
  withNetlink(netns, (netlink) => {
    const missing: RoutingRule[] = [];
    for (const family of plan.families) {
      const rules = netlink.rules(family);
      for (const table of TABLES) {
        const before = netlink.routes(family, table);
        syncRouteTable(netlink, before, routesFor(family, table, plan), table);
        if (!rules.some((rule) => rule.table === table)) missing.push(ruleFor(family, table));
      }
    }
    if (missing.length > 0) protectMesh();
    for (const rule of missing) netlink.addRule(rule);
  });

function routesFor(family: Family, table: number, plan: ExitPlan): KernelRouteEntry[] {
  const { via, bridge, internal } = plan;
  const exempt =
    table === EXIT_ROUTING_TABLE ? [...internal, ...EXIT_NODE_BYPASS_NETWORKS] : internal;
  const unreachable = (destination: Cidr) => ({ destination, device: 0, gateway: null });
  const diverted = via === null ? [] : IPV4_HALVES;
  return [
    ...exempt.map((destination) => ({ ...unreachable(destination), isThrow: true })),
    ...diverted.map((destination) => ({ destination, device: bridge.index, gateway: via })),
    unreachable(ANY[family]),
  ].filter(({ destination }) => ipFamily(destination.address) === family);
}

const ruleFor = (family: Family, table: number): RoutingRule => ({
  priority: PRIORITY,
  source: ANY[family],
  destination: ANY[family],
  isLocalOrigin: false,
  suppressPrefixLength: null,
  table,
  protocol: ROUTING_RULE_PROTOCOL_ID,
  withoutMarkBits: INBOUND_MARK,
  ...(table === EXIT_DNS_ROUTING_TABLE && { destinationPorts: { first: 53, last: 53 } }),
});

export const removeExitRoutes = (netns: NetnsHandle): void =>
  withNetlink(netns, (netlink) => {
    for (const family of FAMILIES) {
      const rules = netlink.rules(family).filter(({ table }) => TABLES.includes(table));
      for (const rule of rules) netlink.deleteRule(rule);
      for (const table of TABLES) syncRouteTable(netlink, netlink.routes(family, table), [], table);
    }
  });

/** Reads the exit node's address from the kernel's routes. Returns null if no route uses one. */
export const readExitNextHop = (netns: NetnsHandle): Ip | null =>
  withNetlink(netns, (netlink) => netlink.routes(4, EXIT_ROUTING_TABLE)).find(
    ({ gateway }) => gateway !== null,
  )?.gateway ?? null;

/** Returns human-readable descriptions of the installed routes and rules. */
export const describeExitRoutes = (netns: NetnsHandle): string[] =>
  withNetlink(netns, (netlink) =>
    FAMILIES.flatMap((family) =>
      TABLES.flatMap((table) => [
        ...netlink
          .rules(family)
          .flatMap((rule) => (rule.table === table ? `IPv${family} rule for table ${table}` : [])),
        ...netlink
          .routes(family, table)
          .map(({ destination }) => `${formatCidr(destination)} in table ${table}`),
      ]),
    ),
  );
