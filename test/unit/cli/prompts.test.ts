/** Types keys at each prompt, on a pseudo-terminal that script(1) provides. */
import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { test } from 'node:test';
import { requireTool } from '../../support/requirements.ts';

const cliModule = (path: string) => new URL(`../../../cli/${path}`, import.meta.url).href;

/** Runs a prompt, and types the keys once it is visible. Expected errors are printed as by `weave`. */
async function typeAt(call: string, keys: string): Promise<string> {
  const program = `
    import { confirm, readJoinToken } from '${cliModule('io/prompts.ts')}';
    import { toCliCommandError } from '${cliModule('command-interface.ts')}';
    await ${call}.then(String).then(console.log, (error) => console.log(toCliCommandError(error).message));`;
  const command = 'exec "$NODE" --input-type=module --eval "$PROGRAM"';
  const child = spawn('script', ['--quiet', '--return', '--command', command, '/dev/null'], {
    env: { ...process.env, SHELL: '/bin/sh', NODE: process.execPath, PROGRAM: program },
    timeout: 60_000,
  });
  let screen = '';
  child.stdout.once('data', () => child.stdin.write(keys));
  child.stdout.on('data', (chunk) => {
    screen += chunk;
  });
  const [code] = await once(child, 'close');
  return `${screen.replaceAll('\r', '')}exit ${code}`;
}

const PROMPTS = [
  ["confirm('Remove?')", 'Remove? [y/N] ', 'true'],
  ['readJoinToken(null)', 'Join token: ', 'y'],
] as const;

for (const [call, prompt, answer] of PROMPTS) {
  test(`Enter answers "${prompt.trim()}", and Ctrl+C and Ctrl+D cancel it`, async (t) => {
    if (!requireTool(t, 'script')) return;
    assert.equal(await typeAt(call, 'y\n'), `${prompt}y\n${answer}\nexit 0`);
    assert.equal(await typeAt(call, '\x03'), `${prompt}^Cexit 130`);
    // The first Ctrl+D passes on the unfinished line, which must not count as an answer.
    assert.equal(await typeAt(call, 'y\x04\x04'), `${prompt}y\nnothing was changed\nexit 0`);
  });
}

const TOKEN = `weave-${'Ab0'.repeat(18)}`;
const WRAPPED = `"${TOKEN.slice(0, 30)}\n  ${TOKEN.slice(30)}"`;

test('a token is read from a pipe after blank lines, in quotes, and wrapped', () => {
  const program = `import { readJoinToken } from '${cliModule('io/prompts.ts')}';
    console.log(await readJoinToken(null));`;
  const input = `\ufeff\r\n\r\n${WRAPPED}\r\nthe next command\n`;
  const argv = ['--input-type=module', '--eval', program];
  assert.equal(execFileSync(process.execPath, argv, { input, encoding: 'utf8' }), `${TOKEN}\n`);
});

test('a wrapped token can be pasted at the prompt', async (t) => {
  if (!requireTool(t, 'script')) return;
  assert.ok((await typeAt('readJoinToken(null)', `\n${WRAPPED}\n`)).endsWith(`\n${TOKEN}\nexit 0`));
});
