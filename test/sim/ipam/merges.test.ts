/**
 * Tests IPAM startup and ring merges while hosts allocate continuously. Connected hosts must never
 * allocate the same address, they must converge on one ring, and earlier duplicates must be
 * reported. Set `SIM_SEED` to repeat a run, or `IPAM_SIM_SEEDS` to change the number of seeds.
 *
 * @suite release
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { IpamInitMode } from '../../../ipam/allocator-types.ts';
import { DEFAULT_IPAM_TUNING } from '../../../ipam/tuning.ts';
import {
  formatIpv4Cidr,
  type NumericIpv4Cidr,
  parseIpv4Cidr,
} from '../../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { searchSize } from '../../support/thoroughness.ts';
import { expectIpamConverged, expectNoLeakedAddresses } from '../world/ipam-final.ts';
import type { IpamHost } from '../world/ipam-host.ts';
import { forSeedsOfBothSizes, ipamTuningFor } from '../world/ipam-sizes.ts';
import { IpamWorld, type IpamWorldOptions } from '../world/ipam-world.ts';
import { forSeeds, type SeededRandom } from '../world/seeded-random.ts';

const SECOND = 1_000;
const MINUTE = 60 * SECOND;
const SEEDS = Number(process.env['IPAM_SIM_SEEDS'] ?? searchSize(3, 250));

const CONSENSUS = (): IpamInitMode => ({ mode: 'consensus', peers: null });
const seedsOf = (...peers: number[]): IpamInitMode => ({
  mode: 'seed',
  peers: peers as PeerName[],
});

function makeWorld(random: SeededRandom, options: Partial<IpamWorldOptions>): IpamWorld {
  return new IpamWorld(
    {
      hosts: 3,
      universe: parseIpv4Cidr('10.32.0.0/25'),
      init: CONSENSUS,
      reclaimAfterMs: null,
      tuning: ipamTuningFor(random),
      loss: random.pick([0, 0, 0.02, 0.2]),
      maxDelayMs: random.pick([1, 10, 200]),
      apart: true,
      ...options,
    },
    random,
  );
}

/** Makes every host allocate and release addresses at random intervals. */
function keepAllocating(world: IpamWorld, random: SeededRandom): void {
  const use = (): void => {
    if (world.isResting) return;
    for (const host of world.up) {
      if (host.isSuspended || random.chance(0.5)) continue;
      const workloads = [...host.workloads.values()];
      if (workloads.length > 10 || (workloads.length > 0 && random.chance(0.2))) {
        host.release(random.pick(workloads));
      } else if (host.waiting.size < 3) host.allocate();
    }
    world.after(random.pick([5, 50, 500, 2_000]), use);
  };
  use();
}

/** Brings the links up at random times, possibly while consensus is in progress. */
function linkSoon(
  world: IpamWorld,
  random: SeededRandom,
  links: readonly (readonly [number, number])[],
  withinMs = random.pick([1, 100, 2_000]),
): void {
  for (const [a, b] of links) {
    world.after(random.float() * withinMs, () => world.link(a as PeerName, b as PeerName));
  }
}

function startAll(world: IpamWorld, random: SeededRandom): void {
  for (const host of world.hosts) {
    world.after(random.float() * random.pick([1, 100, 3_000]), () => world.start(host));
  }
}

/**
 * Runs the simulation until it settles. `IpamWorld.check` verifies the invariants after each step.
 */
function finish(world: IpamWorld, random: SeededRandom): void {
  world.run(10 * SECOND, SECOND);
  world.run(40 * SECOND);
  world.isResting = true;
  // Allocating every address doubles the run time, so do it for only some seeds.
  if (random.chance(0.2)) expectNoLeakedAddresses(world);
  else expectIpamConverged(world);
}

function simulate(name: string, first: number, run: (random: SeededRandom) => void): void {
  test(name, () => forSeedsOfBothSizes(first, SEEDS, run));
}

const chain = (count: number): [number, number][] =>
  Array.from({ length: count - 1 }, (_, i) => [i + 1, i + 2]);

