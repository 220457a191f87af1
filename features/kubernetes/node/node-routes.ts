/**
 * Decides which addresses this node's pods reach through the overlay. Each router announces its
 * node's addresses in the Node's NetworkUnavailable condition. Weave Net 2 and 3.0.0-rc.4 overwrite
 * that condition when they start, so the other nodes return to the underlay after a rollback, but
 * not because a router is down. host/firewall/node-traffic-rules.ts shows the packets' path.
 */

import { isDeepStrictEqual } from 'node:util';
import type { NodeRoute, NodeRoutingPlan } from '../../../host/routes/node-route-manager.ts';
import { type Ip, ipFamily, parseIpOrNull, toHostCidr } from '../../../lib/core/ip.ts';
import type { Ipv4ToIpv6Mapping } from '../../../lib/core/ipv6-mapping.ts';
import { DEFAULT_MESH_PORT } from '../../../lib/core/mesh-ports.ts';
import { isValidRemote } from '../../../mesh/topology/link-address.ts';
import { type RunContext, watchCheck } from './context.ts';
import type { NodeState } from './node-list.ts';

/** The interval is short, because a new node's pods get no replies from a node that lags. */
const UPDATE_INTERVAL_MS = 1_000;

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
      .withDerived([toHostCidr(bridge)])
      .find((cidr) => ipFamily(cidr.address) === ipFamily(address));
    return via === undefined ? [] : [{ address, via: via.address }];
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

/**
 * Installs the routes, and then follows the nodes. Until those have been listed, the previous
 * run's routes stay.
 * @throws {SysError} If the routes cannot be installed. Nothing is scheduled then.
 */
export async function startNodeRouting(context: RunContext): Promise<void> {
  const { membership, kubernetes, host, hostDeps, env, signal } = context;
  let installed: NodeRoutingPlan | null = null;
  const update = async (): Promise<null> => {
    const nodes = membership.nodes.states;
    if (nodes === null) return null;
    const plan = planNodeRoutes(nodes, kubernetes.nodeName, hostDeps.ipv6Mapping);
    if (isDeepStrictEqual(plan, installed)) return null;
    installed = null;
    host.facts.nodeRoutes.value = plan;
    await host.settleFirewall();
    installed = plan;
    return null;
  };
  await update();
  signal.throwIfAborted();
  const check = watchCheck(env.health, "route pods' traffic to the other nodes", update);
  env.scheduler.every(UPDATE_INTERVAL_MS, 'node routes', check);
}
