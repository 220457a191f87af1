/**
 * Reads and changes interfaces, addresses and routes over netlink. Unless stated otherwise, a
 * failed request throws a `SysError`. Source: rtnetlink(7).
 */

import { closeSync, constants, openSync } from 'node:fs';
import { errorText, WeaveError } from '../../lib/core/errors.ts';
import { dependOn } from '../../lib/core/facts.ts';
import type { Family, Ip } from '../../lib/core/ip.ts';
import { MAX_BRIDGE_PORTS } from '../../lib/core/limits.ts';
import type { Mac } from '../../lib/core/mac.ts';
import { Errno } from '../../lib/sys/libc.ts';
import type { HostInterfaces, InterfaceView } from '../../lib/sys/netlink/host-monitor.ts';
import { hasErrno } from '../../lib/sys/netlink/netlink.ts';
import { type RouteLookupPorts, RT_TABLE_MAIN } from '../../lib/sys/netlink/route-messages.ts';
import {
  type InterfaceAddress,
  type NetlinkLink,
  RouteNetlink,
} from '../../lib/sys/netlink/rtnetlink.ts';
import { BatchedLinkRemover } from './batched-link-remover.ts';
import { compileLanRoutes, syncLanRoutes } from './lan-routes.ts';
import { type BandwidthLimits, limitBandwidth } from './limit-bandwidth.ts';
import {
  type LinkSettings,
  type LinkState,
  MAX_BRIDGE_MTU,
  type NetworkConfigChange,
  type RouteState,
} from './link-state.ts';
import { monitorOf, type NetnsHandle, runInsideNetns, withNetlink } from './netns-manager.ts';
import { readSiteTunnels, readTunnelRoutes } from './other-tunnels.ts';
import { syncOverlayRoutes } from './overlay-routes.ts';
import { changeMainRoute } from './policy-routing.ts';
import { UnderlayRouteManager, type UnderlayRoutingPlan } from './underlay-routes.ts';

/**
 * Describes a veth pair between a host bridge and a namespace. Both ends are created in the down
 * state.
 */
interface VethPairSpec {
  /** The name of the veth's host-side interface, which is attached to the bridge. */
  readonly portName: string;
  readonly bridge: string;
  /** The name of the veth's workload-side interface, which is created in `netns`. */
  readonly name: string;
  readonly netns: NetnsHandle;
  /** The MAC address of the workload-side interface, or null for a random address. */
  readonly mac: Mac | null;
  /** The MTU of both ends, or null to use the bridge's MTU. */
  readonly mtu: number | null;
  /** The alias of the host-side interface, at most 255 bytes. */
  readonly alias?: string;
}

export type IpConfigurator = ReturnType<typeof createIpConfigurator>;

/**
 * Creates an `IpConfigurator` that creates veth pairs and deletes interfaces in the `host`
 * namespace.
 * @param minVethMtu The lowest MTU that a veth pair inherits from the bridge.
 */
export function createIpConfigurator(host: NetnsHandle, minVethMtu = 0) {
  const underlay = new UnderlayRouteManager();
  const removal = new BatchedLinkRemover(() => runInsideNetns(host, () => new RouteNetlink()));
  return {
    links: readLinks,
    link: readLink,
    routes: readRoutes,
    vpnRoutes: readVpnRoutes,
    siteTunnels: (netns: NetnsHandle): string[] =>
      withNetlink(netns, (netlink) =>
        readSiteTunnels(netlink, monitorOf(netns).interfaces('paths').links),
      ),
    egressDevice: readEgressDevice,
    pinMtu: setFixedBridgeMtu,
    syncOverlayRoutes,
    syncLanRoutes,
    compileLanRoutes,
    /**
     * Installs routing rules that keep the mesh's own traffic off the overlay. Call this at startup
     * and whenever routes change. Idempotent.
     */
    syncUnderlayRoutes: (netns: NetnsHandle, plan: UnderlayRoutingPlan) =>
      underlay.sync(netns, plan),
    /**
     * Applies the changes in order, and stops at the first failure without rolling back.
     * @throws {WeaveError} `ip-failed`, naming the interface and the cause.
     */
    change(netns: NetnsHandle, changes: readonly NetworkConfigChange[]): void {
      if (changes.length === 0) return;
      withNetlink(netns, (netlink) => {
        for (const change of changes) applyChange(netlink, change);
      });
    },
    /**
     * Creates a veth pair, and returns the index and MAC address of its host end.
     * @throws {SysError} `EEXIST` if either name is in use.
     * @throws {WeaveError} `ip-failed` for any other failure.
     */
    addVethPair: (plan: VethPairSpec) =>
      withNetlink(host, (netlink) => addPair(netlink, plan, minVethMtu)),
    /**
     * Limits the bandwidth of the workload behind a bridge port. An egress limit creates the device
     * `deriveIfbName(portName)`, which the caller must delete together with the port. Idempotent.
     * @throws {WeaveError} `ip-failed` if the kernel cannot apply a limit.
     */
    limitBandwidth: (portName: string, limits: BandwidthLimits) =>
      limitBandwidth(host, portName, limits),
    /**
     * Deletes a host interface and its veth peer. The method is asynchronous because the kernel
     * takes several milliseconds. It succeeds even if the interface no longer exists.
     */
    remove: (index: number) => removal.remove(index),
  };
}

