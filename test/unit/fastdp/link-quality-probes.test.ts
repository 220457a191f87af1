/** Tests the total rate of link quality probes on a host with many links. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Link } from '../../../fastdp/link/link.js';
import { QUALITY_TICK_MS } from '../../../fastdp/link/link-quality.js';
import { LinkQualityMonitor } from '../../../fastdp/link/quality-monitor.js';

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
