/**
 * Tests network membership while hosts join and are removed, the network is partitioned, and a
 * removed host tries to get back in. The membership rules are in mesh/members/members.ts.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeUtf8 } from '../../core/bytes.js';
import { parseNetworkPassword } from '../../core/crypto/network-password.js';
import type { PeerName } from '../../core/peer-name.js';
import { NetworkMembership } from '../../mesh/members/members.js';
import { decodeMembershipList, signMembershipList } from '../../mesh/members/membership-list.js';
import { searchSize } from '../support/thoroughness.js';
import {
  FIRST_PASSWORD,
  type MemberHost,
  MembersWorld,
  numberedHostKey,
} from './world/members-world.js';
import { forSeeds, SeededRandom } from './world/seeded-random.js';

/** Time after which every host is on the signed membership list. */
const LISTED_MS = 26 * 3600_000;
const firstPassword = parseNetworkPassword(encodeUtf8(FIRST_PASSWORD));

const newsOf = (members: NetworkMembership) => ({ roster: members.rosterBeyond(''), hosts: [] });

/**
 * Connects all hosts that can reach each other. Repeats several times, because a refused connection
 * may succeed after further updates.
 */
function connectAll(world: MembersWorld): void {
  for (let round = 0; round < 6; round++) {
    world.connect();
    world.settle();
  }
}

const names = (...hosts: readonly MemberHost[]): PeerName[] => hosts.map(({ name }) => name);

/** Asserts that the hosts are fully connected and agree on the membership. */
function assertAgreed(hosts: readonly MemberHost[]): void {
  for (const a of hosts) {
    for (const b of hosts) assert.ok(a.has(b), `${b.name} is no member for ${a.name}`);
    assert.deepEqual(a.members.digest(), hosts[0]?.members.digest());
    for (const b of hosts) assert.ok(a === b || a.neighbours.has(b), `${a.name} misses ${b.name}`);
  }
}

function assertOut(hosts: readonly MemberHost[], ...out: readonly MemberHost[]): void {
  for (const a of hosts) for (const b of out) assert.ok(!a.has(b), `${b.name} is in, at ${a.name}`);
}

/** Creates a network whose membership has converged. */
function network(
  random: SeededRandom,
  count: number,
): { world: MembersWorld; hosts: MemberHost[] } {
  const world = new MembersWorld(random);
  const hosts = world.addMany(count);
  connectAll(world);
  world.nowMs += LISTED_MS;
  connectAll(world);
  return { world, hosts };
}

/** Restarts a host from its saved state. */
function restart(world: MembersWorld, host: MemberHost, state = host.members.state()): MemberHost {
  world.stop(host);
  return world.add({ name: host.name, key: host.key, state }, host.side);
}

/**
 * Expected outcome: hosts that must remain, hosts that must be removed, and a group of which at
 * least one must be removed.
 */
interface Expected {
  readonly stay: readonly MemberHost[];
  readonly out?: readonly MemberHost[];
  readonly oneOf?: readonly MemberHost[];
}

type Six = [MemberHost, MemberHost, MemberHost, MemberHost, MemberHost, MemberHost];

function setSides(side: number, ...hosts: readonly MemberHost[]): void {
  for (const host of hosts) host.side = side;
}

/**
 * Removes the last host while the `absent` hosts are partitioned away. The removed host then joins
 * their partition and removes the `victims`.
 */
function attackViaStaleHosts(
  world: MembersWorld,
  h: Six,
  absent: readonly MemberHost[],
  victims: MemberHost[],
) {
  const attacker = h[5];
  setSides(2, ...absent);
  world.connect();
  h[1].members.remove(names(attacker));
  connectAll(world);
  setSides(2, attacker);
  attacker.members.remove(names(...victims));
  connectAll(world);
  return { out: [attacker], stay: h.slice(0, 5) };
}

/** Splits the network into partitions and has hosts remove each other in a cycle. */
function circle(world: MembersWorld, h: Six, parts: number): Expected {
  const count = Math.max(2, parts);
  for (const [i, host] of h.entries()) host.side = 1 << (i % parts);
  world.connect();
  for (let i = 0; i < count; i++) h[i]?.members.remove(names(h[(i + 1) % count] as MemberHost));
  connectAll(world);
  return { stay: h.slice(count), oneOf: h.slice(0, count) };
}

