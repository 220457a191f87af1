/** Reads the interfaces and routes of a network namespace over netlink. */
import type { Family, Ip } from '../../lib/core/ip.js';
import { Errno } from '../../lib/sys/libc.js';
import { hasErrno } from '../../lib/sys/netlink/netlink.js';
import type { RouteLookupPorts } from '../../lib/sys/netlink/route-messages.js';
import type {
  InterfaceAddress,
  NetlinkLink,
  RouteNetlink,
} from '../../lib/sys/netlink/rtnetlink.js';
import type { NetnsHandle } from './host-deps.js';
import { type LinkState, MAX_BRIDGE_MTU, type RouteState } from './link-state.js';
import { withNetlink } from './with-netlink.js';

type NameOf = (index: number) => string | null;

/**
 * Returns all interfaces in the namespace.
 * @throws {SysError} If the netlink request fails.
 */
export const readLinks = (netns: NetnsHandle): LinkState[] =>
  withNetlink(netns, (netlink) => {
    const links = netlink.links();
    const names = new Map(links.map(({ index, name }) => [index, name]));
    const addresses = netlink.addresses();
    return links.map((link) => toLinkState(link, (index) => names.get(index) ?? null, addresses));
  });

/**
 * Returns one interface by name or index, or null if it does not exist. This avoids listing all
 * interfaces.
 * @throws {SysError} If the netlink request fails.
 */
export const readLink = (netns: NetnsHandle, nameOrIndex: string | number): LinkState | null =>
  withNetlink(netns, (netlink) => {
    const link = find(netlink, nameOrIndex);
    if (link === null) return null;
    return toLinkState(link, (index) => find(netlink, index)?.name ?? null, netlink.addresses());
  });

function find(netlink: RouteNetlink, nameOrIndex: string | number): NetlinkLink | null {
  if (nameOrIndex === 0) return null;
  try {
    return netlink.link(nameOrIndex);
  } catch (error) {
    if (hasErrno(error, Errno.ENODEV)) return null;
    throw error;
  }
}

// Copy the fields explicitly, because object spread is too slow for thousands of interfaces.
const toLinkState = (
  link: NetlinkLink,
  nameOf: NameOf,
  addresses: readonly InterfaceAddress[],
): LinkState => ({
  index: link.index,
  name: link.name,
  kind: link.kind,
  mac: link.mac,
  mtu: link.mtu,
  up: link.isUp,
  carrier: link.hasCarrier,
  alias: link.alias,
  group: link.group,
  hairpin: link.isHairpin,
  isMulticastRouter: link.isMulticastRouter,
  isIsolated: link.isIsolated,
  master: nameOf(link.masterIndex),
  peerIndex: link.kind === 'veth' && link.peerIndex !== 0 ? link.peerIndex : null,
  peerName: link.kind === 'veth' && link.peerNetnsId === null ? nameOf(link.peerIndex) : null,
  peerNetnsId: link.kind === 'veth' ? link.peerNetnsId : null,
  isRestricted: link.bridge?.isRestricted === true,
  multicastSnooping: link.bridge?.multicastSnooping === true,
  filtersPackets: link.bridge?.usesBridgeNetfilter === true,
  addresses: addresses
    .filter(({ interfaceIndex, isGlobal }) => isGlobal && interfaceIndex === link.index)
    .map(({ address, prefixLength }) => ({ address, prefixLength })),
});

/**
 * Returns the routes in the main table.
 * @throws {SysError} If the netlink request fails.
 */
export const readRoutes = (netns: NetnsHandle, family: Family = 4): RouteState[] =>
  withNetlink(netns, (netlink) => {
    const routes = netlink.routes(family);
    const devices = new Set(routes.map(({ interfaceIndex }) => interfaceIndex));
    const names = new Map([...devices].map((index) => [index, find(netlink, index)?.name ?? '']));
    return routes.map(({ destination, interfaceIndex, gateway }) => ({
      destination,
      device: names.get(interfaceIndex) ?? '',
      gateway,
    }));
  });

/**
 * Sets a bridge's MTU, and stops the kernel from deriving the MTU from the bridge's ports. The
 * kernel only stops doing so once the MTU has been explicitly changed to a different value, so this
 * function first sets a temporary value (see `br_change_mtu`).
 * @throws {SysError} If the netlink request fails.
 */
export const setFixedBridgeMtu = (netns: NetnsHandle, bridge: string, mtuBytes: number): void =>
  withNetlink(netns, (netlink) => {
    const { index } = netlink.link(bridge);
    netlink.setMtu(index, mtuBytes < MAX_BRIDGE_MTU ? mtuBytes + 1 : mtuBytes - 1);
    netlink.setMtu(index, mtuBytes);
  });

/**
 * Returns the name of the egress interface for an address, or an empty string if there is no route.
 */
export const readEgressDevice = (
  netns: NetnsHandle,
  address: Ip,
  ports?: RouteLookupPorts,
): string =>
  withNetlink(netns, (netlink) => {
    try {
      return netlink.link(netlink.findOutputInterface(address, ports)).name;
    } catch {
      return '';
    }
  });
