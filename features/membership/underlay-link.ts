/** Checks this host's own link, without which it cannot tell whether other hosts are absent. */
import { networkInterfaces } from 'node:os';
import { parseIp } from '../../lib/core/ip.js';
import type { Problem } from '../../lib/core/problem.js';
import { listDefaultRouteSources } from '../../mesh/io/advertised-addresses.js';
import type { NetworkMembership } from '../../mesh/members/network-membership.js';
import type { Mesh } from '../../mesh/mesh.js';
import { HOST_ISOLATED } from './problems.js';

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

/**
 * Returns a fault if this host's underlay link is down and it reaches no other member. Hosts that
 * are ephemeral or stopped are not faults themselves, so nothing else would report this.
 */
export function findLinkFault(
  members: Pick<NetworkMembership, 'name' | 'list'>,
  mesh: Pick<Mesh, 'canReach' | 'hasLeftPermanently'>,
  isLinkUp: () => boolean,
): Problem | null {
  const others = members.list().filter(({ name }) => name !== members.name);
  if (others.some(({ name }) => mesh.canReach(name))) return null;
  if (others.every(({ name }) => mesh.hasLeftPermanently(name)) || isLinkUp()) return null;
  return HOST_ISOLATED.create(
    'underlay',
    "this host's own link is down, so it cannot reach the other hosts",
  );
}
