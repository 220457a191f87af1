/** Tests how routers in a large network select the peers that they stay connected to. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import {
  findHashRingNeighbours,
  HashRings,
  LinkSelector,
  UNNEEDED_LINK_GRACE_PERIOD_MS,
} from '../../../../mesh/topology/link-selector.ts';
import type { PeerLink } from '../../../../mesh/topology/peer-entry.ts';
import { entry, seededRandom } from '../../../support/topology.ts';

const HOSTS = 1000;

/**
 * Returns the ring neighbours of every host, for a realistic mix of random and sequential peer
 * names.
 */
function ringsOf(seed: number): Map<PeerName, Set<PeerName>> {
  const random = seededRandom(seed);
  const names = Array.from({ length: HOSTS }, (_, i) =>
    i % 2 === 0 ? 0x0242_0000_0000 + i : Math.floor(random.float() * 2 ** 48),
  ) as PeerName[];
  const rings = new HashRings(names);
  return new Map(names.map((name) => [name, rings.neighboursOf(name)]));
}

test('in a partial mesh, each host selects at most eight neighbours, and the selection is mutual', () => {
  const rings = ringsOf(1);
  for (const [name, neighbours] of rings) {
    assert.ok(neighbours.size >= 4 && neighbours.size <= 8, `${neighbours.size} neighbours`);
    for (const neighbour of neighbours) assert.ok(rings.get(neighbour)?.has(name));
    assert.deepEqual(findHashRingNeighbours(name, rings.keys()), neighbours);
  }
  assert.equal(findHashRingNeighbours(1 as PeerName, [1 as PeerName]).size, 0);
  assert.deepEqual([...findHashRingNeighbours(1 as PeerName, [1, 2] as PeerName[])], [2]);
});

test('a 1,000-host mesh stays connected when 20% of the hosts fail simultaneously', () => {
  for (let seed = 1; seed <= 5; seed++) {
    const rings = ringsOf(seed);
    const random = seededRandom(100 + seed);
    const living = new Set([...rings.keys()].filter(() => random.float() >= 0.2));
    const [first] = living as Set<PeerName>;
    const reached = new Set([first as PeerName]);
    // Breadth-first search: iterating over a Set also visits the names added during the loop.
    for (const name of reached) {
      for (const next of rings.get(name) ?? []) if (living.has(next)) reached.add(next);
    }
    assert.equal(reached.size, living.size);
  }
});

test('a hub in a 4,000-host mesh quickly finds the connections that it can close', () => {
  const names = Array.from({ length: 4 * HOSTS }, (_, i) => (0x0242_0000_0000 + i) as PeerName);
  const [hub, second, third] = names as [PeerName, PeerName, PeerName];
  const hubs = [hub, second, third];
  const linksOf = (name: PeerName): PeerName[] =>
    hubs.includes(name) ? names.filter((other) => other !== name) : hubs;
  const peers = new Map(
    names.map((name) => {
      const connections = new Map(linksOf(name).map((other) => [other, {} as PeerLink]));
      return [name, entry(name, { connections })];
    }),
  );
  const links = new LinkSelector(
    { localPeer: hub, fullMeshLimit: 50, connLimit: 100 },
    { random: seededRandom(1) },
  );
  const before = process.cpuUsage();
  const ended = [0, UNNEEDED_LINK_GRACE_PERIOD_MS].map((nowMs) =>
    links.findUnneededLinks(peers, () => 50, nowMs),
  );
  // The other hosts depend on their three hub links, so only the links between hubs are closed.
  assert.deepEqual(ended, [[second], [second, third]]);
  assert.ok(process.cpuUsage(before).user < 600_000);
});
