/**
 * Tests a fleet of ephemeral workers that join, use addresses and names, and lose power. The hosts
 * run the real mesh, membership, expiry, allocator and DNS table together. Two admins restart and
 * are partitioned on the way. `--thorough` runs ten thousand workers.
 *
 * @suite release
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { DnsNameRegistry } from '../../../dns/name-registry.ts';
import type { IpamSnapshot } from '../../../ipam/allocator-types.ts';
import { MAX_PEERS } from '../../../lib/core/limits.ts';
import { formatIpv4, type Ipv4 } from '../../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { MAX_EXPIRED_KEYS } from '../../../mesh/members/trust-store.ts';
import { SHORT_ID_COUNT } from '../../../mesh/topology/short-id-registry.ts';
import { SEED_OFFSET } from '../../support/seed.ts';
import { measureTables } from '../../support/table-sizes.ts';
import { searchSize } from '../../support/thoroughness.ts';
import { addExpiry, addNames, SimAllocator } from '../world/machines.ts';
import { type MemberNode, MembersWorld } from '../world/members-world.ts';
import { SeededRandom } from '../world/seeded-random.ts';

const WORKERS = searchSize(45, 10_000);
/** The number of workers after which the partition and the restart are repeated. */
const FAULT_PERIOD = 250;
const ADMINS = [1, 2] as PeerName[];
/** A worker connects only to the admin that it joined, so it reaches the other one by relay. */
const STAR = { discovery: false } as const;

