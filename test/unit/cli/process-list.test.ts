/** Tests where a join token appears in the process list, and that a caller's arguments are kept. */

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { readdirSync, readFileSync } from 'node:fs';
import { type AddressInfo, createServer } from 'node:net';
import { type TestContext, test } from 'node:test';
import { formatJoinToken } from '../../../lib/api/join/token.ts';
import { systemRandom } from '../../../lib/sys/random.ts';
import { WEAVE } from '../../support/bundles.ts';
import { requireRoot } from '../../support/requirements.ts';
import { type RunResult, run } from '../../support/shell.ts';
import { waitFor } from '../../support/wait.ts';

const [id, secret, issuer] = [8, 16, 16].map((count) => systemRandom.bytes(count));
const TOKEN = formatJoinToken({ id, secret, issuer } as Parameters<typeof formatJoinToken>[0]);

function processesThatShow(text: string): string[] {
  return readdirSync('/proc')
    .filter((name) => /^\d+$/.test(name))
    .flatMap((pid) => {
      try {
        const line = readFileSync(`/proc/${pid}/cmdline`, 'latin1');
        return line.includes(text) ? [line.replaceAll('\0', ' ')] : [];
      } catch {
        return [];
      }
    });
}

/**
 * Runs `weave join` and captures the command lines that contain the token at the moment it
 * connects.
 * @param start Runs a command line in a shell.
 * @param words The arguments after `weave join PEER`.
 */
async function watchJoin(
  t: TestContext,
  start: (line: string) => Promise<RunResult>,
  words: string,
) {
  const server = createServer().listen(0, '127.0.0.1');
  await once(server, 'listening');
  t.after(() => server.close());
  const seen = new Promise<string[]>((resolve) => {
    server.on('connection', (socket) => {
      resolve(processesThatShow(TOKEN));
      socket.on('error', () => {}).destroy();
    });
  });
  const { port } = server.address() as AddressInfo;
  const weave = `${process.execPath} ${WEAVE} --socket /none`;
  const ended = start(`${weave} join 127.0.0.1:${port} ${words}; exit $?`);
  // If the command exits without connecting, fail with its error output.
  const first = await Promise.race([seen, ended]);
  assert.ok(Array.isArray(first), (first as RunResult).stderr);
  return { shown: first, stderr: (await ended).stderr };
}

test('a join token passed as an argument is removed from our own command line only', async (t) => {
  if (!requireRoot(t)) return;
  const { shown, stderr } = await watchJoin(t, (line) => run(['bash', '-c', line]), TOKEN);
  assert.deepEqual(
    shown.map((line) => line.split(' ')[0]),
    ['bash'],
  );
  assert.match(stderr, /closed the connection|ECONNRESET/, 'the token itself has arrived');
});

test("a calling script's arguments stay as they are", async (t) => {
  if (!requireRoot(t)) return;
  const script = '"$2" "$3" --socket /none dns-lookup "$1"; echo "$1"; cat /proc/$$/cmdline; exit';
  const weave = WEAVE;
  const { stdout } = await run(['sh', '-c', script, 'sh', TOKEN, process.execPath, weave]);
  assert.equal(stdout.split(TOKEN).length - 1, 2, stdout);
});

test('a join token read from standard input does not appear in the process list', async (t) => {
  if (!requireRoot(t)) return;
  const typed = (input: string): Promise<RunResult> => run(['bash'], { input });
  const { shown, stderr } = await watchJoin(t, typed, `<<< ${TOKEN}`);
  assert.deepEqual(shown, []);
  assert.match(stderr, /closed the connection|ECONNRESET/);
});

test('weave join exits although standard input stays open after the token', async (t) => {
  if (!requireRoot(t)) return;
  const weave = WEAVE;
  const child = spawn(process.execPath, [weave, '--socket', '/none', 'join', '127.0.0.1:1']);
  t.after(() => child.kill());
  child.stdin.write('not a token\n');
  await waitFor('the command to exit', 10_000, () => child.exitCode !== null);
});
