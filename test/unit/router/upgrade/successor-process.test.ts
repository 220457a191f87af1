/** Tests how a running router starts its successor during an upgrade. */
import assert from 'node:assert/strict';
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { silentLogger } from '../../../../lib/core/log.ts';
import { SuccessorProcess } from '../../../../router/upgrade/successor-process.ts';
import { waitFor } from '../../../support/wait.ts';

const DEADLINE_MS = 10_000;

test('the router starts a newly installed version only once and passes it the same arguments', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'successor-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const programPath = join(folder, 'program.cjs');
  const seen = join(folder, 'seen');
  writeFileSync(
    programPath,
    `const { writeFileSync } = require('node:fs');
    const seen = [process.env.WEAVE_PASSWORD, ...process.argv.slice(2)];
    writeFileSync(process.env.SEEN, JSON.stringify(seen));
    setTimeout(() => process.exit(1), 300);`,
  );
  const errors: string[] = [];
  const log = { ...silentLogger, error: (message: string) => void errors.push(message) };
  const given = {
    argv: ['--take-over', '--password', 'secret', '--port', '7000', '--', 'peer'],
    env: { NOTIFY_SOCKET: '/run/notify', SEEN: seen },
  };
  const make = (installed: string, env: Record<string, string> = given.env): SuccessorProcess =>
    new SuccessorProcess({
      programPath,
      originalArgsAndEnv: { ...given, env },
      runningVersion: '3.0.0',
      log,
      readInstalledVersion: () => installed,
    });
  assert.equal(make('3.0.0').startIfUpgraded(), false, 'the same version');
  assert.equal(make('3.0.1', {}).startIfUpgraded(), false, 'no service manager');

  const successor = make('3.0.1');
  assert.equal(successor.startIfUpgraded(), true);
  const { pid } = successor;
  assert.ok(pid);
  assert.equal(successor.start(), true, 'the successor is already starting');
  assert.equal(successor.pid, pid);
  await waitFor(
    'the successor to start',
    DEADLINE_MS,
    () => existsSync(seen) && readFileSync(seen).length > 0,
  );
  // The password is passed in the environment, because any user can read the arguments.
  const expected = ['secret', '--take-over', '--port', '7000', '--', 'peer'];
  assert.deepEqual(JSON.parse(readFileSync(seen, 'utf8')), expected);
  await waitFor('the successor to exit', DEADLINE_MS, () => successor.pid === null);
  assert.match(errors.join(), /failed to start; the current process keeps running/);
  assert.equal(errors.length, 2, 'a request during startup causes a second attempt');
});

test('the old router tells its replacement to reload if settings change while the replacement is starting', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'successor-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const programPath = join(folder, 'program.cjs');
  const seen = join(folder, 'seen');
  writeFileSync(
    programPath,
    `const { writeFileSync } = require('node:fs');
    process.on('SIGHUP', () => {
      writeFileSync(process.env.SEEN, 'reloads');
      process.exit();
    });
    writeFileSync(process.env.SEEN, 'starts');
    setTimeout(() => {}, 30_000);`,
  );
  const originalArgsAndEnv = { argv: [], env: { NOTIFY_SOCKET: '/run/notify', SEEN: seen } };
  const successor = new SuccessorProcess({
    programPath,
    originalArgsAndEnv,
    runningVersion: '3.0.0',
    log: silentLogger,
    readInstalledVersion: () => '3.0.0',
  });
  const says = (text: string): Promise<unknown> =>
    waitFor(text, DEADLINE_MS, () => existsSync(seen) && readFileSync(seen, 'utf8') === text);
  assert.equal(successor.start(), true);
  await says('starts');
  assert.equal(successor.start(), true);
  assert.equal(successor.handleTakeOver(), successor.pid);
  await says('reloads');
});
