/** Tests when a replaced router on standby takes the node back from its successor. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  type ReplacementRouterState,
  StandbyFailoverMonitor,
} from '../../../../../features/kubernetes/node/standby-failover-monitor.ts';

/** Returns the time and reason at which the old router resumes, or null if it stays on standby. */
function runFor(
  seconds: number,
  stateAt: (second: number) => ReplacementRouterState,
  wasReady = true,
): string | null {
  const standby = new StandbyFailoverMonitor(wasReady, 1000);
  for (let second = 2; second <= seconds; second += 2) {
    const reason = standby.handleProbe(stateAt(second), 1000 + second * 1000);
    if (reason !== null) return `${second}: ${reason}`;
  }
  return null;
}

test('an upgrade is not rolled back once the new router has become ready, even if only briefly', () => {
  assert.equal(
    runFor(600, (second) => (second === 58 ? 'ready' : 'not-ready')),
    null,
  );
});

test('an upgrade is rolled back after one minute if the new router never becomes ready', () => {
  assert.match(runFor(600, () => 'not-ready') ?? '', /^60: .*not become ready/);
});

test('if the old and new routers are both unready, an upgrade is rolled back only if the new one stops responding', () => {
  assert.equal(
    runFor(600, () => 'not-ready', false),
    null,
  );
  assert.match(runFor(600, () => 'silent', false) ?? '', /^16: .*not responding/);
});

test('an upgrade is rolled back if the new router is unresponsive for 15 seconds, but not if it restarts', () => {
  assert.match(
    runFor(600, (second) => (second < 100 ? 'ready' : 'silent')) ?? '',
    /^116: .*not responding/,
  );
  assert.equal(
    runFor(600, (second) => (second % 20 < 12 ? 'ready' : 'silent')),
    null,
  );
});

test('an upgrade is rolled back promptly if the new router exits and does not restart', () => {
  assert.match(runFor(600, (second) => (second < 100 ? 'ready' : 'ended')) ?? '', /^102: .*exited/);
  assert.equal(
    runFor(600, (second) => (second % 20 === 0 ? 'ended' : 'ready')),
    null,
  );
});

test('an upgrade is not rolled back just because the whole node was suspended', () => {
  const standby = new StandbyFailoverMonitor(true, 0);
  assert.equal(standby.handleProbe('ready', 2_000), null);
  assert.equal(standby.handleProbe('silent', 3_600_000), null);
  assert.equal(standby.handleProbe('ready', 3_602_000), null);
});
