/** Implements `IpConfigurator` over netlink. Source: rtnetlink(7). */

import { closeSync, constants, openSync } from 'node:fs';
import { errorText, WeaveError } from '../../lib/core/errors.js';
import { Errno } from '../../lib/sys/libc.js';
import { hasErrno } from '../../lib/sys/netlink/netlink.js';
import { type NetlinkLink, RouteNetlink } from '../../lib/sys/netlink/rtnetlink.js';
import { BatchedLinkRemover } from './batched-link-remover.js';
import type { IpConfigurator, NetnsHandle, VethPairSpec } from './host-deps.js';
import { syncLanRoutes } from './lan-routes.js';
import { limitBandwidth } from './limit-bandwidth.js';
import { MAX_BRIDGE_MTU } from './link-state.js';
import type { LinkSettings, NetworkConfigChange } from './network-config-change.js';
import {
  readEgressDevice,
  readLink,
  readLinks,
  readRoutes,
  setFixedBridgeMtu,
} from './read-links-and-routes.js';
import { syncReplyRoutes } from './reply-routes.js';
import { runInsideNetns } from './run-inside-netns.js';
import { UnderlayRouteManager } from './underlay-routes.js';
import { withNetlink } from './with-netlink.js';

/**
 * Creates an `IpConfigurator` that creates veth pairs and deletes interfaces in the `host`
 * namespace.
 * @param minVethMtu The lowest MTU that a veth pair inherits from the bridge.
 */
export function createIpConfigurator(host: NetnsHandle, minVethMtu = 0): IpConfigurator {
  const underlay = new UnderlayRouteManager();
  const removal = new BatchedLinkRemover(() => runInsideNetns(host, () => new RouteNetlink()));
  return {
    links: readLinks,
    link: readLink,
    routes: readRoutes,
    egressDevice: readEgressDevice,
    pinMtu: setFixedBridgeMtu,
    syncReplyRoutes,
    syncLanRoutes,
    syncUnderlayRoutes: (netns, plan) => underlay.sync(netns, plan),
    change: (netns, changes) => {
      if (changes.length === 0) return;
      withNetlink(netns, (netlink) => {
        for (const change of changes) applyChange(netlink, change);
      });
    },
    addVethPair: (plan) => withNetlink(host, (netlink) => addPair(netlink, plan, minVethMtu)),
    limitBandwidth: (portName, limits) => limitBandwidth(host, portName, limits),
    remove: (index) => removal.remove(index),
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
    else if ('addRoute' in change) {
      const { addRoute: destination, gateway, dev } = change;
      netlink.addRoute({ destination, gateway, interfaceIndex: netlink.link(dev).index });
    } else if ('deleteRoute' in change) {
      const { deleteRoute: destination, gateway, dev } = change;
      netlink.deleteRoute({ destination, gateway, interfaceIndex: netlink.link(dev).index });
    } else {
      const device = netlink.link(change.dev).index;
      if ('addAddress' in change) netlink.addAddress(device, change.addAddress);
      else netlink.deleteAddress(device, change.deleteAddress);
    }
  } catch (error) {
    throw ipError(nameOf(change), error);
  }
}

function nameOf(change: NetworkConfigChange): string {
  if ('addBridge' in change) return change.addBridge;
  if ('setBridge' in change) return change.setBridge;
  return 'setLink' in change ? change.setLink : change.dev;
}

const BRIDGE_FULL = "the bridge has reached the kernel's limit of 1023 ports";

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
  const fd = openSync(netns.path ?? '/proc/thread-self/ns/net', constants.O_RDONLY);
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
  } finally {
    closeSync(fd);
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
