/**
 * Tests a malicious member that tries to steal the ranges of running hosts. The attacker can send
 * any message to any peer, but has only its own key. The victims must keep their ranges and
 * continue to allocate. Set `SIM_SEED` to repeat a run.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { RingEntry } from '../../../ipam/allocator-types.ts';
import { decodeIpamState, type IpamGossipState } from '../../../ipam/peers/message-codec.ts';
import { IpamSignatures } from '../../../ipam/peers/message-signatures.ts';
import { findOwnerInRing, MAX_RING_ENTRY_VERSION } from '../../../ipam/ring/ring.ts';
import {
  type AddressRange,
  mergeAdjacentRanges,
  rangeContains,
} from '../../../ipam/space/address-range.ts';
import { formatIpv4, type Ipv4, parseIpv4Cidr } from '../../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { searchSize } from '../../support/thoroughness.ts';
import { HostKeys } from '../world/host-keys.ts';
import type { IpamHost } from '../world/ipam-host.ts';
import { forSeedsOfBothSizes, ipamTuningFor } from '../world/ipam-sizes.ts';
import { IpamWorld, type IpamWorldOptions } from '../world/ipam-world.ts';
import { forSeeds, type SeededRandom } from '../world/seeded-random.ts';

const SECOND = 1_000;
const SEEDS = Number(process.env['IPAM_SIM_SEEDS'] ?? searchSize(10, 500));
const DELIVERY_MODES = ['gossip', 'broadcast', 'unicast'] as const;
const INVENTED = 99 as PeerName;

interface Attack {
  readonly attacker: IpamHost;
  readonly victim: IpamHost;
  /** The ranges that the victim owns. */
  readonly owned: readonly AddressRange[];
  /** The peer that the forged ring names as the new owner. */
  readonly newOwner: PeerName;
  readonly version: (before: number) => number;
  readonly receivers: readonly IpamHost[];
  /**
   * The signed range claim to attach: the attacker's real claim (`honest`), one that includes the
   * victim's ranges (`greedy`), or an empty claim in the victim's name (`slander`).
   */
  readonly claimKind: 'honest' | 'greedy' | 'slander';
}

/** Returns the attacker's gossip state, altered to reassign all or part of the victim's ranges. */
function forge(
  { attacker, victim, owned, newOwner, version, claimKind }: Attack,
  keys: HostKeys,
  random: SeededRandom,
): IpamGossipState {
  const [payload] = attacker.allocator?.completeState().encode() ?? [];
  const state = decodeIpamState(payload as Uint8Array);
  const { ring, v3: healing } = state;
  assert.ok(ring !== null && healing !== null);
  const inner = random.pick(owned);
  const token = (inner.start + random.below(inner.end - inner.start)) as Ipv4;
  const isWhole = random.chance(0.5) || ring.entries.some((entry) => entry.token === token);
  const claim = (entry: RingEntry): RingEntry => ({
    token: entry.token,
    peer: newOwner,
    free: 0,
    version: Math.min(version(entry.version), MAX_RING_ENTRY_VERSION),
  });
  const added = { token, peer: newOwner, version: version(0), free: 0 };
  const entries = isWhole
    ? ring.entries.map((entry) => (entry.peer === victim.name ? claim(entry) : entry))
    : [...ring.entries, added].sort((a, b) => a.token - b.token).map((e) => ({ ...e, free: 0 }));
  const { claim: word } = healing;
  assert.ok(word !== null);
  const signatures = new IpamSignatures(attacker.name, { keys: keys.of(attacker.name) });
  const later = { ...word, version: word.version + 1_000n };
  const claims = {
    honest: word,
    greedy: signatures.signClaim({ ...later, owns: [...word.owns, ...owned] }),
    slander: signatures.signClaim({ ...later, uid: BigInt(victim.starts), owns: [] }),
  };
  const peer = claimKind === 'slander' ? victim.name : attacker.name;
  const forged = { ...healing, claim: claims[claimKind] };
  return { ...state, ring: { ...ring, peer, entries }, v3: forged };
}

function steal(world: IpamWorld, attack: Attack, random: SeededRandom): void {
  const state = forge(attack, world.options.keys as HostKeys, random);
  for (const { name } of attack.receivers) {
    const speaker = attack.claimKind === 'slander' ? attack.victim.name : attack.attacker.name;
    world.forge(attack.attacker.name, name, { state, way: random.pick(DELIVERY_MODES), speaker });
  }
}