const STORAGE_LIMITS = {
  ringEntries: 100,
  ipamBytes: 4_000,
  trustRecords: 250,
  membersBytes: 220_000,
};
/** The size of a table that holds nothing about departed hosts. */
const SMALL_TABLE = 25;
/** The tables that remember departed hosts, and their limits. */
const TABLE_LIMITS: readonly (readonly [path: RegExp, limit: number])[] = [
  [/\.(#revokedNames|denylist|expiredKeys)$/, MAX_EXPIRED_KEYS + 200],
  [/^\.members\.|\.#trustRecords\./, 2 * STORAGE_LIMITS.trustRecords],
  [/\.(#ring|ownedRanges)\./, STORAGE_LIMITS.ringEntries],
  [/\.#droppedPeerEntries\.#value$/, 5_000],
  [/\.#reclaimDelaysMs$/, MAX_PEERS],
  [/\.shortIds\./, SHORT_ID_COUNT],
  [/\.#cachedPeers\b/, 2_000],
  [/\.#lastCloseReasons\./, MAX_PEERS],
  [/\.history\./, 500],
  [/\.#exitedUids\./, 256],
  [/\.#outageUntilMs\./, 16],
];

interface FleetHost {
  readonly node: MemberNode;
  readonly names: DnsNameRegistry;
  readonly allocator: SimAllocator;
}

/** Adds the state machines that a router runs beside its mesh. */
function equip(node: MemberNode, disk: IpamSnapshot | null = null): FleetHost {
  const { members, clock } = node;
  const allocator = new SimAllocator(
    node,
    disk,
    members.isAdmin ? { mode: 'seed', peers: ADMINS } : { mode: 'observer' },
  );
  const listOwners = () => allocator.machine.status(clock.nowMs()).owners.map(({ peer }) => peer);
  if (members.isAdmin) addExpiry(node, listOwners);
  return { node, names: addNames(node), allocator };
}

class Fleet {
  readonly world = new MembersWorld(
    new SeededRandom(Number(process.env['SIM_SEED'] ?? 1 + SEED_OFFSET)),
  );
  readonly admins = ADMINS.map((name) => equip(this.world.launch(name, STAR)));
  /** The addresses of the running workloads, by host. */
  readonly #addresses = new Map<PeerName, readonly Ipv4[]>();

  constructor() {
    const [first, second] = this.admins.map(({ node }) => node) as [MemberNode, MemberNode];
    first.connect([second]);
    second.connect([first]);
    this.world.awaitMesh([first, second]);
    for (const admin of this.admins) this.allocate(admin, 3);
  }

  join(
    number: number,
    { node: issuer }: FleetHost,
    ip: string,
    removeAfterSeconds: number,
  ): FleetHost {
    const hostKey = this.world.newKey();
    const host = { name: number as PeerName, publicKey: hostKey.publicKey };
    const label = issuer.members.chooseHostName(host.name, 'runner', () => false);
    const terms = { isAdmin: false, tokenId: null, removeAfterSeconds, label };
    const grant = issuer.members.admit(host, terms);
    const worker = equip(this.world.start(number, { ...STAR, hostKey, grant, ip }));
    worker.node.connect([issuer]);
    return worker;
  }

  /** Allocates addresses, names the first, and checks that no running workload has any of them. */
  allocate({ node, allocator, names }: FleetHost, count: number): void {
    const { addresses } = allocator;
    const before = addresses.length;
    for (let i = 0; i < count; i++) allocator.allocate(`c${this.world.nowMs}-${i}`);
    const what = `addresses for host ${node.name}`;
    this.world.runUntil(() => addresses.length === before + count, 120_000, what);
    const own = [...(this.#addresses.get(node.name) ?? []), ...addresses.slice(before)];
    this.#addresses.set(node.name, own);
    const all = [...this.#addresses.values()].flat();
    assert.equal(new Set(all).size, all.length, `host ${node.name} got an address that is in use`);
    const record = { type: 'A', data: formatIpv4(own[0] as Ipv4) } as const;
    node.input(() => names.register('job.weave.local.', 'c0', record));
  }

  losePower({ node }: FleetHost): void {
    node.losePower();
    // Unacknowledged data usually ends a connection within seconds. The rest time out.
    if (this.world.random.chance(0.98)) this.world.events.after(200, () => node.kill());
    this.#addresses.delete(node.name);
  }

  restartAdmin(index: number): void {
    const { node, allocator } = this.admins[index] as FleetHost;
    const restarted = equip(this.world.reboot(node, STAR), allocator.disk);
    restarted.node.connect([(this.admins[1 - index] as FleetHost).node]);
    this.admins[index] = restarted;
  }
}

function measureStorage({ node, allocator }: FleetHost): typeof STORAGE_LIMITS {
  return {
    ringEntries: allocator.machine.status(node.network.nowMs).entries.length,
    ipamBytes: JSON.stringify(allocator.disk).length,
    trustRecords: node.members.store.records.size,
    membersBytes: JSON.stringify(node.members.state()).length,
  };
}

function listOversizedTables({ node, allocator, names }: FleetHost): [string, number][] {
  const state = { members: node.members, mesh: node.mesh, names, ipam: allocator.machine };
  const limitOf = (path: string): number =>
    TABLE_LIMITS.find(([pattern]) => pattern.test(path))?.[1] ?? SMALL_TABLE;
  return [...measureTables(state, node.overlays)].filter(([path, size]) => size > limitOf(path));
}

test('the state of the hosts stays bounded while ephemeral workers come and go', (t) => {
  const fleet = new Fleet();
  const { world, admins } = fleet;
  const { random } = world;
  // This worker outlives all the others, and its timeout outlasts every partition and restart.
  const survivor = fleet.join(3, admins[1] as FleetHost, '10.2.0.1', 600);
  fleet.allocate(survivor, 3);
  const running: FleetHost[] = [];
  const peak = { ringEntries: 0, ipamBytes: 0, trustRecords: 0, membersBytes: 0 };
  for (let count = 1; count <= WORKERS; count++) {
    const step = count % FAULT_PERIOD;
    if (step === 10) world.cut(...(admins.map(({ node }) => node) as [MemberNode, MemberNode]));
    if (step === 25) world.heal();
    if (step === 35 || random.chance(0.002)) fleet.restartAdmin(random.below(2));
    const worker = fleet.join(100 + count, random.pick(admins), `10.1.0.${1 + (count % 20)}`, 5);
    fleet.allocate(worker, random.chance(0.01) ? 400 : 2);
    running.push(worker);
    if (random.chance(0.9)) for (const dying of running.splice(0)) fleet.losePower(dying);
    world.run(step >= 10 && step < 25 ? 6_000 : 3_000);
    if (count % 10 !== 0) continue;
    for (const sizes of admins.map(measureStorage)) {
      for (const key of Object.keys(peak) as (keyof typeof peak)[]) {
        assert.ok(
          sizes[key] <= STORAGE_LIMITS[key],
          `${key}: ${sizes[key]} after ${count} workers`,
        );
        peak[key] = Math.max(peak[key], sizes[key]);
      }
    }
  }
  for (const worker of running) fleet.losePower(worker);
  world.run(300_000);
  t.diagnostic(`peak: ${JSON.stringify(peak)}`);

  const hosts = [...admins, survivor];
  const expected = hosts.map(({ node }) => node.name);
  for (const { node, allocator, names } of hosts) {
    const { owners, summary } = allocator.machine.status(world.nowMs);
    assert.equal(summary, 'ready');
    assert.deepEqual(owners.map(({ peer }) => peer).sort(), expected);
    assert.deepEqual(
      node.members
        .list()
        .map(({ name }) => name)
        .sort(),
      expected,
    );
    assert.ok([...names.table.allVisible()].every(({ origin }) => expected.includes(origin)));
  }
  assert.deepEqual(hosts.flatMap(listOversizedTables), []);
});
