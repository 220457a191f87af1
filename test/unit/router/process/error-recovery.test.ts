/** Tests the order of the steps that replace a faulty router. */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { assertWritesAllowed, thawWrites } from '../../../../lib/core/io/write-freeze.ts';
import { ErrorRecovery } from '../../../../router/process/error-recovery.ts';
import { testContext } from '../../../support/context.ts';

function setUp(t: TestContext, router: ConstructorParameters<typeof ErrorRecovery>[0]['router']) {
  t.after(thawWrites);
  const { env } = testContext();
  const { promise: gaveUp, resolve: giveUp } = Promise.withResolvers<string>();
  return { env, gaveUp, recovery: new ErrorRecovery({ ...env, router, giveUp }) };
}

test('nothing is saved until the faulty router has stopped, and it is replaced once', async (t) => {
  const started = Promise.withResolvers<void>();
  const retire = t.mock.fn(async () => assert.throws(assertWritesAllowed, /internal error/));
  const start = async () => started.resolve(assertWritesAllowed());
  const { env, gaveUp, recovery } = setUp(t, { isReady: true, retire, start });
  const listSeverities = () => env.health.list().map(({ severity }) => severity);
  recovery.handleError('internal error: first');
  recovery.handleError('internal error: second');
  assert.throws(assertWritesAllowed);
  assert.deepEqual(listSeverities(), ['fault']);
  assert.equal(await Promise.race([started.promise, gaveUp]), undefined);
  assert.equal(retire.mock.callCount(), 1);
  assert.deepEqual(listSeverities(), ['warning']);
  assert.match(env.health.list()[0]?.message ?? '', /crashed: internal error: first/);
});

test('the process ends if the successor cannot start', async (t) => {
  const start = () => Promise.reject(new Error('no TAP device'));
  const { gaveUp, recovery } = setUp(t, { isReady: true, retire: async () => {}, start });
  recovery.handleError('internal error: oops');
  assert.equal(await gaveUp, 'internal error: oops; the restart failed: no TAP device');
});
