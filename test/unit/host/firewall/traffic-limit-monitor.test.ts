/** Tests detection of workloads that exceed the traffic limits. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  PORT_TRAFFIC_LIMITS_PER_SECOND,
  PortTrafficLimitMonitor,
} from '../../../../host/port-security.ts';

test('bridge ports that exceed the frame or byte rate limit are detected', () => {
  const limit = new PortTrafficLimitMonitor();
  const at = (seconds: number, frames: number, bytes: number) =>
    limit.check({ atMs: seconds * 1000, ports: new Map([['p1', { frames, bytes }]]) });
  const { frames, bytes } = PORT_TRAFFIC_LIMITS_PER_SECOND;
  assert.deepEqual(at(1, 50 * frames, 0), [], 'the first sample has no baseline');
  assert.deepEqual(at(6, 55 * frames, 0), []);
  assert.deepEqual(at(11, 60 * frames + 1, 0), ['p1']);
  assert.deepEqual(at(12, 60 * frames + 1, bytes), []);
  assert.deepEqual(at(13, 60 * frames + 1, 2 * bytes + 1), ['p1']);
  assert.deepEqual(limit.check({ atMs: 14_000, ports: new Map() }), []);
});
