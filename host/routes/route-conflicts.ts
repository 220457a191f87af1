/** Routes of this host that an address on the bridge gets in the way of, or the other way round. */
import { type Cidr, cidrContains, formatCidr, type Ip, isIpv6, networkOf } from '../../core/ip.js';
import { formatIpv4, type Ipv4, toIpv4 } from '../../core/ipv4.js';
import { formatDestination, isDefaultRoute, type RouteState } from '../linux/link-state.js';

/** Of the routes that take something from one network. */
const MAX_SHOWN = 5;

/** Interfaces of Flannel, Calico, Cilium, kube-router, Antrea and OVN, which outlive their pods. */
const OF_OTHER_NETWORKS = /^(cni0|flannel|cali|vxlan\.calico|tunl0|cilium|kube-bridge|antrea|ovn)/;

const isSame = (a: Cidr, b: Cidr): boolean =>
  a.address === b.address && a.prefixLength === b.prefixLength;

/** @returns fragments like `10.40.0.0/16 over "eth1"`. */
export function routesInto(network: Cidr, foreign: readonly RouteState[]): string[] {
  return foreign
    .filter((route) => !isDefaultRoute(route))
    .filter(
      ({ destination }) =>
        cidrContains(networkOf(network), destination.address) ||
        cidrContains(networkOf(destination), network.address),
    )
    .map(
      ({ destination, device }) =>
        `${formatDestination(destination)} ` +
        (device === '' ? '(which leads nowhere: "ip route" shows it)' : `over "${device}"`) +
        (OF_OTHER_NETWORKS.test(device)
          ? ' (of another pod network: uninstall that, and reboot this host)'
          : ''),
    );
}

/** @returns a sentence for each route that leads the address elsewhere. */
export function routesElsewhere(cidr: Cidr, foreign: readonly RouteState[]): string[] {
  return foreign
    .filter((route) => !isDefaultRoute(route) && cidrContains(route.destination, cidr.address))
    .map(({ destination, device }) => {
      const how = device === '' ? 'does not reach at all' : `reaches over "${device}"`;
      return `${formatCidr(cidr)} is in ${formatDestination(destination)}, which this host ${how}`;
    });
}

/**
 * With an address on the bridge, this host sends everything for its network there. That must not be
 * the network of another interface, nor contain the router to the rest of the world: the host would
 * lose its connections, those with peers and that of the user included.
 * @param foreign routes over other interfaces than the bridge.
 * @param own addresses of this host on them.
 * @param routers of the mesh that this host is connected to.
 * @returns why not; null: nothing is in the way.
 */
export function networkFault(
  cidr: Cidr,
  foreign: readonly RouteState[],
  own: readonly Cidr[] = [],
  routers: readonly Ip[] = [],
): string | null {
  const network = networkOf(cidr);
  const shown = formatCidr(network);
  const refuse = (why: string): string => {
    const text = `${formatCidr(cidr)}: ${why}; with this address it would lose its connections there`;
    return `${text}. Choose one from another network`;
  };
  const same = foreign.find(({ destination }) => isSame(destination, network));
  if (same !== undefined) return refuse(`this host reaches ${shown} over "${same.device}"`);
  for (const { gateway, device } of foreign.filter(isDefaultRoute)) {
    if (gateway === null || !cidrContains(network, gateway)) continue;
    // A longer prefix wins. One of 32 bits, as in some clouds, is for the router only, while other
    // hosts have addresses like this one's.
    const hasNeighbours = own.some(({ address }) => cidrContains(network, address));
    const isSafe = foreign.some(
      ({ destination, gateway: next }) =>
        next === null &&
        destination.prefixLength > network.prefixLength &&
        (destination.prefixLength < 32 || !hasNeighbours) &&
        cidrContains(destination, gateway),
    );
    if (isSafe) continue;
    return refuse(`this host needs the router ${gateway} in ${shown} over "${device}"`);
  }
  const lost = routers.find(
    (address) =>
      cidrContains(network, address) &&
      !foreign.some(
        ({ destination }) =>
          destination.prefixLength > network.prefixLength && cidrContains(destination, address),
      ),
  );
  return lost === undefined ? null : refuse(`the host ${lost} of the mesh is in ${shown}`);
}

/**
 * An address that nobody has asked for takes no part of another network, e.g. of a VPN's 10.0.0.0/8.
 * @param foreign as for `networkFault`.
 * @returns why not; null: nothing is in the way.
 */
export function widerRouteFault(cidr: Cidr, foreign: readonly RouteState[]): string | null {
  const network = networkOf(cidr);
  const wider = foreign.find(
    (route) =>
      !isDefaultRoute(route) &&
      route.device !== '' &&
      route.destination.prefixLength < network.prefixLength &&
      cidrContains(route.destination, network.address),
  );
  if (wider === undefined) return null;
  const shown = formatCidr(network);
  return (
    `this host reaches ${formatDestination(wider.destination)}, which contains ${shown}, over ` +
    `"${wider.device}". If ${shown} is not in use there, run 'weave expose'`
  );
}

/**
 * Finds routes that have come later, e.g. with a VPN or another Wi-Fi, and take a part of the
 * overlay from this host.
 * @param exposed addresses of this host on the overlay.
 * @returns a sentence for each.
 */
export function divertedParts(exposed: readonly Cidr[], foreign: readonly RouteState[]): string[] {
  const networks = [...new Map(exposed.map((cidr) => [formatCidr(networkOf(cidr)), cidr]))];
  return networks.flatMap(([shown, cidr]) =>
    foreign
      .filter(
        ({ destination }) =>
          destination.prefixLength >= cidr.prefixLength &&
          cidrContains(networkOf(cidr), destination.address),
      )
      .slice(0, MAX_SHOWN)
      .map(({ destination, device }) => {
        const way = device === '' ? 'does not reach' : `reaches over "${device}"`;
        return (
          `${formatDestination(destination)}, a part of the overlay's network ${shown}, is what ` +
          `this host now ${way}: it cannot talk to workloads there`
        );
      }),
  );
}

/**
 * Rules for routing come before the main table, as VPNs make them that accept routes of others.
 * @param deviceTo tells the interface over which packets to an address leave.
 * @returns a sentence for each network that they take from the overlay.
 */
export function ruledAway(
  exposed: readonly Cidr[],
  bridge: string,
  deviceTo: (address: Ip) => string,
): string[] {
  return exposed.flatMap((cidr) => {
    // Of a smaller network, this could be an address of the host's own.
    if (isIpv6(cidr.address) || cidr.prefixLength > 29) return [];
    const neighbour = formatIpv4(((toIpv4(cidr.address) ^ 2) >>> 0) as Ipv4);
    const device = deviceTo(neighbour);
    // Its own addresses, and those of no other interface, lead to the loopback.
    if (device === bridge || device === 'lo' || device === '') return [];
    return [
      `a rule for routing ("ip rule") sends what is for the overlay's network ` +
        `${formatCidr(networkOf(cidr))} over "${device}": this host cannot talk to workloads there`,
    ];
  });
}
