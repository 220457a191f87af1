/**
 * Simulates two hosts on a faulty underlay. The routers must report accurate statistics and keep
 * any connection that still works.
 *
 * @suite release
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { isConverged } from '../world/expect.ts';
import { forSeeds } from '../world/seeded-random.ts';
import { SimNetwork } from '../world/sim-network.ts';
import type { SimNode } from '../world/sim-node.ts';
import { SlowLink } from '../world/slow-link.ts';
import { TwoHosts } from '../world/two-hosts.ts';

const SECOND = 1_000;

const DATA_PATHS = { fastdp: true, sleeve: false };

for (const [way, inKernel] of Object.entries(DATA_PATHS)) {
  test(`large packets are delivered again within 3 s after the path MTU shrinks (${way})`, (t) => {
    const silences: number[] = [];
    forSeeds(1, 8, (random) => {
      const hosts = new TwoHosts(random, inKernel);
      hosts.stream(3 * SECOND + random.below(3 * SECOND));
      hosts.underlay.mtu = 1380;
      silences.push(hosts.stream(10 * SECOND));
      assert.ok(Math.max(...silences) < 3 * SECOND, `${silences.at(-1)} ms`);
      const [connection] = hosts.connections();
      const mtu = 1380 - (inKernel ? 50 : 88);
      assert.equal(connection?.attributes['mtu'], mtu);
      assert.equal(connection?.overlay, inKernel ? 'fastdp' : 'sleeve');
    });
    t.diagnostic(`${silences.sort((a, b) => a - b).join(' ')} ms`);
  });
}

test('a host behind NAT stays reachable when its mapped port changes', () => {
  forSeeds(1, 3, (random) => {
    const hosts = new TwoHosts(random, false);
    const address = hosts.b.node.ip;
    hosts.underlay.translate(address);
    hosts.stream(15 * SECOND);
    // Stay idle for longer than the NAT timeout. Heartbeats must keep the mapping alive.
    hosts.network.run(60 * SECOND);
    assert.equal(hosts.stream(SECOND), 0);
    hosts.stream(random.below(10 * SECOND));
    hosts.underlay.translate(address);
    // The next probe must reveal the new port, without waiting for a heartbeat.
    const silentMs = hosts.stream(15 * SECOND);
    assert.ok(silentMs <= 2_100, `${silentMs} ms`);
  });
});

interface Fault {
  readonly begin: (hosts: TwoHosts) => void;
  /** One-way delay, applied from the start of the test. */
  readonly delayMs?: number;
  /** Minimum and maximum expected fraction of lost probes. */
  readonly lost: readonly [number, number];
  /** Whether the outages are long enough for the routers to declare the path down. */
  readonly isDead?: boolean;
}

function flapLink(hosts: TwoHosts, isDown: boolean): void {
  hosts.setDown(isDown);
  hosts.network.events.after(2 * SECOND, () => flapLink(hosts, !isDown));
}

const FAULTS: Readonly<Record<string, Fault>> = {
  '5 % loss': {
    begin: ({ network, underlay }) => {
      [network.loss, underlay.loss] = [0.05, 0.05];
    },
    lost: [0.02, 0.2],
  },
  '30 % loss': {
    begin: ({ network, underlay }) => {
      [network.loss, underlay.loss] = [0.3, 0.3];
    },
    lost: [0.35, 0.65],
  },
  '30 % loss in one direction': {
    begin: ({ network, underlay, a }) => {
      network.loss = 0.3;
      underlay.lossFrom.set(a.node.ip, 0.3);
    },
    lost: [0.15, 0.45],
  },
  'duplicated and reordered datagrams': {
    begin: ({ underlay }) => {
      [underlay.duplicates, underlay.late] = [0.3, 0.3];
    },
    lost: [0, 0],
  },
  'undetected bit errors': {
    begin: ({ underlay }) => {
      underlay.bitErrors = 0.1;
    },
    lost: [0, 0.35],
  },
  'a one-second queueing delay': {
    begin: () => {},
    delayMs: SECOND,
    lost: [0, 0],
  },
  'a link that flaps every two seconds': {
    begin: (hosts) => flapLink(hosts, true),
    lost: [0.4, 0.6],
    isDead: true,
  },
};

