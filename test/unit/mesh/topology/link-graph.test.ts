/** Tests that the link graph's cache gives the same result as reading every link. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { LinkGraphBuilder, type PeerRoutingInput } from '../../../../mesh/topology/link-graph.ts';
import { forSeeds } from '../../../sim/world/seeded-random.ts';

test('a link graph from cached links equals one built from scratch', () => {
  forSeeds(9400, 5, (random) => {
    const names = Array.from({ length: 200 }, (_, i) => (7 * i + 1) as PeerName);
    const peers = new Map<PeerName, PeerRoutingInput>(
      names.map((name) => [name, { connections: new Map() }]),
    );
    /** Randomly adds, updates or removes one link of a random peer. */
    const change = (): void => {
      const name = random.pick(names);
      const connections = new Map(peers.get(name)?.connections);
      // Some links point to the peer itself or to a peer that does not exist.
      const remotePeer = random.chance(0.05) ? (3 as PeerName) : random.pick(names);
      if (connections.size > 4 || random.chance(0.3)) {
        connections.delete(random.pick([...connections.keys(), remotePeer]));
      } else connections.set(remotePeer, { remotePeer, established: random.chance(0.8) });
      peers.set(name, { connections });
    };
    for (let i = 0; i < 2_000; i++) change();
    const reader = new LinkGraphBuilder();
    const read = () => reader.read({ peers }, names[0]!);
    read();
    for (let round = 0; round < 60; round++) {
      for (let count = random.below(4); count > 0; count--) change();
      if (random.chance(0.2)) peers.delete(random.pick(names));
      const expected = new LinkGraphBuilder().read({ peers }, names[0]!);
      assert.deepEqual(read(), expected);
    }
    assert.equal(read(), read(), 'nothing is rebuilt without a change');
  });
});
