/**
 * The mesh never runs through itself. A route that leads over the overlay, such as a default route
 * through another host's exit, is for the traffic of this host, and not for the datagrams that
 * carry the overlay. While there is one, what this host sends from or to the router's ports follows
 * a table with all other routes, and with those that the new one has replaced.
 */
import { ANSWER_TABLE, ROUTING_PROTOCOL, UNDERLAY_TABLE } from '../../api/host-resources.js';
import {
  bitsOf,
  type Cidr,
  cidrContains,
  type Family,
  familyOf,
  formatCidr,
  isLinkLocal,
  parseCidr,
} from '../../core/ip.js';
import { MAX_LANES } from '../../core/limits.js';
import { lanePort } from '../../core/ports.js';
import {
  KERNEL_TABLES,
  type PortRange,
  type Route,
  type RoutingRule,
} from '../../sys/netlink/route-messages.js';
import type { Link, RouteNetlink } from '../../sys/netlink/rtnetlink.js';
import type { NetnsHandle, UnderlayPlan } from './host-modules.js';
import { withNetlink } from './with-netlink.js';

/** Before all rules of others that lead to the main table, and after those for one source. */
const FIRST_PRIORITY = 32_750;
/** Each kind of rule has one. */
const PRIORITIES = 3;
const FAMILIES = [4, 6] as const;
const ANY: Readonly<Record<Family, Cidr>> = { 4: parseCidr('0.0.0.0/0'), 6: parseCidr('::/0') };

/** The mesh, VXLAN, discovery on the local network. */
const PORTS = 3;
const LOOPBACK = 1;
const KNOWN_TABLES = [...KERNEL_TABLES, ANSWER_TABLE, UNDERLAY_TABLE];
/** Each is a rule that this host's packets pass. */
const MAX_OWN_ADDRESSES = 16;

/** Remembers the routes that others replace. */
export class UnderlayRoutes {
  #known: readonly Route[] = [];

  /** See `IpTool.keepUnderlay`. */
  keep(netns: NetnsHandle, plan: UnderlayPlan | null): void {
    withNetlink(netns, (netlink) => {
      this.#known = FAMILIES.flatMap((family) => this.#keepFamily(netlink, family, plan));
    });
  }

  #keepFamily(netlink: RouteNetlink, family: Family, plan: UnderlayPlan | null): readonly Route[] {
    const before = netlink.routes(family, UNDERLAY_TABLE);
    const links = netlink.links();
    const overlay = overlayDevices(links, plan);
    const all = netlink.routes(family).filter((route) => route.device !== 0);
    const others = all.filter((route) => !overlay.has(route.device));
    const over = all.filter((route) => overlay.has(route.device));
    // Workloads may use these ports, too.
    const toOverlay = over.filter((route) => isOfOverlay(route.destination, plan));
    const leading = rulesOver(netlink, family, overlay, plan);
    const isTaken = over.length > toOverlay.length || leading.length > 0;
    const devices = new Set(links.flatMap(({ index }) => (overlay.has(index) ? [] : index)));
    // After a restart only the table knows.
    const kept = (this.#known.length > 0 ? this.#known : before).filter(
      ({ destination, device }) => familyOf(destination.address) === family && devices.has(device),
    );
    const last = { ...NOWHERE, destination: ANY[family] };
    const wanted = isTaken ? unique([...others, ...toOverlay, ...kept, last]) : [];
    fill(netlink, before, wanted, UNDERLAY_TABLE);
    const own = isTaken ? ownAddresses(netlink, family, devices) : [];
    const first = Math.min(FIRST_PRIORITY, ...leading.map((rule) => rule.priority - PRIORITIES));
    const rules = isTaken && plan !== null ? rulesFor(family, plan, own, Math.max(first, 1)) : [];
    setRules(netlink, family, rules);
    if (isTaken) return wanted.filter((route) => route.device !== 0);
    // Users delete the default route first, and add the other one later.
    return unique([...others, ...kept.filter(({ destination }) => destination.prefixLength === 0)]);
  }
}

/** @returns rules and routes that `keep` has made, for people. */
export const underlayRoutes = (netns: NetnsHandle): string[] =>
  withNetlink(netns, (netlink) =>
    FAMILIES.flatMap((family) => [
      ...ownRules(netlink, family).map(({ priority }) => `rule ${priority}`),
      ...netlink
        .routes(family, UNDERLAY_TABLE)
        .map(({ destination }) => `${formatCidr(destination)} past the overlay`),
    ]),
  );

const ownRules = (netlink: RouteNetlink, family: Family): readonly RoutingRule[] =>
  netlink.rules(family).filter(({ table }) => table === UNDERLAY_TABLE);

