/**
 * Decides which addresses this node's pods reach through the overlay. Each router announces its
 * node's addresses in the Node's NetworkUnavailable condition. Weave Net 2 overwrites that
 * condition when it starts, so the other nodes return to the underlay after a rollback, but not
 * because a router is down. host/firewall/node-traffic-rules.ts shows the packets' path.
 */

import type { NodeRoute, NodeRoutingPlan } from '../../../host/routes/node-route-manager.ts';
import { type Ip, ipFamily, parseIpOrNull } from '../../../lib/core/ip.ts';
import type { Ipv4ToIpv6Mapping } from '../../../lib/core/ipv6-mapping.ts';
import { DEFAULT_MESH_PORT } from '../../../lib/core/mesh-ports.ts';
import { isValidRemote } from '../../../mesh/topology/link-address.ts';
import type { RunContext } from './context.ts';
import type { NodeState } from './node-list.ts';

export type RoutedNode = Pick<
  NodeState,
  'internalIps' | 'announcedIps' | 'bridgeAddress' | 'isReady'
>;

/** Returns the nodes that have each address, with their names. */
export function groupByAddress<Node extends Pick<RoutedNode, 'internalIps' | 'announcedIps'>>(
  nodes: ReadonlyMap<string, Node>,
): Map<Ip, (readonly [name: string, node: Node])[]> {
  const groups = new Map<Ip, (readonly [string, Node])[]>();
  for (const [name, node] of nodes) {
    for (const ip of new Set([...node.internalIps, ...node.announcedIps]))
      groups.getOrInsert(ip, []).push([name, node]);
  }
  return groups;
}

/** Returns the routes and the sources for the pods of the node `local`. */
export function planNodeRoutes(
  nodes: ReadonlyMap<string, RoutedNode>,
  local: string,
  ipv6Mapping: Ipv4ToIpv6Mapping,
): NodeRoutingPlan {
  const groups = groupByAddress(nodes);
  const routes = [...groups].flatMap(([address, all]): NodeRoute[] => {
    if (all.some(([name]) => name === local)) return [];
    // A node must not attract the traffic for a metadata service or a multicast group.
    if (!isValidRemote({ ip: address, port: DEFAULT_MESH_PORT }, () => false)) return [];
    // Ready nodes take precedence, because clouds reuse the addresses of terminated machines.
    const ready = all.filter(([, { isReady }]) => isReady);
    const owners = (ready.length > 0 ? ready : all).map(([, node]) => node);
    if (!owners.some(({ announcedIps }) => announcedIps.includes(address))) return [];
    const bridge = parseIpOrNull(owners[0]?.bridgeAddress ?? '');
    if (owners.length > 1 || bridge === null) return [{ address, via: null }];
    const via = ipv6Mapping
      .withDerivedAddress(bridge)
      .find((ip) => ipFamily(ip) === ipFamily(address));
    return via === undefined ? [] : [{ address, via }];
  });
  // The other nodes route their replies by this address, so they must be able to tell whose it is.
  const { internalIps = [], announcedIps = [] } = nodes.get(local) ?? {};
  const sources = internalIps.filter(
    (ip) => announcedIps.includes(ip) && groups.get(ip)?.length === 1,
  );
  return { routes, sources };
}

/**
 * Returns the addresses that this node should announce. An address that 1:1 NAT translates is left
 * out, because the node would not recognise it as its own.
 */
export function listAddressesToAnnounce({ membership, hostDeps }: RunContext): Ip[] {
  const { internalIps = [], externalIps = [] } = membership.ownNode() ?? {};
  const local = hostDeps.ip.links(hostDeps.netns.host).flatMap(({ addresses }) => addresses);
  return [...new Set([...internalIps, ...externalIps])].filter((ip) =>
    local.some(({ address }) => address === ip),
  );
}

/** Keeps the routes in line with the nodes. The previous run's stay until those have been listed. */
export function followNodeRoutes({
  membership,
  kubernetes,
  host,
  hostDeps,
  env,
}: RunContext): void {
  const follower = env.scheduler.follow("the routes for pods' traffic to the other nodes", () => {
    const nodes = membership.nodes.states;
    host.facts.nodeRoutes.value =
      nodes && planNodeRoutes(nodes, kubernetes.nodeName, hostDeps.ipv6Mapping);
  });
  follower.catchUp();
}