for (const hosts of [3, 4, 8]) {
  simulate(`IPAM converges when ${hosts} hosts start in a star topology`, 100_000, (r) => {
    const world = makeWorld(r, { hosts, targets: (host) => (host === 1 ? 0 : 1) });
    startAll(world, r);
    keepAllocating(world, r);
    const others = Array.from({ length: hosts - 1 }, (_, i): [number, number] => [1, i + 2]);
    linkSoon(world, r, others, 5_000);
    finish(world, r);
  });
}

simulate('IPAM converges when four hosts start in a chain', 110_000, (random) => {
  const targets = (host: PeerName): number => (host === 1 ? 0 : 1);
  const world = makeWorld(random, { hosts: 4, targets });
  startAll(world, random);
  keepAllocating(world, random);
  linkSoon(world, random, chain(4), 4_000);
  finish(world, random);
});

simulate(
  'IPAM converges when five hosts each start with two configured peers',
  120_000,
  (random) => {
    const world = makeWorld(random, { hosts: 5, targets: () => 2 });
    startAll(world, random);
    keepAllocating(world, random);
    const links = [1, 2, 3, 4, 5].flatMap((host): [number, number][] => [
      [host, (host % 5) + 1],
      [host, ((host + 1) % 5) + 1],
    ]);
    linkSoon(world, random, links, 4_000);
    finish(world, random);
  },
);

simulate('two separate IPAM rings merge while hosts are allocating', 130_000, (random) => {
  const hosts = random.pick([2, 4, 6]);
  const world = makeWorld(random, { hosts, targets: () => 0 });
  startAll(world, random);
  keepAllocating(world, random);
  const half = hosts / 2;
  const own = chain(hosts).filter(([a]) => a !== half);
  linkSoon(world, random, own, 10);
  world.run(MINUTE);
  world.link(half as PeerName, (half + 1) as PeerName);
  finish(world, random);
});

simulate('IPAM converges when a new network includes a legacy peer', 220_000, (random) => {
  const hosts = random.pick([3, 4]);
  const originals = [1 + random.below(hosts)];
  const targets = (host: PeerName): number => (host === 1 ? 0 : 1);
  const world = makeWorld(random, { hosts, targets, legacyPeers: originals });
  startAll(world, random);
  keepAllocating(world, random);
  const others = Array.from({ length: hosts - 1 }, (_, i): [number, number] => [1, i + 2]);
  linkSoon(world, random, others, 5_000);
  finish(world, random);
});

simulate('a v3 network merges with a legacy peer that has its own ring', 230_000, (random) => {
  const world = makeWorld(random, { hosts: 4, targets: () => 0, legacyPeers: [4] });
  startAll(world, random);
  keepAllocating(world, random);
  linkSoon(world, random, [
    [1, 2],
    [2, 3],
  ]);
  world.run(MINUTE);
  world.link(random.pick([1, 2, 3]) as PeerName, 4 as PeerName);
  finish(world, random);
});

simulate('three separate IPAM rings merge sequentially or concurrently', 140_000, (random) => {
  const world = makeWorld(random, { hosts: 6, targets: () => 0 });
  startAll(world, random);
  keepAllocating(world, random);
  linkSoon(world, random, [
    [1, 2],
    [3, 4],
    [5, 6],
  ]);
  world.run(MINUTE);
  linkSoon(world, random, [
    [2, 3],
    [4, 5],
  ]);
  finish(world, random);
});

simulate('IPAM converges after a partition during the first start', 150_000, (random) => {
  const hosts = random.pick([4, 5, 6]);
  const world = makeWorld(random, { hosts, targets: () => random.pick([1, 2]) });
  startAll(world, random);
  keepAllocating(world, random);
  linkSoon(
    world,
    random,
    chain(hosts).filter(([a]) => a !== 2),
  );
  world.run(random.pick([SECOND, 10 * SECOND, MINUTE]));
  world.link(2 as PeerName, 3 as PeerName);
  finish(world, random);
});