function applyChange(netlink: RouteNetlink, change: NetworkConfigChange): void {
  try {
    if ('addBridge' in change) netlink.addBridge({ ...change, name: change.addBridge });
    else if ('setBridge' in change) {
      const { index } = netlink.link(change.setBridge);
      if (change.isRestricted) netlink.restrictBridge(index);
      if (change.maxLearned !== undefined) netlink.limitLearnedAddresses(index, change.maxLearned);
      if (change.filtersPackets !== undefined)
        netlink.setBridgeNetfilter(index, change.filtersPackets);
      if (change.snoopsMulticast) netlink.enableMulticastSnooping(index);
    } else if ('setLink' in change) setLink(netlink, change.setLink, change);
    else if ('addAddress' in change)
      netlink.addAddress(netlink.link(change.dev).index, change.addAddress);
    else if ('deleteAddress' in change)
      netlink.deleteAddress(netlink.link(change.dev).index, change.deleteAddress);
    else changeMainRoute(netlink, change);
  } catch (error) {
    throw ipError(nameOf(change), error);
  }
}

function nameOf(change: NetworkConfigChange): string {
  if ('addBridge' in change) return change.addBridge;
  if ('setBridge' in change) return change.setBridge;
  return 'setLink' in change ? change.setLink : change.dev;
}

const BRIDGE_FULL = `the bridge has reached the kernel's limit of ${MAX_BRIDGE_PORTS} ports`;

function ipError(interfaceName: string, error: unknown): WeaveError {
  const reason = hasErrno(error, Errno.EXFULL) ? BRIDGE_FULL : errorText(error);
  return new WeaveError('ip-failed', `interface "${interfaceName}": ${reason}`, { cause: error });
}

function setLink(netlink: RouteNetlink, name: string, settings: LinkSettings): void {
  const { index } = netlink.link(name);
  const { mtu, mac, alias, master, hairpin, isMulticastRouter, group, up } = settings;
  if (mtu !== undefined) netlink.setMtu(index, mtu);
  if (mac !== undefined) netlink.setMac(index, mac);
  if (alias !== undefined) netlink.setAlias(index, alias);
  if (master !== undefined) {
    netlink.setMaster(index, master === null ? 0 : netlink.link(master).index);
  }
  if (settings.isIsolated) netlink.setIsolated(index);
  if (hairpin !== undefined) netlink.setHairpin(index, hairpin);
  if (isMulticastRouter) netlink.setMulticastRouter(index);
  if (group !== undefined) netlink.setGroup(index, group);
  if (up) netlink.setUp(index);
}

function addPair(
  netlink: RouteNetlink,
  plan: VethPairSpec,
  minMtu: number,
): Pick<NetlinkLink, 'index' | 'mac'> {
  const { portName: port, bridge, name: peerName, netns, mac, alias } = plan;
  using stack = new DisposableStack();
  const fd = stack.adopt(
    openSync(netns.path ?? '/proc/thread-self/ns/net', constants.O_RDONLY),
    closeSync,
  );
  try {
    const { index: master, mtu: bridgeMtu } = netlink.link(bridge);
    const mtu = plan.mtu ?? Math.min(Math.max(bridgeMtu, minMtu), MAX_BRIDGE_MTU);
    netlink.addVeth({
      name: port,
      peerName,
      peerNetnsFd: fd,
      peerMac: mac,
      mtu,
      masterIndex: master,
    });
    const created = netlink.link(port);
    if (alias !== undefined) setAliasOrDelete(netlink, created.index, alias);
    return created;
  } catch (error) {
    // Rethrow EEXIST unchanged. The name of either end of the veth pair may be in use, and the
    // caller works out which one.
    throw hasErrno(error, Errno.EEXIST) ? error : ipError(port, error);
  }
}

