/**
 * Prevents the mesh's traffic from being routed into the overlay. A user may add a route over the
 * overlay, such as a default route through another host. While such a route exists, or the host
 * uses an exit node, traffic to and from the router's ports uses a separate routing table. That
 * table contains the host's underlay routes, including any route that the user's route replaced.
 */
import {
  EXIT_ROUTING_TABLE,
  LAN_ROUTING_TABLE,
  REPLY_ROUTING_TABLE,
  ROUTING_RULE_PROTOCOL_ID,
  UNDERLAY_ROUTING_TABLE,
} from '../../api/host-resources.js';
import {
  type Cidr,
  cidrContains,
  type Family,
  formatCidr,
  getAddressBitLength,
  ipFamily,
  isLinkLocal,
  parseCidr,
} from '../../core/ip.js';
import { MAX_EXTRA_DATA_PLANE_THREADS } from '../../core/limits.js';
import { DEFAULT_MESH_PORT, getExtraThreadUdpPort } from '../../core/ports.js';
import {
  BUILTIN_ROUTING_TABLE_IDS,
  type KernelRouteEntry,
  type PortRange,
  type RoutingRule,
} from '../../sys/netlink/route-messages.js';
import type { NetlinkLink, RouteNetlink } from '../../sys/netlink/rtnetlink.js';
import type { NetnsHandle, UnderlayRoutingPlan } from './host-deps.js';
import { withNetlink } from './with-netlink.js';

/**
 * The default priority of the first routing rule that keeps mesh traffic on the underlay. The value
 * places the rule after the source-based rules that administrators typically add, and before the
 * router's other rules.
 */
const FIRST_PRIORITY = 32_750;
/**
 * The number of consecutive priorities that the underlay routing rules occupy. The rules that match
 * on source port, destination port and source address each have their own priority.
 */
const PRIORITIES = 3;
const FAMILIES = [4, 6] as const;
const ANY: Readonly<Record<Family, Cidr>> = { 4: parseCidr('0.0.0.0/0'), 6: parseCidr('::/0') };

/**
 * The number of consecutive port numbers that the router uses, starting at `--port`. They carry
 * mesh connections, VXLAN and LAN discovery.
 */
const PORTS = 3;
/** The ports below the kernel's default range of ephemeral ports. */
const SERVER_PORTS: PortRange = { first: 1, last: 32_767 };
const LOOPBACK = 1;
const KNOWN_TABLES = [...BUILTIN_ROUTING_TABLE_IDS, REPLY_ROUTING_TABLE, UNDERLAY_ROUTING_TABLE];
/**
 * Maximum number of underlay addresses to add rules for. Each rule slows down local route lookups.
 */
const MAX_OWN_ADDRESSES = 16;

/**
 * Maintains the underlay routing table. It remembers the host's underlay routes, so that they
 * remain usable after the user replaces them with routes over the overlay.
 */
export class UnderlayRouteManager {
  #known: readonly KernelRouteEntry[] = [];

  /** Updates the underlay table and its rules, or removes them if `plan` is null. */
  sync(netns: NetnsHandle, plan: UnderlayRoutingPlan | null): void {
    withNetlink(netns, (netlink) => {
      this.#known = FAMILIES.flatMap((family) => this.#keepFamily(netlink, family, plan));
    });
  }

  #keepFamily(
    netlink: RouteNetlink,
    family: Family,
    plan: UnderlayRoutingPlan | null,
  ): readonly KernelRouteEntry[] {
    const before = netlink.routes(family, UNDERLAY_ROUTING_TABLE);
    const links = netlink.links();
    const overlay = overlayDevices(links, plan);
    const all = netlink.routes(family).filter((route) => route.device !== 0);
    const others = all.filter((route) => !overlay.has(route.device));
    const over = all.filter((route) => overlay.has(route.device));
    // Also copy the overlay subnet routes into the underlay routing table. That table is used for
    // all traffic on the router's port numbers, and a connection to a workload may happen to use
    // one of those ports.
    const toOverlay = over.filter((route) => isOverlaySubnet(route.destination, plan));
    const overlayRules = rulesOver(netlink, family, overlay, plan);
    const usesExitNode = plan !== null && netlink.routes(family, EXIT_ROUTING_TABLE).length > 0;
    const isDiverted = usesExitNode || over.length > toOverlay.length || overlayRules.length > 0;
    const devices = new Set(links.flatMap(({ index }) => (overlay.has(index) ? [] : index)));
    // After a router restart, recover the remembered routes from the underlay routing table in the
    // kernel.
    const kept = (this.#known.length > 0 ? this.#known : before).filter(
      ({ destination, device }) => ipFamily(destination.address) === family && devices.has(device),
    );
    const last = { ...UNREACHABLE, destination: ANY[family] };
    const wanted = isDiverted ? unique([...others, ...toOverlay, ...kept, last]) : [];
    // The kernel rejects a route over an interface that is down. Such a route stays remembered.
    const down = new Set(links.flatMap(({ index, isUp }) => (isUp ? [] : index)));
    const usable = wanted.filter(({ device }) => !down.has(device));
    syncRouteTable(netlink, before, isDiverted ? [...usable, last] : [], UNDERLAY_ROUTING_TABLE);
    const localAddresses = isDiverted ? listUnderlayAddresses(netlink, family, devices) : [];
    const first = Math.min(
      FIRST_PRIORITY,
      ...overlayRules.map((rule) => rule.priority - PRIORITIES),
    );
    const rules =
      isDiverted && plan !== null
        ? rulesFor(family, plan, localAddresses, Math.max(first, 1), usesExitNode)
        : [];
    setRules(netlink, family, rules);
    if (isDiverted) return wanted.filter((route) => route.device !== 0);
    // Remember the underlay's default route even after it has been deleted, because users typically
    // delete it just before they add a default route over the overlay.
    return unique([...others, ...kept.filter(({ destination }) => destination.prefixLength === 0)]);
  }
}

