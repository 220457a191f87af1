/** Tests that a dry-run router exits together with the router that started it. */

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { WEAVER } from '../../../support/bundles.ts';
import { requireNetns } from '../../../support/requirements.ts';
import { waitFor } from '../../../support/wait.ts';

const LIMIT_MS = 60_000;

test('a dry-run router exits when the IPC channel to its parent closes', async (t) => {
  if (!requireNetns(t)) return;
  const folder = mkdtempSync(join(tmpdir(), 'dry-run-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const socket = join(folder, 'socket');
  const options = [`--db-prefix=${folder}/`, `--socket=${socket}`, '--host-root=', '--docker-api='];
  const router = spawn(
    'unshare',
    [
      ...['--net', '--mount', '--pid', '--fork', '--kill-child', '--mount-proc'],
      ...[process.execPath, WEAVER, ...options, '--no-dns', '--plugin=false', '--password='],
    ],
    { stdio: ['ignore', 'ignore', 'ignore', 'ipc'] },
  );
  t.after(() => router.kill('SIGKILL'));
  const exit = once(router, 'exit');
  await waitFor('the socket file', LIMIT_MS, () => existsSync(socket));
  router.disconnect();
  assert.deepEqual(await exit, [1, null]);
});
