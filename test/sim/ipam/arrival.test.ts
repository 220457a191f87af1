/**
 * Tests hosts that join a network after running workloads on their own. The joining host must not
 * send traffic from an address that another host uses, and existing hosts must keep all of their
 * addresses. Set `SIM_SEED` to repeat a run.
 *
 * @suite release
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { formatIpv4, type Ipv4, parseIpv4Cidr } from '../../../lib/core/numeric-ipv4.ts';
import { formatPeerName, type PeerName } from '../../../lib/core/peer-name.ts';
import { ipamCheckLines } from '../../support/ipam-advice.ts';
import { searchSize } from '../../support/thoroughness.ts';
import { expectIpamConverged } from '../world/ipam-final.ts';
import type { IpamHost } from '../world/ipam-host.ts';
import { forSeedsOfBothSizes, ipamTuningFor } from '../world/ipam-sizes.ts';
import { IpamWorld } from '../world/ipam-world.ts';
import { SeededRandom } from '../world/seeded-random.ts';

const SECOND = 1_000;
const SEEDS = searchSize(6, 200);

/**
 * Replaces a host's conflicting addresses as the router does, and tracks whether traffic may flow.
 */
class Workloads {
  readonly moved = new Map<Ipv4, string>();
  readonly #host: IpamHost;
  #left = 0;

  constructor(host: IpamHost, world: IpamWorld) {
    this.#host = host;
    host.onArrived = (strays) => {
      this.#left = strays.length;
      for (const { cidr, ident } of strays) {
        world.after(5, () => {
          this.moved.set(cidr.address, ident);
          host.release({ ident, address: cidr.address });
          this.#left -= 1;
          host.allocate();
        });
      }
    };
  }

  get hasData(): boolean {
    return this.#left === 0 && this.#host.allocator?.isCheckingConflicts === false;
  }
}

interface Fixture {
  readonly world: IpamWorld;
  /** Number of peers configured on each host. */
  readonly targets: Map<PeerName, number>;
  readonly workloads: ReadonlyMap<PeerName, Workloads>;
}

/**
 * Starts isolated hosts, each with a few workloads.
 * @param targetsOf Returns the number of peers configured on a host at startup.
 */
function start(
  random: SeededRandom,
  hosts: number,
  targetsOf: (host: PeerName) => number,
): Fixture {
  const targets = new Map<PeerName, number>();
  const world = new IpamWorld(
    {
      hosts,
      universe: parseIpv4Cidr('10.32.0.0/24'),
      apart: true,
      targets: (host) => targets.get(host) ?? 0,
      init: () => ({ mode: 'consensus', peers: 1 }),
      reclaimAfterMs: null,
      tuning: ipamTuningFor(random),
      loss: random.pick([0, 0, 0.1]),
      maxDelayMs: random.pick([5, 50, 200]),
    },
    random,
  );
  const workloads = new Map(world.hosts.map((host) => [host.name, new Workloads(host, world)]));
  for (const host of world.hosts) {
    targets.set(host.name, targetsOf(host.name));
    world.start(host);
    for (let i = 1 + random.below(6); i > 0; i--) host.allocate();
  }
  world.run(10 * SECOND);
  return { world, targets, workloads };
}

/** Runs the simulation and asserts that no two hosts that may send traffic use the same address. */
function watch({ world, workloads }: Fixture, durationMs: number, areLinked: () => boolean): void {
  for (let passed = 0; passed < durationMs; passed += 10) {
    world.run(10);
    if (!areLinked()) continue;
    const open = world.up.filter(({ name }) => workloads.get(name)?.hasData);
    const users = new Map<Ipv4, PeerName>();
    for (const host of open) {
      for (const address of host.workloads.keys()) {
        const other = users.get(address);
        assert.equal(other, undefined, `${formatIpv4(address)} on hosts ${other}, ${host.name}`);
        users.set(address, host.name);
      }
    }
  }
}