/** The bridge, interfaces on top of it such as VLANs, and tunnels to an address on the overlay. */
function overlayDevices(links: readonly Link[], plan: UnderlayPlan | null): ReadonlySet<number> {
  const bridge = links.find(({ name }) => name === plan?.bridge);
  const isOver = ({ index, peerIndex, peerNetnsId, remote }: Link): boolean =>
    index === bridge?.index ||
    (peerIndex === bridge?.index && peerNetnsId === null) ||
    (remote !== null && (plan?.overlay ?? []).some((network) => cidrContains(network, remote)));
  return new Set(links.filter(isOver).map(({ index }) => index));
}

/** Those of users that lead to another table with such a route. */
const rulesOver = (
  netlink: RouteNetlink,
  family: Family,
  overlay: ReadonlySet<number>,
  plan: UnderlayPlan | null,
): readonly RoutingRule[] =>
  netlink
    .rules(family)
    .filter(({ table }) => !KNOWN_TABLES.includes(table))
    .filter(({ table }) =>
      netlink
        .routes(family, table)
        .some((route) => overlay.has(route.device) && !isOfOverlay(route.destination, plan)),
    );

const isOfOverlay = (destination: Cidr, plan: UnderlayPlan | null): boolean =>
  isLinkLocal(destination) ||
  (plan?.overlay ?? []).some(
    (network) =>
      network.prefixLength <= destination.prefixLength &&
      cidrContains(network, destination.address),
  );

/** Without it, a host without another way would call its peers over the overlay. */
const NOWHERE = { device: 0, gateway: null };

/** The first to each destination. */
function unique(routes: readonly Route[]): Route[] {
  const found = new Map<string, Route>();
  for (const route of routes) {
    const key = formatCidr(route.destination);
    if (!found.has(key)) found.set(key, route);
  }
  return [...found.values()];
}

/** Makes a table that has `before` have the first route to each destination. @returns whether it changed. */
export function fill(
  netlink: RouteNetlink,
  before: readonly Route[],
  wanted: readonly Route[],
  table: number,
): boolean {
  const routes = unique(wanted);
  const [old, now] = [new Set(before.map(textOf)), new Set(routes.map(textOf))];
  const gone = before.filter((route) => !now.has(textOf(route)));
  const fresh = routes.filter((route) => !old.has(textOf(route)));
  for (const route of gone) netlink.deleteRoute(route, table);
  for (const route of fresh) netlink.addRoute(route, table);
  return gone.length + fresh.length > 0;
}

/** Of this host in the underlay. */
const ownAddresses = (
  netlink: RouteNetlink,
  family: Family,
  underlay: ReadonlySet<number>,
): readonly Cidr[] =>
  netlink
    .addresses(family)
    .filter((one) => one.device !== LOOPBACK && underlay.has(one.device) && !isLinkLocal(one))
    .slice(0, MAX_OWN_ADDRESSES)
    .map(({ address }) => ({ address, prefixLength: bitsOf(address) }));

function rulesFor(
  family: Family,
  { meshPort, peerPorts }: UnderlayPlan,
  own: readonly Cidr[],
  first: number,
): readonly RoutingRule[] {
  const ports: PortRange = { first: meshPort, last: meshPort + PORTS - 1 };
  const lanes = { first: lanePort(meshPort, 1), last: lanePort(meshPort, MAX_LANES) };
  // The kernel takes no rule with the last of all ports.
  const sources = lanes.last < 65_535 ? [ports, lanes] : [ports];
  const others = peerPorts.filter((port) => port < ports.first || port > ports.last);
  const called = [ports, ...others.map((port) => ({ first: port, last: port }))];
  // What containers send to such ports elsewhere follows the user's route.
  const any = { source: ANY[family], destination: ANY[family], isOwn: true, longerThan: null };
  const rule = { ...any, table: UNDERLAY_TABLE, protocol: ROUTING_PROTOCOL };
  return [
    ...sources.map((range) => ({ ...rule, priority: first, sourcePorts: range })),
    ...called.map((range) => ({ ...rule, priority: first + 1, destinationPorts: range })),
    // A strict reverse-path filter asks without ports for the way back to who calls this host.
    ...own.map((source) => ({ ...rule, priority: first + 2, source })),
  ];
}

function setRules(netlink: RouteNetlink, family: Family, wanted: readonly RoutingRule[]): void {
  const present = ownRules(netlink, family);
  // After a restart the router may have another port.
  if (textOfAll(present) === textOfAll(wanted)) return;
  for (const rule of present) netlink.deleteRule(rule);
  for (const rule of wanted) netlink.addRule(rule);
}

const textOfAll = (rules: readonly RoutingRule[]): string =>
  JSON.stringify(
    rules.map(({ priority, source, sourcePorts, destinationPorts }) => [
      ...[priority, formatCidr(source), sourcePorts, destinationPorts],
    ]),
  );

const textOf = ({ destination, device, gateway }: Route): string =>
  `${formatCidr(destination)} ${device} ${gateway}`;
