/**
 * Installs, lists and removes all of the router's routes and policy routing rules. The code for
 * each purpose describes what it wants as a `PolicyRoutingSpec`.
 *
 * All functions throw a `SysError` if a netlink request fails.
 */

import {
  CONTAINER_ROUTING_TABLE,
  EXIT_DNS_ROUTING_TABLE,
  EXIT_ROUTING_TABLE,
  LAN_ROUTING_TABLE,
  NODE_DETOUR_ROUTING_TABLE,
  NODE_ROUTING_TABLE,
  OVERLAY_ROUTING_TABLE,
  PUBLICATION_ROUTING_TABLES,
  REPLY_ROUTING_TABLE,
  ROUTING_RULE_PROTOCOL_ID,
  UNDERLAY_ROUTING_TABLE,
} from '../../lib/api/host-resource-names.ts';
import {
  type Cidr,
  FAMILIES,
  type Family,
  formatCidr,
  type Ip,
  ipFamily,
  parseCidr,
  toHostCidr,
} from '../../lib/core/ip.ts';
import { Errno } from '../../lib/sys/libc.ts';
import { hasErrno } from '../../lib/sys/netlink/netlink.ts';
import {
  type KernelRouteEntry,
  type RoutingRule,
  RT_TABLE_MAIN,
} from '../../lib/sys/netlink/route-messages.ts';
import type { RouteNetlink } from '../../lib/sys/netlink/rtnetlink.ts';
import type { NetworkConfigChange } from './link-state.ts';
import { type NetnsHandle, withNetlink } from './netns-manager.ts';
import { EARLY_PRIORITIES, hasEarlyPriority, planEarlyRules } from './rule-order.ts';

/** The routing tables of each purpose. rule-order.ts explains the order of the rules. */
const ROUTING_TABLES = {
  nodes: [NODE_DETOUR_ROUTING_TABLE, NODE_ROUTING_TABLE],
  publications: PUBLICATION_ROUTING_TABLES,
  underlay: [UNDERLAY_ROUTING_TABLE],
  containers: [CONTAINER_ROUTING_TABLE],
  lan: [LAN_ROUTING_TABLE],
  exit: [EXIT_ROUTING_TABLE, EXIT_DNS_ROUTING_TABLE],
  /** Some of its rules look up the main table. */
  overlay: [OVERLAY_ROUTING_TABLE, REPLY_ROUTING_TABLE],
} as const;

type RoutingPurpose = keyof typeof ROUTING_TABLES;
const PURPOSES = Object.keys(ROUTING_TABLES) as RoutingPurpose[];
const OWN_TABLES: readonly number[] = Object.values(ROUTING_TABLES).flat();

export const isOwnTable = (table: number): boolean => OWN_TABLES.includes(table);

export interface PolicyRoutingSpec {
  readonly purpose: RoutingPurpose;
  /** The address families to update. The others are left unchanged. */
  readonly families: readonly Family[];
  /**
   * The routes of the purpose's tables, keyed by table ID. A table that is omitted is emptied. Only
   * the first route to each destination is installed.
   */
  readonly routes: Readonly<Record<number, readonly KernelRouteEntry[]>>;
  readonly rules: readonly RoutingRule[];
}

export const ANY_ADDRESS: Readonly<Record<Family, Cidr>> = {
  4: parseCidr('0.0.0.0/0'),
  6: parseCidr('::/0'),
};
/**
 * A routing rule with this source (0.0.0.0) matches new outgoing connections, because the kernel
 * looks up a connection's route before it chooses a source address.
 */
export const NO_SOURCE = parseCidr('0.0.0.0/32');

/** Creates a rule that matches all of a family's packets, unless `fields` restricts it. */
export const createRoutingRule = (
  family: Family,
  fields: Pick<RoutingRule, 'priority' | 'table'> & Partial<RoutingRule>,
): RoutingRule => ({
  source: ANY_ADDRESS[family],
  destination: ANY_ADDRESS[family],
  isLocalOrigin: false,
  suppressPrefixLength: null,
  protocol: ROUTING_RULE_PROTOCOL_ID,
  ...fields,
});

/**
 * Makes a purpose's tables and rules match the spec. Routes and rules that are already correct stay
 * in place, so their traffic is not diverted even briefly. Returns whether anything changed.
 * @param beforeAddingRules Called if a rule is missing, once the tables are complete.
 */
export function syncPolicyRouting(
  netlink: RouteNetlink,
  spec: PolicyRoutingSpec,
  beforeAddingRules = (): void => {},
): boolean {
  // A rule must never lead to an incomplete table, so rules are added last and removed first.
  const changes =
    spec.rules.length === 0
      ? [syncRules(netlink, spec, beforeAddingRules), syncTables(netlink, spec)]
      : [syncTables(netlink, spec), syncRules(netlink, spec, beforeAddingRules)];
  return changes.includes(true);
}