/** Returns human-readable descriptions of the installed underlay routes and rules. */
export const describeUnderlayRoutes = (netns: NetnsHandle): string[] =>
  withNetlink(netns, (netlink) =>
    FAMILIES.flatMap((family) => [
      ...listUnderlayRules(netlink, family).map(({ priority }) => `rule ${priority}`),
      ...netlink
        .routes(family, UNDERLAY_ROUTING_TABLE)
        .map(({ destination }) => `${formatCidr(destination)} via the underlay`),
    ]),
  );

const listUnderlayRules = (netlink: RouteNetlink, family: Family): readonly RoutingRule[] =>
  netlink.rules(family).filter(({ table }) => table === UNDERLAY_ROUTING_TABLE);

/**
 * Returns the indexes of all interfaces whose traffic goes over the overlay. These are the bridge,
 * interfaces on top of the bridge (such as VLANs), and tunnels to overlay addresses.
 */
function overlayDevices(
  links: readonly NetlinkLink[],
  plan: UnderlayRoutingPlan | null,
): ReadonlySet<number> {
  const bridge = links.find(({ name }) => name === plan?.bridge);
  const isOver = ({ index, peerIndex, peerNetnsId, remote }: NetlinkLink): boolean =>
    index === bridge?.index ||
    (peerIndex === bridge?.index && peerNetnsId === null) ||
    (remote !== null && (plan?.overlay ?? []).some((network) => cidrContains(network, remote)));
  return new Set(links.filter(isOver).map(({ index }) => index));
}

/**
 * Returns the policy routing rules that send external traffic over the overlay. The rules that
 * `weave route` installs are always included, because their unreachable routes would otherwise
 * block mesh connections.
 */
const rulesOver = (
  netlink: RouteNetlink,
  family: Family,
  overlay: ReadonlySet<number>,
  plan: UnderlayRoutingPlan | null,
): readonly RoutingRule[] =>
  netlink
    .rules(family)
    .filter(({ table }) => !KNOWN_TABLES.includes(table))
    .filter(
      ({ table }) =>
        table === LAN_ROUTING_TABLE ||
        netlink
          .routes(family, table)
          .some((route) => overlay.has(route.device) && !isOverlaySubnet(route.destination, plan)),
    );

const isOverlaySubnet = (destination: Cidr, plan: UnderlayRoutingPlan | null): boolean =>
  isLinkLocal(destination) ||
  (plan?.overlay ?? []).some(
    (network) =>
      network.prefixLength <= destination.prefixLength &&
      cidrContains(network, destination.address),
  );

/**
 * The next hop of an `unreachable` route, which has no device or gateway. The underlay table ends
 * with such a route. Without it, a failed lookup would continue in the main table and could send
 * mesh traffic over the overlay.
 */
const UNREACHABLE = { device: 0, gateway: null };

/** Removes routes whose destination already appeared earlier in the list. */
function unique(routes: readonly KernelRouteEntry[]): KernelRouteEntry[] {
  const found = new Map<string, KernelRouteEntry>();
  for (const route of routes) {
    const key = formatCidr(route.destination);
    if (!found.has(key)) found.set(key, route);
  }
  return [...found.values()];
}

/**
 * Updates a routing table from `before` to `wanted`, keeping the first route to each destination.
 * Returns whether anything changed.
 */
export function syncRouteTable(
  netlink: RouteNetlink,
  before: readonly KernelRouteEntry[],
  wanted: readonly KernelRouteEntry[],
  table: number,
): boolean {
  const routes = unique(wanted);
  const [old, now] = [new Set(before.map(routeKey)), new Set(routes.map(routeKey))];
  const removed = before.filter((route) => !now.has(routeKey(route)));
  const added = routes.filter((route) => !old.has(routeKey(route)));
  // Never leave a destination without a route, because its packets would use the next table. IPv6
  // routes are deleted first, because the kernel can keep several of them for one destination.
  const replaced = new Set(added.map(({ destination }) => formatCidr(destination)));
  const isReplaced = ({ destination }: KernelRouteEntry): boolean =>
    replaced.has(formatCidr(destination));
  const isIpv6Route = ({ destination }: KernelRouteEntry): boolean =>
    ipFamily(destination.address) === 6;
  for (const route of removed.filter(isIpv6Route)) netlink.deleteRoute(route, table);
  for (const route of added) netlink.replaceRoute(route, table);
  for (const route of removed) {
    if (!isIpv6Route(route) && !isReplaced(route)) netlink.deleteRoute(route, table);
  }
  return removed.length + added.length > 0;
}

