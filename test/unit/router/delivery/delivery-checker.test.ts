/** Tests the delivery check between simulated hosts, whose frames and messages a test can lose. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { isDeliveryProbe } from '../../../../fastdp/packet/delivery-probe.ts';
import { Frame, parseFrame } from '../../../../fastdp/packet/frame.ts';
import {
  buildIcmpTooBig,
  MAX_ICMP_ERROR_FRAME_BYTES,
} from '../../../../fastdp/packet/icmp-errors.ts';
import { LIVENESS_ENDPOINT, MAX_DELIVERY_CHECKS } from '../../../../lib/api/probe-endpoints.ts';
import { DecodeError } from '../../../../lib/core/errors.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { PEER_ACTIVITY_REPORT_INTERVAL_MS } from '../../../../mesh/transport/overlay-transport.ts';
import type { DataPath } from '../../../../mesh/transport/transport-selector.ts';
import { DeliveryChecker, MAX_CHECK_MS } from '../../../../router/delivery/delivery-checker.ts';
import {
  buildProbe,
  type CapturedProbe,
  parseProbe,
} from '../../../../router/delivery/probe-frames.ts';
import { SeededRandom } from '../../../sim/world/seeded-random.ts';

const MTU = 1376;
const A = 1 as PeerName;
const B = 2 as PeerName;
const ALL_FLOWS = 0xff;
const FASTDP: DataPath = { name: 'fastdp', version: '0', isFallback: false };
const SLEEVE: DataPath = { name: 'sleeve', version: '1', isFallback: true };

/** The places at which a frame can be lost, in the order in which it passes them. */
type Place = 'sending bridge' | 'path' | 'receiving bridge';
type Loss = (place: Place, from: PeerName, frame: Buffer) => boolean;

const isArp = (frame: Buffer): boolean => frame.readUInt16BE(12) === 0x0806;

interface SimulatedHost {
  readonly checker: DeliveryChecker;
  captured: [CapturedProbe, boolean][];
  ids: readonly number[];
  watchesPort: boolean;
  /** How often the sockets on the port were opened or closed. */
  watchChanges: number;
  /** The router handles no input before this time. */
  stalledUntilMs: number;
  readonly suspensions: number[];
  /** The path that was in use at each suspension. */
  readonly suspendedPaths: string[];
  alarms: number;
}

/** Hosts whose bridge's MAC address is their peer name. */
class Network {
  nowMs = 0;
  delayMs = 1;
  pathMtu = MTU;
  loses: Loss = () => false;
  /** Returns the path that a host's frames take now. */
  pathOf: (host: PeerName) => DataPath = () => FASTDP;
  readonly random: SeededRandom;
  readonly legacy = new Set<PeerName>();
  readonly frames: Buffer[] = [];
  messageCount = 0;
  readonly #hosts = new Map<PeerName, SimulatedHost>();
  #events: { atMs: number; run: () => void }[] = [];

  constructor({ hosts = 2, wanted = 0b11, seed = 1 } = {}) {
    this.random = new SeededRandom(seed);
    for (let name = 1; name <= hosts; name++) this.restart(name as PeerName, wanted);
  }

  host(name: PeerName): SimulatedHost {
    return this.#hosts.get(name) as SimulatedHost;
  }

  restart(name: PeerName, wanted = 0b11): void {
    const host: SimulatedHost = {
      captured: [],
      ids: [],
      watchesPort: false,
      watchChanges: 0,
      stalledUntilMs: 0,
      suspensions: [],
      suspendedPaths: [],
      alarms: 0,
      checker: new DeliveryChecker({
        random: this.random,
        wanted: () => wanted,
        canCheck: (peer) => !this.legacy.has(peer),
        openBridge: () => ({ mac: name, mtu: MTU }),
        listen: (ids, watchesPort) => {
          if (watchesPort !== host.watchesPort) host.watchChanges += 1;
          Object.assign(host, { ids, watchesPort });
        },
        receive: () => host.captured.splice(0),
        sendFrame: (frame) => this.#carry(name, Buffer.from(frame)),
        sendMessage: (peer, payload) => this.#send(name, peer, payload),
        testPath: () => {},
        pathTo: () => this.pathOf(name),
        suspendPath: (_peer, durationMs) => {
          host.suspensions.push(durationMs);
          host.suspendedPaths.push(this.pathOf(name).name);
        },
        onChange: (_peer, failure) => {
          if (failure !== null) host.alarms += 1;
        },
      }),
    };
    this.#hosts.set(name, host);
  }

