/** Tests running external commands, including ones that are missing. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { NetnsHandle } from '../../../../host/linux/netns-manager.ts';
import { runProgram } from '../../../../host/linux/run-program.ts';
import { netnsHandle } from '../../../support/fakes/netns-handle.ts';

const here: NetnsHandle = netnsHandle(null);
const of = (program: string, args: string[], input = '') =>
  runProgram({ program, args, netns: here, input, debianPackage: 'some-package' });

test('runProgram returns the exit code, stdout and stderr', async () => {
  const result = await of('sh', ['-c', 'cat; echo problem >&2; exit 3'], 'input');
  assert.deepEqual(result, { exitCode: 3, stdout: 'input', stderr: 'problem' });
});

test('a child process can open /dev/stdin, as older versions of nft do', async () => {
  const result = await of('sh', ['-c', 'cat /dev/stdin'], 'input');
  assert.deepEqual(result, { exitCode: 0, stdout: 'input', stderr: '' });
});

test('runProgram tolerates a child that ignores its input but fails if the child is killed by a signal', async () => {
  assert.equal((await of('true', [], 'x'.repeat(1_000_000))).exitCode, 0);
  await assert.rejects(of('sh', ['-c', 'kill -9 $$']), /killed by SIGKILL/);
});

test('runProgram kills a child whose output exceeds the limit', async () => {
  await assert.rejects(of('cat', ['/dev/zero']), { code: 'tool-output-too-long' });
});

test('the error for a missing command names the package to install', async (t) => {
  const path = process.env['PATH'];
  t.after(() => {
    process.env['PATH'] = path;
  });
  // An unreadable directory in the user's PATH would turn ENOENT into EACCES.
  process.env['PATH'] = '/usr/bin';
  await assert.rejects(of('no-such-program', []), (error: { code: string; message: string }) => {
    assert.equal(error.code, 'tool-missing');
    assert.match(error.message, /"no-such-program" was not found.*some-package/);
    return true;
  });
});
