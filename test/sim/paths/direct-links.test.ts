/**
 * Tests NAT traversal. Two hosts behind NATs must establish a direct link after any sequence of
 * events, with only brief outages.
 *
 *   [h1] ═ NAT ══ [h2, h3: relays] ══ NAT ═ [h4]         h1 and h4 can't connect over TCP
 *
 * @suite release
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import { parseMac } from '../../../lib/core/mac.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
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
import { forSeeds, type SeededRandom } from '../world/seeded-random.ts';
import { SimNetwork } from '../world/sim-network.ts';
import { addWorkloadHost, type WorkloadHost as Host } from '../world/sim-workload.ts';

const NAMES = [1, 2, 3, 4] as PeerName[];
const SECOND = 1_000;
/** Interval between pings. */
const STEP_MS = 100;
/** Maximum outage, which includes the time needed to reconnect to a relay. */
const MAX_OUTAGE_MS = 6 * SECOND;

class NatScenario {
  readonly network: SimNetwork;
  readonly hosts: [Host, Host, Host, Host];
  #pings = 0;

  constructor(random: SeededRandom) {
    this.network = new SimNetwork(random, { blockProbability: 0, cutsWrites: false });
    const { network } = this;
    network.underlay.delayMs = 1 + random.below(40);
    this.hosts = NAMES.map((name) => this.#start(name)) as [Host, Host, Host, Host];
    const [h1, h2, h3, h4] = this.hosts;
    this.translate(0);
    this.translate(3);
    for (const { node } of [h1, h4]) network.closed.add(node.ip);
    for (const { node } of [h1, h3, h4]) node.connect([h2.node]);
    network.run(20 * SECOND);
  }

  #start(name: PeerName): Host {
    const uid = this.network.random.uint64() | 1n;
    return addWorkloadHost(this.network, { name, uid, password: encodeUtf8('secret') });
  }

  /** Crashes and restarts the host's router and workload. */
  restart(index: number): void {
    this.hosts[index]?.node.kill();
    const host = this.#start(NAMES[index] as PeerName);
    this.hosts[index] = host;
    host.node.connect([this.hosts[index === 1 ? 2 : 1].node]);
  }

  /** Simulates a restart of the host's NAT gateway, which changes the host's external port. */
  translate(index: number): void {
    this.network.underlay.translate((this.hosts[index] as Host).node.ip, true);
  }

