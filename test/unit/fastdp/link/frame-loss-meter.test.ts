/** Tests the measurement of workload frame loss, alone and between two data planes. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { PeerTrafficCounters } from '../../../../fastdp/counters.ts';
import { FrameLossMeter } from '../../../../fastdp/link/frame-loss-meter.ts';
import { exchangeArp, pair, udp } from '../../../sim/world/two-planes.ts';

test('both ends count the frames that a policer drops while it lets all probes pass', () => {
  const planes = pair('aes-256-gcm');
  const { network, a, b, aId } = planes;
  exchangeArp(planes);
  const send = a.datagrams.onFlush;
  let frames = 0;
  a.datagrams.onFlush = (datagram) => {
    const isFrame = datagram.bytes.length > 900 && datagram.bytes.length < 1_000;
    return isFrame && ++frames % 4 === 0 ? null : send(datagram);
  };
  for (let i = 0; i < 1_000; i++) {
    if (i === 500) network.renewKeys(aId, 2);
    network.capture(a, udp(886, true));
    network.run(10);
  }
  network.run(10_000);
  const [here, there] = [a, b].map(({ plane }) => plane.status(network.nowMs).links[0]);
  // Each end has also sent one ARP frame.
  const counts = { frames: 1_001, lost: 250 };
  assert.deepEqual([here?.frameLoss?.outbound, there?.frameLoss?.inbound], [counts, counts]);
  assert.deepEqual([here?.lost, here?.frameLoss?.inbound], [0, { frames: 1, lost: 0 }]);
  for (const { lossyIntervals = 0, lossyBitsPerSecond = 0 } of [here, there].map(
    (link) => link?.frameLoss ?? assert.fail('no measurement'),
  )) {
    // The receiving end probes only every two seconds.
    assert.ok(lossyIntervals >= 5, `${lossyIntervals} intervals`);
    // 75 frames of 900 bytes arrive each second.
    assert.ok(Math.abs(lossyBitsPerSecond - 540_000) < 100_000, `${lossyBitsPerSecond} bit/s`);
  }
});

/** Feeds a meter with outbound counters, one pair per second. */
function measure(readings: readonly (readonly [sent: number, received: number])[]) {
  const meter = new FrameLossMeter(new PeerTrafficCounters());
  for (const [second, [sent, received]] of readings.entries())
    meter.handleCounters({ sent, received }, { sent: 0, received: 0 }, 1_000 * second);
  return meter;
}

test('reordered frames and replies are not counted as lost', () => {
  const meter = measure([
    [0, 0],
    [100, 90],
    [200, 205],
    [150, 150],
    [300, 300],
    [300, 300],
  ]);
  assert.deepEqual(meter.status(5_000)?.outbound, { frames: 300, lost: 0 });
});

test('loss is counted across a wrap of the 32-bit counters, and stays recent for a minute', () => {
  const start = 2 ** 32 - 50;
  const meter = measure([
    [start, start],
    [start + 100, 30],
    [start + 100, 30],
  ]);
  assert.deepEqual(meter.status(2_000)?.outbound, { frames: 100, lost: 20 });
  const later = meter.status(62_000);
  assert.deepEqual([later?.outbound.lost, later?.lossyIntervals], [0, 0]);
  assert.deepEqual(later?.totalOutbound, { frames: 100, lost: 20 });
});

test('frames to a peer that only echoes probes are not measured', () => {
  const meter = measure([0, 100, 200, 300].map((sent) => [sent, 0] as const));
  assert.equal(meter.status(3_000), null);
});