  /** @param withTraffic Whether A's workloads send to B's meanwhile. B's send nothing. */
  run(durationMs: number, withTraffic = false): void {
    const endMs = this.nowMs + durationMs;
    for (let atMs = this.nowMs; withTraffic && atMs < endMs;) {
      this.#events.push({ atMs, run: () => this.reportTraffic() });
      atMs += PEER_ACTIVITY_REPORT_INTERVAL_MS;
    }
    const dueMs = ({ checker, stalledUntilMs }: SimulatedHost): number =>
      Math.max(checker.nextTimeoutMs(), stalledUntilMs);
    for (;;) {
      const hosts = [...this.#hosts.values()];
      const nextMs = Math.min(...this.#events.map(({ atMs }) => atMs), ...hosts.map(dueMs));
      this.nowMs = Math.max(this.nowMs, Math.min(nextMs, endMs));
      if (nextMs > endMs) return;
      // As in Node, timers run before input is read.
      for (const host of hosts) if (dueMs(host) <= nextMs) host.checker.handleTimeout(this.nowMs);
      const due = this.#events.filter(({ atMs }) => atMs <= nextMs);
      this.#events = this.#events.filter(({ atMs }) => atMs > nextMs);
      for (const { run } of due) run();
    }
  }

  reportTraffic(kernelFrames?: number): void {
    this.host(A).checker.handleTraffic(B, kernelFrames, this.nowMs);
  }

  checkNow(peers = [B]): void {
    this.host(A).checker.checkNow(peers, this.nowMs);
  }

  get failures() {
    return [this.host(A).checker.failureOf(B), this.host(B).checker.failureOf(A)];
  }

  get alarms(): number {
    return this.host(A).alarms + this.host(B).alarms;
  }

  capture(name: PeerName, frame: Uint8Array, isAtPort: boolean): void {
    const host = this.host(name);
    const probe = parseProbe(frame);
    if (probe !== null && host.ids.includes(probe.id) && (!isAtPort || host.watchesPort))
      host.captured.push([probe, isAtPort]);
  }

  #send(from: PeerName, to: PeerName, payload: Uint8Array): void {
    this.messageCount += 1;
    const run = (): void => {
      const { checker, stalledUntilMs } = this.host(to);
      if (this.nowMs < stalledUntilMs) this.#events.push({ atMs: stalledUntilMs, run });
      else checker.handleMessage(from, payload, this.nowMs);
    };
    this.#events.push({ atMs: this.nowMs + this.delayMs, run });
  }

  #carry(from: PeerName, frame: Buffer): void {
    this.frames.push(frame);
    const parsed = parseFrame(new Frame(), frame, 0, frame.length);
    assert.ok(isDeliveryProbe(parsed));
    if (this.loses('sending bridge', from, frame)) return;
    this.capture(from, frame, true);
    if (frame.length - 14 > this.pathMtu) {
      const error = new Uint8Array(MAX_ICMP_ERROR_FRAME_BYTES);
      this.capture(from, error.subarray(0, buildIcmpTooBig(error, parsed, this.pathMtu)), false);
      return;
    }
    if (this.loses('path', from, frame)) return;
    const to = parsed.destinationMac as PeerName;
    const run = (): void => {
      this.capture(to, frame, true);
      if (!this.loses('receiving bridge', from, frame)) this.capture(to, frame, false);
    };
    // The frame arrives after the message that was sent with it.
    this.#events.push({ atMs: this.nowMs + this.delayMs + 1, run });
  }
}

