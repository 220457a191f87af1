/**
 * Tests that a host in a large network allocates from a donated range before it has heard from
 * every peer, and that this never causes a duplicate address. Set `SIM_SEED` to repeat a run.
 *
 * @suite release
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { RingEntry } from '../../../ipam/allocator-types.ts';
import { decodeIpamState, type IpamGossipState } from '../../../ipam/peers/message-codec.ts';
import { rangeContains } from '../../../ipam/space/address-range.ts';
import { DEFAULT_IPAM_TUNING } from '../../../ipam/tuning.ts';
import { type Ipv4, parseIpv4Cidr } from '../../../lib/core/numeric-ipv4.ts';
import { type PeerName, UNKNOWN_PEER } from '../../../lib/core/peer-name.ts';
import { searchSize } from '../../support/thoroughness.ts';
import { HostKeys } from '../world/host-keys.ts';
import { expectNoLeakedAddresses } from '../world/ipam-final.ts';
import type { IpamHost } from '../world/ipam-host.ts';
import { IpamWorld, type IpamWorldOptions } from '../world/ipam-world.ts';
import { forSeeds, SeededRandom } from '../world/seeded-random.ts';

const SECOND = 1_000;
const SEEDS = searchSize(8, 200);
/** Makes the handshakes of a few hosts take as long as those of thousands. */
const SLOW_HANDSHAKES = {
  ...DEFAULT_IPAM_TUNING,
  handshakeBatchSize: 1,
  handshakeBatchMs: 400,
  askInsteadAfterMs: 0,
};

/** Creates a settled network in which every host except the first owns a range. */
function makeWorld(random: SeededRandom, options: Partial<IpamWorldOptions> = {}): IpamWorld {
  const world = new IpamWorld(
    {
      hosts: 24,
      universe: parseIpv4Cidr('10.32.0.0/22'),
      init: (peers, host) =>
        peers.includes(host) ? { mode: 'seed', peers: peers.slice(1) } : { mode: 'observer' },
      keys: new HostKeys(),
      reclaimAfterMs: null,
      loss: 0,
      maxDelayMs: 1,
      ordersMessages: true,
      ...options,
    },
    random,
  );
  world.run(10 * SECOND);
  return world;
}

const earlyAllocations = ({ allocator }: IpamHost): number =>
  allocator?.counters['ipam-allocations-confirmed-by-donor'] ?? 0;

test('a new host allocates its first address even if one peer is unresponsive', () => {
  const world = makeWorld(new SeededRandom(1));
  (world.hosts[0] as IpamHost).isMute = true;
  const newcomer = world.join(100 as PeerName);
  newcomer.allocate();
  world.run(100);
  assert.equal(newcomer.workloads.size, 1);
  assert.equal(newcomer.status().pauseReason, 'checking');
});

test('while a peer is unresponsive, a restarted host requests one new address range instead of using its saved ranges', () => {
  const world = makeWorld(new SeededRandom(2));
  const [silent, host] = world.hosts as [IpamHost, IpamHost];
  const stored = host.ownRanges(host.status());
  silent.isMute = true;
  world.restart(host);
  for (let i = 0; i < 60; i++) host.allocate();
  world.run(4 * SECOND);
  assert.ok(host.workloads.size > 0);
  for (const address of host.workloads.keys()) {
    assert.ok(!stored.some((range) => rangeContains(range, address)));
  }
  assert.equal(host.allocator?.counters['ipam-space-requests-sent'], 1);
});

test('allocation from a newly received range pauses until a reconnected peer has been checked for address conflicts', () => {
  const world = makeWorld(new SeededRandom(3));
  const [silent, late] = world.hosts as [IpamHost, IpamHost];
  silent.isMute = true;
  world.cutOff(late);
  const newcomer = world.join(100 as PeerName);
  newcomer.allocate();
  world.run(100);
  late.isMute = true;
  world.heal();
  newcomer.allocate();
  world.run(SECOND);
  assert.equal(newcomer.workloads.size, 1);
  late.isMute = false;
  world.run(3 * SECOND);
  assert.equal(earlyAllocations(newcomer), 2);
});

