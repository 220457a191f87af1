/**
 * Tests the shell completion scripts. Shells that are not installed are skipped.
 *
 * @suite ci
 * @tools fish zsh
 */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { requireTool } from '../../support/requirements.ts';
import { runOk } from '../../support/shell.ts';
import { projectRoot } from '../../support/vectors.ts';
import { fixture } from './fixture.ts';

test('bash completes commands, options and subcommands', async (t) => {
  if (!requireTool(t, 'bash')) return;
  const { weave } = await fixture(t, false);
  const script = (await weave(['completion', 'bash'])).stdout;
  // The login shell must not affect the format of the completions.
  const setUp = `export SHELL=/bin/zsh PATH=${projectRoot}:$PATH\n${script}`;
  const complete = async (...words: string[]): Promise<string> => {
    const line = `COMP_WORDS=(${words.map((word) => `'${word}'`).join(' ')}); COMP_CWORD=${words.length - 1}`;
    return await runOk([
      'bash',
      '-c',
      `${setUp}\n${line}; _weave_yargs_completions; echo "\${COMPREPLY[*]}"`,
    ]);
  };
  assert.equal(await complete('weave', 'dns-a'), 'dns-add dns-args\n');
  assert.equal(await complete('weave', '--local', 'join-token', '--t'), '--ttl\n');
  assert.equal(await complete('weave', 'status', 'pee'), 'peers\n');
  assert.equal(await complete('weave', 'status', '--f'), '--full\n');
  assert.equal(await complete('weave', 'attach', '--na'), '--name\n');
  // With no candidates, bash completes file names.
  assert.equal(await complete('weave', 'join', '--token-file', ''), '\n');
  assert.equal(await complete('weave', 'attach', ''), '\n');
  assert.equal(await complete('weave', '--local', 'att'), 'attach\n');
});

test('bash completes a weave command that is not on the PATH', async (t) => {
  if (!requireTool(t, 'bash')) return;
  const { weave } = await fixture(t, false);
  const script = (await weave(['completion', 'bash'])).stdout;
  const line = `HOME=${projectRoot}; COMP_WORDS=('~/weave' att); COMP_CWORD=1`;
  const complete = `${script}\n${line}; _weave_yargs_completions; echo "\${COMPREPLY[*]}"`;
  assert.equal(await runOk(['bash', '-c', complete]), 'attach\n');
});

for (const shell of ['zsh', 'fish']) {
  test(`the ${shell} completion script has valid syntax`, async (t) => {
    if (!requireTool(t, shell)) return;
    const { weave } = await fixture(t, false);
    const folder = mkdtempSync(join(tmpdir(), 'weave-completion-'));
    t.after(() => rmSync(folder, { recursive: true }));
    const file = join(folder, '_weave');
    writeFileSync(file, (await weave(['completion', shell])).stdout);
    await runOk([shell, '-n', file]);
  });
}

test('weave completion lists the supported shells when given an unknown shell', async (t) => {
  const { weave } = await fixture(t, false);
  assert.match((await weave(['completion', 'csh'])).stderr, /"bash", "zsh", "fish"/);
});

test('completing a command line does not run the command', async (t) => {
  const { control, host, weave } = await fixture(t);
  for (const line of ['reset --force', 'route add 192.168.1.0/24', 'launch -- --', 'stop ']) {
    const { code, stderr } = await weave(['--get-yargs-completions', 'weave', ...line.split(' ')]);
    assert.deepEqual([code, stderr], [0, ''], line);
  }
  assert.deepEqual([control.calls, host.launches, host.cleanUps], [[], [], 0]);
});