test('a check of a healthy path takes milliseconds, and then the network is silent', () => {
  const network = new Network();
  network.run(3_600_000);
  assert.equal(network.messageCount, 0);
  network.checkNow();
  network.run(40);
  assert.ok(network.host(A).checker.isChecked(B, 3_600_000));
  assert.ok(!network.host(A).checker.isBusy);
  const sizes = new Set(network.frames.map((frame) => `${frame[11]} sends ${frame.length}`));
  assert.deepEqual(sizes, new Set(['1 sends 42', '2 sends 42', '1 sends 1390', '2 sends 1390']));
  network.run(5_000);
  for (const name of [A, B]) {
    assert.equal(network.host(name).checker.nextTimeoutMs(), Infinity);
    assert.deepEqual(network.host(name).ids, []);
  }
});

const FAULTS: Record<string, { loses: Loss; frames: string; stages: [string, string] }> = {
  'ARP is lost towards B': {
    loses: (place, from, frame) => place === 'path' && from === A && isArp(frame),
    frames: 'arp',
    stages: ['outbound', 'inbound'],
  },
  'long frames are lost towards A': {
    loses: (place, from, frame) => place === 'path' && from === B && frame.length > MTU,
    frames: 'tcp',
    stages: ['inbound', 'outbound'],
  },
  'TCP is corrupted towards B': {
    loses: (place, from, frame) => {
      if (place === 'path' && from === A && !isArp(frame)) frame[900] = 1;
      return false;
    },
    frames: 'tcp',
    stages: ['outbound', 'inbound'],
  },
  "B's bridge drops what it receives": {
    loses: (place, from) => place === 'receiving bridge' && from === A,
    frames: 'arp',
    stages: ['remote-bridge', 'local-bridge'],
  },
  "A's bridge port sends nothing": {
    loses: (place, from) => place === 'sending bridge' && from === A,
    frames: 'arp',
    stages: ['local-bridge', 'remote-bridge'],
  },
};

for (const [title, { loses, frames, stages }] of Object.entries(FAULTS)) {
  test(`both ends name the stage within 25 s, until it is repaired, if ${title}`, () => {
    for (let ageMs = 1; ageMs < 26_000; ageMs += 3_100) {
      const network = new Network();
      network.run(ageMs, true);
      // A fault at the bridge also ends the reports of traffic.
      network.loses = loses;
      network.run(25_000);
      assert.deepEqual(
        network.failures,
        stages.map((stage) => ({ frames, stage })),
      );
      assert.equal(network.host(A).suspensions.length > 0, !stages[0].endsWith('bridge'));
      network.run(40_000);
      assert.equal(network.alarms, 2);
      network.loses = () => false;
      network.run(3_000);
      assert.deepEqual(network.failures, [null, null]);
      network.run(30_000);
      assert.equal(network.host(A).checker.nextTimeoutMs(), Infinity);
    }
  });
}

test('one dead flow among several fails the check', () => {
  const network = new Network({ wanted: ALL_FLOWS });
  network.loses = (place, _from, frame) =>
    place === 'path' && !isArp(frame) && frame.readUInt16BE(36) === 5;
  network.checkNow();
  network.run(9_000);
  assert.deepEqual(network.failures[0], { frames: 'tcp', stage: 'outbound' });
});

test('a path that fails again is left for twice as long', () => {
  const network = new Network();
  const { suspensions } = network.host(A);
  for (let failures = 1; failures <= 3; failures++) {
    network.loses = (place) => place === 'path' && suspensions.length < failures;
    network.run(60_000, true);
  }
  assert.deepEqual(suspensions, [60_000, 120_000, 240_000]);
  assert.deepEqual(network.failures, [null, null]);
});

/**
 * Moves the frames to sleeve at the end of each period, as VXLAN's liveness monitor does while
 * heartbeats arrive and frames do not, and permanently once a host has suspended the path.
 * @param lagMs How much later than B host A follows each move.
 */
