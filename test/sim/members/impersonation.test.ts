/**
 * Tests a malicious member that impersonates other hosts while the mesh is partitioned, grows and
 * restarts. No host may lose an address, a name or connectivity as a result. Set `SIM_SEED` to
 * repeat a run.
 *
 * @suite release
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { type DnsNameEntry, isLiveNameEntry } from '../../../dns/name-entry.ts';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import { formatIpv4 } from '../../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { searchSize } from '../../support/thoroughness.ts';
import { type FullHost, makeFullHost } from '../world/machines.ts';
import { MaliciousMember } from '../world/malicious-member.ts';
import { forSeeds, type SeededRandom } from '../world/seeded-random.ts';
import { SimNetwork } from '../world/sim-network.ts';

const MINUTE = 60_000;
const ATTACKER = 66 as PeerName;
const PASSWORD = encodeUtf8('wfvAwt7sj');

class Fixture {
  readonly network: SimNetwork;
  readonly hosts: FullHost[] = [];
  readonly attacker: MaliciousMember;
  #workloads = 0;

  constructor(random: SeededRandom, count: number) {
    this.network = new SimNetwork(random, { blockProbability: 0, password: PASSWORD });
    for (let name = 1; name <= count; name++) this.start(name as PeerName);
    this.attacker = new MaliciousMember(this.network, ATTACKER);
    this.attacker.node.connect(this.hosts.map(({ node }) => node));
    // See "Malicious members" in ipam/README.md for this limit.
    this.attacker.sparesRangesOf = (victim) => !this.#reachesMostHosts(victim);
  }

  /** Returns whether a host has paths to most hosts that don't lead through the attacker. */
  #reachesMostHosts(name: PeerName): boolean {
    const nodes = this.hosts.map(({ node }) => node);
    const reached = new Set(nodes.filter((node) => node.name === name));
    for (const from of reached)
      for (const to of nodes) if (this.network.reachable(from.ip, to.ip)) reached.add(to);
    return 2 * reached.size > nodes.length;
  }

  start(name: PeerName): void {
    const host = makeFullHost(this.network.addNode({ name, channels: [] }));
    host.node.connect(this.hosts.map(({ node }) => node));
    this.hosts.push(host);
  }

  restart(host: FullHost): void {
    host.node.kill();
    this.hosts.splice(this.hosts.indexOf(host), 1);
    this.start(host.node.name);
  }

  /** Starts a workload with an address and a DNS name. */
  startWorkload(host: FullHost): void {
    const id = `w${this.#workloads++}`;
    host.allocator.allocate(id);
    host.names.register(`${id}.weave.local.`, id, { type: 'A', data: `10.40.0.${host.node.name}` });
  }

  /** Asserts the invariants that must hold at all times. */
  check(): void {
    const users = new Map<number, PeerName>();
    for (const { allocator, node } of this.hosts) {
      assert.equal(node.lostTo, null, `host${node.name} has given up its name`);
      const { entries, stranded } = allocator.machine.status(this.network.nowMs);
      assert.deepEqual(stranded, [], `host${node.name} has lost a range`);
      for (const address of allocator.addresses) {
        const text = `${formatIpv4(address)} of host${node.name}`;
        assert.equal(users.get(address), undefined, `${text} is in use elsewhere`);
        users.set(address, node.name);
        const owner = entries.findLast(({ token }) => token <= address)?.peer;
        assert.equal(owner, node.name, `${text} is in the range of another host`);
      }
    }
  }

  /** Returns whether all hosts can reach each other and agree on DNS names and range owners. */
  agrees(): boolean {
    const nodes = this.hosts.map(({ node }) => node);
    const registered = showNames(this.hosts.flatMap(({ names }) => names.listLocalEntries()));
    const owners = showOwners(this.hosts[0] as FullHost);
    return this.hosts.every((host) => {
      const { unicast } = host.node.mesh.routes;
      const isWhole = nodes.every((node) => node === host.node || unicast.has(node.name));
      return (
        isWhole && showNames(host.names.table.all()) === registered && showOwners(host) === owners
      );
    });
  }
}

const showNames = (entries: Iterable<DnsNameEntry>): string =>
  [...entries]
    .filter((entry) => isLiveNameEntry(entry) && entry.origin !== ATTACKER)
    .map(({ hostname, origin, data }) => `${hostname} ${origin} ${data}`)
    .sort()
    .join();

const showOwners = ({ allocator, node }: FullHost): string =>
  allocator.machine
    .status(node.clock.nowMs())
    .entries.map(({ token, peer }) => `${token} ${peer}`)
    .join();

function runAttack(random: SeededRandom): void {
  const fixture = new Fixture(random, 5);
  const { network, hosts, attacker } = fixture;
  network.runUntil(() => fixture.agrees(), MINUTE, 'agreement at the start');
  for (const host of hosts) fixture.startWorkload(host);
  for (let round = 0; round < 40; round++) {
    for (let i = 0; i < 5; i++) attacker.impersonate(random.pick(hosts).node.name);
    const roll = random.float();
    if (roll < 0.1) fixture.restart(random.pick(hosts));
    else if (roll < 0.15) fixture.start((hosts.length + 1) as PeerName);
    else if (roll < 0.2) {
      const nodes = hosts.map(({ node }) => node);
      const half = 1 + random.below(nodes.length - 1);
      network.partition(nodes.slice(0, half), nodes.slice(half));
    } else if (roll < 0.3) network.heal();
    else if (roll < 0.6) fixture.startWorkload(random.pick(hosts));
    network.run(random.pick([20, 500, 5_000, 40_000]));
    fixture.check();
  }
  network.heal();
  // The hosts must converge even while the attack continues.
  network.runUntil(
    () => {
      attacker.impersonate(random.pick(hosts).node.name);
      return fixture.agrees();
    },
    5 * MINUTE,
    'agreement at the end',
  );
  fixture.check();
  // Forged entries must not exhaust the upper half of the version space, which is reserved for
  // signed entries.
  for (const { node } of hosts) assert.ok(node.mesh.topology.self.version < 2n ** 63n + 2n ** 32n);
}

test('a member that impersonates other hosts cannot take their addresses or names', () => {
  forSeeds(430_000, searchSize(3, 200), runAttack);
});

test('a forged IPAM update cannot steal an address range that is being transferred between two peers', () => {
  // With this seed, a partition separates the donor from the recipient just after a donation.
  forSeeds(430_006, 1, runAttack);
  // With this seed, the forged ring reaches the other hosts before the recipient's range claim.
  forSeeds(430_050, 1, runAttack);
});