test('when two standalone hosts connect, the initiating host assigns new addresses to its workloads', () => {
  forSeedsOfBothSizes(310_000, SEEDS, (random) => {
    const dialer = random.pick([1, 2]) as PeerName;
    const fixture = start(random, 2, (host) => (host === dialer ? 1 : 0));
    const { world, workloads } = fixture;
    const listener = world.hosts.find(({ name }) => name !== dialer) as IpamHost;
    const before = [...listener.workloads.keys()];
    world.link(1 as PeerName, 2 as PeerName);
    watch(fixture, 20 * SECOND, () => true);
    assert.deepEqual([...listener.workloads.keys()], before);
    assert.equal(workloads.get(listener.name)?.moved.size, 0);
    assert.ok(
      (workloads.get(dialer)?.moved.size ?? 0) > 0,
      'the dialer renumbers, since both hosts allocated the first address',
    );
    // Stop dropping messages so that retransmissions get through.
    world.loss = 0;
    world.run(15 * SECOND);
    for (const host of world.up) {
      assert.deepEqual(host.status().duplicates, []);
      assert.ok(workloads.get(host.name)?.hasData, `traffic on host${host.name} is still held`);
    }
    expectIpamConverged(world);
  });
});

test('two hosts exchange no workload traffic until they agree on an IPAM ring, even if messages are delayed', () => {
  const fixture = start(new SeededRandom(1), 2, (host) => (host === 1 ? 1 : 0));
  const { world } = fixture;
  world.loss = 1;
  world.link(1 as PeerName, 2 as PeerName);
  watch(fixture, 10 * SECOND, () => true);
  world.loss = 0;
  watch(fixture, 5 * SECOND, () => true);
  for (const host of world.up) {
    assert.ok(fixture.workloads.get(host.name)?.hasData);
    assert.deepEqual(
      host.status().duplicates,
      [],
      'duplicates clear once the addresses are replaced',
    );
  }
});

test('three standalone hosts that connect almost simultaneously never use duplicate addresses', () => {
  forSeedsOfBothSizes(312_000, SEEDS, (random) => {
    const fixture = start(random, 3, () => random.pick([0, 1]));
    const { world } = fixture;
    const { loss } = world;
    world.link(1 as PeerName, 2 as PeerName);
    // The first two hosts may not have agreed on a ring when the third connects.
    world.loss = random.pick([loss, 0.7]);
    watch(fixture, random.below(2 * SECOND), () => true);
    world.loss = loss;
    world.link(2 as PeerName, 3 as PeerName);
    watch(fixture, 20 * SECOND, () => true);
    expectIpamConverged(world);
  });
});

test("a host keeps its workloads' addresses when it connects to a host that has no workloads", () => {
  forSeedsOfBothSizes(315_000, SEEDS, (random) => {
    const busy = random.pick([1, 2]);
    const dialer = random.pick([1, 2]);
    const fixture = start(random, 2, (host) => (host === dialer ? 1 : 0));
    const { world, workloads } = fixture;
    const running = world.hosts.find(({ name }) => name === busy) as IpamHost;
    const empty = world.hosts.find((host) => host !== running) as IpamHost;
    for (const workload of [...empty.workloads.values()]) empty.release(workload);
    const before = [...running.workloads.keys()];
    world.link(1 as PeerName, 2 as PeerName);
    watch(fixture, 20 * SECOND, () => true);
    assert.deepEqual([...running.workloads.keys()], before);
    assert.equal(workloads.get(running.name)?.moved.size, 0);
    expectIpamConverged(world);
  });
});

test('an existing network keeps its addresses when a standalone host joins it', () => {
  forSeedsOfBothSizes(320_000, SEEDS, (random) => {
    const fixture = start(random, 5, () => random.pick([0, 1]));
    const { world, workloads } = fixture;
    for (const name of [2, 3, 4]) {
      world.link(1 as PeerName, name as PeerName);
      watch(fixture, 12 * SECOND, () => false);
    }
    const running = world.up.filter(({ name }) => name !== 5);
    const before = running.map((host) => [...host.workloads.keys()]);
    for (const own of workloads.values()) own.moved.clear();
    world.link(random.pick([1, 2, 3, 4]) as PeerName, 5 as PeerName);
    watch(fixture, 20 * SECOND, () => true);
    assert.deepEqual(
      running.map((host) => [...host.workloads.keys()]),
      before,
    );
    assert.ok(world.up.every(({ name }) => workloads.get(name)?.hasData));
    expectIpamConverged(world);
  });
});

