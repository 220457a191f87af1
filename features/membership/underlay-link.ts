/** Checks this host's own link, without which it cannot tell whether other hosts are absent. */
import { networkInterfaces } from 'node:os';
import { parseIp } from '../../lib/core/ip.ts';
import { listDefaultRouteSources } from '../../mesh/io/advertised-addresses.ts';

/**
 * Returns whether the interface of a default route has a carrier. Without a default route, any
 * interface with a routable address counts. The given bridges do not count, and neither does a
 * default route through them, such as the route to an exit node.
 */
export function isUnderlayLinkUp(bridges: readonly string[]): boolean {
  // Node lists only the interfaces that are up and have a carrier.
  const interfaces = Object.entries(networkInterfaces());
  const listAddresses = (isBridge: boolean) =>
    interfaces
      .flatMap(([name, list = []]) => (bridges.includes(name) === isBridge ? list : []))
      .filter(({ internal, scopeid }) => !internal && !scopeid)
      .map(({ address }) => parseIp(address));
  const onBridges = listAddresses(true);
  const sources = listDefaultRouteSources().filter((ip) => !onBridges.includes(ip));
  return listAddresses(false).some((ip) => sources.length === 0 || sources.includes(ip));
}