const CASES: Readonly<Record<string, (world: MembersWorld, h: Six) => Expected>> = {
  'a removed host cannot remove two members through a host that missed its removal': (world, h) =>
    attackViaStaleHosts(world, h, [h[4]], [h[2], h[3]]),
  'a removed host cannot remove all members through a host that missed its removal': (world, h) =>
    attackViaStaleHosts(world, h, [h[4]], h.slice(0, 4)),
  'membership converges when two hosts remove each other simultaneously': (world, h) =>
    circle(world, h, 1),
  'membership converges when hosts in two partitions remove each other': (world, h) =>
    circle(world, h, 2),
  'membership converges when hosts in three partitions remove each other in a cycle': (world, h) =>
    circle(world, h, 3),
  'removals from both partitions apply, and a host added by the attacker is removed': (
    world,
    h,
  ) => {
    for (const [i, host] of h.entries()) host.side = 1 << (i % 2);
    world.connect();
    h[0].members.remove(names(h[5], h[2]));
    h[1].members.remove(names(h[4]));
    connectAll(world);
    const key = world.add({ name: 20, password: h[5].password }, 2);
    connectAll(world);
    return { out: [h[5], h[2], h[4], key], stay: [h[0], h[1], h[3]] };
  },
  'honest hosts remain when a removal lists only 4 of the 8 hosts an attacker added': (
    world,
    h,
  ) => {
    const keys = Array.from({ length: 8 }, (_, i) =>
      world.add({ name: 20 + i, password: h[5].password }),
    );
    connectAll(world);
    setSides(0, h[4]);
    world.connect();
    h[1].members.remove(names(h[5], ...keys.slice(0, 4)));
    connectAll(world);
    setSides(2, h[4], h[5], ...keys);
    h[5].members.remove(names(h[0], h[2], h[3]));
    connectAll(world);
    return { out: [h[5], ...keys.slice(0, 4)], stay: h.slice(0, 5) };
  },
  'a removal issued by a host with stale state merges with newer membership changes': (
    world,
    h,
  ) => {
    const yesterday = h[3].members.state();
    setSides(2, h[3]);
    world.connect();
    h[0].members.remove(names(h[5]));
    const added = Array.from({ length: 4 }, (_, i) => {
      const host = world.add({ name: 20 + i, password: h[0].password });
      connectAll(world);
      h[i % 3]?.members.rotate();
      connectAll(world);
      return host;
    });
    const back = restart(world, h[3], yesterday);
    back.members.remove(names(h[4]));
    return { out: [h[5], h[4]], stay: [h[0], h[1], h[2], back, ...added] };
  },
};

for (const [title, run] of Object.entries(CASES)) {
  test(title, () => {
    forSeeds(1000, searchSize(4, 200), (random) => {
      const { world, hosts } = network(random, 6);
      const { stay, out = [], oneOf = [] } = run(world, hosts as Six);
      setSides(1, ...world.hosts);
      connectAll(world);
      assertAgreed(stay);
      assertOut(stay, ...out);
      const isOut = (host: MemberHost): boolean => stay.every((one) => !one.has(host));
      assert.ok(oneOf.length === 0 || oneOf.some(isOut), 'one of them is out');
    });
  });
}

test('hosts that a removed member admitted during a partition are also removed when the partition heals', () => {
  forSeeds(1100, 12, (random) => {
    const { world, hosts } = network(random, 7);
    const [a, b, c, d, attacker, y, z] = hosts as [MemberHost, ...MemberHost[]] as MemberHost[];
    const left = [a, b, y] as MemberHost[];
    const right = [c, d, attacker, z] as MemberHost[];
    for (const host of right) host.side = 2;
    world.connect();
    a?.members.remove(names(attacker as MemberHost, y as MemberHost));
    c?.members.remove(names(z as MemberHost));
    connectAll(world);
    const first = world.add({ name: 20, password: (attacker as MemberHost).password }, 2);
    connectAll(world);
    assert.ok(c?.has(first), 'the attacker and the host it added are members there');
    const second = world.add({ name: 21, password: first.password }, 2);
    connectAll(world);
    assert.ok(d?.has(second));
    for (const host of [...left, ...world.hosts]) host.side = 1;
    connectAll(world);
    assertAgreed([a, b, c, d] as MemberHost[]);
    assertOut([a, b, c, d] as MemberHost[], attacker as MemberHost, first, second);
    const late = world.add({ name: 22, password: (a as MemberHost).password });
    connectAll(world);
    assertAgreed([a, b, c, d, late] as MemberHost[]);
  });
});

