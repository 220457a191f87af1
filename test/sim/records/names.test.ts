/**
 * Checks that DNS names converge in simulated meshes despite partitions, restarts and slow
 * connections.
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { computeNameEntryKey, isLiveNameEntry } from '../../../dns/name-entry.ts';
import {
  type DnsNameRegistry,
  UNREACHABLE_PEER_DNS_RETENTION_MS,
} from '../../../dns/name-registry.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { converge } from '../world/expect.ts';
import { addNames } from '../world/machines.ts';
import { forSeeds, type SeededRandom } from '../world/seeded-random.ts';
import { SimNetwork } from '../world/sim-network.ts';
import type { SimNode } from '../world/sim-node.ts';

const MINUTE = 60_000;
const HOSTNAMES = ['web', 'Web', 'db', 'a.sub', 'cache'].map((name) => `${name}.weave.local.`);

/**
 * A router and its name registry. After the router is killed, `names` can still be read but no
 * longer changes.
 */
interface Peer {
  node: SimNode;
  names: DnsNameRegistry;
}

class NamesMesh {
  readonly network: SimNetwork;
  readonly peers: Peer[];
  readonly #random: SeededRandom;

  constructor(random: SeededRandom, count: number) {
    this.#random = random;
    this.network = new SimNetwork(random, { blockProbability: 0.3 });
    this.peers = Array.from({ length: count }, (_, i) => this.#start((i + 1) as PeerName));
    for (const { node } of this.peers.slice(1)) node.connect([this.first.node]);
  }

  get first(): Peer {
    return this.peers[0] as Peer;
  }

  /** Registers or removes a random name on a random peer. */
  change(): void {
    const { names } = this.#random.pick(this.peers);
    const hostname = this.#random.pick(HOSTNAMES);
    const containerId = `c${this.#random.below(3)}`;
    if (this.#random.chance(0.3)) {
      names.remove(this.#random.chance(0.5) ? { containerId } : { hostname });
      return;
    }
    const type = this.#random.chance(0.7) ? 'A' : 'AAAA';
    const data =
      type === 'A' ? `10.32.0.${this.#random.below(4)}` : `fd00::${1 + this.#random.below(3)}`;
    names.register(hostname, containerId, { type, data });
  }

  /** Kills a router and restarts it without its registered names. */
  restart(index: number): void {
    const { node } = this.peers[index] as Peer;
    node.kill();
    const peer = this.#start(node.name);
    this.peers[index] = peer;
    peer.node.connect([this.first.node === node ? (this.peers[1] as Peer).node : this.first.node]);
  }

  /**
   * Returns whether every peer's table contains exactly the names that the peers have registered.
   */
  agrees(peers: readonly Peer[] = this.peers): boolean {
    const wanted = this.#serialise(
      peers.flatMap(({ names }) => [...names.listLocalEntries()].map(computeNameEntryKey)),
    );
    return peers.every(
      ({ names }) =>
        this.#serialise([...names.table.all()].filter(isLiveNameEntry).map(computeNameEntryKey)) ===
        wanted,
    );
  }

  #serialise(identities: readonly string[]): string {
    return [...identities].sort().join('\n');
  }

  #start(name: PeerName): Peer {
    const node = this.network.addNode({ name });
    return { node, names: addNames(node) };
  }
}

const nodesOf = (peers: readonly Peer[]): SimNode[] => peers.map(({ node }) => node);

test('a DNS name change reaches all peers within a second', () => {
  forSeeds(3000, 4, (random) => {
    const mesh = new NamesMesh(random, 5);
    converge(mesh.network, nodesOf(mesh.peers), 2 * MINUTE);
    mesh.network.run(MINUTE);
    for (let i = 0; i < 20; i++) {
      mesh.change();
      mesh.network.runUntil(() => mesh.agrees(), 1_000, 'DNS convergence');
    }
  });
});

test('both sides of a partition keep updating DNS names and converge after it heals', () => {
  forSeeds(3100, 6, (random) => {
    const mesh = new NamesMesh(random, 6);
    converge(mesh.network, nodesOf(mesh.peers), 2 * MINUTE);
    for (let i = 0; i < 20; i++) mesh.change();
    mesh.network.runUntil(() => mesh.agrees(), MINUTE, 'convergence before the partition');
    const left = mesh.peers.slice(0, 3);
    const right = mesh.peers.slice(3);
    mesh.network.partition(nodesOf(left), nodesOf(right));
    for (let i = 0; i < 20; i++) {
      mesh.change();
      mesh.network.run(random.below(5_000));
    }
    mesh.network.runUntil(
      () => mesh.agrees(left) && mesh.agrees(right),
      4 * MINUTE,
      'convergence within each partition',
    );
    mesh.network.heal();
    mesh.network.runUntil(
      () => mesh.agrees(),
      14 * MINUTE,
      'convergence after the partition heals',
    );
  });
});

test('when a peer restarts with no saved state, all peers remove its old DNS names', () => {
  forSeeds(3200, 5, (random) => {
    const mesh = new NamesMesh(random, 4);
    converge(mesh.network, nodesOf(mesh.peers), 2 * MINUTE);
    for (let round = 0; round < 6; round++) {
      for (let i = 0; i < 5; i++) mesh.change();
      mesh.network.run(random.below(2_000));
      if (random.chance(0.5)) mesh.restart(random.below(4));
      else mesh.network.breakConnection();
    }
    mesh.network.runUntil(() => mesh.agrees(), 5 * MINUTE, 'DNS convergence');
  });
});

test('the DNS names of a crashed peer are removed after the grace period', () => {
  forSeeds(3300, 4, (random) => {
    const mesh = new NamesMesh(random, 5);
    converge(mesh.network, nodesOf(mesh.peers), 2 * MINUTE);
    for (let i = 0; i < 20; i++) mesh.change();
    mesh.network.runUntil(() => mesh.agrees(), MINUTE, 'DNS convergence');
    const [dead] = mesh.peers.splice(2, 1);
    dead?.node.kill();
    mesh.network.runUntil(
      () => mesh.agrees(),
      UNREACHABLE_PEER_DNS_RETENTION_MS + 5_000,
      "expiry of the unreachable peer's DNS records",
    );
  });
});

test('DNS tombstones expire and are not reintroduced by neighbours', () => {
  forSeeds(3400, 2, (random) => {
    const mesh = new NamesMesh(random, 4);
    converge(mesh.network, nodesOf(mesh.peers), 2 * MINUTE);
    for (let i = 0; i < 40; i++) {
      mesh.change();
      mesh.network.run(random.below(60_000));
    }
    mesh.network.run(40 * MINUTE);
    for (const { names } of mesh.peers) assert.equal(names.table.tombstoneCount, 0);
    assert.ok(mesh.agrees());
  });
});
