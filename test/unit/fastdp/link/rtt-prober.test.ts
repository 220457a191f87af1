/**
 * Tests RTT and packet loss measurement between data planes on a simulated underlay.
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { PeerTrafficCounters } from '../../../../fastdp/counters.ts';
import { RttProber } from '../../../../fastdp/link/rtt-prober.ts';
import { DataPlaneNetwork, setRoutes } from '../../../sim/world/data-planes.ts';
import {
  ALL_CIPHERS,
  type DataPlanePair,
  exchangeArp,
  KEY,
  NAME_A,
  NAME_B,
  pair,
  udp,
} from '../../../sim/world/two-planes.ts';

const linkOf = ({ network, a }: DataPlanePair) => a.plane.status(network.nowMs).links[0];

/** Sends one workload frame every 500 ms for the given duration. */
function sendTraffic({ network, a }: DataPlanePair, forMs: number): void {
  for (let ms = 0; ms < forMs; ms += 500) {
    network.capture(a, udp(100, true));
    network.run(500);
  }
}

test('the RTT is measured to every neighbour, including legacy peers', () => {
  for (const cipher of ALL_CIPHERS) {
    const here = pair(cipher);
    exchangeArp(here);
    sendTraffic(here, 60_000);
    const link = linkOf(here);
    assert.equal(link?.roundTripMs, 2, `${cipher}: a millisecond each way`);
    assert.equal(link?.lost, 0);
    assert.ok((link?.probes ?? 0) >= 28, `${link?.probes} probes`);
    assert.equal(link?.answersByDatagram, cipher === 'aes-256-gcm');
    // The peer must drop no probes. The single `send-too-big` comes from PMTU discovery.
    assert.deepEqual(here.network.drops(here.b), { 'send-too-big': 1 });
  }
});

test('an idle host sends no latency probes and rarely wakes up', () => {
  const network = new DataPlaneNetwork();
  const hub = network.addNode(NAME_A);
  const others = [1, 2, 3, 4, 5, 6].map((i) => network.addNode(NAME_B + i));
  for (const other of others) {
    setRoutes(network, [[hub, other]]);
    network.connect(hub, other, KEY, 'aes-256-gcm');
    network.run(730);
  }
  network.run(60_000);
  const before = hub.plane.status(network.nowMs).links;
  const times = new Set<number>();
  const send = hub.datagrams.onFlush;
  hub.datagrams.onFlush = (datagram) => {
    times.add(network.nowMs);
    return send(datagram);
  };
  network.run(24_000);
  for (const [i, link] of hub.plane.status(network.nowMs).links.entries()) {
    const probes = link.totalProbes - (before[i]?.totalProbes ?? 0);
    assert.equal(probes, 0);
  }
  // Allow one keepalive probe and one reply per neighbour.
  assert.ok(times.size <= 2 * 6, `${times.size} times`);
});

test('measured loss tracks the underlay loss and returns to zero after recovery', () => {
  const here = pair('aes-256-gcm');
  exchangeArp(here);
  here.network.underlay.loss = 0.2;
  sendTraffic(here, 5 * 60_000);
  const { lost = 0, probes = 1 } = linkOf(here) ?? {};
  // A loss of 20% in each direction gives an expected round-trip loss of 36%.
  assert.ok(lost / probes > 0.2 && lost / probes < 0.5, `${lost} of ${probes}`);
  here.network.underlay.loss = 0;
  sendTraffic(here, 6 * 60_000);
  assert.equal(linkOf(here)?.lost, 0);
  assert.ok((linkOf(here)?.totalLost ?? 0) >= lost);
  here.network.underlay.loss = 1;
  sendTraffic(here, 30_000);
  assert.equal(linkOf(here)?.roundTripMs, null, 'a stale RTT would suggest a working path');
});

test('a latency probe is answered only if it fits the path MTU', () => {
  for (const cipher of ALL_CIPHERS) {
    const here = pair(cipher);
    const { network, a, b } = here;
    network.run(5_000);
    network.underlay.realMtu = 1300;
    const answered = [100, 1200, 1400].map((frameBytes, token) => {
      assert.ok(a.plane.ping(b.name, frameBytes, token, network.nowMs));
      network.run(10);
      return a.plane.pollPong();
    });
    assert.deepEqual(answered, [{ token: 0, roundTripMs: 2 }, { token: 1, roundTripMs: 2 }, null]);
  }
  const { network, a } = pair('none');
  assert.equal(a.plane.ping(a.name, 100, 1, network.nowMs), false);
});

test('the data plane rate-limits its replies to a flood of latency probes', () => {
  const here = pair('aes-256-gcm');
  const { network, a, b } = here;
  network.run(5_000);
  for (let token = 0; token < 1000; token++) a.plane.ping(b.name, 60, token, network.nowMs);
  network.run(10);
  const answered = new Set<number>();
  for (let pong = a.plane.pollPong(); pong !== null; pong = a.plane.pollPong()) {
    answered.add(pong.token);
  }
  assert.ok(answered.size >= 200 && answered.size <= 260, `${answered.size} replies`);
});

test('corrupted UDP GSO batches are detected, and random packet loss is not mistaken for corruption', () => {
  const sends = (breaksGroups: boolean, loss: number, seconds: number, isLarge = true) => {
    const here = pair('aes-256-gcm');
    exchangeArp(here);
    Object.assign(here.network.underlay, { breaksGroups, loss });
    let loser = here.a.plane.pollGsoLossPeer();
    for (let i = 0; i < seconds && loser === null; i++) {
      here.network.capture(here.a, udp(isLarge ? 1300 : 100, true));
      here.network.run(1000);
      loser = here.a.plane.pollGsoLossPeer();
    }
    return loser;
  };
  assert.equal(sends(true, 0, 8), NAME_B);
  assert.equal(sends(true, 0, 60, false), null, 'GSO batches are not in use');
  assert.equal(sends(false, 0, 60), null);
  assert.equal(sends(false, 0.02, 3600), null);
  assert.equal(sends(false, 0.3, 600), null);
});

test('the packet loss statistics count every probe, even when probes are 30 s apart', () => {
  const meter = new RttProber(true, new PeerTrafficCounters());
  for (let probe = 0; probe <= 150; probe++) meter.probe(probe * 30_000);
  assert.equal(meter.status()?.probes, 150);
});

test("one delayed reply among a new link's two probes does not count as its RTT", () => {
  const meter = new RttProber(false, new PeerTrafficCounters());
  for (const [sentMs, answeredMs] of [
    [0, 964],
    [1000, 1002],
  ] as const) {
    meter.probe(sentMs);
    // A Weave Net 2 peer acknowledges the size without the Ethernet header.
    meter.handleMtuProbeAck((meter.pollFrame()?.frameBytes ?? 0) - 14, answeredMs);
  }
  assert.deepEqual([meter.status()?.probes, meter.status()?.roundTripMs], [2, 2]);
});