function flap(network: Network, periodMs: number, awayMs: number, lagMs = 0): void {
  network.pathOf = (host) => {
    if (listSuspendedPaths(network).length > 0) return SLEEVE;
    const atMs = Math.max(0, network.nowMs - (host === A ? lagMs : 0));
    const path = atMs % periodMs < periodMs - awayMs ? FASTDP : SLEEVE;
    return { ...path, version: `${Math.floor(atMs / periodMs)} ${path.name}` };
  };
}

const listSuspendedPaths = (network: Network): string[] =>
  [A, B].flatMap((name) => network.host(name).suspendedPaths);

const loseTcpInVxlan =
  (network: Network, sender: PeerName): Loss =>
  (place, from, frame) =>
    place === 'path' && from === sender && !isArp(frame) && network.pathOf(from).name === 'fastdp';

for (const [direction, sender] of Object.entries({ outbound: A, inbound: B })) {
  test(`a brief fallback does not hide a path that loses ${direction} TCP`, () => {
    for (const [awayMs, delayMs] of [
      [50, 1],
      [300, 1],
      [300, 100],
    ] as const) {
      for (let startMs = 0; startMs < 1_400; startMs += 175) {
        const network = Object.assign(new Network(), { delayMs });
        const { checker } = network.host(A);
        const label = `away for ${awayMs} ms, delay ${delayMs} ms, start at ${startMs} ms`;
        flap(network, 1_100 + awayMs, awayMs, delayMs);
        network.loses = loseTcpInVxlan(network, sender);
        network.run(startMs);
        network.checkNow();
        while (checker.isBusy) network.run(10);
        assert.deepEqual(listSuspendedPaths(network), ['fastdp'], label);
        assert.ok(checker.isChecked(B, 0) && network.nowMs - startMs < MAX_CHECK_MS, label);
        network.run(15_000);
        assert.deepEqual(listSuspendedPaths(network), ['fastdp'], label);
        assert.deepEqual(network.failures, [null, null], label);
      }
    }
  });
}

test('a path that delivers passes although traffic keeps leaving it briefly', () => {
  for (let startMs = 0; startMs < 1_200; startMs += 7) {
    const network = new Network();
    flap(network, 1_200, 100);
    network.run(startMs);
    network.checkNow();
    const { checker } = network.host(A);
    while (checker.isBusy && network.nowMs - startMs < 1_000) network.run(1);
    assert.ok(checker.isChecked(B, 0), `start at ${startMs} ms`);
    assert.equal(network.alarms, 0);
  }
});

test('the losses of one path do not fail the path that replaces it', () => {
  for (let switchMs = 7_000; switchMs < 8_000; switchMs += 50) {
    const network = new Network();
    network.pathOf = () => (network.nowMs < switchMs ? FASTDP : SLEEVE);
    network.loses = (place) => place === 'path' && network.nowMs < switchMs;
    network.checkNow();
    network.run(15_000);
    assert.ok(network.host(A).checker.isChecked(B, 0));
    assert.deepEqual([network.alarms, listSuspendedPaths(network)], [0, []], `${switchMs} ms`);
  }
});

test('a brief fallback does not end a reported failure', () => {
  const network = new Network();
  network.loses = loseTcpInVxlan(network, A);
  network.run(25_000, true);
  network.pathOf = () => (network.nowMs % 1_400 < 1_100 ? FASTDP : SLEEVE);
  network.run(30_000);
  assert.deepEqual(network.failures[0], { frames: 'tcp', stage: 'outbound' });
});

test('a host counts as checked only while its frames take the path that passed', () => {
  const network = new Network();
  network.pathOf = () => SLEEVE;
  network.checkNow();
  network.run(2_000);
  assert.ok(network.host(A).checker.isChecked(B, 0));
  network.pathOf = () => FASTDP;
  assert.ok(!network.host(A).checker.isChecked(B, 0));
});

test('a fallback that has already lasted is checked without a wait', () => {
  const network = new Network();
  network.pathOf = () => SLEEVE;
  network.run(20_000, true);
  network.checkNow();
  network.run(40);
  assert.ok(network.host(A).checker.isChecked(B, 20_000));
});

