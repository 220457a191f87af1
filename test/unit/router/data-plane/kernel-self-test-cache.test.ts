/** Tests that kernel self-tests run again after a failure, an upgrade or a reboot. */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { silentLogger } from '../../../../lib/core/log.js';
import { KernelSelfTestCache } from '../../../../router/data-plane/kernel-self-test-cache.js';
import { StateStore } from '../../../../router/state/state-store.js';
import { newHealth } from '../../../support/env.js';

test('a successful kernel self-test is cached until the host reboots or the router version changes', async () => {
  const directory = mkdtempSync(join(tmpdir(), 'kernel-tests-'));
  // The store saves in the background, possibly after the test has ended.
  process.once('exit', () => rmSync(directory, { recursive: true }));
  const store = new StateStore(
    { dbPrefix: `${directory}/` },
    { log: silentLogger, health: newHealth() },
  );
  const tests = new KernelSelfTestCache(store, '3.0.0');
  assert.equal(tests.hasPassed('offloads'), false);
  store.update({
    passedSelfTests: tests.cacheKeysOfPassedTests({ offloads: true, forwarding: false }),
  });
  assert.deepEqual([tests.hasPassed('offloads'), tests.hasPassed('forwarding')], [true, false]);
  assert.equal(new KernelSelfTestCache(store, '3.0.1').hasPassed('offloads'), false);
  const [record = ''] = store.state.passedSelfTests;
  store.update({ passedSelfTests: [record.replace(/.$/, '?')] });
  assert.equal(tests.hasPassed('offloads'), false, 'after a reboot');
});