function setAliasOrDelete(netlink: RouteNetlink, index: number, alias: string): void {
  try {
    netlink.setAlias(index, alias);
  } catch (error) {
    netlink.deleteLink(index);
    throw error;
  }
}

type NameOf = (index: number) => string | null;

/** Returns all interfaces in the namespace. */
export function readLinks(netns: NetnsHandle, view?: InterfaceView): LinkState[] {
  return [...linkStates.getOrInsertComputed(monitorOf(netns).interfaces(view), toLinkStates)];
}

/** Every plan reads the links after each change, and all of them share one conversion. */
const linkStates = new WeakMap<HostInterfaces, readonly LinkState[]>();

function toLinkStates({ links, addresses }: HostInterfaces): LinkState[] {
  const names = new Map(links.map(({ index, name }) => [index, name]));
  const nameOf: NameOf = (index) => names.get(index) ?? null;
  const byLink = Map.groupBy(addresses, ({ interfaceIndex }) => interfaceIndex);
  return links.map((link) => toLinkState(link, nameOf, byLink.get(link.index) ?? []));
}

/**
 * Returns one interface by name or index, or null if it does not exist. This avoids listing all
 * interfaces.
 */
export const readLink = (netns: NetnsHandle, nameOrIndex: string | number): LinkState | null =>
  withNetlink(netns, (netlink) => {
    dependOn(monitorOf(netns), 'interfaces');
    const link = netlink.findLink(nameOrIndex);
    if (link === null) return null;
    return toLinkState(link, (index) => netlink.findLink(index)?.name ?? null, netlink.addresses());
  });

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
  isFloodingOff: link.isFloodingOff,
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

/** Returns the routes in the main table. */
export const readRoutes = (netns: NetnsHandle, family: Family = 4): RouteState[] =>
  withNetlink(netns, (netlink) => {
    const routes = netlink.routes(family);
    const devices = new Set(routes.map(({ interfaceIndex }) => interfaceIndex));
    const names = new Map(
      [...devices].map((index) => [index, netlink.findLink(index)?.name ?? '']),
    );
    return routes.map(({ destination, interfaceIndex, gateway }) => ({
      destination,
      device: names.get(interfaceIndex) ?? '',
      gateway,
    }));
  });

/** Returns the routes that other VPNs keep outside the main table, except their default routes. */
const readVpnRoutes = (netns: NetnsHandle): RouteState[] =>
  withNetlink(netns, (netlink) =>
    readTunnelRoutes(netlink, monitorOf(netns).interfaces('paths').links),
  )
    .filter(({ table }) => table !== RT_TABLE_MAIN)
    .map(({ destination, device }) => ({ destination, device, gateway: null }));

/**
 * Sets a bridge's MTU, and stops the kernel from deriving the MTU from the bridge's ports. The
 * kernel only stops doing so once the MTU has been explicitly changed to a different value, so this
 * function first sets a temporary value (see `br_change_mtu`).
 */
export const setFixedBridgeMtu = (netns: NetnsHandle, bridge: string, mtuBytes: number): void =>
  withNetlink(netns, (netlink) => {
    const { index } = netlink.link(bridge);
    netlink.setMtu(index, mtuBytes < MAX_BRIDGE_MTU ? mtuBytes + 1 : mtuBytes - 1);
    netlink.setMtu(index, mtuBytes);
  });

/**
 * Returns the name of the egress interface for an address, taking policy routing into account.
 * Returns an empty string if there is no route.
 */
const readEgressDevice = (netns: NetnsHandle, address: Ip, ports?: RouteLookupPorts): string =>
  withNetlink(netns, (netlink) => {
    try {
      return netlink.link(netlink.findOutputInterface(address, ports)).name;
    } catch {
      return '';
    }
  });
