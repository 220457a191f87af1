/** When the container that was replaced takes the node back. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Standby, type SuccessorState } from '../../../../kubernetes/node/standby.js';

/** @returns when and why the old router starts again; null: it does not. */
function runFor(
  seconds: number,
  stateAt: (second: number) => SuccessorState,
  wasReady = true,
): string | null {
  const standby = new Standby(wasReady, 1000);
  for (let second = 2; second <= seconds; second += 2) {
    const reason = standby.handleAnswer(stateAt(second), 1000 + second * 1000);
    if (reason !== null) return `${second}: ${reason}`;
  }
  return null;
}

test('a router that became ready may go on, whatever disturbs it later', () => {
  assert.equal(
    runFor(600, (second) => (second === 58 ? 'ready' : 'not-ready')),
    null,
  );
});

test('a router that never carries traffic is replaced after a minute', () => {
  assert.match(runFor(600, () => 'not-ready') ?? '', /^60: .*not become ready/);
});

test('a router that was no better lets the other one go on while it answers', () => {
  assert.equal(
    runFor(600, () => 'not-ready', false),
    null,
  );
  assert.match(runFor(600, () => 'silent', false) ?? '', /^16: .*not responding/);
});

test('a router that is gone is replaced after 15 seconds, a restart is not', () => {
  assert.match(
    runFor(600, (second) => (second < 100 ? 'ready' : 'silent')) ?? '',
    /^116: .*not responding/,
  );
  assert.equal(
    runFor(600, (second) => (second % 20 < 12 ? 'ready' : 'silent')),
    null,
  );
});

test('a router whose process has ended is replaced at once, a restart is not', () => {
  assert.match(runFor(600, (second) => (second < 100 ? 'ready' : 'ended')) ?? '', /^102: .*exited/);
  assert.equal(
    runFor(600, (second) => (second % 20 === 0 ? 'ended' : 'ready')),
    null,
  );
});

test('after a pause of the whole node, the other router may take a moment to answer', () => {
  const standby = new Standby(true, 0);
  assert.equal(standby.handleAnswer('ready', 2_000), null);
  assert.equal(standby.handleAnswer('silent', 3_600_000), null);
  assert.equal(standby.handleAnswer('ready', 3_602_000), null);
});
