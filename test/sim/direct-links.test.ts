/**
 * Two hosts behind routers that translate addresses find a direct way in any order of events, and
 * lose it for moments only.
 *
 *   [h1] ═ NAT ══ [h2, h3: relays] ══ NAT ═ [h4]         h1 and h4 can't call each other over TCP
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { utf8 } from '../../core/bytes.js';
import { parseMac } from '../../core/mac.js';
import type { PeerName } from '../../core/peer-name.js';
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
import { forSeeds, type SeededRandom } from './world/seeded-random.js';
import { SimNetwork } from './world/sim-network.js';
import { addWorkloadHost, type WorkloadHost as Host } from './world/sim-workload.js';

const NAMES = [1, 2, 3, 4] as PeerName[];
const SECOND = 1_000;
/** Between two pings. */
const STEP_MS = 100;
/** A relay that has to be found again first takes longer than the direct way. */
const MAX_OUTAGE_MS = 6 * SECOND;

class Homes {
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
    return addWorkloadHost(this.network, { name, uid, password: utf8('secret') });
  }

  /** The host's router crashes and starts again, and its workload, too. */
  restart(index: number): void {
    this.hosts[index]?.node.kill();
    const host = this.#start(NAMES[index] as PeerName);
    this.hosts[index] = host;
    host.node.connect([this.hosts[index === 1 ? 2 : 1].node]);
  }

  /** The router in front of the host restarts. */
  translate(index: number): void {
    this.network.underlay.translate((this.hosts[index] as Host).node.ip, true);
  }

  /** @returns for how long no ping was answered at most. */
  ping(forMs: number): number {
    const [h1, , , h4] = this.hosts;
    let [outageMs, longestMs] = [0, 0];
    for (let ms = 0; ms < forMs; ms += STEP_MS) {
      const before = h1.workload.answered.size;
      h1.workload.ping(h4.workload.ip, ++this.#pings);
      this.network.run(STEP_MS);
      outageMs = h1.workload.answered.size > before ? 0 : outageMs + STEP_MS;
      longestMs = Math.max(longestMs, outageMs);
    }
    return longestMs;
  }

  /** Whether frames between the homes take no relay, at both ends. */
  get isDirect(): boolean {
    const [h1, , , h4] = this.hosts;
    return [h1, h4].every(({ node }, i) => {
      const other = i === 0 ? h4.node.name : h1.node.name;
      const { unicast } = node.status().routes;
      return unicast.some(({ dest, via }) => dest === other && via === other);
    });
  }
}

test('the first frames are relayed, and soon none is', () => {
  forSeeds(1400, 10, (random) => {
    const homes = new Homes(random);
    assert.equal(homes.isDirect, false, 'nothing was exchanged');
    homes.ping(5 * SECOND);
    assert.ok(homes.isDirect, 'after five seconds');
    const relayed = homes.hosts[1].path.plane.framesMoved + homes.hosts[2].path.plane.framesMoved;
    assert.equal(homes.ping(10 * SECOND), 0);
    const after = homes.hosts[1].path.plane.framesMoved + homes.hosts[2].path.plane.framesMoved;
    assert.equal(after, relayed, 'the relays carry nothing');
  });
});

test('a machine that was copied, and a host that stops, keep no direct link', () => {
  forSeeds(1450, 2, (random) => {
    const homes = new Homes(random);
    const [h1, , , h4] = homes.hosts;
    homes.ping(5 * SECOND);
    assert.ok(homes.isDirect);
    // A copy has the same keys and counters.
    h1.node.input((nowMs) => h1.node.mesh.handleCopied(nowMs));
    assert.equal(homes.isDirect, false);
    homes.ping(20 * SECOND);
    assert.ok(homes.isDirect);
    h4.node.input((nowMs) => h4.node.mesh.stop(nowMs));
    homes.network.run(SECOND);
    const { unicast } = h1.node.status().routes;
    assert.ok(!unicast.some(({ via }) => via === h4.node.name));
  });
});

test('a stream to a multicast group goes on when a direct link opens', () => {
  forSeeds(1470, 2, (random) => {
    const homes = new Homes(random);
    const [h1, , , h4] = homes.hosts;
    const macs = { from: '02:00:00:00:00:01', to: '01:00:5e:01:02:03' };
    const ips = { from: '10.40.0.1', to: '239.1.2.3' };
    const stream = (): Buffer =>
      ethernet(macs, EtherType.ipv4, ipv4(ips, Protocol.udp, udp(ips, [5, 5], marked(1))));
    const isListener = (name: PeerName): boolean => name === h4.node.name;
    for (const { path } of homes.hosts) {
      for (const name of NAMES) {
        path.plane.setGroups(name, isListener(name) ? [parseMac(macs.to)] : []);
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
      homes.network.run(SECOND);
    };
    send();
    assert.equal(copies, 1);
    homes.ping(5 * SECOND);
    assert.ok(homes.isDirect);
    send();
    assert.equal(copies, 2);
  });
});

test('routers and relays may restart, and connections break, in any order', () => {
  forSeeds(1500, searchSize(15, 1000), (random) => {
    const homes = new Homes(random);
    const { network } = homes;
    const { underlay } = network;
    const events: (() => void)[] = [
      () => homes.translate(0),
      () => homes.translate(3),
      () => void network.breakConnection(),
      () => homes.restart(random.below(NAMES.length)),
      () => {
        underlay.loss = random.float() / 5;
      },
      () => {
        underlay.delayMs = 1 + random.below(100);
      },
    ];
    for (let round = 0; round < 6; round++) {
      homes.ping(random.below(20) * SECOND);
      for (let count = random.below(3); count >= 0; count--) random.pick(events)();
    }
    underlay.loss = 0;
    const outageMs = homes.ping(60 * SECOND);
    assert.ok(outageMs <= MAX_OUTAGE_MS, `no answer for ${outageMs} ms: ${describe(homes.hosts)}`);
    assert.ok(homes.isDirect, describe(homes.hosts));
    assert.equal(homes.ping(5 * SECOND), 0);
  });
});

/** What the ends have counted and tried. */
const describe = (hosts: readonly Host[]): string =>
  [hosts[0], hosts[3]]
    .map((host) => {
      const { counters, detours } = (host as Host).node.status();
      const direct = Object.entries(counters).filter(([name]) => /direct|pair/.test(name));
      return JSON.stringify([direct, detours]);
    })
    .join('\n');
