/**
 * Deals with InternalIPs that work only at their node's own site. See docs/home-and-cloud.md.
 * Pods reach them through the overlay (node-routes.ts), but a node's own processes do not.
 */

import { open } from 'node:fs/promises';
import { join } from 'node:path';
import { errorCode } from '../../../lib/core/errors.ts';
import { derive } from '../../../lib/core/facts.ts';
import {
  anyCidrContains,
  type Cidr,
  isPrivateAddress,
  parseIpOrNull,
} from '../../../lib/core/ip.ts';
import { formatPeerName, type PeerName } from '../../../lib/core/peer-name.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import { joinLabels } from '../../../lib/core/untrusted-text.ts';
import { type HostEndpoints, isPublicIpv4 } from '../../../mesh/pair/host-endpoints.ts';
import { NODE_ADDRESS_AMBIGUOUS } from '../problems.ts';
import { type RunContext, watchCheck } from './context.ts';
import type { NodeState } from './node-list.ts';
import { groupByAddress } from './node-routes.ts';

const HOSTS_FILE = '/etc/kubernetes/weave-hosts';
const UPDATE_INTERVAL_MS = 2_000;
/** Maximum number of addresses in a warning, and of nodes for each address. */
const MAX_NAMED = 5;

type NodeAddresses = ReadonlyMap<string, Pick<NodeState, 'bridgeAddress' | 'internalIps'>>;

/**
 * Fills HOSTS_FILE, if it exists on the node, with the names and bridge addresses of all nodes. An
 * API server that mounts it as its /etc/hosts, and prefers `Hostname` addresses, reaches the
 * kubelets behind NAT through the overlay. So does metrics-server, if two nodes share an
 * address.
 *
 * Kubernetes has no setting for this. The kubelet overwrites addresses that others add to its Node,
 * and a static pod gets only a copy of the node's /etc/hosts.
 */
export function maintainHostsFile({ config, kubernetes, membership, env }: RunContext) {
  const path = join(config.procPath, '1/root', HOSTS_FILE);
  const update = watchCheck(env.health, `update ${HOSTS_FILE}`, async () => {
    await updateHostsFile(path, kubernetes.nodeName, membership.nodes.states);
    return null;
  });
  env.scheduler.every(UPDATE_INTERVAL_MS, HOSTS_FILE, update);
}

/**
 * Rewrites the file if it exists and the nodes are known. The local node gets its InternalIP, so
 * that its logs can be read while the pod network is down.
 */
export async function updateHostsFile(path: string, local: string, nodes: NodeAddresses | null) {
  if (nodes === null) return;
  await using file = await open(path, 'r+').catch((error: unknown) => {
    if (errorCode(error) !== 'ENOENT') throw error;
    return null;
  });
  if (file === null) return;
  const lines = [...nodes].flatMap(([name, { bridgeAddress, internalIps }]) => {
    const address = (name === local && internalIps[0]) || parseIpOrNull(bridgeAddress ?? '');
    return address === null ? [] : `${address} ${name}\n`;
  });
  const text = `127.0.0.1 localhost\n::1 localhost\n${lines.sort().join('')}`;
  if ((await file.readFile('utf8')) === text) return;
  // Write in place, because a container's bind mount would not follow a rename.
  await file.truncate((await file.write(text, 0)).bytesWritten);
}

/** Reports the nodes' addresses that may also mean another machine. */
export function watchNodeAddresses({ membership, mesh, hostDeps, env }: RunContext): void {
  const { ip, netns } = hostDeps;
  const problem = derive(() => {
    const nodeNames = membership.listNodeNames();
    const remoteNodes = [...mesh.topology.peers.keys()]
      .filter((peer) => mesh.canReach(peer) && isAtAnotherSite(mesh.endpoints, peer))
      .flatMap((peer) => nodeNames.get(formatPeerName(peer)) ?? []);
    const subnets = ip.links(netns.host, 'paths').flatMap(({ addresses }) => addresses);
    return findAmbiguousAddresses(membership.nodes.states ?? new Map(), remoteNodes, subnets);
  });
  env.health.watch(() => problem.value);
}

/** Returns whether a peer has another public address, and no private network leads to it. */
function isAtAnotherSite(endpoints: HostEndpoints, peer: PeerName): boolean {
  const theirs = endpoints.of(peer).filter(isPublicIpv4);
  const isSameNat = endpoints.own.some((own) => theirs.some(({ ip }) => ip === own.ip));
  return theirs.length > 0 && !isSameNat && !endpoints.isPrivatelyLinked(peer);
}

/**
 * Returns a problem if an address belongs to several nodes, or is in a local subnet although its
 * node is at another site. Only ready nodes count, because clouds reuse the addresses of
 * terminated machines.
 */
export function findAmbiguousAddresses(
  nodes: ReadonlyMap<string, Pick<NodeState, 'internalIps' | 'announcedIps' | 'isReady'>>,
  remoteNodes: readonly string[],
  localSubnets: readonly Cidr[],
): Problem | null {
  const conflicts = [...groupByAddress(nodes)].flatMap(([ip, owners]) => {
    const names = owners.flatMap(([name, { isReady }]) => (isReady ? name : []));
    const listed = joinLabels(names.sort(), MAX_NAMED);
    if (names.length > 1) return `${ip} is shared by ${listed}, so pods on other nodes are refused`;
    const isRemote = isPrivateAddress(ip) && names.some((name) => remoteNodes.includes(name));
    return isRemote && anyCidrContains(localSubnets, ip)
      ? `${ip} is in a local subnet, but leads pods to ${listed} at another site`
      : [];
  });
  if (conflicts.length === 0) return null;
  return NODE_ADDRESS_AMBIGUOUS.create(
    'pods/node addresses',
    `a node's address is ambiguous: ${conflicts.sort().slice(0, MAX_NAMED).join('; ')}`,
  );
}