test('a check ends without a result if no path lasts', () => {
  const network = new Network();
  network.pathOf = () => ({ ...SLEEVE, version: `${Math.floor(network.nowMs / 500)}` });
  network.checkNow();
  network.run(MAX_CHECK_MS + 1_000);
  const { checker } = network.host(A);
  assert.ok(!checker.isBusy && !checker.isChecked(B, 0));
  assert.equal(checker.nextTimeoutMs(), Infinity);
});

test('a narrow path raises no alarm, because the probes shrink to its MTU', () => {
  const network = new Network();
  network.pathMtu = 200;
  network.checkNow();
  network.run(100);
  assert.ok(network.host(A).checker.isChecked(B, 0));
  assert.deepEqual(network.failures, [null, null]);
  assert.equal(network.frames.at(-1)?.length, 214);
});

test('on a slow path, a check fails while the command still waits for it', () => {
  assert.ok(MAX_CHECK_MS < (LIVENESS_ENDPOINT.timeoutMs ?? 0));
  for (const delayMs of [1, 300, 490]) {
    const network = Object.assign(new Network(), { delayMs, loses: () => true });
    network.checkNow();
    network.run(MAX_CHECK_MS);
    assert.equal(network.host(A).alarms, 1, `${delayMs} ms each way`);
  }
});

test('loss, delay, short outages, stalls and restarts raise no alarm', () => {
  for (let seed = 1; seed <= 4; seed++) {
    const network = new Network({ seed, wanted: ALL_FLOWS });
    const { random } = network;
    for (let step = 0; step < 50; step++) {
      network.delayMs = random.float() < 0.5 ? 1 : 300;
      const outageEndsMs = network.nowMs + 3_000 * random.float();
      network.loses = (place) =>
        place === 'path' && (network.nowMs < outageEndsMs || random.float() < 0.33);
      network.run(10_000 + 10_000 * random.float(), true);
      assert.equal(network.alarms, 0, `seed ${seed}, step ${step}`);
      const victim = random.float() < 0.5 ? A : B;
      if (random.float() < 0.3) network.restart(victim, ALL_FLOWS);
      else network.host(victim).stalledUntilMs = network.nowMs + 20_000 * random.float();
    }
    assert.ok(network.frames.length > 100);
  }
});

test('a host that does not reply, or cannot, stays unchecked', () => {
  const network = new Network({ hosts: 3 });
  const legacy = 3 as PeerName;
  network.legacy.add(legacy);
  network.host(B).stalledUntilMs = 60_000;
  network.checkNow([B, legacy]);
  network.run(3_500);
  const { checker } = network.host(A);
  assert.ok(!checker.isBusy && !checker.isChecked(B, 0) && !checker.isChecked(legacy, 0));
  assert.equal(network.alarms, 0);
});

test('a failure stands while the other router does not reply', () => {
  const network = new Network();
  network.loses = (place) => place === 'path';
  network.run(20_000, true);
  network.host(B).stalledUntilMs = 100_000;
  network.run(60_000);
  assert.notEqual(network.failures[0], null);
});

test('a large network is checked a bounded number of hosts at a time, in rotation', () => {
  const network = new Network({ hosts: 2 * MAX_DELIVERY_CHECKS + 1 });
  const peers = Array.from({ length: 2 * MAX_DELIVERY_CHECKS }, (_, i) => (i + 2) as PeerName);
  for (const expected of [MAX_DELIVERY_CHECKS, 2 * MAX_DELIVERY_CHECKS]) {
    network.checkNow(peers);
    network.run(1_000);
    const checked = peers.filter((peer) => network.host(A).checker.isChecked(peer, 0));
    assert.equal(checked.length, expected);
  }
});

test("the probes that the kernel counts do not keep an idle path's checks running", () => {
  const network = new Network({ wanted: ALL_FLOWS });
  network.reportTraffic(1);
  for (let report = 0; report < 10; report++) {
    network.run(PEER_ACTIVITY_REPORT_INTERVAL_MS);
    network.reportTraffic(network.frames.splice(0).filter((frame) => frame[11] === A).length);
  }
  assert.ok(network.host(A).checker.isChecked(B, 0));
  assert.equal(network.host(A).checker.nextTimeoutMs(), Infinity);
});

