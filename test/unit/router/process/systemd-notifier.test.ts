/** Tests readiness and watchdog notifications to systemd. */
import assert from 'node:assert/strict';
import { mock, test } from 'node:test';
import { silentLogger } from '../../../../lib/core/log.ts';
import { SystemdNotifier } from '../../../../router/process/systemd-notifier.ts';
import { testContext } from '../../../support/context.ts';

test('systemd notifications are skipped if no socket is configured, and a missing socket causes only a warning', () => {
  const warnings: string[] = [];
  const log = { ...silentLogger, warn: (text: string) => warnings.push(text) };
  const none = new SystemdNotifier(
    testContext({
      env: { log },
      processEnv: { NOTIFY_SOCKET: undefined, WATCHDOG_USEC: undefined },
    }),
    { loopAgeMs: () => 0 },
  );
  none.notifyReady('peer');
  none.notifyStopping();
  assert.deepEqual(warnings, []);
  const wrong = new SystemdNotifier(
    testContext({
      env: { log },
      processEnv: { NOTIFY_SOCKET: '/nonexistent/notify', WATCHDOG_USEC: undefined },
    }),
    { loopAgeMs: () => 0 },
  );
  wrong.notifyReady('peer');
  assert.equal(warnings.length, 1);
});

test('the router pings the systemd watchdog twice per watchdog interval, and stops if the data plane hangs', (t) => {
  mock.timers.enable({ apis: ['setInterval'] });
  t.after(() => mock.timers.reset());
  let failures = 0;
  let ageMs = 0;
  // Every notification to this socket fails, so the warnings count the notifications.
  const log = {
    ...silentLogger,
    warn: () => {
      failures += 1;
    },
  };
  const service = new SystemdNotifier(
    testContext({
      env: { log },
      processEnv: { NOTIFY_SOCKET: '/nonexistent/notify', WATCHDOG_USEC: '2000000' },
    }),
    { loopAgeMs: () => ageMs },
  );
  service.notifyReady('peer');
  assert.equal(failures, 1);
  mock.timers.tick(3_000);
  assert.equal(failures, 4);
  ageMs = 60_000;
  mock.timers.tick(10_000);
  assert.equal(failures, 4);
  service.notifyStopping();
  assert.equal(failures, 5);
});
