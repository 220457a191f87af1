/**
 * Tests detecting a stalled process or suspended host by comparing the monotonic, boot and wall
 * clocks.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import {
  detectStall,
  readClocks,
  type StallDetectionResult,
} from '../../../../ipam/io/stall-detection.ts';

const START = { monotonicMs: 1_000, sinceBootMs: 500_000, wallMs: 1.7e12 };

for (const [name, passed, expected] of [
  ['a normal interval between ticks', [5_000, 5_000, 5_000], 'none'],
  ['slight drift between clocks', [5_000, 5_900, 4_200], 'none'],
  ['a stopped process', [100_000, 100_000, 100_000], 'certain'],
  ['a suspended host', [5_000, 105_000, 105_000], 'certain'],
  ['a paused VM', [5_000, 5_000, 105_000], 'possible'],
  ['a clock that was set back', [5_000, 5_000, -3_600_000], 'none'],
] as [string, [number, number, number], StallDetectionResult][]) {
  test(`the process stall detector returns "${expected}" for ${name}`, () => {
    const [monotonic, boot, wall] = passed;
    const now = {
      monotonicMs: START.monotonicMs + monotonic,
      sinceBootMs: START.sinceBootMs + boot,
      wallMs: START.wallMs + wall,
    };
    assert.equal(detectStall(START, now), expected);
  });
}

test('the process stall detector raises no false alarm with the real system clocks', async () => {
  const before = readClocks();
  const soon = readClocks();
  await sleep(1_200);
  const later = readClocks();
  for (const now of [soon, later]) assert.equal(detectStall(before, now), 'none');
  const passedMs = later.monotonicMs - before.monotonicMs;
  assert.ok(Math.abs(later.sinceBootMs - before.sinceBootMs - passedMs) < 1_000);
});
