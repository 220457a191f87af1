/**
 * A member that wants the addresses of other living hosts. It may say anything, to anybody, in its
 * own name: they keep their ranges, and go on to hand out addresses. `SIM_SEED` repeats a run.
 *
 * @suite short
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { formatIpv4, type Ipv4, parseCidr } from '../../core/ipv4.js';
import type { PeerName } from '../../core/peer-name.js';
import type { RingEntry } from '../../ipam/interfaces.js';
import { decodeState, type GossipState } from '../../ipam/peers/codec.js';
import { Signatures } from '../../ipam/peers/signatures.js';
import { MAX_VERSION, ownerIn } from '../../ipam/ring/ring.js';
import { type AddressRange, contains, mergeAdjacent } from '../../ipam/space/range.js';
import { searchSize } from '../support/thoroughness.js';
import { HostKeys } from './world/host-keys.js';
import type { IpamHost } from './world/ipam-host.js';
import { IpamWorld, type IpamWorldOptions } from './world/ipam-world.js';
import { forSeeds, type SeededRandom } from './world/seeded-random.js';

const SECOND = 1_000;
const SEEDS = Number(process.env['IPAM_SIM_SEEDS'] ?? searchSize(10, 500));
const WAYS = ['gossip', 'broadcast', 'unicast'] as const;
const INVENTED = 99 as PeerName;

interface Theft {
  readonly thief: IpamHost;
  readonly victim: IpamHost;
  /** By the victim. */
  readonly owned: readonly AddressRange[];
  /** Who is to own the range. */
  readonly heir: PeerName;
  readonly version: (before: number) => number;
  readonly receivers: readonly IpamHost[];
  /** What it signs besides: that it owns the range itself, or that the victim doesn't. */
  readonly oath: 'honest' | 'greedy' | 'slander';
}

/** As the thief has it, but with all ranges of the victim, or a part of one, in other hands. */
function forge(
  { thief, victim, owned, heir, version, oath }: Theft,
  keys: HostKeys,
  random: SeededRandom,
): GossipState {
  const [payload] = thief.allocator?.completeState().encode() ?? [];
  const state = decodeState(payload as Uint8Array);
  const { ring, healing } = state;
  assert.ok(ring !== null && healing !== null);
  const inner = random.pick(owned);
  const token = (inner.start + random.below(inner.end - inner.start)) as Ipv4;
  const isWhole = random.chance(0.5) || ring.entries.some((entry) => entry.token === token);
  const claim = (entry: RingEntry): RingEntry => ({
    token: entry.token,
    peer: heir,
    free: 0,
    version: Math.min(version(entry.version), MAX_VERSION),
  });
  const added = { token, peer: heir, version: version(0), free: 0 };
  const entries = isWhole
    ? ring.entries.map((entry) => (entry.peer === victim.name ? claim(entry) : entry))
    : [...ring.entries, added].sort((a, b) => a.token - b.token).map((e) => ({ ...e, free: 0 }));
  const { word } = healing;
  assert.ok(word !== null);
  const signatures = new Signatures(thief.name, { keys: keys.of(thief.name) });
  const later = { ...word, version: word.version + 1_000n };
  const sworn = {
    honest: word,
    greedy: signatures.signWord({ ...later, owns: [...word.owns, ...owned] }),
    slander: signatures.signWord({ ...later, uid: BigInt(victim.starts), owns: [] }),
  };
  const peer = oath === 'slander' ? victim.name : thief.name;
  const forged = { ...healing, word: sworn[oath] };
  return { ...state, ring: { ...ring, peer, entries }, healing: forged };
}

function steal(world: IpamWorld, theft: Theft, random: SeededRandom): void {
  const state = forge(theft, world.options.keys as HostKeys, random);
  for (const { name } of theft.receivers) {
    const speaker = theft.oath === 'slander' ? theft.victim.name : theft.thief.name;
    world.forge(theft.thief.name, name, { state, way: random.pick(WAYS), speaker });
  }
}

/** With one host that is away for good. */
function makeWorld(
  random: SeededRandom,
  options: Partial<IpamWorldOptions> = {},
): { world: IpamWorld; absent: IpamHost } {
  const world = new IpamWorld(
    {
      hosts: random.pick([5, 6, 8]),
      universe: parseCidr('10.32.0.0/24'),
      init: (peers, host) =>
        peers.includes(host) ? { mode: 'seed', peers } : { mode: 'observer' },
      keys: new HostKeys(),
      reclaimAfterMs: null,
      loss: 0,
      maxDelayMs: random.pick([1, 20, 100]),
      ...options,
    },
    random,
  );
  for (const host of world.hosts) for (let i = 0; i < 4; i++) host.allocate();
  world.run(10 * SECOND);
  const absent = random.pick(world.up);
  world.kill(absent);
  world.run(10 * SECOND);
  return { world, absent };
}

/** @param before what each honest host owned */
function expectUnharmed(
  world: IpamWorld,
  thief: IpamHost,
  before: ReadonlyMap<IpamHost, string>,
): void {
  for (const host of world.up) {
    if (host === thief) continue;
    assert.equal(showRanges(host), before.get(host) ?? '', `what host${host.name} owns`);
    assert.deepEqual(host.status().stranded, []);
    for (const other of world.up) {
      const { universe, entries } = other.status();
      const ring = { start: universe.address, end: 0, seeds: [], entries: entriesOf(entries) };
      for (const { start } of host.ownRanges(host.status())) {
        if (other === thief) continue;
        const text = `host${other.name} about ${formatIpv4(start as Ipv4)}`;
        assert.equal(ownerIn(ring, start), host.name, text);
      }
    }
  }
}

