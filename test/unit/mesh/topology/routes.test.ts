/**
 * Checks routing tables against Weave Net 2 vectors, a reference implementation and mesh-wide
 * properties.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { formatPeerName, type PeerName, parsePeerName } from '../../../../lib/core/peer-name.ts';
import { encodeTopology } from '../../../../mesh/topology/legacy-topology-codec.ts';
import { LinkGraphBuilder } from '../../../../mesh/topology/link-graph.ts';
import { PeerTable } from '../../../../mesh/topology/peer-table.ts';
import type { PeerRoutingInput, TopologyView } from '../../../../mesh/topology/routes.ts';
import { fc } from '../../../support/fast-check.ts';
import { computeRoutes, entry, link, linkMap, seededRandom } from '../../../support/topology.ts';
import { loadVectors } from '../../../support/vectors.ts';

interface Link {
  readonly from: number;
  readonly to: number;
  readonly established: boolean;
}

function viewOf(names: readonly number[], links: readonly Link[]): TopologyView {
  const peers = new Map<PeerName, PeerRoutingInput>();
  for (const name of names) {
    const own = links.filter((link) => link.from === name);
    const connections = new Map(
      own.map(({ to, established }) => [
        to as PeerName,
        { remotePeer: to as PeerName, established },
      ]),
    );
    peers.set(name as PeerName, { connections });
  }
  return { peers };
}

interface RouteVectors {
  readonly cases: readonly {
    readonly name: string;
    readonly peers: readonly string[];
    readonly connections: readonly {
      readonly from: string;
      readonly to: string;
      readonly established: boolean;
    }[];
    readonly routes: Readonly<
      Record<
        string,
        {
          readonly unicast: Readonly<Record<string, string>>;
          readonly unicast_all: Readonly<Record<string, string>>;
          readonly broadcast: Readonly<Record<string, readonly string[]>>;
          readonly broadcast_all: Readonly<Record<string, readonly string[]>>;
        }
      >
    >;
    readonly random_neighbour_count: Readonly<Record<string, Readonly<Record<string, number>>>>;
  }[];
}

const unicastRecord = (table: ReadonlyMap<PeerName, PeerName>, self: string) => ({
  // Weave Net 2 includes the local peer in its table, with an all-zero next hop.
  [self]: '00:00:00:00:00:00',
  ...Object.fromEntries([...table].map(([to, via]) => [formatPeerName(to), formatPeerName(via)])),
});
const hopTexts = (hops: readonly PeerName[]) => [...hops].sort((a, b) => a - b).map(formatPeerName);

for (const item of loadVectors<RouteVectors>('routes.json').cases) {
  test(`routing tables match Weave Net 2 for the topology ${item.name}`, () => {
    const links = item.connections.map(({ from, to, established }) => ({
      from: parsePeerName(from),
      to: parsePeerName(to),
      established,
    }));
    const view = viewOf(item.peers.map(parsePeerName), links);
    for (const [self, expected] of Object.entries(item.routes)) {
      const routes = computeRoutes(view, parsePeerName(self));
      assert.deepEqual(unicastRecord(routes.unicast, self), expected.unicast);
      assert.deepEqual(unicastRecord(routes.gossipUnicast, self), expected.unicast_all);
      const broadcast = [...routes.broadcast].map(([s, hops]) => [
        formatPeerName(s),
        hopTexts(hops),
      ]);
      assert.deepEqual(Object.fromEntries(broadcast), expected.broadcast);
      for (const [source, hops] of Object.entries(expected.broadcast_all)) {
        assert.deepEqual(hopTexts(routes.gossipBroadcastHops(parsePeerName(source))), hops);
      }
      for (const [except, count] of Object.entries(item.random_neighbour_count[self] ?? {})) {
        const excluded = except === 'none' ? null : parsePeerName(except);
        assert.equal(routes.randomNeighbourCount(excluded), count);
        const picked = routes.randomNeighbours(excluded, seededRandom(count));
        assert.equal(new Set(picked).size, count);
        assert.ok(excluded === null || !picked.includes(excluded));
      }
    }
  });
}

/** Reference breadth-first search that follows section 7.1 of the specification literally. */
function referenceWalk(
  view: TopologyView,
  start: PeerName,
  stop: PeerName | null,
  strict: boolean,
) {
  const table = new Map<PeerName, PeerName | 0>([[start, 0]]);
  let level = [start];
  while (level.length > 0) {
    level.sort((a, b) => a - b);
    const next: PeerName[] = [];
    for (const current of level) {
      if (current === stop) return { met: true, table };
      for (const { remotePeer, established } of view.peers.get(current)!.connections.values()) {
        if (strict && !established) continue;
        if (table.has(remotePeer)) continue;
        const back = view.peers.get(remotePeer)!.connections.get(current);
        if (strict && back?.established !== true) continue;
        next.push(remotePeer);
        table.set(remotePeer, current === start ? remotePeer : (table.get(current) as PeerName));
      }
    }
    level = next;
  }
  return { met: false, table };
}

