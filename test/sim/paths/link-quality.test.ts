/**
 * Tests that routes leave a bad link for a better relay, and only then. Host 1 pings host 2, and
 * the other hosts can relay.
 *
 * @suite release
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { IDLE_PROBE_INTERVAL_MS } from '../../../fastdp/link/rtt-prober.ts';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import { parseMac } from '../../../lib/core/mac.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { HOST_RECORD_TYPE } from '../../../mesh/records/signed-record.ts';
import { decodeLinkCosts } from '../../../mesh/topology/link-costs.ts';
import { LAST_RESORT_COST_MS } from '../../../mesh/transport/overlay-transport.ts';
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
import { addWorkloadHost, type WorkloadHost } from '../world/sim-workload.ts';
import type { Impairment } from '../world/underlay.ts';

const SECOND = 1_000;

interface Layout {
  readonly hosts?: number;
  /** Whether hosts 1 and 2 are behind NATs, so that their link is hole-punched. */
  readonly isBehindNat?: boolean;
  /** Hosts that use the protocol of Weave Net 2, and know nothing about link costs. */
  readonly legacy?: readonly number[];
  /**
   * The RTTs from hosts 1 and 2 to host 3 and to host 4. If they are given, hosts 1 and 2 cannot
   * reach each other directly.
   */
  readonly relayRttsMs?: readonly [number, number];
}

class Scenario {
  readonly network: SimNetwork;
  readonly hosts: WorkloadHost[];
  frameBytes = 60;
  intervalMs = 100;
  #pings = 0;

  constructor(random: SeededRandom, layout: Layout) {
    const { hosts = 3, isBehindNat = false, legacy = [], relayRttsMs } = layout;
    const network = new SimNetwork(random, { blockProbability: 0, cutsWrites: false });
    this.network = network;
    this.hosts = Array.from({ length: hosts }, (_, i) =>
      addWorkloadHost(network, {
        name: (i + 1) as PeerName,
        password: legacy.length === 0 ? encodeUtf8('secret') : null,
        ...(legacy.includes(i + 1) && { maxVersion: 2, ciphers: ['nacl'] }),
      }),
    );
    for (const { path, node } of legacy.map((number) => this.host(number))) {
      const { onEvent } = path;
      path.onEvent = (event) => event.type !== 'cost' && onEvent(event);
      node.mesh.records.onGossip = node.mesh.records.onGossipBroadcast = () => null;
    }
    if (isBehindNat) {
      for (const { node } of this.hosts.slice(0, 2)) {
        network.underlay.translate(node.ip, true);
        network.closed.add(node.ip);
      }
    }
    if (relayRttsMs) {
      this.impair(1, 2, () => null);
      for (const [i, rttMs] of relayRttsMs.entries()) this.setRelayRtt(3 + i, () => rttMs);
    }
    for (const { node } of this.hosts.slice(0, -1)) node.connect([this.host(hosts).node]);
    network.run(20 * SECOND);
    this.ping(5 + random.float());
    assert.equal(this.nextHop() === 2, relayRttsMs === undefined);
  }

  host(number: number): WorkloadHost {
    return this.hosts[number - 1] as WorkloadHost;
  }

  impairOneWay(from: number, to: number, impairment: Impairment): void {
    const direction = `${this.host(from).node.ip} ${this.host(to).node.ip}`;
    this.network.underlay.impairments.set(direction, impairment);
  }

  impair(a: number, b: number, impairment: Impairment): void {
    this.impairOneWay(a, b, impairment);
    this.impairOneWay(b, a, impairment);
  }

  setRelayRtt(relay: number, rttMs: () => number): void {
    for (const end of [1, 2]) this.impair(end, relay, () => rttMs() / 2);
  }

  loss(percent: number): Impairment {
    return () => (this.network.random.chance(percent / 100) ? null : 0);
  }

  outages(deadSeconds: number, aliveSeconds: number): Impairment {
    const startMs = this.network.nowMs;
    const period = deadSeconds + aliveSeconds;
    return () => (((this.network.nowMs - startMs) / SECOND) % period < deadSeconds ? null : 0);
  }