const entriesOf = (entries: ReturnType<IpamHost['status']>['entries']): RingEntry[] =>
  entries.map(({ token, peer, version }) => ({ token, peer, version, free: 0 }));

const showRanges = (host: IpamHost): string =>
  mergeAdjacent(host.ownRanges(host.status()))
    .map(({ start, end }) => `${start}-${end}`)
    .join();

test('a member that claims the ranges of a living host gets none of them', () => {
  forSeeds(400_000, SEEDS, (random) => {
    const { world, absent } = makeWorld(random);
    const [thief, victim, ...others] = [...world.up].sort(() => random.float() - 0.5);
    assert.ok(thief !== undefined && victim !== undefined);
    const before = new Map(world.up.map((host) => [host, showRanges(host)]));
    const owned = victim.ownRanges(victim.status());
    // It says what is forged here, and nothing else.
    thief.isMute = random.chance(0.5);
    for (let i = 0; i < 6; i++) {
      const dice = random.float();
      if (dice < 0.2) world.restart(victim);
      else if (dice < 0.5) world.stop(victim);
      if (!victim.isUp && !thief.isMute) thief.takeOver(victim.name, true);
      steal(
        world,
        {
          thief,
          victim,
          owned,
          heir: random.pick([thief.name, thief.name, absent.name, INVENTED]),
          version: random.pick<Theft['version']>([
            (version) => version,
            (version) => version + 1,
            (version) => version + 2 ** 21,
            () => MAX_VERSION,
          ]),
          receivers: random.pick([[victim, ...others], others, others.slice(0, 1), [victim]]),
          oath: random.pick(['honest', 'greedy', 'slander']),
        },
        random,
      );
      world.run(random.pick([1, 50, 3 * SECOND]), 100);
      if (!victim.isUp) world.start(victim);
    }
    world.run(70 * SECOND);
    expectUnharmed(world, thief, before);
    const had = victim.workloads.size;
    victim.allocate();
    world.run(3 * SECOND);
    assert.equal(victim.workloads.size, had + 1, 'the victim still hands out addresses');
    for (const address of victim.workloads.keys()) {
      assert.ok(owned.some((range) => contains(range, address)));
    }
  });
});

test('a host that joins and hears the thief first soon knows better', () => {
  forSeeds(410_000, SEEDS, (random) => {
    const { world } = makeWorld(random);
    const [thief, victim] = [...world.up].sort(() => random.float() - 0.5);
    assert.ok(thief !== undefined && victim !== undefined);
    const before = new Map(world.up.map((host) => [host, showRanges(host)]));
    const theft: Theft = {
      thief,
      victim,
      heir: thief.name,
      version: () => MAX_VERSION,
      owned: victim.ownRanges(victim.status()),
      receivers: [],
      oath: 'greedy',
    };
    const state = forge(theft, world.options.keys as HostKeys, random);
    thief.isMute = random.chance(0.5);
    const newcomer = world.join((world.hosts.length + 1) as PeerName);
    const forged = { state, way: 'gossip', speaker: thief.name } as const;
    for (let i = 0; i < 5; i++) world.forge(thief.name, newcomer.name, forged);
    // Copies of the ring are compared every 30 seconds, each with two others.
    world.run(150 * SECOND, 10 * SECOND);
    expectUnharmed(world, thief, before);
    newcomer.allocate();
    world.run(30 * SECOND);
    assert.equal(newcomer.workloads.size, 1);
  });
});

/** @param invented without keys, as originals; the thief also speaks for them */
function foundRing(invented: readonly PeerName[], options: Partial<IpamWorldOptions> = {}): void {
  forSeeds(420_000, SEEDS, (random) => {
    const { world } = makeWorld(random, options);
    const thief = random.pick(world.up);
    const before = new Map(world.up.map((host) => [host, showRanges(host)]));
    const [payload] = thief.allocator?.completeState().encode() ?? [];
    const { ring, ...state } = decodeState(payload as Uint8Array);
    assert.ok(ring !== null);
    const all = { token: ring.start, peer: thief.name, version: 1, free: 0 };
    const founded = { ...ring, entries: [all], seeds: [thief.name] };
    for (let i = 0; i < 60; i++) {
      const speaker = random.pick([
        thief.name,
        random.pick(world.up).name,
        invented[i % invented.length] as PeerName,
      ]);
      // Originals have no keys, and their word about a ring counts.
      const healing = random.chance(0.5) ? null : state.healing;
      const forged = { ...state, healing, ring: { ...founded, peer: speaker } };
      for (const { name } of world.up) {
        world.forge(thief.name, name, { state: forged, way: random.pick(WAYS), speaker });
      }
      world.run(50, 50);
    }
    world.run(10 * SECOND);
    expectUnharmed(world, thief, before);
  });
}

test('nobody adopts a ring that a member founds for itself, in whatever names it speaks', () => {
  foundRing(Array.from({ length: 60 }, (_, i) => (1_000 + i) as PeerName));
});

test('where Weave Net 2 is refused, nobody adopts the ring of one that is only invented', () => {
  // More than there are hosts, so they would also win a vote.
  const invented = Array.from({ length: 10 }, (_, i) => (1_000 + i) as PeerName);
  foundRing(invented, { invented, refusesOriginals: true });
});
