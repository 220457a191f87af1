/**
 * Tests two hosts behind NAT whose only public host loses power, so that just their
 * hole-punched session is left.
 *
 *   [a] ═ NAT ══ [public] ══ NAT ═ [b]
 *          └──── direct link ───┘
 *
 * @suite release
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { DnsNameRegistry } from '../../../dns/name-registry.ts';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { membersOf } from '../../support/members.ts';
import { searchSize } from '../../support/thoroughness.ts';
import {
  EtherType,
  ethernet,
  ipv4,
  marked,
  markOf,
  Protocol,
  udp,
} from '../../support/traffic/frames.ts';
import { addNames } from '../world/machines.ts';
import { forSeeds, SeededRandom } from '../world/seeded-random.ts';
import { SimNetwork } from '../world/sim-network.ts';
import type { SimNode } from '../world/sim-node.ts';
import { addWorkloadHost, type WorkloadHost } from '../world/sim-workload.ts';

const SECOND = 1_000;
const MINUTE = 60 * SECOND;
const SEEDS = searchSize(2, 100);

type Host = WorkloadHost & { readonly names: DnsNameRegistry };

const hostnameOf = ({ node }: Host): string => `web${node.name}.weave.local.`;
const resolves = ({ names }: Host, hostname: string): boolean =>
  [...names.table.allVisible()].some((entry) => entry.hostname === hostname && !entry.tombstone);

class Scenario {
  readonly network: SimNetwork;
  a: Host;
  b: Host;
  server: Host;
  #pings = 0;

  constructor(random: SeededRandom) {
    const network = new SimNetwork(random, { blockProbability: 0, cutsWrites: false });
    this.network = network;
    network.underlay.delayMs = 1 + random.below(40);
    this.server = this.#start(9);
    this.a = this.#start(2);
    this.b = this.#start(3);
    for (const home of [this.a, this.b]) this.#hideBehindNat(home);
    network.run(20 * SECOND);
    for (let i = 0; i < 5; i++) this.ping();
  }

  #start(number: number, previous?: SimNode): Host {
    const name = number as PeerName;
    const members = membersOf(name, encodeUtf8('secret'), undefined, previous?.members?.state());
    const started = addWorkloadHost(this.network, { name, members });
    const host = { ...started, names: addNames(started.node) };
    this.register(host, hostnameOf(host));
    return host;
  }

  register({ node, names }: Host, hostname: string): void {
    const record = { type: 'A', data: `10.40.0.${node.name}` } as const;
    node.input(() => names.register(hostname, 'c1', record));
  }

  /** Powers the public host off, and waits until the sessions to it have timed out. */
  losePublicHost(): void {
    this.server.node.losePower();
    this.network.run(2 * MINUTE);
  }

  /** Gives a's NAT a new port, of which a learns through traffic with the public host. */
  changeMapping(): void {
    const pingPublicHost = (): void => {
      this.a.workload.ping(this.server.workload.ip, ++this.#pings);
      this.network.run(5 * SECOND);
    };
    // The first ping's ARP request is a broadcast, which must not test the direct link later.
    pingPublicHost();
    this.network.underlay.translate(this.a.node.ip, true);
    pingPublicHost();
  }

  /** Drops all datagrams for a while, during which both hosts notice that the other is absent. */
  cutPath(forMs: number): void {
    this.network.underlay.isDown = true;
    this.a.workload.ping(this.b.workload.ip, 0);
    this.b.workload.ping(this.a.workload.ip, 0);
    this.network.run(forMs);
    this.assertReachable(false);
    this.network.underlay.isDown = false;
  }

  /** Crashes and restarts a home, which keeps its saved state and only its first name. */
  restart(home: 'a' | 'b'): void {
    const { node } = this[home];
    node.kill();
    this[home] = this.#start(node.name, node);
    this[home].node.mesh.rememberNeighbours(node.savedNeighbours);
    this[home].node.connect([this.server.node]);
  }

  /** Adds a third home, which has a session with each of the other two. */
  addHome(): Host {
    const home = this.#start(4);
    this.#hideBehindNat(home);
    this.network.run(20 * SECOND);
    for (const { workload } of [this.a, this.b]) home.workload.ping(workload.ip, 0);
    this.network.run(5 * SECOND);
    return home;
  }

  #hideBehindNat({ node }: Host): void {
    this.network.underlay.translate(node.ip, true);
    this.network.closed.add(node.ip);
    node.connect([this.server.node]);
  }

  restorePublicHost(): void {
    this.server.node.kill();
    this.server = this.#start(9);
    this.network.run(30 * SECOND);
  }

  /** Pings b from a, and returns whether the reply arrived within a second. */
  ping(bytes?: number): boolean {
    this.a.workload.ping(this.b.workload.ip, ++this.#pings, bytes);
    this.network.run(SECOND);
    return this.a.workload.answered.has(this.#pings);
  }

  /** Asserts that every view of each host agrees on whether the other host is reachable. */
  assertReachable(expected: boolean): void {
    for (const [host, other] of [
      [this.a, this.b],
      [this.b, this.a],
    ] as const) {
      const { mesh } = host.node;
      const peer = other.node.name;
      const { peers, routes } = host.node.status();
      const views = {
        canReach: mesh.canReach(peer),
        entry: mesh.findPeer(peer)?.uid === other.node.mesh.topology.self.uid,
        presence: mesh.peerState(peer) === 'here',
        nextHop: mesh.nextHops.has(peer),
        name: resolves(host, hostnameOf(other)),
        listed: peers.some(({ name }) => name === peer),
        route: routes.unicast.some(({ dest }) => dest === peer),
      };
      const wrong = Object.entries(views).filter(([, value]) => value !== expected);
      assert.deepEqual(wrong, []);
    }
  }
}

test('hosts with only a direct link keep traffic, exchange new names and rekey', () => {
  forSeeds(7100, SEEDS, (random) => {
    const scenario = new Scenario(random);
    const { a, b, network } = scenario;
    scenario.losePublicHost();
    scenario.register(b, 'new.weave.local.');
    network.run(SECOND);
    assert.ok(resolves(a, 'new.weave.local.'));
    const countKeys = (): number => a.path.plane.status(network.nowMs).keyChanges;
    const keysBefore = countKeys();
    network.run(12 * MINUTE);
    assert.ok(countKeys() > keysBefore);
    for (const step of [() => {}, () => scenario.restorePublicHost()]) {
      step();
      scenario.assertReachable(true);
      assert.ok(scenario.ping());
    }
    assert.equal(a.node.status().counters['direct-links-opened'], 1);
    assert.ok(!a.node.gone.includes(b.node.name));
    network.run(6 * MINUTE);
    assert.ok(!a.node.mesh.topology.self.connections.has(b.node.name), 'the idle link is closed');
  });
});

test('without the public host, homes meet again after a clock step or a restart of either or both', () => {
  forSeeds(7120, SEEDS, (random) => {
    const scenario = new Scenario(random);
    scenario.losePublicHost();
    const { node } = scenario.a;
    for (const step of [
      () => node.input((nowMs) => node.mesh.handleCloned(nowMs)),
      () => scenario.restart('a'),
      () => scenario.restart('b'),
      () => [scenario.restart('a'), scenario.restart('b')],
    ]) {
      step();
      scenario.network.run(10 * SECOND);
      scenario.assertReachable(true);
      assert.ok(scenario.ping());
    }
  });
});

test('a home relays for other homes only while no server can', () => {
  forSeeds(7130, SEEDS, (random) => {
    const scenario = new Scenario(random);
    const { a, b, network } = scenario;
    const relay = scenario.addHome();
    network.underlay.blocked.add(`${a.node.ip} ${b.node.ip}`);
    const relayedByHome = (): boolean => {
      for (let i = 0; i < 30; i++) scenario.ping();
      const before = relay.path.plane.framesMoved;
      assert.ok(scenario.ping());
      return relay.path.plane.framesMoved > before;
    };
    assert.equal(relayedByHome(), false);
    scenario.losePublicHost();
    assert.equal(relayedByHome(), true);
    scenario.restorePublicHost();
    assert.equal(relayedByHome(), false);
  });
});

test('a TCP connection replaces a hole-punched session', () => {
  forSeeds(7140, SEEDS, (random) => {
    const scenario = new Scenario(random);
    const { a, b, network } = scenario;
    const isPunched = () =>
      a.node.status().connections.find(({ peer }) => peer?.name === b.node.name)?.isPunched;
    assert.equal(isPunched(), true);
    network.closed.clear();
    for (let i = 0; i < 60; i++) scenario.ping();
    assert.equal(isPunched(), undefined);
    assert.ok(!a.node.gone.includes(b.node.name));
  });
});

test('a direct link follows a lower path MTU without the public host', (t) => {
  forSeeds(7150, SEEDS, (random) => {
    const scenario = new Scenario(random);
    const { a, network } = scenario;
    const events = t.mock.method(a.path, 'onEvent');
    scenario.losePublicHost();
    network.underlay.mtu = 1300;
    for (let i = 0; i < 10; i++) scenario.ping(1400);
    const pathMtus = events.mock.calls.flatMap(({ arguments: [event] }) =>
      event.type === 'attributes' ? [event.pathMtu] : [],
    );
    assert.equal(pathMtus.at(-1), 1300);
    scenario.assertReachable(true);
  });
});

test('a direct link carries broadcasts and multicast once, with or without the public host', () => {
  forSeeds(7200, 1, (random) => {
    const scenario = new Scenario(random);
    const countCopies = (to: string, address: string): number => {
      const ips = { from: '10.40.0.2', to: address };
      const packet = ipv4(ips, Protocol.udp, udp(ips, [5, 5], marked(scenario.network.nowMs)));
      let copies = 0;
      scenario.b.path.onFrame = (frame) => {
        copies += markOf(frame) === null ? 0 : 1;
      };
      scenario.a.path.capture(ethernet({ from: '02:00:00:00:00:02', to }, EtherType.ipv4, packet));
      scenario.network.run(SECOND);
      return copies;
    };
    for (const step of [() => scenario.losePublicHost(), () => scenario.restorePublicHost()]) {
      step();
      assert.equal(countCopies('ff:ff:ff:ff:ff:ff', '10.40.255.255'), 1);
      assert.equal(countCopies('01:00:5e:01:02:03', '239.1.2.3'), 1);
    }
  });
});

test('a host is dropped when its direct link fails too, and returns with the path', () => {
  forSeeds(7300, SEEDS, (random) => {
    const scenario = new Scenario(random);
    scenario.losePublicHost();
    for (const outageMs of [15 * SECOND, 45 * SECOND, 60 * MINUTE]) {
      scenario.cutPath(outageMs);
      scenario.network.run(25 * SECOND);
      scenario.assertReachable(true);
      assert.ok(scenario.ping());
    }
  });
});

test('an idle direct link does not keep the names of a host that has crashed', () => {
  forSeeds(7400, SEEDS, (random) => {
    const { a, b, network } = new Scenario(random);
    network.run(2 * SECOND);
    b.node.kill();
    network.run(10 * SECOND);
    assert.ok(!a.node.mesh.canReach(b.node.name));
    assert.ok(!resolves(a, hostnameOf(b)));
  });
});

test('an idle direct link is replaced as soon as a host learns of its new address', () => {
  forSeeds(7900, SEEDS, (random) => {
    const scenario = new Scenario(random);
    scenario.changeMapping();
    scenario.losePublicHost();
    scenario.assertReachable(true);
    assert.ok(scenario.ping());
  });
});

test('a host that was only reached through the stopped public host leaves no nameless target', () => {
  const network = new SimNetwork(new SeededRandom(1));
  const [server, ...homes] = network.addNodes(3) as [SimNode, ...SimNode[]];
  for (const home of homes) {
    network.closed.add(home.ip);
    home.connect([server]);
  }
  network.run(10 * SECOND);
  server.kill();
  // The homes' attempts to dial each other are still under way, and take 30 s to time out.
  for (let seconds = 0; seconds < 30; seconds++) {
    network.run(SECOND);
    const listed = homes.flatMap((home) => home.status().connections);
    assert.deepEqual(
      listed.filter(({ peer }) => peer === null),
      [],
    );
  }
});