  nextHop(from = 1, to = 2): number | undefined {
    const { unicast } = this.host(from).node.status().routes;
    return unicast.find(({ dest }) => dest === to)?.via;
  }

  /** Pings host 2, and returns the lost fraction, the runs of lost pings and the route changes. */
  ping(seconds: number): { loss: number; pauses: number; changes: number } {
    const { workload } = this.host(1);
    const sent: number[] = [];
    let hop = this.nextHop();
    let changes = 0;
    for (let ms = 0; ms < seconds * SECOND; ms += this.intervalMs) {
      sent.push(++this.#pings);
      workload.ping(this.host(2).workload.ip, this.#pings, this.frameBytes);
      this.network.run(this.intervalMs);
      if (ms % 500 !== 0 || hop === this.nextHop()) continue;
      hop = this.nextHop();
      changes += 1;
    }
    const lost = sent.filter((number) => !workload.answered.has(number));
    const pauses = lost.filter((number, i) => number - (lost[i - 1] ?? -Infinity) > 5).length;
    return { loss: lost.length / sent.length, pauses, changes };
  }

  /** Asserts that pings pass through the given next hop without loss or route changes. */
  assertCleanVia(hop: number, seconds = 20): void {
    assert.equal(this.nextHop(), hop);
    assert.deepEqual(this.ping(seconds), { loss: 0, pauses: 0, changes: 0 });
  }
}

function scenario(title: string, layout: Layout, body: (s: Scenario) => void): void {
  test(title, () => forSeeds(1, searchSize(1, 5), (random) => body(new Scenario(random, layout))));
}

/** Each fault, with the number of seconds within which the link must be left. */
const FAULTS: Readonly<Record<string, readonly [number, (s: Scenario) => void]>> = {
  '5% loss': [25, (s) => s.impair(1, 2, s.loss(5))],
  '10% loss': [12, (s) => s.impair(1, 2, s.loss(10))],
  '30% loss': [7, (s) => s.impair(1, 2, s.loss(30))],
  '60% loss': [8, (s) => s.impair(1, 2, s.loss(60))],
  '20% loss in one direction': [12, (s) => s.impairOneWay(2, 1, s.loss(20))],
  '30% loss that also delays TCP': [
    10,
    (s) => {
      s.network.loss = 0.3;
      s.impair(1, 2, s.loss(30));
    },
  ],
  '30% loss and only one ping per second': [
    10,
    (s) => {
      s.intervalMs = SECOND;
      s.impair(1, 2, s.loss(30));
    },
  ],
  '30% loss and jitter under a constant load': [
    10,
    (s) => {
      [s.frameBytes, s.intervalMs] = [1_300, 20];
      s.impair(1, 2, () => (s.network.random.chance(0.3) ? null : 20 * s.network.random.float()));
    },
  ],
  'bursts of loss': [12, (s) => s.impair(1, 2, s.outages(0.3, 1.7))],
  '30% loss of large packets only': [
    12,
    (s) => {
      s.frameBytes = 1_100;
      s.impair(1, 2, (bytes) => (bytes > 1_000 ? s.loss(30)(bytes) : 0));
    },
  ],
  'an RTT of 400 ms': [10, (s) => s.impair(1, 2, () => 200)],
};

for (const [fault, [seconds, begin]] of Object.entries(FAULTS)) {
  scenario(`a link with ${fault} is avoided until it is repaired`, {}, (s) => {
    begin(s);
    s.ping(seconds);
    s.assertCleanVia(3, 60);
    for (const end of [1, 2]) {
      const [link] = s.host(end).node.status().avoidedLinks;
      assert.match(link?.reason ?? '', /packet loss|round-trip time|repeated outages/);
    }
    s.network.underlay.impairments.clear();
    assert.deepEqual(s.ping(90), { loss: 0, pauses: 0, changes: 1 });
  });
}

for (const [dead, alive, isBehindNat] of [
  [1, 1, false],
  [3, 3, false],
  [3, 3, true],
  [2, 10, false],
  [10, 10, false],
  [5, 40, false],
] as const) {
  const link = `${isBehindNat ? 'hole-punched ' : ''}link`;
  const title = `a ${link} that is down for ${dead} s and up for ${alive} s causes few pauses`;
  scenario(title, { isBehindNat }, (s) => {
    s.impair(1, 2, s.outages(dead, alive));
    const { pauses } = s.ping(300);
    // Outages of one second are too short to be detected individually, and count as loss.
    assert.ok(pauses <= (dead > 1 ? 3 : 5), `${pauses} pauses`);
  });
}

for (const [name, layout] of Object.entries({
  'between two NATs': { isBehindNat: true },
  'to a legacy peer': { legacy: [2] },
  'beside legacy relays': { hosts: 4, legacy: [3, 4] },
})) {
  scenario(`a lossy link ${name} is avoided until it is repaired`, layout, (s) => {
    s.impair(1, 2, s.loss(30));
    s.ping(10);
    s.assertCleanVia(3);
    s.network.underlay.impairments.clear();
    s.ping(45);
    s.assertCleanVia(2, 5);
  });
}

scenario('a link that becomes lossy repeatedly is avoided for longer each time', {}, (s) => {
  for (const seconds of [15, 45, 75]) {
    s.impair(1, 2, s.loss(30));
    s.ping(20);
    s.network.underlay.impairments.clear();
    s.assertCleanVia(3, seconds);
    s.ping(20);
    assert.equal(s.nextHop(), 2);
  }
});

scenario('a lossy link is still avoided after its peers reconnect', {}, (s) => {
  s.impair(1, 2, s.loss(30));
  s.ping(10);
  const { node, path } = s.host(1);
  // Host 1 connected to host 3 first, so its newest socket leads to host 2.
  const connId = Math.max(...node.sockets.keys());
  path.onEvent({ type: 'failed', connId, code: 'heartbeat-timeout', reason: 'outages' } as const);
  s.assertCleanVia(3, 30);
  assert.ok(!node.sockets.has(connId));
  assert.equal(node.status().avoidedLinks.length, 1);
});

scenario('a lossy link stays in use if it is the only path', { hosts: 2 }, (s) => {
  s.impair(1, 2, s.loss(10));
  const { loss, changes } = s.ping(60);
  assert.ok(loss < 0.27 && changes === 0, `${loss} loss, ${changes} changes`);
});

scenario('a lossy link is used again if the relay turns out to be worse', {}, (s) => {
  s.impair(1, 2, s.loss(10));
  s.impair(3, 2, s.loss(30));
  s.ping(30);
  assert.equal(s.nextHop(), 2);
  assert.equal(s.ping(120).changes, 0);
});

scenario('routes settle if all links of a host are equally lossy', { hosts: 4 }, (s) => {
  for (const other of [1, 3, 4]) s.impair(2, other, s.loss(20));
  assert.ok(s.ping(60).loss < 0.45);
  const { loss, changes } = s.ping(120);
  assert.ok(loss < 0.45 && changes <= 1, `${loss} loss, ${changes} changes`);
});

scenario(
  'a host whose links all have a very high cost is not chosen as a relay',
  { hosts: 4 },
  (s) => {
    const { node, path } = s.host(3);
    const cost = { ms: LAST_RESORT_COST_MS, reason: 'outages' } as const;
    for (const connId of node.sockets.keys()) {
      path.onEvent({ type: 'cost', connId, source: 'transport', cost });
    }
    s.ping(5);
    for (const other of [1, 2, 4]) assert.equal(s.nextHop(3, other), other);
    s.impair(1, 2, s.loss(30));
    s.ping(10);
    s.assertCleanVia(4);
    assert.notEqual(s.nextHop(3, 2), undefined);
  },
);

scenario('traffic returns to a lossy direct link as soon as the relay fails', {}, (s) => {
  s.impair(1, 2, s.loss(10));
  s.ping(15);
  assert.equal(s.nextHop(), 3);
  for (const end of [1, 2]) {
    s.impair(end, 3, () => null);
    s.network.cut(s.host(end).node, s.host(3).node);
  }
  s.ping(2.5);
  assert.ok(s.ping(4).loss < 0.45);
  assert.equal(s.nextHop(), 2);
});

scenario(
  'a high-latency link stays in use when a host with the same latency joins',
  { hosts: 2 },
  (s) => {
    s.network.underlay.delayMs = 125;
    s.ping(15);
    addWorkloadHost(s.network, {
      name: 3 as PeerName,
      password: encodeUtf8('secret'),
    }).node.connect([s.host(1).node]);
    assert.equal(s.ping(20).changes, 0);
    assert.equal(s.nextHop(2, 3), 3);
  },
);

const twoRelays = (...relayRttsMs: [number, number]): Layout => ({
  hosts: 4,
  isBehindNat: true,
  relayRttsMs,
});

for (const [near, far, layout] of [
  [3, 4, twoRelays(27, 137)],
  [4, 3, twoRelays(137, 27)],
] as const) {
  scenario(`traffic takes the near relay ${near}, and not the far relay ${far}`, layout, (s) => {
    s.assertCleanVia(near, 5);
    assert.equal(s.nextHop(2, 1), near);
    assert.equal(s.ping(0.1).loss, 0, 'the reply arrives within 100 ms');

    // The relays swap places. Neither the routes nor the broadcast trees are calculated again.
    const { routes } = s.host(1).node.mesh;
    s.setRelayRtt(near, () => 137);
    s.setRelayRtt(far, () => 27);
    s.intervalMs = SECOND;
    assert.equal(s.ping(IDLE_PROBE_INTERVAL_MS / SECOND + 30).changes, 1);
    s.assertCleanVia(far, 5);
    assert.equal(s.host(1).node.mesh.routes, routes);
  });
}

scenario('the relay stays the same while RTTs jitter', twoRelays(100, 110), (s) => {
  const { random } = s.network;
  const jitterMs = () => 10 * random.float();
  for (const relay of [3, 4]) s.setRelayRtt(relay, () => (relay === 3 ? 100 : 110) + jitterMs());
  // One link also drifts enough to change its cost, so each relay is the nearer one for 20 s.
  const isSlow = () => Math.floor(s.network.nowMs / (20 * SECOND)) % 2 === 0;
  s.impair(1, 3, () => ((isSlow() ? 145 : 70) + jitterMs()) / 2);
  assert.deepEqual([s.nextHop(), s.ping(180).changes], [3, 0]);
});

scenario('a far relay cannot attract traffic by hiding its RTTs', twoRelays(137, 27), (s) => {
  s.host(3).node.mesh.records.publish(HOST_RECORD_TYPE.linkCosts, 0, new Uint8Array(0));
  s.assertCleanVia(4, 5);
});

scenario('multicast follows the broadcast tree beside a nearer relay', twoRelays(137, 27), (s) => {
  const macs = { from: '02:00:00:00:00:01', to: '01:00:5e:01:02:03' };
  const ips = { from: '10.40.0.1', to: '239.1.2.3' };
  for (const { path } of s.hosts) {
    for (const { node } of s.hosts)
      path.plane.setMulticastSubscriptions(node.name, node.name === 2 ? [parseMac(macs.to)] : []);
  }
  let copies = 0;
  s.host(2).path.onFrame = (frame) => {
    copies += markOf(frame) === null ? 0 : 1;
  };
  const packet = ipv4(ips, Protocol.udp, udp(ips, [5, 5], marked(1)));
  s.host(1).path.capture(ethernet(macs, EtherType.ipv4, packet));
  s.network.run(SECOND);
  assert.deepEqual([s.nextHop(), copies], [4, 1]);
});

scenario('link cost updates are rate-limited when the cost changes constantly', {}, (s) => {
  const { node, path } = s.host(1);
  const [connId] = [...node.sockets.keys()] as [number];
  const received = () =>
    s.host(2).node.mesh.records.recordsFrom(node.name, HOST_RECORD_TYPE.linkCosts)[0];
  const versions = new Set<number | undefined>();
  for (let ms = 51; ms <= 150; ms++) {
    path.onEvent({
      type: 'cost',
      connId,
      source: 'probes',
      cost: { ms, reason: 'loss', lossPercent: 3 },
    });
    s.ping(0.1);
    versions.add(received()?.version);
  }
  assert.ok(versions.size <= 16, `${versions.size} records in 10 s`);
  s.network.run(3 * SECOND);
  const costs = decodeLinkCosts(received()?.content ?? new Uint8Array(0));
  assert.deepEqual([...costs.values()], [{ ms: 150, reason: 'loss', lossPercent: 3 }]);
});

scenario('a slow hole-punched link is left for a relay', { isBehindNat: true }, (s) => {
  s.impair(1, 2, () => 125);
  s.ping(15);
  s.assertCleanVia(3, 5);
});

scenario(
  'a host stays reachable if both of its neighbours start avoiding their links to it at the same time',
  {},
  (s) => {
    const cost = { ms: 5_000, reason: 'outages' } as const;
    for (const { node, path } of [s.host(1), s.host(2)]) {
      // The oldest socket leads to host 3.
      const connId = Math.min(...node.sockets.keys());
      path.onEvent({ type: 'cost', connId, source: 'transport', cost });
    }
    s.ping(1);
    for (let i = 0; i < 50; i++) {
      assert.deepEqual([s.nextHop(1, 3), s.nextHop(2, 3)], [3, 3]);
      s.ping(0.1);
    }
  },
);

scenario('a single outage does not keep traffic away from a link', {}, (s) => {
  s.impair(1, 2, s.outages(3, 1_000));
  s.ping(8);
  s.assertCleanVia(2);
});

scenario('a link with 0.5% loss and reordering stays in use', {}, (s) => {
  s.impair(1, 2, s.loss(0.5));
  s.network.underlay.late = 0.3;
  assert.equal(s.ping(120).changes, 0);
});

for (const limitMs of [50, 300]) {
  scenario(
    `all links stay in use while traffic overflows an uplink's ${limitMs} ms queue`,
    {},
    (s) => {
      [s.frameBytes, s.intervalMs] = [1_300, 10];
      let freeAtMs = 0;
      const uplink: Impairment = (bytes) => {
        const queueMs = Math.max(0, freeAtMs - s.network.nowMs);
        if (queueMs > limitMs) return null;
        freeAtMs = s.network.nowMs + queueMs + bytes / 80;
        return queueMs;
      };
      for (const other of [2, 3]) s.impairOneWay(1, other, uplink);
      for (let i = 0; i < 150; i++) {
        s.network.events.after(200 * i, () => s.host(3).workload.ping(s.host(1).workload.ip, i));
      }
      const { loss, changes } = s.ping(30);
      for (const { node } of s.hosts) {
        assert.deepEqual(node.mesh.records.recordsFrom(node.name, HOST_RECORD_TYPE.linkCosts), []);
      }
      assert.ok(loss > 0.3 && changes === 0, `${loss} loss, ${changes} changes`);
    },
  );
}

scenario('a link stays in use while a busy host handles datagrams in batches', {}, (s) => {
  s.impairOneWay(1, 2, () => Math.max(0, 600 - (s.network.nowMs % SECOND)));
  assert.equal(s.ping(60).changes, 0);
});

scenario('a good link carries only keepalives after the traffic has stopped', {}, (s) => {
  s.network.run(10 * SECOND);
  let datagrams = 0;
  s.host(2).path.onRead = () => void datagrams++;
  s.network.run(300 * SECOND);
  assert.ok(datagrams < 45, `${datagrams} datagrams`);
});

// The kernel path takes a relayed neighbour for an unreachable one, unless its link is avoided.
test('the forwarding tables mark a link as avoided as soon as they route around it', () => {
  forSeeds(8, 3, (random) => {
    const s = new Scenario(random, { hosts: 4 });
    const marks: boolean[] = [];
    for (const [end, other] of [
      [1, 2],
      [2, 1],
    ] as [PeerName, PeerName][]) {
      const { path } = s.host(end);
      const setForwarding = path.setForwarding.bind(path);
      path.setForwarding = (tables) => {
        if (tables.unicast.get(other) !== other) marks.push(tables.avoided?.has(other) === true);
        setForwarding(tables);
      };
    }
    // Retransmissions deliver a link's cost together with the topology update that follows it.
    s.network.loss = 0.3;
    s.impairOneWay(1, 2, s.loss(33));
    s.ping(12);
    assert.deepEqual(new Set(marks), new Set([true]));
  });
});