/**
 * Runs until all hosts agree on the owner of every range. The tests attribute any later change of
 * ownership to the attack, so no donation may still be spreading when the attack begins.
 */
function waitForAgreement(world: IpamWorld): void {
  const showOwners = (host: IpamHost): string =>
    JSON.stringify(host.status().entries.map(({ token, peer }) => [token, peer]));
  const deadlineMs = world.nowMs + 120 * SECOND;
  while (new Set(world.up.map(showOwners)).size > 1) {
    assert.ok(world.nowMs < deadlineMs, 'the hosts agree on the owners before the attack');
    world.run(5 * SECOND);
  }
}

/** Creates a network in which one host is permanently down. */
function makeWorld(
  random: SeededRandom,
  options: Partial<IpamWorldOptions> = {},
): { world: IpamWorld; absent: IpamHost } {
  const world = new IpamWorld(
    {
      hosts: random.pick([5, 6, 8]),
      universe: parseIpv4Cidr('10.32.0.0/24'),
      init: (peers, host) =>
        peers.includes(host) ? { mode: 'seed', peers } : { mode: 'observer' },
      keys: new HostKeys(),
      reclaimAfterMs: null,
      tuning: ipamTuningFor(random),
      loss: 0,
      maxDelayMs: random.pick([1, 20, 100]),
      ...options,
    },
    random,
  );
  for (const host of world.hosts) for (let i = 0; i < 4; i++) host.allocate();
  world.run(10 * SECOND);
  waitForAgreement(world);
  const absent = random.pick(world.up);
  world.kill(absent);
  world.run(10 * SECOND);
  return { world, absent };
}

/**
 * Asserts that each honest host still owns its ranges, and that the other honest hosts agree.
 * @param before The ranges that each host owned before the attack.
 */
function expectUnharmed(
  world: IpamWorld,
  attacker: IpamHost,
  before: ReadonlyMap<IpamHost, string>,
): void {
  for (const host of world.up) {
    if (host === attacker) continue;
    assert.equal(
      showRanges(host),
      before.get(host) ?? '',
      `the ranges of host${host.name} changed`,
    );
    assert.deepEqual(host.status().stranded, []);
    for (const other of world.up) {
      const { universe, entries } = other.status();
      const ring = { start: universe.address, end: 0, seeds: [], entries: entriesOf(entries) };
      for (const { start } of host.ownRanges(host.status())) {
        if (other === attacker) continue;
        const text = `host${other.name} about ${formatIpv4(start as Ipv4)}`;
        assert.equal(findOwnerInRing(ring, start), host.name, text);
      }
    }
  }
}

const entriesOf = (entries: ReturnType<IpamHost['status']>['entries']): RingEntry[] =>
  entries.map(({ token, peer, version }) => ({ token, peer, version, free: 0 }));

const showRanges = (host: IpamHost): string =>
  mergeAdjacentRanges(host.ownRanges(host.status()))
    .map(({ start, end }) => `${start}-${end}`)
    .join();

test('a malicious member cannot steal the address ranges of a running host', () => {
  forSeedsOfBothSizes(400_000, SEEDS, (random) => {
    const { world, absent } = makeWorld(random);
    const [attacker, victim, ...others] = [...world.up].sort(() => random.float() - 0.5);
    assert.ok(attacker !== undefined && victim !== undefined);
    const before = new Map(world.up.map((host) => [host, showRanges(host)]));
    const owned = victim.ownRanges(victim.status());
    // A muted attacker sends only the forged messages.
    attacker.isMute = random.chance(0.5);
    for (let i = 0; i < 6; i++) {
      const roll = random.float();
      if (roll < 0.2) world.restart(victim);
      else if (roll < 0.5) world.stop(victim);
      if (!victim.isUp && !attacker.isMute) attacker.takeOver(victim.name, true);
      steal(
        world,
        {
          attacker,
          victim,
          owned,
          newOwner: random.pick([attacker.name, attacker.name, absent.name, INVENTED]),
          version: random.pick<Attack['version']>([
            (version) => version,
            (version) => version + 1,
            (version) => version + 2 ** 21,
            () => MAX_RING_ENTRY_VERSION,
          ]),
          receivers: random.pick([[victim, ...others], others, others.slice(0, 1), [victim]]),
          claimKind: random.pick(['honest', 'greedy', 'slander']),
        },
        random,
      );
      world.run(random.pick([1, 50, 3 * SECOND]), 100);
      if (!victim.isUp) world.start(victim);
    }
    world.run(70 * SECOND);
    expectUnharmed(world, attacker, before);
    const had = victim.workloads.size;
    victim.allocate();
    world.run(3 * SECOND);
    assert.equal(victim.workloads.size, had + 1, 'the victim still allocates addresses');
    for (const address of victim.workloads.keys()) {
      assert.ok(owned.some((range) => rangeContains(range, address)));
    }
  });
});

