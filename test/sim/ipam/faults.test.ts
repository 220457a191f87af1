/**
 * Tests the allocator's guarantees under fault injection: no address has two owners, no address is
 * leaked, and every allocation that can succeed does. Set `SIM_SEED` to repeat a run, or
 * `IPAM_SIM_SEEDS` to change the number of seeds.
 *
 * @suite release
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DEFAULT_IPAM_TUNING, type IpamTuning } from '../../../ipam/tuning.ts';
import { type Ipv4, parseIpv4Cidr } from '../../../lib/core/numeric-ipv4.ts';
import { ipamCheckLines } from '../../support/ipam-advice.ts';
import { searchSize } from '../../support/thoroughness.ts';
import { HostKeys } from '../world/host-keys.ts';
import { expectNoLeakedAddresses } from '../world/ipam-final.ts';
import type { IpamHost } from '../world/ipam-host.ts';
import { forSeedsOfBothSizes, ipamTuningFor } from '../world/ipam-sizes.ts';
import { IpamWorld } from '../world/ipam-world.ts';
import { forSeeds, SeededRandom } from '../world/seeded-random.ts';

const MINUTE = 60_000;
const SEEDS = Number(process.env['IPAM_SIM_SEEDS'] ?? searchSize(4, 250));

/**
 * A deliberately broken merge rule that always keeps the local entry. The simulation must detect
 * it.
 */
const BROKEN: IpamTuning = { ...DEFAULT_IPAM_TUNING, resolveRingConflict: () => 'keep' };

/**
 * Creates a network with a small range, so that hosts run out and request space from each other.
 */
function makeWorld(
  random: SeededRandom,
  hosts: number,
  reclaimAfterMs: number | null,
  tuning: IpamTuning = ipamTuningFor(random),
): IpamWorld {
  const universe = parseIpv4Cidr(random.pick(['10.32.0.0/27', '10.32.0.0/26', '10.32.0.0/25']));
  const seeded = random.chance(0.5);
  return new IpamWorld(
    {
      hosts,
      universe,
      init: (peers) => (seeded ? { mode: 'seed', peers } : { mode: 'consensus', peers: hosts }),
      reclaimAfterMs,
      loss: random.pick([0, 0.02, 0.2]),
      maxDelayMs: random.pick([50, 500, 2000]),
      tuning,
      keys: new HostKeys(),
    },
    random,
  );
}

function useAddresses(world: IpamWorld, host: IpamHost, random: SeededRandom): void {
  const roll = random.float();
  const workloads = [...host.workloads.values()];
  if (roll < 0.55) host.allocate();
  else if (roll < 0.85 && workloads.length > 0) host.release(random.pick(workloads));
  else {
    const offset = 1 + random.below(world.addresses - 2);
    const address = (world.options.universe.address + offset) as Ipv4;
    if (!host.workloads.has(address)) host.claim(address);
  }
}

function injectFault(world: IpamWorld, random: SeededRandom): void {
  const host = random.pick(world.hosts);
  const roll = random.float();
  if (host.dead) return;
  if (roll < 0.3) {
    if (host.isUp) world.stop(host);
    else world.start(host);
  } else if (roll < 0.5) {
    if (host.isUp) host.crashAfter = random.below(4);
  } else if (roll < 0.7) world.split(random.pick([2, 2, 3]));
  else if (roll < 0.9) world.heal();
  else if (!host.isUp) world.start(host);
}

function runRandomSteps(world: IpamWorld, random: SeededRandom, steps: number): void {
  for (let step = 0; step < steps; step++) {
    const { up } = world;
    if (up.length > 0) useAddresses(world, random.pick(up), random);
    if (random.chance(0.15)) injectFault(world, random);
    world.check();
    world.run(random.pick([20, 200, 2_000, 20_000]));
  }
}

test('IPAM stays consistent through crashes, restarts, partitions, loss and delay', () => {
  const run = (random: SeededRandom): void => {
    const world = makeWorld(random, random.pick([3, 3, 3, 4, 4, 5, 8]), null);
    runRandomSteps(world, random, 40);
    expectNoLeakedAddresses(world);
  };
  forSeedsOfBothSizes(40_000, SEEDS, run);
  // With this seed, a host donates a range back to its donor before acknowledging it.
  forSeeds(1_040_063, 1, run);
});

test('IPAM stays consistent under random faults with thirty hosts', () => {
  forSeeds(50_000, Math.ceil(SEEDS / 100), (random) => {
    const world = makeWorld(random, 30, null);
    runRandomSteps(world, random, 60);
    expectNoLeakedAddresses(world);
  });
});