/** Returns this host's underlay addresses. */
const listUnderlayAddresses = (
  netlink: RouteNetlink,
  family: Family,
  underlay: ReadonlySet<number>,
): readonly Cidr[] =>
  netlink
    .addresses(family)
    .filter((one) => one.device !== LOOPBACK && underlay.has(one.device) && !isLinkLocal(one))
    .slice(0, MAX_OWN_ADDRESSES)
    .map(({ address }) => ({ address, prefixLength: getAddressBitLength(address) }));

/** Returns the ranges of local ports on which the router listens and from which it sends UDP. */
export function listMeshSourcePorts(meshPort: number): readonly [PortRange, ...PortRange[]] {
  const ports: PortRange = { first: meshPort, last: meshPort + PORTS - 1 };
  const lanes = {
    first: getExtraThreadUdpPort(meshPort, 1),
    last: getExtraThreadUdpPort(meshPort, MAX_EXTRA_DATA_PLANE_THREADS),
  };
  // Omit the UDP ports of the additional data plane threads if their range reaches 65535. The
  // kernel rejects a routing rule whose port range includes that port.
  return lanes.last < 65_535 ? [ports, lanes] : [ports];
}

/**
 * Returns the destinations that the router dials. With an exit node, a port other than the default
 * is matched together with the peer's address. Otherwise, one peer on port 443 would make all HTTPS
 * traffic bypass the exit node's routes.
 */
function dialledDestinations(
  family: Family,
  { meshPort, peerPorts, peerEndpoints = [] }: UnderlayRoutingPlan,
  usesExitNode: boolean,
): Partial<RoutingRule>[] {
  const toPort = (port: number) => ({ destinationPorts: { first: port, last: port } });
  if (usesExitNode) {
    const peers = peerEndpoints
      .filter(({ ip }) => ipFamily(ip) === family)
      .map(({ ip, port }) => ({
        destination: { address: ip, prefixLength: getAddressBitLength(ip) },
        ...toPort(port),
      }));
    return [toPort(DEFAULT_MESH_PORT), ...peers];
  }
  const [ports] = listMeshSourcePorts(meshPort);
  const others = peerPorts.filter((port) => port < ports.first || port > ports.last);
  return [{ destinationPorts: ports }, ...others.map(toPort)];
}

function rulesFor(
  family: Family,
  plan: UnderlayRoutingPlan,
  localAddresses: readonly Cidr[],
  first: number,
  usesExitNode: boolean,
): readonly RoutingRule[] {
  const sources = listMeshSourcePorts(plan.meshPort);
  const dialled = dialledDestinations(family, plan, usesExitNode);
  // If an IPv6 route lookup fails, the kernel chooses a source address and tries again. A rule that
  // matched only that address would let outbound connections bypass an exit node's blocking route.
  const servers = usesExitNode && family === 6 ? { sourcePorts: SERVER_PORTS } : {};
  // Match only locally generated packets. Traffic from containers to the same ports still follows
  // the user's route.
  const any = {
    source: ANY[family],
    destination: ANY[family],
    isLocalOrigin: true,
    suppressPrefixLength: null,
  };
  const rule = { ...any, table: UNDERLAY_ROUTING_TABLE, protocol: ROUTING_RULE_PROTOCOL_ID };
  return [
    ...sources.map((range) => ({ ...rule, priority: first, sourcePorts: range })),
    ...dialled.map((match) => ({ ...rule, priority: first + 1, ...match })),
    // Also use the underlay routing table for packets from this host's underlay addresses. This is
    // needed for strict reverse path filtering, which looks up routes without port numbers and so
    // never matches the port-based rules.
    ...localAddresses.map((source) => ({ ...rule, priority: first + 2, source, ...servers })),
  ];
}

function setRules(netlink: RouteNetlink, family: Family, wanted: readonly RoutingRule[]): void {
  const present = listUnderlayRules(netlink, family);
  // Compare the rules including their port numbers, because `--port` may have changed since the
  // rules were installed.
  const missing = new Map(wanted.map((rule) => [ruleKey(rule), rule]));
  // Leave correct rules in place, so that the mesh is not diverted even briefly.
  for (const rule of present) if (!missing.delete(ruleKey(rule))) netlink.deleteRule(rule);
  for (const rule of missing.values()) netlink.addRule(rule);
}

const ruleKey = ({
  priority,
  source,
  destination,
  sourcePorts,
  destinationPorts,
}: RoutingRule): string =>
  JSON.stringify([priority, [source, destination].map(formatCidr), sourcePorts, destinationPorts]);

const routeKey = ({ destination, device, gateway }: KernelRouteEntry): string =>
  `${formatCidr(destination)} ${device} ${gateway}`;
