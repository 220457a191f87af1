/** Tests the order of the steps in which an old router hands over its state and its data plane. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { connect } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { silentLogger } from '../../../../lib/core/log.ts';
import { Linger, LingeringRouter } from '../../../../router/upgrade/lingering-router.ts';

const LONG_LIMIT_MS = 60_000;
const SHORT_LIMIT_MS = 300;

/** Starts an old router's side of a take-over, and waits until it has released the state lock. */
async function startLingering(t: TestContext, limitMs: number, keepsForwarding = true) {
  const folder = mkdtempSync(join(tmpdir(), 'linger-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const path = join(folder, 'weave.sock');
  const steps = new Set<string>();
  const linger = new Linger(silentLogger);
  const removeFlushGuard = async () => void steps.add('guard removed');
  linger.beginHandOver({ controlSocketPath: path, keepsForwarding, removeFlushGuard });
  linger.postpone(async () => {
    await sleep(20);
    steps.add('data plane closed');
  });
  const lock = new EventTarget();
  const released = once(lock, 'released');
  const ended = linger.run(() => {
    steps.add('lock released');
    lock.dispatchEvent(new Event('released'));
  }, limitMs);
  await released;
  return { path, steps, linger, ended };
}

test('during a take-over, the old router keeps forwarding until the new router has loaded the state', async (t) => {
  const { path, steps, linger, ended } = await startLingering(t, LONG_LIMIT_MS);
  const old = await LingeringRouter.find(path);
  assert.ok(old !== null);
  await sleep(50);
  steps.add('state loaded');
  await old.stop();
  steps.add('data plane opened');
  setTimeout(() => steps.add('new guard installed'), 50);
  await old.release(() => steps.has('new guard installed'));
  await ended;
  const expected = ['lock released', 'state loaded', 'data plane closed', 'data plane opened'];
  expected.push('new guard installed', 'guard removed');
  assert.deepEqual([...steps], expected);
  assert.equal(linger.isAbandoned, false);
  assert.equal(await LingeringRouter.find(path), null);
});

test('a take-over is aborted as soon as the new router process dies', async (t) => {
  const { path, linger, ended } = await startLingering(t, LONG_LIMIT_MS);
  const socket = connect(`${path}.old`);
  await once(socket, 'connect');
  socket.destroy();
  await ended;
  assert.equal(linger.isAbandoned, true);
});

test('a take-over is aborted if the new router does not connect before the timeout', async (t) => {
  const { linger, ended } = await startLingering(t, SHORT_LIMIT_MS);
  await ended;
  assert.equal(linger.isAbandoned, true);
});

test('a router that has stopped forwarding does not resume if the new one never connects', async (t) => {
  const { linger, steps, ended } = await startLingering(t, SHORT_LIMIT_MS, false);
  await ended;
  assert.equal(linger.isAbandoned, false);
  assert.ok(steps.has('guard removed'));
});

test('a new router that has connected can still complete the take-over after the timeout', async (t) => {
  const { path, steps, linger, ended } = await startLingering(t, SHORT_LIMIT_MS);
  const old = await LingeringRouter.find(path);
  assert.ok(old !== null);
  await ended;
  assert.ok(steps.has('data plane closed'));
  assert.equal(linger.isAbandoned, false);
  await old.stop();
  await old.release(() => true);
});