/** Returns whether the installed rules are exactly the given ones. Reads no routing table. */
export function hasExactRules(netlink: RouteNetlink, spec: RuleSpec): boolean {
  const { missing, stale } = compareRules(netlink, spec);
  return missing.length + stale.length === 0;
}

/**
 * Removes all rules and routes, and returns whether there were any. The underlay's go last, because
 * they protect the mesh.
 */
export const removePolicyRouting = (
  netns: NetnsHandle,
  purposes = PURPOSES.toReversed(),
): boolean =>
  withNetlink(netns, (netlink) =>
    purposes
      .map((purpose) =>
        syncPolicyRouting(netlink, { purpose, families: FAMILIES, routes: {}, rules: [] }),
      )
      .includes(true),
  );

/** Adds or deletes one route in a workload's main table, which the workload may change later. */
export function changeMainRoute(
  netlink: RouteNetlink,
  change: Extract<NetworkConfigChange, { readonly gateway: unknown }>,
): void {
  const hop = { gateway: change.gateway, interfaceIndex: netlink.link(change.dev).index };
  if ('addRoute' in change) netlink.addRoute({ ...hop, destination: change.addRoute });
  else netlink.deleteRoute({ ...hop, destination: change.deleteRoute });
}

/** Returns human-readable descriptions of all installed rules and routes. */
export const describePolicyRouting = (netns: NetnsHandle): string[] =>
  withNetlink(netns, (netlink) =>
    PURPOSES.flatMap((purpose) =>
      FAMILIES.flatMap((family) => [
        ...new Set(
          readRules(netlink, purpose, family).map(
            ({ priority }) => `IPv${family} rule ${priority}`,
          ),
        ),
        ...ROUTING_TABLES[purpose].flatMap((table) =>
          netlink
            .routes(family, table)
            .map(({ destination }) => `${formatCidr(destination)} in table ${table}`),
        ),
      ]),
    ),
  );

/**
 * Returns the installed rules of a purpose. A rule belongs to the purpose whose table it looks up.
 * The overlay's rules for the main table are recognised by their `protocol` attribute, or else by their
 * destination, because tools that save and restore rules may drop that attribute.
 */
export const readRules = (
  netlink: RouteNetlink,
  purpose: RoutingPurpose,
  family: Family,
): RoutingRule[] => selectRules(netlink.rules(family), purpose);

function selectRules(all: readonly RoutingRule[], purpose: RoutingPurpose): RoutingRule[] {
  const tables: readonly number[] = ROUTING_TABLES[purpose];
  const rules = all.filter(({ table }) => tables.includes(table));
  if (purpose !== 'overlay') return rules;
  const ranges = rules.map(({ destination }) => formatCidr(destination));
  const mainRules = all.filter(
    ({ protocol, table, destination, isLocalOrigin }) =>
      table === RT_TABLE_MAIN &&
      (protocol === ROUTING_RULE_PROTOCOL_ID ||
        (ranges.includes(formatCidr(destination)) && isLocalOrigin)),
  );
  return [...mainRules, ...rules];
}

type RuleSpec = Omit<PolicyRoutingSpec, 'routes'>;

interface RuleChanges {
  readonly missing: readonly RoutingRule[];
  readonly stale: readonly RoutingRule[];
}

/** Returns the router's installed rules, and a function that moves a rule if it is an early one. */
function readRuleOrder(netlink: RouteNetlink, family: Family) {
  const all = netlink.rules(family);
  const own = PURPOSES.flatMap((purpose) => selectRules(all, purpose));
  const move = planEarlyRules(all.filter((rule) => !own.includes(rule)));
  // The underlay's lookups have the priority that underlay-routes.ts gives them.
  const isEarly = (rule: RoutingRule): boolean =>
    hasEarlyPriority(rule) && (rule.table !== UNDERLAY_ROUTING_TABLE || rule.action !== undefined);
  return { own, place: (rule: RoutingRule): RoutingRule => (isEarly(rule) ? move(rule) : rule) };
}

function compareRules(netlink: RouteNetlink, { purpose, families, rules }: RuleSpec): RuleChanges {
  const missing = new Map<string, RoutingRule>();
  const stale: RoutingRule[] = [];
  for (const family of families) {
    const { own, place } = readRuleOrder(netlink, family);
    const wanted = rules.filter(({ source }) => ipFamily(source.address) === family).map(place);
    for (const rule of wanted) missing.set(ruleKey(rule), rule);
    for (const rule of selectRules(own, purpose)) {
      if (!missing.delete(ruleKey(rule))) stale.push(rule);
    }
  }
  return { missing: [...missing.values()], stale };
}

function syncRules(netlink: RouteNetlink, spec: RuleSpec, beforeAdding: () => void): boolean {
  if (hasExactRules(netlink, spec)) return false;
  if (spec.rules.length > 0) {
    moveEarlyRules(netlink);
    if (compareRules(netlink, spec).missing.length > 0) beforeAdding();
  }
  replaceRules(netlink, compareRules(netlink, spec));
  return true;
}