test("IPAM stays consistent when several hosts take over a dead host's ranges concurrently", () => {
  forSeedsOfBothSizes(60_000, SEEDS, (random) => {
    const world = makeWorld(random, random.pick([3, 4, 5, 6]), null);
    runRandomSteps(world, random, 25);
    world.heal();
    world.run(2 * MINUTE);
    const victim = random.pick(world.hosts);
    world.kill(victim);
    if (random.chance(0.3)) world.split(2);
    world.run(random.pick([0, 100, MINUTE]));
    for (let i = 0; i < 3; i++) {
      if (world.up.length > 0) random.pick(world.up).takeOver(victim.name);
      world.run(random.pick([0, 50, 1000, 15_000]));
    }
    // The host sometimes returns with its old state. Heal any partition first, because an isolated
    // host could not learn of the takeover.
    if (random.chance(0.3)) {
      world.heal();
      victim.dead = false;
      world.start(victim);
    }
    for (let i = 0; i < 10; i++) {
      if (world.up.length > 0) useAddresses(world, random.pick(world.up), random);
      world.run(random.pick([20, 2000]));
    }
    expectNoLeakedAddresses(world);
  });
});

function restoreOlderDisks(random: SeededRandom, tuning: IpamTuning): void {
  const world = makeWorld(random, random.pick([3, 4, 5]), null, tuning);
  runRandomSteps(world, random, 25);
  world.heal();
  world.run(2 * MINUTE);
  for (let i = 0; i < 4; i++) {
    const host = random.pick(world.hosts);
    if (host.isUp) world.stop(host);
    const old = host.oldDisks.length > 0 ? random.pick(host.oldDisks) : host.disk;
    host.disk = old;
    world.start(host);
    for (let n = 0; n < 6; n++) {
      if (world.up.length > 0) useAddresses(world, random.pick(world.up), random);
      world.run(random.pick([20, 2000, 10_000]));
    }
  }
  expectNoLeakedAddresses(world);
}

test('IPAM stays consistent when hosts are restored from an old disk image', () => {
  forSeedsOfBothSizes(70_000, SEEDS, (random) => restoreOlderDisks(random, ipamTuningFor(random)));
});

/** Takes over the ranges of a stopped host that has addresses in use, then restarts the host. */
function comeBack(random: SeededRandom, tuning: IpamTuning): void {
  const world = makeWorld(random, 3, null, tuning);
  world.loss = 0;
  const [first, , last] = world.hosts as [IpamHost, IpamHost, IpamHost];
  for (let i = 0; i < 3; i++) last.allocate();
  world.run(2 * MINUTE);
  assert.equal(last.workloads.size, 3);
  world.stop(last);
  for (let i = 0; i < 3; i++) {
    first.takeOver(last.name);
    world.run(MINUTE);
  }
  world.start(last);
  world.run(2 * MINUTE);
  expectNoLeakedAddresses(world);
}

test('the IPAM simulation fails when a bug is deliberately added to ring merging', () => {
  forSeeds(75_000, searchSize(2, 10), (random) => {
    const seed = random.uint32();
    comeBack(new SeededRandom(seed), DEFAULT_IPAM_TUNING);
    const broken = (): void => comeBack(new SeededRandom(seed), BROKEN);
    assert.throws(broken, /is owned twice|ranges overlap|was allocated by|did not converge/);
  });
});

test('IP allocation is paused while a host and its clone are both running', () => {
  forSeedsOfBothSizes(77_000, Math.ceil(SEEDS / 2), (random) => {
    const world = makeWorld(random, random.pick([3, 4, 5]), random.pick([null, 5 * MINUTE]));
    runRandomSteps(world, random, 25);
    world.heal();
    for (const host of world.hosts) if (!host.isUp) world.start(host);
    world.run(2 * MINUTE);
    const host = random.pick(world.up);
    const duplicate = world.clone(host);
    const before = host.workloads.size;
    for (let i = 0; i < 12; i++) {
      random.pick([host, duplicate]).allocate();
      const others = world.up.filter(({ name }) => name !== host.name);
      if (others.length > 0) useAddresses(world, random.pick(others), random);
      world.run(random.pick([20, 2000, 20_000]));
    }
    assert.equal(duplicate.workloads.size, 0);
    assert.equal(host.workloads.size, before);
    assert.match(
      `${ipamCheckLines(host.allocator, world.nowMs)}`,
      /another host may have the same peer name/,
    );
    world.kill(random.pick([host, duplicate]));
    world.run(3 * MINUTE);
    expectNoLeakedAddresses(world);
  });
});

test('IPAM stays consistent when a partition lasts longer than the automatic reclaim timeout', () => {
  forSeedsOfBothSizes(80_000, Math.ceil(SEEDS / 2), (random) => {
    const world = makeWorld(random, random.pick([3, 4, 5, 7]), 5 * MINUTE);
    for (let round = 0; round < 6; round++) {
      runRandomSteps(world, random, 10);
      world.run(random.pick([MINUTE, 4 * MINUTE, 7 * MINUTE]), 15_000);
    }
    expectNoLeakedAddresses(world);
  });
});
