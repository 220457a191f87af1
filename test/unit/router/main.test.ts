/** Tests the router's entry point during early startup. */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { test } from 'node:test';
import { WEAVER } from '../../support/bundles.ts';

test('SIGHUP during startup does not kill the router', async () => {
  // With an unwritable state directory, the router fails before it changes anything on this
  // host.
  const options = ['--db-prefix', '/dev/null/weave', '--password='];
  const router = spawn(process.execPath, [WEAVER, ...options], {
    stdio: ['ignore', 'ignore', 'pipe'],
  });
  let log = '';
  router.stderr.setEncoding('utf8').on('data', (text: string) => {
    if (log === '') router.kill('SIGHUP');
    log += text;
  });
  const [code, signal] = await once(router, 'close');
  assert.match(log, /starting.*failed to start the router/s);
  assert.deepEqual([code, signal], [1, null]);
});