/** Moves the early rules of all purposes to their place, which keeps them in their order. */
export function moveEarlyRules(netlink: RouteNetlink): void {
  for (const family of FAMILIES) {
    const { own, place } = readRuleOrder(netlink, family);
    const stale = own.filter((rule) => place(rule).priority !== rule.priority);
    const missing = new Map(stale.map(place).map((rule) => [ruleKey(rule), rule]));
    for (const rule of own) missing.delete(ruleKey(rule));
    replaceRules(netlink, { missing: [...missing.values()], stale });
  }
}

function replaceRules(netlink: RouteNetlink, { missing, stale }: RuleChanges): void {
  // Add before deleting, so that no packet misses both the old rule and its replacement. The kernel
  // takes a rule without an address for a duplicate of one with an address (`rule_exists`), so such
  // a rule has to wait until the old one is gone.
  const deferred: RoutingRule[] = [];
  for (const rule of missing.toSorted(compareForAdding)) {
    try {
      netlink.addRule(rule);
    } catch (error) {
      if (!hasErrno(error, Errno.EEXIST)) throw error;
      deferred.push(rule);
    }
  }
  // A rule that makes an exception to later ones must outlast them.
  for (const rule of stale.toSorted((a, b) => b.priority - a.priority)) netlink.deleteRule(rule);
  for (const rule of deferred) netlink.addRule(rule);
}

/** Sorts rules by priority, except that the target of a jump comes before that jump. */
const compareForAdding = (a: RoutingRule, b: RoutingRule): number =>
  Number(b.action === 'nop') - Number(a.action === 'nop') || a.priority - b.priority;

function syncTables(netlink: RouteNetlink, spec: PolicyRoutingSpec): boolean {
  let hasChanged = false;
  for (const family of spec.families) {
    for (const table of ROUTING_TABLES[spec.purpose]) {
      if (syncTable(netlink, family, table, spec.routes[table] ?? [])) hasChanged = true;
    }
  }
  return hasChanged;
}

function syncTable(
  netlink: RouteNetlink,
  family: Family,
  table: number,
  routes: readonly KernelRouteEntry[],
): boolean {
  const installed = netlink.routes(family, table);
  const wanted = uniqueByDestination(routes).filter(
    ({ destination }) => ipFamily(destination.address) === family,
  );
  const installedKeys = new Set(installed.map(routeKey));
  const wantedKeys = new Set(wanted.map(routeKey));
  const stale = installed.filter((route) => !wantedKeys.has(routeKey(route)));
  const missing = wanted.filter((route) => !installedKeys.has(routeKey(route)));
  if (family === 6) {
    // Delete first, because the kernel can keep several IPv6 routes for one destination.
    for (const route of stale) netlink.deleteRoute(route, table);
    for (const route of missing) netlink.replaceRoute(route, table);
  } else {
    // Never leave a destination without a route, because its packets would use the next table.
    for (const route of missing) netlink.replaceRoute(route, table);
    const replaced = new Set(missing.map(({ destination }) => formatCidr(destination)));
    for (const route of stale) {
      if (!replaced.has(formatCidr(route.destination))) netlink.deleteRoute(route, table);
    }
  }
  return stale.length + missing.length > 0;
}

/** Removes routes whose destination already appeared earlier in the list. */
export function uniqueByDestination(routes: readonly KernelRouteEntry[]): KernelRouteEntry[] {
  const found = new Map<string, KernelRouteEntry>();
  for (const route of routes) found.getOrInsert(formatCidr(route.destination), route);
  return [...found.values()];
}

/** Identifies a rule. It omits `protocol`, which may be lost. */
const ruleKey = (rule: RoutingRule): string =>
  JSON.stringify([
    rule.priority,
    rule.table,
    formatCidr(rule.source),
    formatCidr(rule.destination),
    rule.isLocalOrigin,
    rule.suppressPrefixLength,
    rule.sourcePorts,
    rule.destinationPorts,
    rule.mark?.value,
    rule.mark?.mask,
    rule.inputInterface,
    rule.action,
  ]);

const routeKey = ({ destination, interfaceIndex, gateway, source }: KernelRouteEntry): string =>
  `${formatCidr(destination)} ${interfaceIndex} ${gateway} ${source}`;

/**
 * Returns the routes to local containers. They apply only to new outgoing connections and to the
 * host's overlay address, so the host forwards nothing along them.
 */
export function buildContainerRoutes(
  interfaceIndex: number,
  address: Ip,
  destinations: readonly Cidr[],
): PolicyRoutingSpec {
  const table = CONTAINER_ROUTING_TABLE;
  const priority = EARLY_PRIORITIES.containers;
  const sources = [NO_SOURCE, toHostCidr(address)];
  return {
    purpose: 'containers',
    families: [4],
    routes: {
      [table]: destinations.map((destination) => ({
        destination,
        interfaceIndex,
        gateway: null,
      })),
    },
    rules: sources.map((source) => createRoutingRule(4, { priority, table, source })),
  };
}