simulate('IPAM converges when hosts have different seed lists', 160_000, (random) => {
  const lists = random.pick([
    [seedsOf(1, 3), seedsOf(1, 3), seedsOf(1)],
    [seedsOf(1), seedsOf(2), seedsOf(3)],
    [seedsOf(1, 2), seedsOf(2, 3), seedsOf(1, 3)],
    [seedsOf(1, 2, 3), seedsOf(1, 2), CONSENSUS()],
  ]);
  const init = (_: readonly PeerName[], host: PeerName): IpamInitMode =>
    lists[host - 1] as IpamInitMode;
  const world = makeWorld(random, { init });
  startAll(world, random);
  keepAllocating(world, random);
  linkSoon(world, random, chain(3), 5_000);
  finish(world, random);
});

simulate('hosts with different allocation ranges report a conflict', 240_000, (random) => {
  const ranges = ['10.32.0.0/25', '10.32.0.0/26', '10.32.0.32/27', '10.32.0.64/26'];
  const own = [1, 2, 3, 4].map(() => parseIpv4Cidr(random.pick(ranges)));
  const universeOf = (host: PeerName): NumericIpv4Cidr => own[host - 1] as NumericIpv4Cidr;
  const world = makeWorld(random, { hosts: 4, targets: () => 1, universeOf });
  startAll(world, random);
  keepAllocating(world, random);
  linkSoon(world, random, chain(4), 5_000);
  // Hosts with different ranges must not merge their rings, and must report the conflict.
  world.run(10 * SECOND, SECOND);
  world.run(MINUTE);
  for (const host of world.up) {
    const { conflict, entries } = host.status();
    const range = formatIpv4Cidr(universeOf(host.name));
    const isOdd = world.up.some(({ name }) => formatIpv4Cidr(universeOf(name)) !== range);
    if (isOdd && entries.length > 0)
      assert.ok(conflict !== null, `host${host.name} does not report the range conflict`);
  }
});

simulate(
  'IPAM converges after a partition when hosts expect different peer counts',
  170_000,
  (random) => {
    const numbers = [2, 2, random.pick([2, 3, 4]), random.pick([1, 2, 5])];
    const init = (_: readonly PeerName[], host: PeerName): IpamInitMode => ({
      mode: 'consensus',
      peers: numbers[host - 1] as number,
    });
    const world = makeWorld(random, { hosts: 4, init });
    startAll(world, random);
    keepAllocating(world, random);
    linkSoon(world, random, [
      [1, 2],
      [3, 4],
    ]);
    world.run(random.pick([100, 10 * SECOND]));
    linkSoon(world, random, [[2, 3]]);
    finish(world, random);
  },
);

simulate(
  'IPAM converges when hosts restart during consensus, with or without state',
  180_000,
  (random) => {
    const world = makeWorld(random, { hosts: 4, targets: (host) => (host === 1 ? 0 : 1) });
    startAll(world, random);
    keepAllocating(world, random);
    linkSoon(world, random, chain(4), 300);
    for (let i = 0; i < 5; i++) {
      world.run(random.pick([3, 30, 300]), 100);
      const host = random.pick(world.hosts);
      if (!host.isUp) continue;
      world.stop(host);
      if (random.chance(0.3)) host.disk = null;
      world.run(random.pick([1, 100]), 100);
      world.start(host);
    }
    finish(world, random);
  },
);

simulate(
  'a resumed host does not allocate from ranges taken over while it was suspended',
  190_000,
  (random) => {
    const world = makeWorld(random, { apart: false });
    keepAllocating(world, random);
    world.run(20 * SECOND);
    const [sleeper, remover] = world.hosts as [IpamHost, IpamHost];
    const before = new Set(sleeper.workloads.keys());
    world.suspend(sleeper);
    world.run(65 * SECOND);
    remover.takeOver(sleeper.name);
    world.run(35 * SECOND);
    world.wake(sleeper);
    // The resumed host is still isolated, so it must not allocate from its possibly stale ring.
    for (let i = 0; i < 5; i++) sleeper.allocate();
    world.run(random.pick([10, SECOND, 20 * SECOND]));
    const given = [...sleeper.workloads.keys()].filter((address) => !before.has(address));
    assert.deepEqual(given, []);
    world.heal();
    finish(world, random);
  },
);

