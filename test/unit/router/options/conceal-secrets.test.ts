/** Tests that the router hides its password from the process list and from child processes. */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { movePasswordToEnvironment } from '../../../../router/options/conceal-secrets.ts';

const CHILD = fileURLToPath(new URL('../../../support/conceal-child.ts', import.meta.url));

async function inspectChild(args: readonly string[], env: Record<string, string>) {
  const child = spawn(process.execPath, [CHILD, ...args], {
    env: { PATH: process.env['PATH'], ...env },
    stdio: ['pipe', 'pipe', 'inherit'],
  });
  try {
    const [chunk] = (await once(child.stdout, 'data')) as [Buffer];
    const cmdline = readFileSync(`/proc/${child.pid}/cmdline`, 'utf8');
    return { said: chunk.toString().trimEnd(), cmdline };
  } finally {
    child.stdin.end();
    await once(child, 'exit');
  }
}

test('removes a password argument from the process list', async () => {
  const { said, cmdline } = await inspectChild(
    ['--port=1', '--password', 'top-secret', 'peer'],
    {},
  );
  assert.equal(said, 'true nothing --port=1 --password <redacted> peer');
  assert.ok(cmdline.startsWith('weaver'), cmdline);
  assert.ok(!cmdline.includes('secret'));
  assert.match(cmdline, /^weaver\0*$/);
});

test('child processes do not inherit WEAVE_PASSWORD', async () => {
  const { said } = await inspectChild([], { WEAVE_PASSWORD: 'top-secret' });
  assert.match(said, /^true nothing/);
});

test('moves a password argument into the environment when starting another router process', () => {
  const env = { WEAVE_PASSWORD: 'other' };
  const move = (...argv: string[]) => {
    const moved = movePasswordToEnvironment({ argv, env });
    return [moved.env['WEAVE_PASSWORD'], ...moved.argv];
  };
  assert.deepEqual(move('--password', 'one', 'peer'), ['one', 'peer']);
  assert.deepEqual(move('--password=a=b', '--password-file=f', '--port=1'), ['a=b', '--port=1']);
  assert.deepEqual(move('--password-file', 'f', '--password=one', '--no-dns'), ['one', '--no-dns']);
  assert.deepEqual(move('--password-file=f', 'peer'), ['other', '--password-file=f', 'peer']);
  // An empty password disables encryption and is not a secret, so it stays in the arguments.
  assert.deepEqual(move('--password='), ['other', '--password=']);
});
