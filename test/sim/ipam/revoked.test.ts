/**
 * Tests that the ranges of revoked hosts are released, and by only one admin.
 *
 * @suite release
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseIpv4Cidr } from '../../../lib/core/numeric-ipv4.ts';
import { ipamCheckLines } from '../../support/ipam-advice.ts';
import { searchSize } from '../../support/thoroughness.ts';
import { HostKeys } from '../world/host-keys.ts';
import { expectNoLeakedAddresses } from '../world/ipam-final.ts';
import type { IpamHost } from '../world/ipam-host.ts';
import { forSeedsOfBothSizes, ipamTuningFor } from '../world/ipam-sizes.ts';
import { IpamWorld, type IpamWorldOptions } from '../world/ipam-world.ts';
import { forSeeds, SeededRandom } from '../world/seeded-random.ts';

const MINUTE = 60_000;
const SEEDS = Number(process.env['IPAM_SIM_SEEDS'] ?? searchSize(3, 250));

function makeWorld(
  options: Pick<IpamWorldOptions, 'hosts'> & Partial<IpamWorldOptions>,
  random = new SeededRandom(1),
): { world: IpamWorld; host: (name: number) => IpamHost } {
  const world = new IpamWorld(
    {
      universe: parseIpv4Cidr('10.32.0.0/26'),
      init: (peers) => ({ mode: 'seed', peers }),
      reclaimAfterMs: null,
      loss: 0,
      maxDelayMs: 50,
      keys: new HostKeys(),
      ...options,
    },
    random,
  );
  world.run(5 * MINUTE, MINUTE);
  return { world, host: (name) => world.hosts[name - 1] as IpamHost };
}

const ownersSeenBy = (host: IpamHost): number[] =>
  host
    .status()
    .owners.map(({ peer }) => peer)
    .sort((a, b) => a - b);

const addressesOwnedBy = (host: IpamHost): number =>
  host.status().owners.find(({ peer }) => peer === host.name)?.addresses ?? 0;

test('an admin releases each of three dead hosts out of five as soon as it is revoked', () => {
  const { world, host } = makeWorld({ hosts: 5, admins: [2] });
  const workerShare = addressesOwnedBy(host(1));
  for (const name of [3, 4, 5]) world.kill(host(name));
  for (const name of [3, 4, 5]) {
    world.revoke(host(2), host(name));
    world.run(2_000);
    for (const live of world.up) assert.ok(!ownersSeenBy(live).includes(name));
  }
  assert.equal(addressesOwnedBy(host(1)), workerShare, 'a worker inherits nothing');
  for (const live of world.up)
    assert.doesNotMatch(`${ipamCheckLines(live.allocator, world.nowMs)}`, /host[345]/);
  expectNoLeakedAddresses(world);
});

test('an isolated admin resumes allocating once its 19 dead workers are revoked', () => {
  const { world, host } = makeWorld({ hosts: 20, admins: [1], reclaimAfterMs: 5 * MINUTE });
  const workers = world.hosts.slice(1);
  for (const worker of workers) world.kill(worker);
  world.run(10 * MINUTE, MINUTE);
  assert.equal(host(1).status().pauseReason, 'isolated');
  for (const worker of workers) world.revoke(host(1), worker);
  assert.deepEqual([ownersSeenBy(host(1)), host(1).status().pauseReason], [[1], null]);
});

test('a revoked owner that keeps its ranges for now does not count towards a majority', () => {
  const { world, host } = makeWorld({ hosts: 6, admins: [1] });
  for (const name of [4, 5]) {
    world.kill(host(name));
    host(2).revoked.add(host(name).name);
  }
  for (const name of [1, 6]) world.kill(host(name));
  world.join(7 as IpamHost['name']).allocate();
  world.run(6 * MINUTE, MINUTE);
  assert.deepEqual(ownersSeenBy(host(2)), [1, 2, 3, 4, 5, 6, 7]);
  host(2).removeAsAdvised('host6');
  world.run(2_000);
  assert.deepEqual(ownersSeenBy(host(2)), [1, 2, 3, 4, 5, 7]);
});

test('another admin releases the ranges if the revoking admin crashes first', () => {
  const { world, host } = makeWorld({ hosts: 4, admins: [1, 2, 3] });
  world.kill(host(4));
  world.stop(host(1));
  host(3).revoked.add(host(4).name);
  world.heal();
  world.run(2_000);
  assert.deepEqual(ownersSeenBy(host(3)), [1, 2, 3]);
});

test('if two partitioned admins revoke the same host, only its admitter takes the ranges', () => {
  const { world, host } = makeWorld({ hosts: 5, admins: [1, 2], admitter: 2 });
  world.kill(host(5));
  world.split(2, (name) => Number(name === 2));
  for (const admin of [1, 2]) world.revoke(host(admin), host(5));
  world.run(10 * MINUTE, MINUTE);
  assert.deepEqual(
    [1, 2].map((admin) => ownersSeenBy(host(admin)).includes(5)),
    [true, false],
  );
  host(1).removeAsAdvised('host5');
  assert.match(host(1).refusals.join(), /too many admins are unreachable/);
  expectNoLeakedAddresses(world);
});

for (const voters of ['keep running', 'restart', 'learn of the revocation later'] as const) {
  test(`no other admin takes the ranges if the heir is cut off before it announces its takeover, and the voters ${voters}`, () => {
    const { world, host } = makeWorld({ hosts: 4, admins: [1, 2, 3] });
    world.kill(host(4));
    world.run(MINUTE);
    if (voters === 'learn of the revocation later') {
      host(1).revoked.add(host(4).name);
      host(1).removeAsAdvised('host4');
    } else world.revoke(host(2), host(4));
    while (ownersSeenBy(host(1)).includes(4)) world.run(1);
    world.cutOff(host(1));
    if (voters === 'restart') {
      for (const name of [2, 3]) world.stop(host(name));
      for (const name of [2, 3]) world.start(host(name));
    }
    world.run(2 * MINUTE, MINUTE);
    world.revoke(host(2), host(4));
    world.run(10 * MINUTE, MINUTE);
    assert.deepEqual(ownersSeenBy(host(2)), [1, 2, 3, 4]);
    expectNoLeakedAddresses(world);
  });
}

for (const voter of ['has', 'lacks'] as const) {
  test(`a second takeover does not delay the host's return if the voter ${voter} the result of the first`, () => {
    forSeedsOfBothSizes(93_000, SEEDS, (random) => {
      const options = { hosts: 6, admins: [1, 2, 3], tuning: ipamTuningFor(random) };
      const { world, host } = makeWorld(options, random);
      host(4).allocate();
      world.run(1_000);
      world.stop(host(4));
      world.split(2, (name) => Number(name === 3 || (name === 5 && voter === 'lacks')));
      world.revoke(host(2), host(4));
      world.run(2 * MINUTE);
      assert.ok(!ownersSeenBy(host(2)).includes(4));
      // The third admin learns of the revocation before it receives the current ring.
      world.heal();
      world.revoke(host(3), host(4));
      host(3).removeAsAdvised('host4');
      world.run(1_000);
      for (const { revoked } of world.hosts) revoked.clear();
      world.start(host(4));
      world.run(10_000);
      assert.equal(host(4).status().pauseReason, null);
      expectNoLeakedAddresses(world);
    });
  });
}

test('a range that the revoked host donated stays with a recipient that only just reconnected', () => {
  forSeeds(90_000, SEEDS, (random) => {
    const { world, host } = makeWorld({ hosts: 3, admins: [1] }, random);
    world.stop(host(1));
    const count = addressesOwnedBy(host(2)) + 2;
    for (let i = 0; i < count; i++) host(2).allocate();
    world.run(MINUTE);
    assert.equal(host(2).workloads.size, count);
    const share = addressesOwnedBy(host(2));
    world.kill(host(3));
    host(1).revoked.add(host(3).name);
    world.start(host(1));
    world.run(MINUTE);
    assert.deepEqual([ownersSeenBy(host(1)), addressesOwnedBy(host(2))], [[1, 2], share]);
    assert.deepEqual(host(2).status().stranded, []);
  });
});

test('a donation that only an unreachable host knows of is reconciled when that host returns', () => {
  forSeedsOfBothSizes(91_000, SEEDS, (random) => {
    const { world, host } = makeWorld(
      { hosts: 4, admins: [1], tuning: ipamTuningFor(random) },
      random,
    );
    world.split(2, (name) => Number(name > 2));
    for (let i = addressesOwnedBy(host(3)) + 2; i > 0; i--) host(3).allocate();
    world.run(MINUTE);
    world.kill(host(4));
    world.revoke(host(1), host(4));
    world.run(MINUTE);
    world.heal();
    world.run(3 * MINUTE);
    const { stranded, duplicates } = host(3).status();
    assert.deepEqual([stranded, duplicates], [[], []]);
    expectNoLeakedAddresses(world);
  });
});

test('no address is allocated twice while admins revoke hosts during partitions and crashes', () => {
  forSeedsOfBothSizes(92_000, SEEDS, (random) => {
    const admins = [1, 2, 3, 4].slice(0, 1 + random.below(4));
    const options = { hosts: 7, admins, admitter: random.pick(admins), maxDelayMs: 500 };
    const { world, host } = makeWorld({ ...options, tuning: ipamTuningFor(random) }, random);
    const dead = [5, 6, 7].map(host);
    for (const worker of dead) world.kill(worker);
    world.loss = random.pick([0, 0.1]);
    for (let step = 0; step < 40; step++) {
      const live = host(1 + random.below(4));
      const roll = random.float();
      if (!live.isUp) world.start(live);
      else if (roll < 0.15) world.split(2);
      else if (roll < 0.25) world.heal();
      else if (roll < 0.3) world.stop(live);
      else if (roll < 0.5 && admins.includes(live.name)) world.revoke(live, random.pick(dead));
      else for (let i = 0; i < 3; i++) live.allocate();
      world.run(random.pick([20, 200, 2_000, 40_000]));
      const addresses = world.hosts.flatMap(({ workloads }) => [...workloads.keys()]);
      assert.equal(new Set(addresses).size, addresses.length, 'an address was allocated twice');
    }
    world.loss = 0;
    world.heal();
    for (const name of [1, 2, 3, 4]) if (!host(name).isUp) world.start(host(name));
    for (const worker of dead) world.revoke(host(1), worker);
    world.run(3 * MINUTE);
    for (const live of world.up) assert.ok(ownersSeenBy(live).every((owner) => owner <= 4));
    expectNoLeakedAddresses(world);
  });
});