function referenceBroadcast(
  view: TopologyView,
  self: PeerName,
  source: PeerName,
  strict: boolean,
): PeerName[] {
  const { met, table } = referenceWalk(view, source, self, strict);
  if (!met) return [];
  return [...view.peers.get(self)!.connections.values()]
    .filter(({ remotePeer, established }) => {
      const back = view.peers.get(remotePeer)!.connections.get(self);
      const usable = !strict || (established && back?.established === true);
      return usable && !table.has(remotePeer);
    })
    .map(({ remotePeer }) => remotePeer);
}

/** Generates topologies with random peer names and directed links that may be asymmetric. */
const anyTopology = fc
  .uniqueArray(fc.integer({ min: 1, max: 2 ** 48 - 1 }), { minLength: 1, maxLength: 12 })
  .chain((names) => {
    const peer = fc.constantFrom(...names);
    const directed = fc.record({ from: peer, to: peer, established: fc.boolean() });
    const pair = fc.tuple(peer, peer);
    return fc
      .tuple(fc.array(directed, { maxLength: 20 }), fc.array(pair, { maxLength: 30 }))
      .map(([loose, pairs]) => {
        const both = pairs.flatMap(([from, to]) => [
          { from, to, established: true },
          { from: to, to: from, established: true },
        ]);
        return { names, links: [...loose, ...both].filter(({ from, to }) => from !== to) };
      });
  });

const sorted = (hops: readonly PeerName[]): PeerName[] => [...hops].sort((a, b) => a - b);

test('routing tables match a reference implementation for any topology', async () => {
  await fc.assert(
    fc.property(anyTopology, ({ names, links }) => {
      const view = viewOf(names, links);
      for (const self of view.peers.keys()) {
        const routes = computeRoutes(view, self);
        for (const strict of [true, false]) {
          const { table } = referenceWalk(view, self, null, strict);
          table.delete(self);
          assert.deepEqual(strict ? routes.unicast : routes.gossipUnicast, sortedMap(table));
          for (const source of view.peers.keys()) {
            const hops = strict ? routes.broadcast.get(source) : routes.gossipBroadcastHops(source);
            const expected = referenceBroadcast(view, self, source, strict);
            assert.deepEqual(sorted(hops ?? []), sorted(expected));
          }
        }
      }
    }),
    { numRuns: 300 },
  );
});

function sortedMap<V>(map: ReadonlyMap<PeerName, V>): Map<PeerName, V> {
  return new Map([...map].sort(([a], [b]) => a - b));
}

test('in a symmetric topology, every reachable peer receives each broadcast exactly once', async () => {
  const names = fc.uniqueArray(fc.integer({ min: 1, max: 999 }), { minLength: 2, maxLength: 14 });
  const graph = names.chain((list) =>
    fc.tuple(
      fc.constant(list),
      fc.array(fc.tuple(fc.constantFrom(...list), fc.constantFrom(...list)), { maxLength: 40 }),
    ),
  );
  await fc.assert(
    fc.property(graph, ([list, pairs]) => {
      const links = pairs
        .filter(([a, b]) => a !== b)
        .flatMap(([a, b]) => [
          { from: a, to: b, established: true },
          { from: b, to: a, established: true },
        ]);
      const view = viewOf(list, links);
      const routes = new Map([...view.peers.keys()].map((p) => [p, computeRoutes(view, p)]));
      for (const [source, own] of routes) {
        for (const strict of [true, false]) {
          const copies = new Map<PeerName, number>();
          const queue = [source];
          for (const at of queue) {
            const table = routes.get(at)!;
            const hops = strict ? table.broadcast.get(source)! : table.gossipBroadcastHops(source);
            for (const hop of hops) {
              copies.set(hop, (copies.get(hop) ?? 0) + 1);
              assert.ok(queue.length <= list.length, 'a broadcast is looping');
              queue.push(hop);
            }
          }
          const expected = new Map([...own.unicast.keys()].map((peer) => [peer, 1]));
          assert.deepEqual(sortedMap(copies), sortedMap(expected));
        }
        assert.deepEqual(own.broadcastBranches(source), own.unicast);
        for (const [relay, table] of routes) {
          const behind = [...table.broadcastBranches(source)];
          const hops = new Set(behind.map(([, hop]) => hop));
          assert.deepEqual(sorted([...hops]), sorted(table.broadcast.get(source)!));
          // A peer reached through a next hop is either that hop or in the hop's own broadcast
          // subtree.
          for (const [peer, hop] of behind) {
            assert.ok(peer === hop || routes.get(hop)?.broadcastBranches(source).has(peer));
            assert.notEqual(peer, relay);
          }
        }
      }
    }),
    { numRuns: 300 },
  );
});

test('a neighbour is chosen for gossip with a probability proportional to the number of peers behind it', () => {
  // Neighbour 2 is a leaf (weight 1) and neighbour 3 leads to eight more peers (weight 9). Both are
  // always selected, so the weights only decide which comes first.
  const names = [1, 2, 3, 11, 12, 13, 14, 15, 16, 17, 18];
  const pairs = [[1, 2], [1, 3], ...names.slice(3).map((name) => [3, name])] as [number, number][];
  const links = pairs.flatMap(([a, b]) => [
    { from: a, to: b, established: true },
    { from: b, to: a, established: true },
  ]);
  const routes = computeRoutes(viewOf(names, links), 1 as PeerName);
  const random = seededRandom(7);
  let heavyFirst = 0;
  for (let i = 0; i < 1000; i++) {
    if (routes.randomNeighbours(null, random)[0] === 3) heavyFirst += 1;
  }
  assert.ok(heavyFirst > 860 && heavyFirst < 940, `${heavyFirst} of 1000, 900 expected`);
});