for (const [name, { begin, delayMs = 0.1, lost, isDead }] of Object.entries(FAULTS)) {
  for (const [way, inKernel] of Object.entries(DATA_PATHS)) {
    test(`the connection survives ${name} and reports accurate statistics (${way})`, () => {
      forSeeds(1, 1, (random) => {
        const hosts = new TwoHosts(random, inKernel, delayMs);
        const states = (): unknown =>
          hosts.connections().map((c) => [c?.state, c?.overlay, c?.attributes['mtu']]);
        const before = states();
        begin(hosts);
        for (let second = 0; second < 5 * 60; second++) {
          const silentMs = hosts.stream(SECOND);
          if (isDead !== true) assert.deepEqual(states(), before, `after ${second} s`);
          // Frames must get through whenever the link is up, regardless of the connection state.
          else if (second % 4 === 3) assert.ok(silentMs < 100, `${silentMs} ms after ${second} s`);
        }
        // With fastdp, the userspace data plane carries no frames and so sends too few probes to
        // check.
        if (inKernel) return;
        const { linkStatus: stats } = hosts;
        const { probes = 0, lost: count = 0, roundTripMs } = stats ?? {};
        const share = count / probes;
        assert.ok(share >= lost[0] && share <= lost[1], `${count} of ${probes} lost`);
        const leastMs = 2 * delayMs;
        assert.ok(roundTripMs != null && roundTripMs >= leastMs && roundTripMs < leastMs + 25);
      });
    });
  }
}

test('an idle connection survives short outages but is dropped after prolonged silence', () => {
  forSeeds(1, 1, (random) => {
    const hosts = new TwoHosts(random, false);
    const states = () => hosts.connections().map((connection) => connection?.state);
    const before = states();
    hosts.network.run(10 * SECOND);
    for (let second = 0; second < 5 * 60; second++) {
      hosts.underlay.loss = second % 7 < 5 ? 1 : 0;
      hosts.network.run(SECOND);
      assert.deepEqual(states(), before, `after ${second} s`);
    }
    hosts.underlay.loss = 1;
    hosts.network.run(100 * SECOND);
    assert.ok(states().every((state) => state !== 'established'));
  });
});

test('a path failure is detected within 2 s, even if it happens just as traffic starts', () => {
  // With the shorter durations, the receiver has seen too little traffic to notice that it stopped.
  for (const flowedMs of [0, 200, 400, 600, 2 * SECOND]) {
    forSeeds(1, 1, (random) => {
      const hosts = new TwoHosts(random, false);
      hosts.network.run(2 * SECOND);
      hosts.stream(flowedMs);
      hosts.underlay.lossFrom.set(hosts.a.node.ip, 1);
      hosts.stream(2 * SECOND);
      const states = hosts.connections().map((connection) => connection?.state);
      assert.ok(
        states.some((state) => state !== 'established'),
        `after a stream of ${flowedMs} ms`,
      );
    });
  }
});

test('loss statistics reset within 16 minutes on an idle connection', () => {
  forSeeds(1, 1, (random) => {
    const hosts = new TwoHosts(random, false);
    hosts.underlay.loss = 0.3;
    hosts.stream(30 * SECOND);
    hosts.underlay.loss = 0;
    assert.notEqual(hosts.linkStatus?.lost, 0);
    hosts.network.run(16 * 60 * SECOND);
    assert.equal(hosts.linkStatus?.lost, 0);
  });
});

test('thirty hosts that start simultaneously behind a slow link all connect', () => {
  forSeeds(1, 1, (random) => {
    const latency = { minLatencyMs: 1, maxLatencyMs: 10, blockProbability: 0, cutsWrites: false };
    const network = new SimNetwork(random, latency);
    const [far, ...site] = network.addNodes(31) as [SimNode, ...SimNode[]];
    const addresses = new Set(site.map(({ ip }) => ip));
    // 256 kbit/s
    network.slowLink = new SlowLink(network.events, addresses, 32);
    for (const node of site) node.connect([far]);
    const isLinked = (): boolean => far.mesh.topology.self.connections.size === site.length;
    network.runUntil(isLinked, 10 * SECOND, 'a connection on every host');
    network.runUntil(() => isConverged(network.nodes), 60 * SECOND, 'mesh convergence');
    assert.ok(isLinked());
  });
});