  /** Pings h4 from h1 for the given time and returns the longest outage in milliseconds. */
  ping(forMs: number): number {
    const [h1, , , h4] = this.hosts;
    let outageMs = 0;
    let longestMs = 0;
    for (let ms = 0; ms < forMs; ms += STEP_MS) {
      const before = h1.workload.answered.size;
      h1.workload.ping(h4.workload.ip, ++this.#pings);
      this.network.run(STEP_MS);
      outageMs = h1.workload.answered.size > before ? 0 : outageMs + STEP_MS;
      longestMs = Math.max(longestMs, outageMs);
    }
    return longestMs;
  }

  /** Whether both NATed hosts have a direct route to each other. */
  get isDirect(): boolean {
    const [h1, , , h4] = this.hosts;
    return [h1, h4].every(({ node }, i) => {
      const other = i === 0 ? h4.node.name : h1.node.name;
      const { unicast } = node.status().routes;
      return unicast.some(({ dest, via }) => dest === other && via === other);
    });
  }
}

test('traffic between two NATed hosts switches from a relay to a direct link within 5 s', () => {
  forSeeds(1400, 10, (random) => {
    const scenario = new NatScenario(random);
    assert.equal(scenario.isDirect, false, 'no direct link without traffic');
    scenario.ping(5 * SECOND);
    assert.ok(scenario.isDirect, 'a direct link exists after five seconds');
    const relayed =
      scenario.hosts[1].path.plane.framesMoved + scenario.hosts[2].path.plane.framesMoved;
    assert.equal(scenario.ping(10 * SECOND), 0);
    const after =
      scenario.hosts[1].path.plane.framesMoved + scenario.hosts[2].path.plane.framesMoved;
    assert.equal(after, relayed, 'no more traffic is relayed');
  });
});

test('a direct link between two NATed hosts closes when either host stops or its VM is cloned', () => {
  forSeeds(1450, 2, (random) => {
    const scenario = new NatScenario(random);
    const [h1, , , h4] = scenario.hosts;
    scenario.ping(5 * SECOND);
    assert.ok(scenario.isDirect);
    // A clone has the same keys and nonce counters, so the link must be re-established.
    h1.node.input((nowMs) => h1.node.mesh.handleCloned(nowMs));
    assert.equal(scenario.isDirect, false);
    scenario.ping(20 * SECOND);
    assert.ok(scenario.isDirect);
    h4.node.input((nowMs) => h4.node.mesh.stop(nowMs));
    scenario.network.run(SECOND);
    const { unicast } = h1.node.status().routes;
    assert.ok(!unicast.some(({ via }) => via === h4.node.name));
  });
});

test('a cloned VM discards its end-to-end keys, so that it does not reuse their nonces', (t) => {
  forSeeds(1460, 1, (random) => {
    const scenario = new NatScenario(random);
    const [h1, , , h4] = scenario.hosts;
    scenario.ping(5 * SECOND);
    // In a large topology, the host can reconnect before its unreachable peers are removed.
    Object.defineProperty(h1.node.mesh.routes, 'linkCount', { value: 5_000 });
    const forgetPeer = t.mock.method(h1.path, 'forgetPeer');
    h1.node.input((nowMs) => h1.node.mesh.handleCloned(nowMs));
    assert.ok(forgetPeer.mock.calls.some((call) => call.arguments[0] === h4.node.name));
    assert.ok(scenario.ping(10 * SECOND) < MAX_OUTAGE_MS);
  });
});

test('a multicast stream is not interrupted when two hosts switch from a relay to a direct link', () => {
  forSeeds(1470, 2, (random) => {
    const scenario = new NatScenario(random);
    const [h1, , , h4] = scenario.hosts;
    const macs = { from: '02:00:00:00:00:01', to: '01:00:5e:01:02:03' };
    const ips = { from: '10.40.0.1', to: '239.1.2.3' };
    const stream = (): Buffer =>
      ethernet(macs, EtherType.ipv4, ipv4(ips, Protocol.udp, udp(ips, [5, 5], marked(1))));
    const isListener = (name: PeerName): boolean => name === h4.node.name;
    for (const { path } of scenario.hosts) {
      for (const name of NAMES) {
        path.plane.setMulticastSubscriptions(name, isListener(name) ? [parseMac(macs.to)] : []);
      }
    }
    let copies = 0;
    const { onFrame } = h4.path;
    h4.path.onFrame = (frame) => {
      copies += markOf(frame) === null ? 0 : 1;
      onFrame(frame);
    };
    const send = (): void => {
      h1.path.capture(stream());
      scenario.network.run(SECOND);
    };
    send();
    assert.equal(copies, 1);
    scenario.ping(5 * SECOND);
    assert.ok(scenario.isDirect);
    send();
    assert.equal(copies, 2);
  });
});

/**
 * Injects random restarts, connection resets, loss and delay. Then checks that two hosts behind NAT
 * exchange traffic over their hole-punched link again, rather than through a relay.
 */
function checkRecovery(random: SeededRandom): void {
  const scenario = new NatScenario(random);
  const { network } = scenario;
  const { underlay } = network;
  const events: (() => void)[] = [
    () => scenario.translate(0),
    () => scenario.translate(3),
    () => void network.breakConnection(),
    () => scenario.restart(random.below(NAMES.length)),
    () => {
      underlay.loss = random.float() / 5;
    },
    () => {
      underlay.delayMs = 1 + random.below(100);
    },
  ];
  for (let round = 0; round < 6; round++) {
    scenario.ping(random.below(20) * SECOND);
    for (let count = random.below(3); count >= 0; count--) random.pick(events)();
  }
  underlay.loss = 0;
  const outageMs = scenario.ping(60 * SECOND);
  assert.ok(outageMs <= MAX_OUTAGE_MS, `no reply for ${outageMs} ms: ${describe(scenario.hosts)}`);
  // A link that has failed repeatedly is open by now, but is avoided until its hold-down ends.
  const isAvoided = (): boolean =>
    scenario.hosts[0].node.status().avoidedLinks.some(({ peer }) => peer === NAMES[3]);
  for (let i = 0; i < 30 && isAvoided(); i++) scenario.network.run(8 * SECOND);
  scenario.ping(SECOND);
  assert.ok(scenario.isDirect, describe(scenario.hosts));
  assert.equal(scenario.ping(5 * SECOND), 0);
}

test('a direct link recovers after random NAT restarts, router restarts and connection resets', () => {
  forSeeds(1500, searchSize(15, 1000), checkRecovery);
});

test('a direct link recovers if one end closes it while both relays restart', () => {
  forSeeds(1960, 1, checkRecovery);
});

test('a direct link is not avoided in favour of a relay that the route does not use', () => {
  // With this seed, the RTT triples on all links, but the idle links of h3 keep their old costs.
  forSeeds(1632, 1, checkRecovery);
});

test('a relay follows a NAT port change even if its first two probes get no reply', () => {
  // With this seed, h4 restarts, and its ARP requests can reach h1 only through that relay.
  forSeeds(1955, 1, checkRecovery);
});

test('a direct link recovers if a new key arrives when only one host has opened the link', () => {
  forSeeds(2334, 1, checkRecovery);
});

/** Formats the NAT traversal counters and failures of both NATed hosts for an assertion message. */
const describe = (hosts: readonly Host[]): string =>
  [hosts[0], hosts[3]]
    .map((host) => {
      const { counters, holePunchFailures: detours } = (host as Host).node.status();
      const direct = Object.entries(counters).filter(([name]) => /direct|pair/.test(name));
      return JSON.stringify([direct, detours]);
    })
    .join('\n');
