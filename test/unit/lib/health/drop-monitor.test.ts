/** Tests which readings of the drop counters raise a problem, for every cause in the list. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { causesAt, DROP_CAUSES, type DropSite } from '../../../../lib/core/drop-causes.ts';
import { DropMonitor, removeExplainedDrops } from '../../../../lib/health/drop-monitor.ts';
import { HOST_UNREACHABLE } from '../../../../lib/health/problems.ts';

const CAUSES = (Object.keys(DROP_CAUSES) as DropSite[]).flatMap((site) =>
  Object.entries(causesAt(site)).map(([reason, cause]) => ({ site, reason, cause })),
);

/** Feeds the drops of each interval to a monitor, and returns its problems after each. */
function observe(
  site: DropSite,
  reason: string,
  intervals: readonly number[],
  { intervalMs = 5000, frames = 0, junk = 0 } = {},
) {
  const monitor = new DropMonitor();
  // The counter has a value from the previous router.
  let total = 1_000_000;
  return [0, ...intervals]
    .map((drops, step) => {
      total += drops;
      const traffic = { frames: step * frames, junkDatagrams: step * junk };
      monitor.record({ [site]: { [reason]: total } }, step * intervalMs, traffic);
      return monitor.problems();
    })
    .slice(1);
}

const repeat = (drops: number, length: number): number[] => Array.from({ length }, () => drops);
const countProblems = (...args: Parameters<typeof observe>): string =>
  observe(...args)
    .map(({ length }) => length)
    .join('');

test('each lasting loss raises a problem that names its cause, and no other drop does', () => {
  for (const { site, reason, cause } of CAUSES) {
    const steps = observe(site, reason, [...repeat(100_000, 4), ...repeat(0, 18)]);
    assert.deepEqual(
      steps[3]?.map(({ code, subject, message, fix }) => [code, subject, message, fix?.text]),
      cause.kind === 'loss'
        ? [
            [
              cause.code,
              `drops/${site}/${reason}`,
              `this host keeps losing ${cause.text} (${reason}: 300000 in 15 s)`,
              cause.advice,
            ],
          ]
        : [],
    );
    assert.deepEqual(steps.at(-1), [], `${reason} has not cleared`);
  }
});

test('a burst raises no problem, however large it is and however often the counter is read', () => {
  for (const { site, reason } of CAUSES) {
    assert.doesNotMatch(countProblems(site, reason, [1e6, 1e6, ...repeat(0, 18), 1e6, 1e6]), /1/);
    assert.doesNotMatch(countProblems(site, reason, repeat(1e6, 40), { intervalMs: 100 }), /1/);
  }
});

test('a few retransmissions raise a problem, which ends 20 s after the last one', () => {
  assert.equal(countProblems('firewall', 'node-leak', [5, 4, 0, 3, 3, 0, 0, 0, 0]), '000011110');
});

test('a counter that starts again from zero neither raises nor ends a problem', () => {
  assert.equal(countProblems('firewall', 'node-leak', [-1e6, 0, 0, 0]), '0000');
  assert.equal(countProblems('firewall', 'node-leak', [9, 9, 9, 9, -1e6, 9]), '000111');
});

test('oversized packets raise a problem while they keep being lost, but path MTU discovery does not', () => {
  const intervals = [500, 2, 0, 0, 0, 28, 30, 30, 30, 0, 0, 0];
  assert.equal(
    countProblems('io', 'lost-to-mtu', intervals, { intervalMs: 30_000 }),
    '000000001110',
  );
});

test('the drops of congestion control raise no problem, but an overload does', () => {
  const frames = 500_000;
  for (const { site, reason, cause } of CAUSES) {
    if (cause.kind !== 'loss' || !cause.isCongestion) continue;
    assert.equal(countProblems(site, reason, repeat(25_000, 5), { frames }), '00000', reason);
    assert.equal(countProblems(site, reason, repeat(100_000, 5), { frames }), '00011', reason);
  }
});

test("junk that overflows the router's socket raises no problem", () => {
  for (const frames of [0, 10, 100_000]) {
    const traffic = { frames, junk: 50_000 };
    assert.equal(countProblems('io', 'socket-overflow', repeat(1e6, 5), traffic), '00000');
  }
});

test("a link's own probes to a blocked path raise no problem", () => {
  assert.equal(countProblems('data-plane', 'send-forbidden', repeat(100, 5)), '00000');
});

test('a loss is left out while another problem explains it', () => {
  const losses = observe('data-plane', 'no-pair-key', repeat(10, 4)).at(-1) ?? [];
  const cause = HOST_UNREACHABLE.create('host/h2', 'unreachable');
  assert.equal(removeExplainedDrops(losses).length, 1);
  assert.deepEqual(removeExplainedDrops([...losses, cause]), [cause]);
});
