/** Assertions and convergence checks for simulated meshes. */
import assert from 'node:assert/strict';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { SimNetwork } from './sim-network.ts';
import type { SimNode } from './sim-node.ts';

/** Formats a router's view of the topology as a string for comparison. */
export function formatTopologyView(node: SimNode): string {
  const entries = [...node.mesh.topology.peers.values()].sort((a, b) => a.name - b.name);
  const lines = entries.map(({ name, uid, version, shortId, nickname, connections }) => {
    const links = [...connections.values()]
      .sort((a, b) => a.remotePeer - b.remotePeer)
      .map(
        (link) => `${link.remotePeer}${link.outbound ? '>' : '<'}${link.established ? '+' : '-'}`,
      );
    return `${name} ${nickname} ${uid} ${version} ${shortId} ${links.join(' ')}`;
  });
  return lines.join('\n');
}

function hasSameVersions(node: SimNode, other: SimNode): boolean {
  const { peers } = node.mesh.topology;
  const theirs = other.mesh.topology.peers;
  if (peers.size !== theirs.size) return false;
  for (const { name, version } of peers.values()) {
    if (theirs.get(name)?.version !== version) return false;
  }
  return true;
}

/**
 * Returns whether the nodes agree on a topology that contains exactly these nodes, and all have
 * routes to each other.
 */
export function isConverged(nodes: readonly SimNode[]): boolean {
  const [first] = nodes;
  if (first === undefined) return true;
  // Compare versions first, because formatting the full topology is slow.
  if (!nodes.every((node) => hasSameVersions(node, first))) return false;
  const names = new Set(nodes.map(({ name }) => name));
  const view = formatTopologyView(first);
  return nodes.every((node) => {
    const { peers } = node.mesh.topology;
    if (peers.size !== names.size || formatTopologyView(node) !== view) return false;
    const { unicast } = node.mesh.routes;
    return unicast.size === names.size - 1 && unicast.keys().every((name) => names.has(name));
  });
}

/** Returns whether every node has exactly one established connection to every other node. */
export function isFullMesh(nodes: readonly SimNode[]): boolean {
  return nodes.every((node) => {
    const connections = node.status().connections.filter(({ state }) => state === 'established');
    return connections.length === nodes.length - 1;
  });
}

export function converge(network: SimNetwork, nodes: readonly SimNode[], limitMs: number): void {
  network.runUntil(() => isConverged(nodes), limitMs, 'convergence');
}

/**
 * Follows the forwarding tables to count how many copies of a broadcast from `source` reach each
 * peer.
 */
function broadcastDeliveries(
  nodes: readonly SimNode[],
  source: SimNode,
): ReadonlyMap<PeerName, number> {
  const byName = new Map(nodes.map((node) => [node.name, node]));
  const deliveries = new Map<PeerName, number>();
  const queue: PeerName[] = [source.name];
  for (let at = 0; at < queue.length && at < 10_000; at++) {
    const node = byName.get(queue[at] as PeerName) as SimNode;
    const hops = node.overlays[0]?.forwarding.broadcast.get(source.name) ?? [];
    for (const hop of hops) {
      deliveries.set(hop, (deliveries.get(hop) ?? 0) + 1);
      queue.push(hop);
    }
  }
  return deliveries;
}

/** Asserts that a broadcast frame from any node reaches every other node exactly once. */
export function assertBroadcastsArriveOnce(network: SimNetwork, nodes: readonly SimNode[]): void {
  // Wait until the topology is stable. Routes are recalculated shortly after it converges, and a
  // peer may still be redialling.
  let view: string;
  do {
    converge(network, nodes, 600_000);
    view = formatTopologyView(nodes[0] as SimNode);
    network.run(1_500);
  } while (!isConverged(nodes) || formatTopologyView(nodes[0] as SimNode) !== view);
  for (const source of nodes) {
    const deliveries = broadcastDeliveries(nodes, source);
    for (const node of nodes) {
      const expected = node === source ? undefined : 1;
      assert.equal(deliveries.get(node.name), expected, `frames ${source.name} -> ${node.name}`);
    }
  }
}

/** Asserts that no two nodes have the same short ID. */
export function assertUniqueShortIds(nodes: readonly SimNode[]): void {
  const ids = nodes.map((node) => node.mesh.topology.self.shortId);
  assert.equal(new Set(ids).size, nodes.length, `short ids ${ids.join(' ')}`);
}
