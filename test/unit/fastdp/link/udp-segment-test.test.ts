/** Datagrams that are lost because they go as a group, and those that any path loses. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { GROUP_PROBES, UdpSegmentTest } from '../../../../fastdp/link/udp-segment-test.js';
import { SeededRandom } from '../../../sim/world/seeded-random.js';

/**
 * Large datagrams flow all the time.
 * @param isLost of a probe. @returns when the kernel was found to corrupt groups; null: never.
 */
function run(days: number, isLost: (isGrouped: boolean, place: number) => boolean): number | null {
  const groups = new UdpSegmentTest();
  for (let nowMs = 0; nowMs < days * 86_400_000; ) {
    groups.noteLargeTraffic();
    const probes = groups.handleTimeout(nowMs);
    if (groups.isBroken) return nowMs;
    if (probes === null) {
      nowMs += 10_000;
      continue;
    }
    const { firstNumber, isGrouped } = probes;
    for (let i = 0; i < GROUP_PROBES; i++) {
      if (!isLost(isGrouped, i)) groups.handleAnswer(firstNumber + i);
    }
    nowMs += 500;
  }
  return null;
}

test('a path that loses datagrams for months is not taken for a kernel that corrupts groups', () => {
  const random = new SeededRandom(1);
  assert.equal(
    run(100, () => random.chance(0.08)),
    null,
  );
});

test('a kernel that corrupts groups is found out within seconds, on a lossy path within minutes', () => {
  const onlyFirst = (isGrouped: boolean, place: number): boolean => isGrouped && place > 0;
  const last = (isGrouped: boolean, place: number): boolean => isGrouped && place === 7;
  for (const isCorrupt of [onlyFirst, last]) {
    assert.ok((run(1, isCorrupt) ?? Number.POSITIVE_INFINITY) <= 6_000);
    const random = new SeededRandom(2);
    const atMs = run(1, (isGrouped, i) => isCorrupt(isGrouped, i) || random.chance(0.02));
    assert.ok((atMs ?? Number.POSITIVE_INFINITY) <= 300_000);
  }
});