test('a host removal survives a crash of the issuing router once it has been saved or sent to a neighbour', () => {
  forSeeds(1200, 12, (random) => {
    const { world, hosts } = network(random, 5);
    const [author, ...rest] = hosts as [MemberHost, ...MemberHost[]];
    const attacker = rest.pop() as MemberHost;
    author.members.remove(names(attacker));
    const state = author.members.state();
    const reaches = random.chance(0.5) ? (rest[0] as MemberHost) : null;
    if (reaches !== null) {
      for (const host of rest.slice(1)) host.side = 2;
      world.connect();
      world.settle();
    }
    world.stop(author);
    for (const host of rest) host.side = 1;
    if (reaches === null) rest.push(world.add({ name: author.name, key: author.key, state }));
    connectAll(world);
    assertAgreed(rest);
    assertOut(rest, attacker);
  });
});

test('a member that missed 40 password rotations can rejoin, even if it first connects to a removed host', () => {
  forSeeds(1300, 8, (random) => {
    const { world, hosts } = network(random, 5);
    const [a, b, c, member, attacker] = hosts as MemberHost[] as [
      ...[MemberHost, MemberHost, MemberHost],
      ...[MemberHost, MemberHost],
    ];
    const state = member.members.state();
    world.stop(member);
    a.members.remove(names(attacker));
    for (let i = 0; i < 40; i++) {
      random.pick([a, b, c]).members.rotate();
      world.settle();
    }
    const back = world.add({ name: member.name, key: member.key, state }, 2);
    attacker.side = 2;
    connectAll(world);
    assert.ok(back.has(attacker), 'it can have heard of nothing');
    // The returning member is the only link between the two partitions.
    [a.side, b.side, c.side, back.side] = [1, 4, 4, 7];
    connectAll(world);
    a.side = 4;
    connectAll(world);
    assertAgreed([a, b, c, back]);
    assertOut([a, b, c, back], attacker);
  });
});

test('hosts converge within 10 s after repeated concurrent password rotations', () => {
  forSeeds(1400, 8, (random) => {
    const { world, hosts } = network(random, 6);
    for (let round = 0; round < 10; round++) {
      for (const host of hosts) if (random.chance(0.4)) host.members.rotate();
      world.deliver(random.below(30));
      const lost = random.pick(hosts);
      lost.side = 2;
      world.connect();
      lost.side = 1;
      world.connect();
    }
    const before = world.nowMs;
    connectAll(world);
    assertAgreed(hosts);
    assert.equal(new Set(hosts.map(({ password }) => password)).size, 1);
    assert.ok(world.nowMs - before < 10_000);
  });
});

test("a host that joins with a token during another host's removal stays a member", () => {
  forSeeds(1500, 12, (random) => {
    const { world, hosts } = network(random, 5);
    const [a, b, issuer, attacker] = hosts as [MemberHost, MemberHost, MemberHost, MemberHost];
    const byToken = world.add({ name: 20, password: issuer.password });
    const byPassword = world.add({ name: 21, password: issuer.password });
    issuer.members.admit(byToken.name, byToken.key.publicKey);
    const isIssuerRemoved = random.chance(0.3);
    const gone = isIssuerRemoved ? issuer : attacker;
    (random.chance(0.5) ? a : b).members.remove(names(gone));
    connectAll(world);
    const stay = hosts.filter((host) => host !== gone);
    assertOut(stay, gone);
    if (!isIssuerRemoved) assertAgreed([...stay, byToken]);
    // The host without a token rejoins with the new password, as it would manually or on
    // Kubernetes.
    world.stop(byPassword);
    const again = world.add({ name: 21, password: a.password });
    connectAll(world);
    assertAgreed([...stay, again]);
  });
});

test('hosts removed by a malicious member can be reinstated', () => {
  forSeeds(1600, 8, (random) => {
    const { world, hosts } = network(random, 7);
    const attacker = hosts.pop() as MemberHost;
    const victims = hosts.filter(() => random.chance(0.5));
    // The attacker sends a different membership list to each neighbour.
    for (const host of hosts) {
      const copy = world.add({ name: 7, key: attacker.key, state: attacker.members.state() }, 8);
      copy.members.remove(names(...victims.filter((victim) => victim !== host)));
      host.members.learn(newsOf(copy.members), null);
      world.stop(copy);
    }
    connectAll(world);
    for (let round = 0; round < 3; round++) {
      for (const host of hosts) {
        if (hosts.every((other) => host.has(other)) && !host.has(attacker)) continue;
        host.members.remove(names(attacker), names(...hosts));
        connectAll(world);
      }
    }
    assertAgreed(hosts);
    assertOut(hosts, attacker);
  });
});

