/** Builds the policy routes that lead replies to a publication's server, on a host or in a container. */
import { MARKS } from '../../host/firewall/layout.ts';
import { PRIVATE_NETWORKS } from '../../host/firewall/ruleset-input.ts';
import type { HostDeps } from '../../host/linux/host-deps.ts';
import { type NetnsHandle, withNetlink } from '../../host/linux/netns-manager.ts';
import {
  ANY_ADDRESS,
  createRoutingRule,
  NO_SOURCE,
  type PolicyRoutingSpec,
} from '../../host/linux/policy-routing.ts';
import { EARLY_PRIORITIES, LATE_PRIORITIES } from '../../host/linux/rule-order.ts';
import {
  EXIT_ROUTING_TABLE,
  PUBLICATION_ROUTING_TABLES,
} from '../../lib/api/host-resource-names.ts';
import {
  type Cidr,
  type Family,
  networkOf,
  parseCidr,
  parseIp,
  toHostCidr,
} from '../../lib/core/ip.ts';
import type { RoutingRule } from '../../lib/sys/netlink/route-messages.ts';
import {
  type FamilyPlan,
  listNonClientNetworks,
  PROBE_SOURCES,
  type Served,
} from './family-plan.ts';
import type { Publication } from './publication.ts';

const BY_MARK = EARLY_PRIORITIES.publications;
const BY_ADDRESS = LATE_PRIORITIES.unmarkedReplies;

/** The priority of the kernel's rule for the main table. */
const MAIN_PRIORITY = 32_766;

/** Returns what the routing table of an exit node does with this host's IPv4 Internet traffic. */
export function readExitState(netns: NetnsHandle): FamilyPlan['exit'] {
  const routes = withNetlink(netns, (netlink) => netlink.routes(4, EXIT_ROUTING_TABLE));
  if (routes.length === 0) return 'none';
  return routes.some(({ gateway }) => gateway !== null) ? 'routed' : 'blocked';
}

/** Returns whether another program's routing rule keeps marked replies from their server's route. */
export function areRepliesDiverted(
  { ip, netns }: HostDeps,
  bridge: string,
  family: Family,
): boolean {
  const client = parseIp(PROBE_SOURCES[family]);
  return PUBLICATION_ROUTING_TABLES.some((table, index) => {
    const routes = withNetlink(netns.host, (netlink) => netlink.routes(family, table));
    if (routes.every(({ gateway }) => gateway === null)) return false;
    const mark = MARKS.firstPublicationServer + index;
    const reply = { protocol: 'tcp', fromPort: 0, toPort: 0, mark } as const;
    return ip.egressDevice(netns.host, client, reply) !== bridge;
  });
}

/** Returns one routing table for each server of this host. */
export function compileHostRouting(plans: readonly FamilyPlan[]): PolicyRoutingSpec {
  const receiving = plans.filter(({ received }) => received.length > 0);
  const rules = receiving.flatMap((plan) => [
    ...plan.servers.map((_, index) =>
      createRoutingRule(plan.family, {
        priority: BY_MARK,
        table: PUBLICATION_ROUTING_TABLES[index] as number,
        mark: { value: MARKS.firstPublicationServer + index, mask: 0xffff_ffff },
      }),
    ),
    ...listFirstLookupRules(plan),
  ]);
  rules.push(...plans.flatMap(listExitBypassRules));
  return toSpec(plans, receiving, rules, ({ bridge }) => bridge.index);
}

/**
 * Lets the replies that a server forwards skip its own exit node. They have a mark for that, but
 * the strict reverse path filter ignores marks, and would drop the clients' packets.
 */
const listExitBypassRules = ({ family, exit, served }: FamilyPlan): RoutingRule[] =>
  (exit === 'none' ? [] : served).map(({ to, target: { ports } }) =>
    createRoutingRule(family, {
      priority: BY_ADDRESS,
      table: PUBLICATION_ROUTING_TABLES[0] as number,
      source: toHostCidr(to),
      sourcePorts: { first: ports.first, last: ports.last },
      action: { goto: MAIN_PRIORITY },
    }),
  );

