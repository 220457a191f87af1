/** Tests the rate of link quality probes on a host with many links, and after traffic ends. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Link } from '../../../fastdp/link/link.ts';
import { LinkQuality, QUALITY_TICK_MS } from '../../../fastdp/link/link-quality.ts';
import { LinkQualityMonitor } from '../../../fastdp/link/quality-monitor.ts';

test('a lossy uplink with 200 active links carries fewer than 100 probes per second', () => {
  let nowMs = 0;
  let probes = 0;
  const monitor = new LinkQualityMonitor(false, {
    onEvent: () => {},
    ping: (link, token) => {
      probes += 1;
      if (-token % 50 !== 1) monitor.handlePong(link, { token, roundTripMs: 1 }, nowMs);
    },
  });
  const links = Array.from({ length: 200 }, (_, remotePeer) => {
    const traffic = { framesSent: 0, framesReceived: 0, bytesSent: 0, bytesReceived: 0 };
    return { remotePeer, traffic, rttProber: {} } as unknown as Link;
  });
  for (const link of links) monitor.handleEstablished(link, nowMs);
  for (; nowMs < 60_000; nowMs += QUALITY_TICK_MS) {
    monitor.handleTimeout(nowMs);
    for (const { traffic } of links) {
      traffic.framesSent += 1;
      traffic.bytesSent += 100;
    }
    monitor.ensureTimerRunning(nowMs);
  }
  assert.ok(probes > 30 * 60 && probes < 100 * 60, `${Math.round(probes / 60)} probes per second`);
});

/**
 * Runs 60 ticks, with frames in every `period`th of the first 41. Returns the ticks with probes.
 * @param lostTick The tick whose probe gets no reply.
 */
function listProbedTicks(period: number, lostTick = -1): number[] {
  const quality = new LinkQuality();
  const probed: number[] = [];
  for (let tick = 0; tick < 60; tick++) {
    const nowMs = tick * QUALITY_TICK_MS;
    if (tick <= 40 && tick % period === 0)
      quality.noteTraffic({ framesSent: 1, framesReceived: 1, bytes: 200 });
    quality.noteReceived(nowMs);
    const probes = quality.tick(1, 1, nowMs);
    if (probes.length > 0) probed.push(tick);
    if (tick !== lostTick) for (const { number } of probes) quality.handleReply(number, nowMs);
  }
  assert.equal(quality.needsTicks(60 * QUALITY_TICK_MS), false);
  return probed;
}

const range = (first: number, last: number): number[] =>
  Array.from({ length: last - first + 1 }, (_, i) => first + i);

test('probes stop within a second after a stream ends, unless a probe was lost', () => {
  assert.deepEqual(listProbedTicks(1), range(1, 42));
  assert.deepEqual(listProbedTicks(1, 42), range(1, 51));
});

test('probes continue through the pauses of sparse traffic', () => {
  assert.deepEqual(listProbedTicks(8), range(8, 49));
});
