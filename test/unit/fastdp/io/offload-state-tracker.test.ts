/** Tests the dependencies between offloads and the reason reported for each disabled offload. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  type DataPathFeature,
  OFFLOAD_NAMES,
  type OffloadName,
  OffloadStateTracker,
} from '../../../../fastdp/io/offload-state-tracker.ts';

const enabled = (offloads: OffloadStateTracker): OffloadName[] =>
  OFFLOAD_NAMES.filter((name) => offloads.isEnabled(name));

test('disabling an offload also disables the offloads that depend on it, without marking them as failed', () => {
  const cases: [DataPathFeature[], OffloadName[]][] = [
    [[], [...OFFLOAD_NAMES]],
    [['busy-poll', 'stream-batching', 'ecn', 'directed-arp'], [...OFFLOAD_NAMES]],
    [['udp-segment'], OFFLOAD_NAMES.filter((name) => name !== 'udp-segment')],
    [['tap-checksum'], ['udp-segment', 'udp-gro']],
    [[...OFFLOAD_NAMES], []],
  ];
  for (const [disabled, expected] of cases) {
    const offloads = new OffloadStateTracker(disabled);
    assert.deepEqual(enabled(offloads), expected);
    assert.ok(offloads.status().every((state) => !state.failed));
  }
});

test('when an offload fails, its dependent offloads are marked as failed for the same reason', () => {
  const offloads = new OffloadStateTracker(['udp-gro', 'tap-join']);
  offloads.markFailed('udp-gro', 'never seen');
  offloads.setStatusText('udp-gro', 'never seen');
  offloads.setStatusText('udp-segment', 'tested');
  offloads.markUnavailable('tap-udp', 'needs Linux 6.2');
  offloads.markFailed('tap-checksum', 'wrong sum');
  const off = { enabled: false, failed: false };
  assert.deepEqual(offloads.status(), [
    { name: 'udp-segment', enabled: true, reason: 'tested', failed: false },
    { name: 'udp-gro', reason: '--disable', ...off },
    { name: 'tap-checksum', reason: 'wrong sum', ...off, failed: true },
    {
      name: 'tap-segmentation',
      reason: 'needs tap-checksum: wrong sum',
      ...off,
      failed: true,
    },
    { name: 'tap-join', reason: '--disable', ...off },
    { name: 'tap-udp', reason: 'needs Linux 6.2', ...off },
  ]);
});