test('an attacker cannot prevent its own removal by flooding membership lists or using huge version numbers', () => {
  forSeeds(1700, 3, (random) => {
    const { world, hosts } = network(random, 5);
    const attacker = hosts.pop() as MemberHost;
    const [a, b] = hosts as [MemberHost, MemberHost];
    const old = attacker.members.state();
    for (let i = 0; i < 200; i++) {
      const copy = new NetworkMembership(
        { name: attacker.name, hostKey: attacker.key, password: firstPassword, state: old },
        { random, wallMs: () => world.nowMs },
      );
      copy.rotate();
      b.members.learn(newsOf(copy), null);
      if (i === 100) a.members.remove(names(attacker));
      world.deliver(random.below(20));
    }
    connectAll(world);
    assertAgreed(hosts);
    assertOut(hosts, attacker);

    const roster = decodeMembershipList(a.members.rosterBeyond('') as Uint8Array);
    const forged = signMembershipList({ ...roster, number: 2 ** 48 - 1 }, b.name, b.key);
    const before = a.members.digest();
    a.members.learn({ roster: forged.bytes, hosts: [] }, null);
    assert.deepEqual(a.members.digest(), before, 'nobody can use up the numbers');
  });
});

test('rotating the password on a host restored from an old snapshot does not readmit a removed host', () => {
  forSeeds(1800, 8, (random) => {
    const { world, hosts } = network(random, 5);
    const [a, b, , , attacker] = hosts as [MemberHost, MemberHost, never, never, MemberHost];
    const yesterday = b.members.state();
    a.members.remove(names(attacker));
    connectAll(world);
    const copy = restart(world, b, yesterday);
    copy.members.rotate();
    connectAll(world);
    const stay = [...hosts.filter((host) => host !== b && host !== attacker), copy];
    assertAgreed(stay);
    assertOut(stay, attacker);
  });
});

test('a removed host cannot rejoin with its old state, the old password or a new key', () => {
  forSeeds(1900, 5, (random) => {
    const { world, hosts } = network(random, 5);
    const [a, b, attacker] = hosts as [MemberHost, MemberHost, MemberHost];
    const stolen = attacker.members.state();
    a.members.remove(names(attacker));
    connectAll(world);
    world.stop(attacker);
    // The attacker tries its old identity, its old state with a new key, and the old password.
    const old = world.add({ name: attacker.name, key: attacker.key, state: stolen });
    const fresh = world.add({ name: 30, key: numberedHostKey(30), state: stolen });
    const bare = world.add({ name: 31, password: FIRST_PASSWORD });
    // The attacker also tries to remove a member, as it could before its own removal.
    old.members.remove(names(b));
    connectAll(world);
    const stay = hosts.filter((host) => host !== attacker);
    assertAgreed(stay);
    assertOut(stay, old, fresh, bare);
    assert.ok(old.rejections.has('removed there'));
    assert.ok(!fresh.rejections.has('removed there'));
    assert.equal(b.members.list().find(({ name }) => name === attacker.name)?.removedBy, a.name);
  });
});

test('two hosts that compete for the same peer name generate only a limited number of membership messages', () => {
  const { world, hosts } = network(new SeededRandom(1), 6);
  const [first] = hosts as [MemberHost];
  const second = world.add({ name: first.name, key: numberedHostKey(50) });
  world.connect();
  const before = world.traffic.messages;
  const endMs = world.nowMs + 60_000;
  while (world.nowMs < endMs) {
    world.nowMs += 50;
    world.deliver(Number.POSITIVE_INFINITY);
  }
  const turns = [first, second].map(({ members }) => members.own.card.turn);
  assert.ok(Math.max(...turns) > 2 && Math.max(...turns) < 40, turns.join());
  assert.ok(world.traffic.messages - before < 3_000, `${world.traffic.messages - before} messages`);
  // Once the second host is gone, every host must map the name to the first host's key.
  world.stop(second);
  connectAll(world);
  for (const { members } of hosts) assert.deepEqual(members.keyOf(first.name), first.key.publicKey);
});

/** Applies random membership events to a network in which the last host is compromised. */
class History {
  readonly world: MembersWorld;
  readonly #random: SeededRandom;
  readonly honest: MemberHost[];
  readonly attacker: MemberHost;
  /** Hosts that the attacker added. */
  readonly fakes: MemberHost[] = [];
  /** Hosts that joined with a token, and the host that issued each token. */
  readonly guests: { readonly host: MemberHost; readonly by: MemberHost }[] = [];
  readonly removed = new Set<MemberHost>();
  /** The host that most recently removed the attacker. */
  remover: MemberHost | null = null;
  /**
   * The smallest fraction of honest hosts that knew of the attacker's removal when it removed
   * others.
   */
  knew = 1;
  #lastName = 10;