test('when a host returns after its IP ranges were reclaimed, only workloads whose addresses were reused get new ones', () => {
  forSeedsOfBothSizes(330_000, SEEDS, (random) => {
    const fixture = start(random, 4, () => 0);
    const { world, workloads } = fixture;
    for (const name of [2, 3, 4]) {
      world.link(1 as PeerName, name as PeerName);
      watch(fixture, 12 * SECOND, () => false);
    }
    const away = random.pick(world.up);
    const others = world.up.filter((host) => host !== away);
    for (let i = 0; i < 5; i++) away.allocate();
    world.run(10 * SECOND);
    world.cutOff(away);
    if (random.chance(0.5)) world.stop(away);
    world.run(65 * SECOND);
    random.pick(others).takeOver(away.name, true);
    world.run(15 * SECOND);
    // Other hosts claim some of the removed host's addresses. The rest will be returned to it.
    for (const address of away.workloads.keys()) {
      if (random.chance(0.5)) random.pick(others).claim(address);
    }
    world.run(10 * SECOND);
    const given = new Set(others.flatMap((host) => [...host.workloads.keys()]));
    const taken = [...away.workloads.keys()].filter((address) => given.has(address));
    workloads.get(away.name)?.moved.clear();
    if (!away.isUp) world.start(away);
    world.heal();
    watch(fixture, 20 * SECOND, () => true);
    const kept = new Set(others.flatMap((host) => [...host.workloads.keys()]));
    assert.deepEqual(
      [...given].filter((address) => !kept.has(address)),
      [],
    );
    const moved = [...(workloads.get(away.name)?.moved.keys() ?? [])];
    // If a range transfer is lost, the host may renumber more workloads than necessary. Real TCP
    // connections do not lose messages.
    const needed = world.loss === 0 ? moved : moved.filter((address) => given.has(address));
    assert.deepEqual(needed.sort(), taken.sort());
    expectIpamConverged(world);
  });
});

test('after a power cut, hosts keep their addresses and can allocate new ones, even if one host never returns', () => {
  forSeedsOfBothSizes(340_000, Math.ceil(SEEDS / 3), (random) => {
    const fixture = start(random, 7, () => 0);
    const { world, workloads } = fixture;
    for (const name of [2, 3, 4, 5, 6, 7]) {
      world.link(1 as PeerName, name as PeerName);
      watch(fixture, 12 * SECOND, () => false);
    }
    const before = new Map(world.up.map((host) => [host, [...host.workloads.keys()]]));
    const [dead, ...back] = [...world.up].sort(() => random.float() - 0.5) as [IpamHost, IpamHost];
    for (const host of [...world.up]) world.stop(host);
    for (const own of workloads.values()) own.moved.clear();
    world.kill(dead);
    for (const host of back) {
      world.run(random.pick([10, 100, SECOND]), 10);
      world.start(host);
    }
    watch(fixture, 12 * SECOND, () => true);
    for (const host of back) {
      assert.deepEqual([...host.workloads.keys()], before.get(host), 'all addresses are unchanged');
      host.allocate();
    }
    world.run(10 * SECOND);
    for (const host of back) assert.equal(host.waiting.size, 0, 'no allocation is left pending');
    const advisedBy = (host: IpamHost): string | undefined =>
      /'weave rmpeer ([\d:a-f]+)'/.exec(`${ipamCheckLines(host.allocator, world.nowMs)}`)?.[1];
    assert.ok(
      back.every((host) => advisedBy(host) === undefined),
      'rmpeer is not suggested while the peer may still be booting',
    );
    world.run(10 * 60 * SECOND, 5 * SECOND);
    const advised = advisedBy(random.pick(back));
    assert.equal(advised, formatPeerName(dead.name));
    // Run the suggested command on any host. Disable message loss, because real hosts use TCP.
    world.loss = 0;
    const user = random.pick(back);
    user.removeAsAdvised(advised as string);
    world.run(20 * SECOND);
    assert.deepEqual(user.refusals, []);
    for (const host of back) {
      assert.deepEqual(ipamCheckLines(host.allocator, world.nowMs), []);
      assert.ok(host.status().owners.every(({ reachable }) => reachable));
    }
    expectIpamConverged(world);
  });
});
