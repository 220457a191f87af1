/**
 * Prevents the mesh's traffic from being routed into the overlay. A user may add a route over the
 * overlay, such as a default route through another host. While such a route exists, or the host
 * uses an exit node, traffic to and from the router's ports uses a separate routing table. That
 * table contains the host's underlay routes, including any route that the user's route replaced.
 * Its rules follow those of other VPNs, so a peer whose address is on a tunnel is reached there.
 */
import {
  EXIT_ROUTING_TABLE,
  LAN_ROUTING_TABLE,
  UNDERLAY_ROUTING_TABLE,
} from '../../lib/api/host-resource-names.ts';
import {
  anyCidrContains,
  type Cidr,
  cidrCovers,
  type Endpoint,
  FAMILIES,
  type Family,
  formatCidr,
  ipFamily,
  isLinkLocal,
  toHostCidr,
} from '../../lib/core/ip.ts';
import { MAX_LANES } from '../../lib/core/limits.ts';
import { DEFAULT_MESH_PORT, getLaneUdpPort } from '../../lib/core/mesh-ports.ts';
import {
  BUILTIN_ROUTING_TABLE_IDS,
  type KernelRouteEntry,
  type PortRange,
  type RoutingRule,
} from '../../lib/sys/netlink/route-messages.ts';
import type { NetlinkLink, RouteNetlink } from '../../lib/sys/netlink/rtnetlink.ts';
import { type NetnsHandle, withNetlink } from './netns-manager.ts';
import {
  ANY_ADDRESS,
  createRoutingRule,
  isOwnTable,
  syncPolicyRouting,
  uniqueByDestination,
} from './policy-routing.ts';
import { EARLY_PRIORITIES, LATE_PRIORITIES, skipEarlyRules } from './rule-order.ts';

/**
 * The number of consecutive priorities that the underlay routing rules occupy. The rules that match
 * on source port, destination port and source address each have their own priority.
 */
const PRIORITIES = 3;

/**
 * The number of consecutive port numbers that the router uses, starting at `--port`. They carry
 * mesh connections, VXLAN and LAN discovery.
 */
const PORTS = 3;
/** The ports below the kernel's default range of ephemeral ports. */
const SERVER_PORTS: PortRange = { first: 1, last: 32_767 };
const LOOPBACK = 1;
/**
 * Maximum number of underlay addresses to add rules for. Each rule slows down local route lookups.
 */
const MAX_OWN_ADDRESSES = 16;

export interface UnderlayRoutingPlan {
  /** The name of the overlay bridge. */
  readonly bridge: string;
  /** The overlay subnets in which this host has an address. */
  readonly overlayNetworks: readonly Cidr[];
  /**
   * The router's base port number (`--port`). The router also uses the port numbers that follow it.
   */
  readonly meshPort: number;
  /** The destination ports that this router uses to connect to other hosts. */
  readonly peerPorts: readonly number[];
  /** Returns the peers on a port other than the default, which matter only with an exit node. */
  listPeerEndpoints?(): readonly Endpoint[];
}

/**
 * Maintains the underlay routing table. It remembers the host's underlay routes, so that they
 * remain usable after the user replaces them with routes over the overlay.
 */
export class UnderlayRouteManager {
  #knownRoutes: readonly KernelRouteEntry[] = [];

  /** Updates the underlay table and its rules. */
  sync(netns: NetnsHandle, plan: UnderlayRoutingPlan): void {
    withNetlink(netns, (netlink) => {
      this.#knownRoutes = FAMILIES.flatMap((family) => this.#syncFamily(netlink, family, plan));
    });
  }

  #syncFamily(
    netlink: RouteNetlink,
    family: Family,
    plan: UnderlayRoutingPlan,
  ): readonly KernelRouteEntry[] {
    const links = netlink.links();
    const overlay = overlayDevices(links, plan);
    // A remembered route can outlive its source address, and the kernel would then reject it.
    const all = netlink
      .routes(family)
      .flatMap((route) => (route.interfaceIndex === 0 ? [] : { ...route, source: undefined }));
    const others = all.filter((route) => !overlay.has(route.interfaceIndex));
    const over = all.filter((route) => overlay.has(route.interfaceIndex));
    // Also copy the overlay subnet routes into the underlay routing table. That table is used for
    // all traffic on the router's port numbers, and a connection to a workload may happen to use
    // one of those ports.
    const toOverlay = over.filter((route) => isOverlaySubnet(route.destination, plan));
    const lookups = netlink.rules(family).filter(({ action }) => action === undefined);
    const overlayRules = rulesOver(netlink, family, lookups, overlay, plan);
    const hasLans = lookups.some(({ table }) => table === LAN_ROUTING_TABLE);
    const usesExitNode = netlink.routes(family, EXIT_ROUTING_TABLE).length > 0;
    const isDiverted = usesExitNode || over.length > toOverlay.length || overlayRules.length > 0;
    const devices = new Set(links.flatMap(({ index }) => (overlay.has(index) ? [] : index)));
    // After a router restart, recover the remembered routes from the underlay routing table in the
    // kernel.
    const known =
      this.#knownRoutes.length > 0
        ? this.#knownRoutes
        : netlink.routes(family, UNDERLAY_ROUTING_TABLE);
    // A route that has disappeared is stale, unless a route over the overlay has replaced it. Users
    // typically delete the default route just before they replace it, so that one is always kept.
    const replaced = new Set(over.map(({ destination }) => formatCidr(destination)));
    const kept = known.filter(
      ({ destination, interfaceIndex }) =>
        ipFamily(destination.address) === family &&
        devices.has(interfaceIndex) &&
        (destination.prefixLength === 0 || replaced.has(formatCidr(destination))),
    );
    const last = { ...UNREACHABLE, destination: ANY_ADDRESS[family] };
    const wanted = isDiverted ? uniqueByDestination([...others, ...toOverlay, ...kept, last]) : [];
    // The kernel rejects a route over an interface that is down. Such a route stays remembered.
    const down = new Set(links.flatMap(({ index, isUp }) => (isUp ? [] : index)));
    const usable = wanted.filter(({ interfaceIndex }) => !down.has(interfaceIndex));
    const isNeeded = isDiverted || hasLans;
    const localAddresses = isNeeded ? listUnderlayAddresses(netlink, family, devices) : [];
    const first = Math.min(
      LATE_PRIORITIES.underlay,
      ...overlayRules.map((rule) => rule.priority - PRIORITIES),
    );
    const own = isNeeded
      ? rulesFor(family, plan, localAddresses, Math.max(first, 1), usesExitNode)
      : [];
    // The rules of `weave route` come early, and their routes would capture or block the mesh.
    const skips = hasLans ? own.map((rule) => ({ ...rule, priority: EARLY_PRIORITIES.mesh })) : [];
    const rules = [...(isDiverted ? own : []), ...skipEarlyRules(skips)];
    const routes = { [UNDERLAY_ROUTING_TABLE]: isDiverted ? [...usable, last] : [] };
    syncPolicyRouting(netlink, { purpose: 'underlay', families: [family], routes, rules });
    return uniqueByDestination([...others, ...kept]);
  }
}

