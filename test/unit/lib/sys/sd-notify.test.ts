/** Tests sd_notify messages to systemd. */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { libc } from '../../../../lib/sys/libc.ts';
import { NativeMemory } from '../../../../lib/sys/native-memory.ts';
import { sdNotify } from '../../../../lib/sys/sd-notify.ts';
import {
  AF_UNIX,
  SOCK_CLOEXEC,
  SOCK_DGRAM,
  SOCK_NONBLOCK,
} from '../../../../lib/sys/socket-options.ts';
import { SystemdNotifier } from '../../../../router/process/systemd-notifier.ts';
import { testContext } from '../../../support/context.ts';

/**
 * Binds an abstract socket. Returns a function that reads the next message, or an empty string if
 * there is none.
 */
function listen(t: TestContext, name: string): () => string {
  const fd = libc.socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
  t.after(() => libc.close(fd));
  const address = new NativeMemory(110);
  address.setShort(0, AF_UNIX);
  address.setText(3, name.slice(1));
  assert.equal(libc.bind(fd, address.bytes, 2 + name.length), 0);
  const memory = new NativeMemory(100);
  return () => memory.getText(0, Math.max(0, libc.read(fd, memory.bytes, 100)));
}

test('sdNotify sends to an abstract socket and fails if nothing is listening', (t) => {
  const name = `@weave-test-${process.pid}`;
  assert.throws(() => sdNotify(name, 'READY=1'), { code: 'ECONNREFUSED' });
  const next = listen(t, name);
  sdNotify(name, 'READY=1\nSTATUS=up');
  assert.equal(next(), 'READY=1\nSTATUS=up');
  assert.throws(() => sdNotify(`/${'x'.repeat(200)}`, 'READY=1'), RangeError);
});

test('the router pings the systemd watchdog on take-over, on restart and when it becomes ready', (t) => {
  const processEnv = { NOTIFY_SOCKET: `@weave-watchdog-${process.pid}`, WATCHDOG_USEC: '30000000' };
  const next = listen(t, processEnv.NOTIFY_SOCKET);
  const steps: ((manager: SystemdNotifier) => void)[] = [
    (manager) => manager.notifyReplacedBy(2),
    (manager) => manager.notifyRestarting(),
    (manager) => manager.notifyReady('up'),
  ];
  for (const step of steps) {
    step(new SystemdNotifier(testContext({ processEnv }), { loopAgeMs: () => 0 }));
    assert.match(next(), /^WATCHDOG=1$/m);
  }
});