test('no routes are calculated for a local peer or broadcast source that is missing from the topology', () => {
  const view = viewOf([1, 2], [{ from: 1, to: 2, established: true }]);
  const unknownPeerRoutes = computeRoutes(view, 9 as PeerName);
  assert.equal(unknownPeerRoutes.unicast.size + unknownPeerRoutes.gossipUnicast.size, 0);
  assert.deepEqual(unknownPeerRoutes.gossipBroadcastHops(1 as PeerName), []);
  assert.deepEqual(unknownPeerRoutes.broadcast.get(1 as PeerName), []);
  assert.deepEqual(unknownPeerRoutes.randomNeighbours(null, seededRandom(1)), []);
  assert.deepEqual(computeRoutes(view, 1 as PeerName).gossipBroadcastHops(9 as PeerName), []);
});

test('route calculation ignores links to peers that have no topology entry', () => {
  const view = viewOf([1], [{ from: 1, to: 2, established: true }]);
  assert.equal(computeRoutes(view, 1 as PeerName).gossipUnicast.size, 0);
});

test('incremental route calculation gives the same routes as a full calculation', () => {
  const random = seededRandom(5);
  const below = (limit: number): number => Math.floor(random.float() * limit);
  const localPeer = { name: 1 as PeerName, nickname: 'host1', uid: 1n, shortId: null };
  const table = new PeerTable({ localPeer }, { random });
  const reader = new LinkGraphBuilder();
  for (let version = 1n; version <= 300n; version++) {
    if (below(4) === 0) {
      const remotePeer = (2 + below(12)) as PeerName;
      table.addConnection({ remotePeer, remoteTcpAddr: '', outbound: true });
      table.setEstablished(remotePeer, below(3) > 0);
    } else {
      const links = Array.from({ length: below(5) }, () =>
        link(1 + below(14), { established: below(4) > 0 }),
      );
      const changed = entry(2 + below(12), { version, connections: linkMap(links) });
      table.applyUpdate(encodeTopology([changed]));
    }
    if (below(10) === 0) table.collectGarbage();
    if (below(2) === 0) continue;
    const routes = computeRoutes(table, localPeer.name, reader);
    const expected = computeRoutes({ peers: table.peers }, localPeer.name);
    assert.deepEqual(routes.unicast, expected.unicast);
    assert.deepEqual(routes.gossipUnicast, expected.gossipUnicast);
    assert.deepEqual(routes.broadcast, expected.broadcast);
  }
});

const bothWays = (pairs: readonly (readonly [number, number])[]): Link[] =>
  pairs.flatMap(([from, to]) => [
    { from, to, established: true },
    { from: to, to: from, established: true },
  ]);

test('a relay is left for a clearly cheaper one, and the default returns when it is as cheap', () => {
  const links = bothWays([3, 4, 5].flatMap((relay) => [[1, relay] as const, [2, relay] as const]));
  const routes = computeRoutes(viewOf([1, 2, 3, 4, 5], links), 1 as PeerName);
  let hops = routes.unicast;
  for (const [costs, relay] of [
    [[100, 81, 81], 3],
    [[100, 79, 81], 4],
    [[100, 99, 81], 4],
    [[100, 99, 79], 5],
    [[100, 100, 100], 3],
  ] as const) {
    const before = hops;
    hops = routes.selectRelays((a, b) => costs[Math.max(a, b) - 3] as number, before);
    assert.equal(hops.get(2 as PeerName), relay, `${costs}`);
    assert.equal(hops === before, before.get(2 as PeerName) === relay);
  }
});

test('frames take a path with the fewest hops even if all routers disagree about costs', async () => {
  const names = [1, 2, 3, 4, 5, 6, 7, 8] as PeerName[];
  const name = fc.constantFrom(...names);
  await fc.assert(
    fc.property(
      fc.array(fc.tuple(name, name), { minLength: 8, maxLength: 20 }),
      fc.nat(),
      (pairs, seed) => {
        const view = viewOf(names, bothWays(pairs));
        const random = seededRandom(seed);
        const all = names.map((self) => computeRoutes(view, self));
        const plain = all.map(({ unicast }) => unicast);
        const chosen = all.map((routes) => routes.selectRelays(() => random.float(), new Map()));
        const countHops = (tables: typeof plain, from: PeerName, to: PeerName): number => {
          let count = 0;
          for (let at = from; at !== to && count < names.length; count++)
            at = tables[at - 1]?.get(to) as PeerName;
          return count;
        };
        for (const from of names) {
          for (const to of names)
            assert.equal(countHops(chosen, from, to), countHops(plain, from, to));
        }
      },
    ),
  );
});