/**
 * Returns the indexes of all interfaces whose traffic goes over the overlay. These are the bridge,
 * interfaces on top of the bridge (such as VLANs), and tunnels to overlay addresses.
 */
function overlayDevices(
  links: readonly NetlinkLink[],
  plan: UnderlayRoutingPlan,
): ReadonlySet<number> {
  const bridge = links.find(({ name }) => name === plan.bridge);
  const isOver = ({ index, peerIndex, peerNetnsId, tunnelRemoteIp }: NetlinkLink): boolean =>
    index === bridge?.index ||
    (peerIndex === bridge?.index && peerNetnsId === null) ||
    (tunnelRemoteIp !== null && anyCidrContains(plan.overlayNetworks, tunnelRemoteIp));
  return new Set(links.filter(isOver).map(({ index }) => index));
}

/** Returns other programs' policy routing rules that send external traffic over the overlay. */
function rulesOver(
  netlink: RouteNetlink,
  family: Family,
  rules: readonly RoutingRule[],
  overlay: ReadonlySet<number>,
  plan: UnderlayRoutingPlan,
): readonly RoutingRule[] {
  const leadsOverOverlay = (table: number): boolean =>
    [...overlay]
      .flatMap((device) => netlink.routes(family, table, device))
      .some(({ destination }) => !isOverlaySubnet(destination, plan));
  const tables = [...new Set(rules.map(({ table }) => table))]
    .filter(
      (table) => table !== 0 && !BUILTIN_ROUTING_TABLE_IDS.includes(table) && !isOwnTable(table),
    )
    .filter(leadsOverOverlay);
  return rules.filter(({ table }) => tables.includes(table));
}

const isOverlaySubnet = (destination: Cidr, plan: UnderlayRoutingPlan): boolean =>
  isLinkLocal(destination) ||
  plan.overlayNetworks.some((network) => cidrCovers(network, destination));

/**
 * The next hop of an `unreachable` route, which has no device or gateway. The underlay table ends
 * with such a route. Without it, a failed lookup would continue in the main table and could send
 * mesh traffic over the overlay.
 */
const UNREACHABLE = { interfaceIndex: 0, gateway: null };

/** Returns this host's underlay addresses. */
const listUnderlayAddresses = (
  netlink: RouteNetlink,
  family: Family,
  underlay: ReadonlySet<number>,
): readonly Cidr[] =>
  netlink
    .addresses(family)
    .filter(
      (cidr) =>
        cidr.interfaceIndex !== LOOPBACK && underlay.has(cidr.interfaceIndex) && !isLinkLocal(cidr),
    )
    .slice(0, MAX_OWN_ADDRESSES)
    .map(({ address }) => toHostCidr(address));

/** Returns the ranges of local ports on which the router listens and from which it sends UDP. */
export function listMeshSourcePorts(meshPort: number): readonly [PortRange, ...PortRange[]] {
  const ports: PortRange = { first: meshPort, last: meshPort + PORTS - 1 };
  const lanes = {
    first: getLaneUdpPort(meshPort, 1),
    last: getLaneUdpPort(meshPort, MAX_LANES),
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
  plan: UnderlayRoutingPlan,
  usesExitNode: boolean,
): Partial<RoutingRule>[] {
  const { meshPort, peerPorts } = plan;
  const toPort = (port: number) => ({ destinationPorts: { first: port, last: port } });
  if (usesExitNode) {
    const peers = (plan.listPeerEndpoints?.() ?? [])
      .filter(({ ip }) => ipFamily(ip) === family)
      .map(({ ip, port }) => ({
        destination: toHostCidr(ip),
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
  const rule = createRoutingRule(family, {
    priority: first,
    table: UNDERLAY_ROUTING_TABLE,
    isLocalOrigin: true,
  });
  return [
    ...sources.map((range) => ({ ...rule, sourcePorts: range })),
    ...dialled.map((match) => ({ ...rule, priority: first + 1, ...match })),
    // Also use the underlay routing table for packets from this host's underlay addresses. This is
    // needed for strict reverse path filtering, which looks up routes without port numbers and so
    // never matches the port-based rules.
    ...localAddresses.map((source) => ({ ...rule, priority: first + 2, source, ...servers })),
  ];
}