function misleadNewHost(random: SeededRandom): void {
  const { world } = makeWorld(random);
  const [attacker, victim] = [...world.up].sort(() => random.float() - 0.5);
  assert.ok(attacker !== undefined && victim !== undefined);
  const before = new Map(world.up.map((host) => [host, showRanges(host)]));
  const attack: Attack = {
    attacker,
    victim,
    newOwner: attacker.name,
    version: () => MAX_RING_ENTRY_VERSION,
    owned: victim.ownRanges(victim.status()),
    receivers: [],
    claimKind: 'greedy',
  };
  const state = forge(attack, world.options.keys as HostKeys, random);
  attacker.isMute = random.chance(0.5);
  const newcomer = world.join((world.hosts.length + 1) as PeerName);
  const forged = { state, way: 'gossip', speaker: attacker.name } as const;
  for (let i = 0; i < 5; i++) world.forge(attacker.name, newcomer.name, forged);
  // Each host gossips its ring to two peers every 30 seconds.
  world.run(150 * SECOND, 10 * SECOND);
  expectUnharmed(world, attacker, before);
  newcomer.allocate();
  world.run(30 * SECOND);
  assert.equal(newcomer.workloads.size, 1);
}

test('a new host converges on the real IPAM ring even if it receives a forged ring first', () => {
  forSeedsOfBothSizes(410_000, SEEDS, misleadNewHost);
});

test('an attacker cannot undo the correction of a forged IPAM ring by sending it again', () => {
  for (const seed of [1_410_136, 1_410_490]) forSeeds(seed, 1, misleadNewHost);
});

/**
 * Has an attacker announce a new ring in which it owns everything, and asserts that no host adopts
 * it.
 * @param invented Fake peers that the attacker impersonates. They have no keys, like legacy peers.
 */
function announceForgedRing(
  invented: readonly PeerName[],
  options: Partial<IpamWorldOptions> = {},
): void {
  forSeedsOfBothSizes(420_000, SEEDS, (random) => {
    const { world } = makeWorld(random, options);
    const attacker = random.pick(world.up);
    const before = new Map(world.up.map((host) => [host, showRanges(host)]));
    const [payload] = attacker.allocator?.completeState().encode() ?? [];
    const { ring, ...state } = decodeIpamState(payload as Uint8Array);
    assert.ok(ring !== null);
    const all = { token: ring.start, peer: attacker.name, version: 1, free: 0 };
    const founded = { ...ring, entries: [all], seeds: [attacker.name] };
    for (let i = 0; i < 60; i++) {
      const speaker = random.pick([
        attacker.name,
        random.pick(world.up).name,
        invented[i % invented.length] as PeerName,
      ]);
      // Sometimes omit the v3 fields to pose as a legacy peer, whose rings are accepted unsigned.
      const healing = random.chance(0.5) ? null : state.v3;
      const forged = { ...state, v3: healing, ring: { ...founded, peer: speaker } };
      for (const { name } of world.up) {
        world.forge(attacker.name, name, {
          state: forged,
          way: random.pick(DELIVERY_MODES),
          speaker,
        });
      }
      world.run(50, 50);
    }
    world.run(10 * SECOND);
    expectUnharmed(world, attacker, before);
  });
}

test('no host adopts an IPAM ring created by an attacker, even one who spoofs peer names', () => {
  announceForgedRing(Array.from({ length: 60 }, (_, i) => (1_000 + i) as PeerName));
});

test('when legacy peers are disallowed, an attacker cannot inject an IPAM ring by posing as a legacy peer', () => {
  // The fake peers outnumber the real hosts, so they would also win a vote.
  const invented = Array.from({ length: 10 }, (_, i) => (1_000 + i) as PeerName);
  announceForgedRing(invented, { invented, refusesLegacyPeers: true });
});