function removeDuringPartition(r: SeededRandom): void {
  const world = makeWorld(r, { hosts: 5, apart: false });
  keepAllocating(world, r);
  world.run(3 * MINUTE);
  const victim = r.pick(world.hosts);
  if (r.chance(0.5)) world.kill(victim);
  world.split(2);
  world.run(MINUTE);
  for (let i = 0; i < 4; i++) {
    const host = r.pick(world.up);
    if (host !== victim) host.takeOver(victim.name, true);
    world.run(r.pick([10, 15 * SECOND]));
  }
  world.heal();
  finish(world, r);
}

simulate(
  'IPAM converges after a host is forcibly removed during a partition',
  200_000,
  removeDuringPartition,
);

test('the winner of a range conflict waits for the loser to report the addresses that it uses', () => {
  // With these seeds, the loser takes more than five seconds to give up the range.
  for (const seed of [200_223, 1_200_206]) forSeeds(seed, 1, removeDuringPartition);
});

simulate(
  'a host restored from an old disk does not allocate from its stale ring',
  210_000,
  (random) => {
    const world = makeWorld(random, { hosts: 4, apart: false, checksOwners: true });
    keepAllocating(world, random);
    for (let i = 0; i < 3; i++) {
      world.run(20 * SECOND);
      const host = random.pick(world.hosts);
      // The host with the newest ring may be unreachable.
      const other = random.pick(world.hosts);
      if (other !== host && random.chance(0.3)) world.cutOff(other);
      const disk = random.pick([...host.oldDisks, host.disk, null]);
      if (random.chance(0.5)) {
        world.stop(host);
        world.run(random.pick([10, 10 * SECOND]));
      }
      host.disk = disk;
      world.restart(host);
      if (random.chance(0.5)) world.heal();
    }
    world.heal();
    finish(world, random);
  },
);

// The first seed is chosen so that the message listing the addresses in use is lost.
simulate(
  'IPAM stays consistent when hosts leave while their workloads are running',
  250_018,
  (random) => {
    const world = makeWorld(random, { hosts: 4, apart: false });
    keepAllocating(world, random);
    for (let i = 0; i < 3; i++) {
      world.run(20 * SECOND);
      const host = random.pick(world.hosts);
      host.leave();
      world.run(random.pick([10, 2 * SECOND]), 100);
      world.kill(host);
      world.run(random.pick([10, 10 * SECOND]));
      host.dead = false;
      host.disk = null;
      world.start(host);
    }
    finish(world, random);
  },
);

simulate('a host waits for a peer that restarts long after confirming', 135_000, (random) => {
  const init = (): IpamInitMode => seedsOf(1, 2, 3);
  const world = makeWorld(random, { init, apart: false, loss: 0, maxDelayMs: 50 });
  const [host, peer] = world.hosts as [IpamHost, IpamHost];
  world.run(2 * MINUTE, MINUTE);
  world.restart(peer);
  for (let i = 0; i < 25; i++) {
    host.allocate();
    world.run(10);
  }
  world.run(5 * SECOND);
  assert.equal(host.workloads.size, 25);
});

test('the IPAM simulation detects duplicate addresses when range ownership checks are disabled', () => {
  const silent = { ...DEFAULT_IPAM_TUNING, handshakeEnabled: false };
  forSeeds(130_000, 5, (random) => {
    const world = makeWorld(random, { hosts: 2, targets: () => 0, tuning: silent });
    for (const host of world.hosts) world.start(host);
    keepAllocating(world, random);
    world.run(MINUTE);
    world.link(1 as PeerName, 2 as PeerName);
    assert.throws(() => finish(world, random), /while host\d uses it|ranges overlap|not reported/);
  });
});
