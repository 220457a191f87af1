/** Tests that loss caused by broken UDP GSO is distinguished from ordinary packet loss. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  GSO_PROBE_COUNT,
  UdpGsoLossDetector,
} from '../../../../fastdp/link/udp-gso-loss-detector.ts';
import { SeededRandom } from '../../../sim/world/seeded-random.ts';

/**
 * Simulates continuous large traffic, with `isLost` deciding the fate of each probe. Returns the
 * time at which UDP GSO was declared broken, or null if it never was.
 */
function run(days: number, isLost: (isGrouped: boolean, place: number) => boolean): number | null {
  const groups = new UdpGsoLossDetector();
  for (let nowMs = 0; nowMs < days * 86_400_000;) {
    groups.noteLargeTraffic();
    const probes = groups.handleTimeout(nowMs);
    if (groups.isGsoBroken) return nowMs;
    if (probes === null) {
      nowMs += 10_000;
      continue;
    }
    const { firstProbeNumber: firstNumber, usesGso: isGrouped } = probes;
    for (let i = 0; i < GSO_PROBE_COUNT; i++) {
      if (!isLost(isGrouped, i)) groups.handleReply(firstNumber + i);
    }
    nowMs += 500;
  }
  return null;
}

test('UDP GSO is not misdiagnosed as broken during 100 days of 8% packet loss', () => {
  const random = new SeededRandom(1);
  assert.equal(
    run(100, () => random.chance(0.08)),
    null,
  );
});

test('broken UDP GSO is detected within seconds, or within minutes on a lossy path', () => {
  const onlyFirst = (isGrouped: boolean, place: number): boolean => isGrouped && place > 0;
  const last = (isGrouped: boolean, place: number): boolean => isGrouped && place === 7;
  for (const isCorrupt of [onlyFirst, last]) {
    assert.ok((run(1, isCorrupt) ?? Number.POSITIVE_INFINITY) <= 6_000);
    const random = new SeededRandom(2);
    const atMs = run(1, (isGrouped, i) => isCorrupt(isGrouped, i) || random.chance(0.02));
    assert.ok((atMs ?? Number.POSITIVE_INFINITY) <= 300_000);
  }
});