/**
 * The kernel looks up a reply's route before nftables can mark the reply, and that lookup fails on
 * a host without a default route, as on a line without IPv6, and while an exit node's routes block
 * the Internet.
 */
function listFirstLookupRules(plan: FamilyPlan): RoutingRule[] {
  const { address } = plan;
  if (address === null) return [];
  // A UDP socket that is bound to all addresses has no source address yet.
  const unbound = plan.family === 4 ? NO_SOURCE : ANY_ADDRESS[6];
  const priority = plan.exit === 'blocked' ? BY_ADDRESS : LATE_PRIORITIES.afterMain;
  return plan.received.flatMap((each) => [
    createPortRule(plan, each, plan.family === 6 ? BY_ADDRESS : priority, toHostCidr(address)),
    ...(isUdp(each) ? [createPortRule(plan, each, priority, unbound)] : []),
  ]);
}

/**
 * Returns the routes for one container. They select replies by port, and so need no nftables there.
 * @param listPublications Returns the container's publications in a family.
 */
export function compileWorkloadRouting(
  plans: readonly FamilyPlan[],
  interfaceIndex: number,
  listPublications: (family: Family) => readonly Served[],
): PolicyRoutingSpec {
  const receiving = plans.filter(({ family }) => listPublications(family).length > 0);
  const rules = receiving.flatMap((plan) =>
    listPublications(plan.family).flatMap((each) => {
      // A UDP socket that is bound to all addresses takes its source from the route.
      const unbound = plan.family === 4 ? NO_SOURCE : ANY_ADDRESS[6];
      return [
        createPortRule(plan, each, EARLY_PRIORITIES.containers, toHostCidr(each.to)),
        ...(isUdp(each) ? [createPortRule(plan, each, BY_MARK, unbound)] : []),
      ];
    }),
  );
  return toSpec(plans, receiving, rules, () => interfaceIndex);
}

const isUdp = ({ target }: Publication): boolean => target.ports.protocol === 'udp';

function createPortRule(
  { family, servers }: FamilyPlan,
  { server, target: { ports } }: Publication,
  priority: number,
  source: Cidr,
): RoutingRule {
  const table = PUBLICATION_ROUTING_TABLES[servers.findIndex(({ host }) => host === server.host)];
  const sourcePorts = { first: ports.first, last: ports.last };
  return createRoutingRule(family, { priority, table: table as number, source, sourcePorts });
}

function toSpec(
  plans: readonly FamilyPlan[],
  receiving: readonly FamilyPlan[],
  rules: readonly RoutingRule[],
  interfaceOf: (plan: FamilyPlan) => number,
): PolicyRoutingSpec {
  const nowhere = { interfaceIndex: 0, gateway: null };
  const listRoutes = (plan: FamilyPlan, index: number) => {
    const { family, servers, internalNetworks } = plan;
    if (index >= servers.length) return [];
    const gateway = servers[index]?.address ?? null;
    const hop = gateway === null ? nowhere : { interfaceIndex: interfaceOf(plan), gateway };
    // Other hosts, and a container to which Docker has translated a request, keep their routes.
    const others =
      family === 4
        ? [...PRIVATE_NETWORKS.map(parseCidr), ...internalNetworks]
        : listNonClientNetworks(6, internalNetworks);
    return [
      ...others.map((network) => ({ ...nowhere, destination: networkOf(network), isThrow: true })),
      { ...hop, destination: ANY_ADDRESS[family] },
    ];
  };
  const routes = PUBLICATION_ROUTING_TABLES.map((table, index) => [
    table,
    receiving.flatMap((plan) => listRoutes(plan, index)),
  ]);
  const families = plans.map(({ family }) => family);
  return { purpose: 'publications', families, routes: Object.fromEntries(routes), rules };
}
