/** Tests two data planes that fall back to their TCP session when UDP is blocked. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { TcpBacklog } from '../../../fastdp/io/tcp-backlog.ts';
import { SHARED_FLOW } from '../../../fastdp/link/tcp-flow-labeller.ts';
import { MAC_A, MAC_B } from '../../sim/world/frames.ts';
import { type DataPlanePair, exchangeArp, pair, udp } from '../../sim/world/two-planes.ts';

function connect(udpLoss: number, hasTcpFallback = true): DataPlanePair {
  const planes = pair('aes-256-gcm', (network) => {
    network.hasTcpFallback = hasTcpFallback;
    network.underlay.loss = udpLoss;
  });
  planes.network.run(2_000);
  exchangeArp(planes);
  return planes;
}

/** Sends a frame in each direction every 100 ms. Returns how many arrived at each end. */
function exchange({ network, a, b }: DataPlanePair, count: number): number[] {
  for (let i = 0; i < count; i++) {
    network.capture(a, udp(1_000, true));
    network.capture(b, udp(1_000, true, MAC_B, MAC_A));
    network.run(100);
  }
  return [a, b].map(({ tap }) => tap.frames.splice(0).length);
}

/** Returns the state that each end last reported: `udp`, `tcp` or `held`. */
const states = ({ network }: DataPlanePair): string[] =>
  ['a', 'b'].map((end) => {
    const report = new RegExp(`^\\d+ ${end} (established|held)`);
    const line = network.journal.filter((entry) => report.test(entry)).at(-1) ?? 'held';
    if (line.includes('held')) return 'held';
    return line.includes('UDP') ? 'tcp' : 'udp';
  });

test('a link stays up and rekeys over TCP while UDP is blocked, and returns to UDP without packet loss', () => {
  const planes = connect(1);
  const { network, a, aId } = planes;
  network.run(180_000);
  network.renewKeys(aId, 2);
  assert.deepEqual(exchange(planes, 10), [10, 10]);
  assert.deepEqual(states(planes), ['tcp', 'tcp']);
  network.underlay.loss = 0;
  assert.deepEqual(exchange(planes, 60), [60, 60]);
  assert.deepEqual(states(planes), ['udp', 'udp']);
  assert.equal(a.attributes.get(aId)?.['mtu'], 1412);
  network.isTcpBroken = true;
  assert.deepEqual(exchange(planes, 5), [5, 5]);
});

for (const ends of [['a'], ['b'], ['a', 'b']] as const) {
  test(`both ends use TCP within two seconds after UDP from ${ends.join(' and ')} is blocked`, () => {
    const planes = connect(0);
    exchange(planes, 10);
    assert.deepEqual(states(planes), ['udp', 'udp']);
    for (const end of ends) planes[end].datagrams.onFlush = () => null;
    exchange(planes, 18);
    assert.deepEqual(exchange(planes, 700), [700, 700]);
    assert.deepEqual(states(planes), ['tcp', 'tcp']);
  });
}

for (const [name, udpLoss] of Object.entries({ UDP: 0, TCP: 1 })) {
  test(`a link over ${name} is reported as down within two seconds when nothing gets through`, () => {
    const planes = connect(udpLoss);
    exchange(planes, 10);
    planes.network.underlay.loss = 1;
    planes.network.isTcpBroken = true;
    exchange(planes, 17);
    assert.deepEqual(states(planes), ['held', 'held']);
    planes.network.run(61_000);
    assert.equal(planes.a.failed.get(planes.aId), 'heartbeat-timeout');
  });
}

test('a link that is forced to TCP sends nothing over UDP, even while TCP is stalled', () => {
  const planes = connect(0);
  const { network, a, b, aId, bId } = planes;
  a.plane.forceTcp(aId, network.nowMs);
  b.plane.forceTcp(bId, network.nowMs);
  for (const { datagrams } of [a, b]) datagrams.sent.length = 0;
  assert.deepEqual(exchange(planes, 10), [10, 10]);
  network.isTcpBroken = true;
  assert.deepEqual(exchange(planes, 20), [0, 0]);
  assert.deepEqual(states(planes), ['held', 'held']);
  network.isTcpBroken = false;
  network.run(400_000);
  assert.deepEqual(exchange(planes, 10), [10, 10]);
  assert.ok(!states(planes).includes('held'));
  assert.deepEqual([a.datagrams.sent, b.datagrams.sent, a.failed.size], [[], [], 0]);
});

test('a link does not use TCP unless the fallback was negotiated', () => {
  const planes = connect(1, false);
  assert.deepEqual(exchange(planes, 10), [0, 0]);
  assert.deepEqual(states(planes), ['held', 'held']);
});

test("a datagram sent over TCP is rejected if it is replayed or arrives on another peer's session", () => {
  const { network, a, b, bId } = connect(1);
  const frame = udp(100, true);
  network.capture(a, frame);
  a.plane.handleFrame(frame, 0, frame.length, network.nowMs);
  a.plane.flush(network.nowMs);
  const event = a.plane.pollEvent();
  assert.ok(event?.type === 'datagram');
  const delivered = [bId + 1, bId, bId].map((connId) => {
    b.plane.handleTcpDatagram(connId, event.datagram.slice(), event.datagram.length, network.nowMs);
    return b.tap.frames.splice(0).length;
  });
  assert.deepEqual(delivered, [0, 1, 0]);
});

test('the inter-thread queue for TCP fallback drops datagrams while it is full', () => {
  const sender = new TcpBacklog();
  const receiver = new TcpBacklog(sender.buffer);
  const empty = new Uint8Array(0);
  for (let i = 0; i < 5_000; i++) sender.tryAdd(empty);
  assert.equal(receiver.drops, 5_000 - 4_096);
  receiver.remove(empty);
  assert.deepEqual([sender.tryAdd(empty), sender.tryAdd(empty)], [true, false]);
});

test('over TCP, a flow with large frames is queued apart, and small flows share datagrams', () => {
  const { network, a } = connect(1);
  const frameOf = (port: number, bytes: number): Uint8Array => {
    const frame = udp(bytes, true);
    frame[35] = port;
    return frame;
  };
  /** Returns the label of each datagram that one batch of frames results in. */
  const labelsOf = (...frames: Uint8Array[]): number[] => {
    for (const frame of frames) a.plane.handleFrame(frame, 0, frame.length, network.nowMs);
    a.plane.flush(network.nowMs);
    const labels = [];
    for (let event = a.plane.pollEvent(); event !== null; event = a.plane.pollEvent())
      if (event.type === 'datagram') labels.push(event.flow);
    return labels;
  };
  assert.deepEqual(labelsOf(frameOf(1, 100), frameOf(2, 100), frameOf(3, 100)), [SHARED_FLOW]);
  const [bulk, ...others] = labelsOf(frameOf(1, 1_300), frameOf(2, 100), frameOf(1, 1_300));
  assert.notEqual(bulk, SHARED_FLOW);
  assert.deepEqual(others, [SHARED_FLOW]);
  assert.deepEqual(labelsOf(frameOf(1, 100)), [bulk], 'a small frame could overtake its own flow');
});
