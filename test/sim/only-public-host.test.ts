/**
 * Tests two hosts behind NAT whose only public host loses power, so that just their direct link is
 * left.
 *
 *   [a] ═ NAT ══ [public] ══ NAT ═ [b]
 *          └──── direct link ───┘
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { DnsNameRegistry } from '../../dns/name-registry.js';
import { encodeUtf8 } from '../../lib/core/bytes.js';
import type { PeerName } from '../../lib/core/peer-name.js';
import { searchSize } from '../support/thoroughness.js';
import {
  EtherType,
  ethernet,
  ipv4,
  marked,
  markOf,
  Protocol,
  udp,
} from '../support/traffic/frames.js';
import { addNames } from './world/machines.js';
import { forSeeds, SeededRandom } from './world/seeded-random.js';
import { SimNetwork } from './world/sim-network.js';
import type { SimNode } from './world/sim-node.js';
import { addWorkloadHost, type WorkloadHost } from './world/sim-workload.js';

const SECOND = 1_000;
const MINUTE = 60 * SECOND;
const SEEDS = searchSize(2, 100);

type Host = WorkloadHost & { readonly names: DnsNameRegistry };

const hostnameOf = ({ node }: Host): string => `web${node.name}.weave.local.`;
const resolves = ({ names }: Host, hostname: string): boolean =>
  [...names.table.allVisible()].some((entry) => entry.hostname === hostname && !entry.tombstone);

class Scenario {
  readonly network: SimNetwork;
  readonly a: Host;
  b: Host;
  #public: Host;
  #pings = 0;

  constructor(random: SeededRandom) {
    const network = new SimNetwork(random, { blockProbability: 0, cutsWrites: false });
    this.network = network;
    network.underlay.delayMs = 1 + random.below(40);
    this.#public = this.#start(1);
    this.a = this.#start(2);
    this.b = this.#start(3);
    for (const { node } of [this.a, this.b]) {
      network.underlay.translate(node.ip, true);
      network.closed.add(node.ip);
      node.connect([this.#public.node]);
    }
    network.run(20 * SECOND);
    for (let i = 0; i < 5; i++) this.ping();
  }

  #start(number: number): Host {
    const options = { name: number as PeerName, password: encodeUtf8('secret') };
    const started = addWorkloadHost(this.network, options);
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
    this.#public.node.losePower();
    this.network.run(2 * MINUTE);
    assert.ok(!this.a.node.mesh.canGossipWith(this.b.node.name));
  }

  /** Gives a's NAT a new port, of which a learns through traffic with the public host. */
  changeMapping(): void {
    const pingPublicHost = (): void => {
      this.a.workload.ping(this.#public.workload.ip, ++this.#pings);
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

  /** Crashes and restarts b, which loses all names but its first. */
  restartB(): void {
    this.b.node.kill();
    this.b = this.#start(3);
    this.b.node.connect([this.#public.node]);
  }

  restorePublicHost(): void {
    this.#public.node.kill();
    this.#public = this.#start(1);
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

test('hosts with only a direct link keep traffic and names past the idle and rekey times, and then heal', () => {
  forSeeds(7100, SEEDS, (random) => {
    const scenario = new Scenario(random);
    const { a, b, network } = scenario;
    scenario.losePublicHost();
    scenario.register(b, 'new.weave.local.');
    network.run(12 * MINUTE);
    scenario.assertReachable(true);
    assert.ok(scenario.ping());
    assert.ok(!resolves(a, 'new.weave.local.'));

    const countKeys = (): number =>
      ['pair-keys-agreed', 'pair-requests-answered']
        .map((name) => a.node.status().counters[name] ?? 0)
        .reduce((sum, count) => sum + count);
    const keysBefore = countKeys();
    scenario.restorePublicHost();
    scenario.assertReachable(true);
    assert.ok(resolves(a, 'new.weave.local.'));
    assert.ok(countKeys() > keysBefore, 'the overdue key is renewed');
    assert.ok(scenario.ping());
    assert.equal(a.node.status().counters['direct-links-opened'], 1);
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

test('a host is dropped when its direct link fails too, and returns if the outage is short', () => {
  forSeeds(7300, SEEDS, (random) => {
    const scenario = new Scenario(random);
    const { a, b, network } = scenario;
    scenario.losePublicHost();
    for (const outageMs of [15 * SECOND, 45 * SECOND, 9 * MINUTE]) {
      scenario.cutPath(outageMs);
      network.run(10 * SECOND);
      scenario.assertReachable(true);
      assert.ok(scenario.ping());
      network.run(MINUTE);
    }

    scenario.cutPath(11 * MINUTE);
    network.run(10 * SECOND);
    scenario.assertReachable(false);
    assert.ok(a.node.gone.includes(b.node.name));
    scenario.restorePublicHost();
    scenario.assertReachable(true);
    assert.ok(scenario.ping());
  });
});

test('a silent direct link is replaced when the public host returns, and revives no old name', (t) => {
  forSeeds(7350, SEEDS, (random) => {
    const scenario = new Scenario(random);
    const { a, b, network } = scenario;
    scenario.register(b, 'old.weave.local.');
    network.run(SECOND);
    scenario.losePublicHost();
    assert.ok(resolves(a, 'old.weave.local.'));
    scenario.cutPath(2 * MINUTE);
    scenario.restartB();
    const tick = a.node.mesh.handleTimeout.bind(a.node.mesh);
    t.mock.method(a.node.mesh, 'handleTimeout', (nowMs: number) => {
      tick(nowMs);
      assert.ok(!resolves(a, 'old.weave.local.'));
    });
    scenario.restorePublicHost();
    // The new link carries no frames, so only keepalives stop its NAT mappings from expiring.
    network.run(10 * SECOND);
    assert.equal(a.node.status().counters['direct-links-opened'], 2);
    scenario.assertReachable(true);
    assert.ok(scenario.ping());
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