  constructor(random: SeededRandom) {
    this.#random = random;
    this.world = new MembersWorld(random);
    const hosts = this.world.addMany(4 + random.below(4));
    this.attacker = hosts.pop() as MemberHost;
    this.honest = hosts;
    connectAll(this.world);
    this.world.nowMs += LISTED_MS;
    connectAll(this.world);
  }

  step(): void {
    const random = this.#random;
    if (random.chance(0.9)) this.world.settle();
    const roll = random.float();
    const [a, b] = [random.pick(this.honest), random.pick(this.honest)];
    if (roll < 0.15) {
      for (const host of this.world.hosts) host.side = 1 << random.below(2);
      this.world.connect();
    } else if (roll < 0.3) {
      for (const host of this.world.hosts) host.side = 1;
      this.world.connect();
    } else if (roll < 0.45) this.#removeAttacker(a);
    else if (roll < 0.52 && a !== b && this.removed.size < 2 && a.has(b)) {
      a.members.remove([b.name]);
      this.removed.add(b);
    } else if (roll < 0.6 && !this.removed.has(a)) this.#admitWithToken(a);
    else if (roll < 0.68) a.members.rotate();
    else if (roll < 0.8) this.#addAttackerHost(random.pick([this.attacker, ...this.fakes]));
    else if (roll < 0.9 && this.remover !== null) this.#attack();
    else this.world.connect();
    this.world.deliver(random.below(40));
  }

  /**
   * Has the attacker remove random hosts. Peers that still consider it a member will accept this.
   */
  #attack(): void {
    const know = this.honest.filter((host) => !host.has(this.attacker));
    this.knew = Math.min(this.knew, know.length / this.honest.length);
    const victims = this.honest.filter(() => this.#random.chance(0.5));
    this.#random.pick([this.attacker, ...this.fakes]).members.remove(names(...victims));
    this.world.connect();
  }

  /** Removes the attacker and every host added by the attacker that `by` knows about. */
  #removeAttacker(by: MemberHost): void {
    if (this.removed.has(by) || !by.has(this.attacker)) return;
    const names = [this.attacker, ...this.fakes].filter((host) => by.has(host));
    by.members.remove(names.map(({ name }) => name));
    this.remover = by;
  }

  #admitWithToken(by: MemberHost): void {
    const { password, side } = by;
    const host = this.world.add({ name: ++this.#lastName, password }, side);
    by.members.admit(host.name, host.key.publicKey);
    this.guests.push({ host, by });
    this.world.connect();
  }

  /** Adds an attacker-controlled host with a new key and the attacker's credentials. */
  #addAttackerHost(by: MemberHost): void {
    if (this.fakes.length > 3) return;
    const state = this.#random.chance(0.5) ? { state: by.members.state() } : {};
    const { password, side } = by;
    this.fakes.push(this.world.add({ name: ++this.#lastName, password, ...state }, side));
    this.world.connect();
  }
}

test('an attacker whose removal reached most hosts stays locked out in at least 98% of random scenarios', (t) => {
  const seen = { histories: 0, guests: 0, guestsLost: 0, attackerIn: 0, parted: 0 };
  forSeeds(1, searchSize(40, 3000), (random) => {
    const history = new History(random);
    for (let step = 0; step < 12; step++) history.step();
    const { world, attacker, fakes, honest, removed, guests, remover, knew } = history;
    for (const host of world.hosts) host.side = 1;
    connectAll(world);
    if (remover === null || removed.has(remover) || knew <= 0.5) return;
    seen.histories++;
    const stay = honest.filter((host) => !removed.has(host));
    const isBad = (host: MemberHost): boolean =>
      [attacker, ...fakes].some((evil) => host.has(evil));
    if (process.env['SHOW']) console.log(JSON.stringify(seen));
    seen.attackerIn += Number(stay.some(isBad));
    const digests = new Set(stay.map(({ members }) => `${members.digest()}`));
    seen.parted += Number(digests.size > 1 || stay.some((a) => stay.some((b) => !a.has(b))));
    const there = guests.filter(({ by }) => !removed.has(by)).map(({ host }) => host);
    seen.guests += there.length;
    seen.guestsLost += there.filter((host) => stay[0]?.has(host) !== true).length;
  });
  t.diagnostic(JSON.stringify(seen));
  assert.ok(seen.histories > 15 && seen.guests > 10);
  assert.ok(seen.attackerIn + seen.parted + seen.guestsLost <= seen.histories / 50);
});