test('a new host does not claim an address that an unresponsive peer is using, even if other hosts have stopped waiting for that peer', () => {
  const world = makeWorld(new SeededRandom(4), { hosts: 5, tuning: SLOW_HANDSHAKES });
  const [silent, owner] = world.hosts as [IpamHost, IpamHost];
  world.stop(silent);
  const address = ((owner.ownRanges(owner.status())[0]?.start ?? 0) + 9) as Ipv4;
  silent.workloads.set(address, { ident: 'unreported', address });
  silent.isMute = true;
  world.start(silent);
  world.run(70 * SECOND);
  const newcomer = world.join(100 as PeerName);
  newcomer.claim(address);
  world.run(SECOND);
  assert.equal(newcomer.ownRanges(newcomer.status()).length, 1);
  // The peer answers before the new host's own handshake with it times out.
  silent.isMute = false;
  world.run(10 * SECOND);
  assert.equal(newcomer.workloads.size, 0);
});

test('continuous IPAM ring updates do not extend the timeout for an unresponsive peer', () => {
  const world = makeWorld(new SeededRandom(5), { hosts: 4, tuning: SLOW_HANDSHAKES });
  const [, attacker, host] = world.hosts as [IpamHost, IpamHost, IpamHost];
  const [payload] = attacker.allocator?.completeState().encode() ?? [];
  const { ring, ...rest } = decodeIpamState(payload as Uint8Array);
  assert.ok(ring !== null);
  attacker.isMute = true;
  world.restart(host);
  host.claim(((host.ownRanges(host.status())[0]?.start ?? 0) + 9) as Ipv4);
  world.run(58 * SECOND);
  assert.equal(host.workloads.size, 0);
  for (let version = 100; version < 700; version++) {
    const entries: RingEntry[] = ring.entries.map((entry) =>
      entry.peer === attacker.name ? { ...entry, version } : entry,
    );
    const state: IpamGossipState = { ...rest, ring: { ...ring, entries } };
    world.forge(attacker.name, host.name, { state, way: 'broadcast', speaker: UNKNOWN_PEER });
    world.run(20);
  }
  assert.equal(host.workloads.size, 1);
});

test('allocating before all peers have replied causes no duplicate addresses during joins, disk restores and forced takeovers', () => {
  let early = 0;
  forSeeds(500_000, SEEDS, (random) => {
    const world = makeWorld(random, {
      hosts: 7,
      universe: parseIpv4Cidr('10.32.0.0/24'),
      tuning: SLOW_HANDSHAKES,
      loss: random.pick([0, 0, 0.05]),
      maxDelayMs: random.pick([1, 20]),
      ordersMessages: random.chance(0.7),
    });
    const allocateForAWhile = (host: IpamHost): void => {
      for (let i = 0; i < 5; i++) {
        host.allocate();
        random.pick(world.up).allocate();
        world.run(random.pick([5, 50, 300]));
      }
    };
    for (let round = 0; round < 5; round++) {
      const [old, away, remover] = [...world.up].sort(() => random.float() - 0.5);
      assert.ok(old !== undefined && away !== undefined && remover !== undefined);
      const isJoin = random.chance(0.5);
      if (isJoin && random.chance(0.6)) {
        // The isolated host keeps using ranges that the new host may be given.
        world.cutOff(away);
        world.run(35 * SECOND);
        remover.takeOver(away.name, true);
        for (let i = 0; i < 20; i++) away.allocate();
        world.run(20 * SECOND);
      }
      const host = isJoin ? world.join((100 + round) as PeerName) : old;
      if (!isJoin) {
        host.disk = random.pick([...host.oldDisks, host.disk, null]);
        world.restart(host);
      }
      allocateForAWhile(host);
      world.heal();
      allocateForAWhile(host);
      world.run(15 * SECOND);
      early += earlyAllocations(host);
    }
    expectNoLeakedAddresses(world);
  });
  const isRepeat = process.env['SIM_SEED'] !== undefined;
  assert.ok(isRepeat || early >= 3 * SEEDS, `only ${early} addresses were allocated early`);
});