test('a workload that has seen the flooded ARP probe cannot stand in for the TCP probe', () => {
  const network = new Network();
  network.loses = (place, from, frame) => {
    if (place !== 'path' || !isArp(frame)) return place === 'path';
    const destination = from === A ? B : A;
    const forged = buildProbe({ destination, id: frame.readUInt32BE(38), index: 1 }, from, MTU);
    network.capture(destination, forged, false);
    return false;
  };
  network.run(25_000, true);
  assert.deepEqual(
    network.failures.map((failure) => failure?.frames),
    ['tcp', 'tcp'],
  );
});

test("a peer's requests cause a bounded number of frames, no broadcast and no alarm", () => {
  const network = new Network();
  const { checker } = network.host(A);
  const request = (mac: string): Buffer => Buffer.from(`060000000100000002ffff${mac}`, 'hex');
  checker.handleMessage(B, request('ffffffffffff'), 0);
  assert.equal(network.frames.length, 0);
  assert.throws(() => checker.handleMessage(B, request('00'), 0), DecodeError);
  for (let i = 0; i < 5_000; i++) checker.handleMessage(B, request('000000000002'), 0);
  assert.ok(network.frames.length <= 512);
  network.run(60_000);
  assert.equal(network.alarms, 0);
});

const WORKLOAD_MAC = 0x99;

const withMacs = (frame: Uint8Array, destination: number, source: number): Buffer => {
  const copy = Buffer.from(frame);
  copy.writeUIntBE(destination, 0, 6);
  copy.writeUIntBE(source, 6, 6);
  return copy;
};

test('a workload that intercepts probes and broadcasts them does not change the path', () => {
  const network = new Network();
  network.loses = (place, from, frame) => {
    if (place !== 'sending bridge' || from !== A) return false;
    network.capture(A, withMacs(frame, 0xffff_ffff_ffff, WORKLOAD_MAC), true);
    return true;
  };
  network.run(25_000, true);
  assert.equal(network.failures[0]?.stage, 'local-bridge');
  assert.deepEqual([network.host(A).suspensions, network.host(B).suspensions], [[], []]);
});

test('a workload that intercepts only some probes does not change the path', () => {
  const network = new Network();
  network.loses = (place, from, frame) =>
    place === 'sending bridge' && from === A && (network.nowMs < 3_000 || !isArp(frame));
  network.checkNow();
  network.run(9_000);
  assert.deepEqual(network.failures[0], { frames: 'tcp', stage: 'local-bridge' });
  assert.deepEqual(network.host(A).suspensions, []);
});

test("an ICMP error from a workload's address does not shrink the probes", () => {
  const network = new Network();
  network.loses = (place, from, frame) => {
    if (place !== 'path' || frame.length < MTU) return false;
    const error = new Uint8Array(MAX_ICMP_ERROR_FRAME_BYTES);
    buildIcmpTooBig(error, parseFrame(new Frame(), frame, 0, frame.length), 68);
    network.capture(from, withMacs(error, from, WORKLOAD_MAC), false);
    return true;
  };
  network.checkNow();
  network.run(9_000);
  assert.equal(network.failures[0]?.frames, 'tcp');
});

test("a peer's requests neither keep reopening the port's sockets nor crowd out others", () => {
  const network = new Network({ hosts: 3 });
  const host = network.host(A);
  const other = 3 as PeerName;
  for (let i = 0; i < 1_000; i++) {
    const request = Buffer.from(`0${2 * (i % 2)}00000001000000020300000000000002`, 'hex');
    host.checker.handleMessage(B, request, 0);
  }
  assert.equal(host.watchChanges, 1);
  network.host(other).checker.checkNow([A], 0);
  network.run(100);
  assert.ok(network.host(other).checker.isChecked(A, 0));
  network.run(10_000);
  assert.equal(host.watchesPort, false);
});
