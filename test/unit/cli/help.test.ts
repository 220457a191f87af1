/** Tests the help screens of `weave` and the ways to request them. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { commandName } from '../../../cli/command-interface.js';
import { COMMANDS } from '../../../cli/command-list.js';
import { fixture } from './fixture.js';

const NAMES = COMMANDS.map(commandName);

const listedCommands = (help: string): string[] =>
  help.match(/(?<=^ {2})[a-z][a-z-]+(?= {2})/gm) ?? [];

test('weave prints the same 80x24 help screen with no arguments, -h, --help or help', async (t) => {
  const { weave } = await fixture(t, false);
  const { stdout } = await weave(['help']);
  for (const words of [[], ['-h'], ['--help'], ['--local'], ['help', '-h']]) {
    assert.deepEqual(await weave(words), { code: 0, stdout, stderr: '' }, words.join(' '));
  }
  // The empty string after the last newline accounts for the shell prompt.
  const lines = stdout.split('\n');
  assert.ok(lines.length <= 24, stdout);
  for (const line of lines) assert.ok(line.length <= 80, line);
  assert.equal(listedCommands(stdout).length, 12);
  assert.equal(listedCommands(stdout)[0], 'launch');
  assert.match(stdout, /^Example.*\n.*weave launch/m);
  assert.match(stdout, /'weave help --all'/);
});

test('weave help --all lists every command and the global options', async (t) => {
  const { weave } = await fixture(t, false);
  const { stdout } = await weave(['help', '--all']);
  assert.deepEqual(listedCommands(stdout), NAMES);
  assert.match(stdout, /--socket PATH.*weave completion/s);
  assert.equal((await weave(['completion', '-h'])).stdout, stdout);
});

test('-h and --help explain every command without running it', async (t) => {
  const { control, host, weave } = await fixture(t);
  for (const name of NAMES) {
    const long = await weave([name, '--help']);
    assert.deepEqual([long.code, long.stderr], [0, ''], name);
    assert.ok(long.stdout.startsWith(`Usage: weave ${name}`), name);
    for (const line of long.stdout.split('\n')) assert.ok(line.length <= 100, line);
    assert.deepEqual(await weave([name, '-h']), long, name);
  }
  assert.match((await weave(['reset', '--force', '-h'])).stdout, /^Usage: weave reset/);
  assert.match((await weave(['route', 'add', '-h'])).stdout, /^Usage: weave route add.*--site/s);
  assert.match((await weave(['setup-cni', '-h'])).stdout, /^Usage: weave setup/);
  assert.deepEqual([control.calls, host.launches, host.installed, host.cleanUps], [[], [], [], 0]);
});

test('-h does not print help in commands where it means hostname, or when it appears after --', async (t) => {
  const { weave } = await fixture(t);
  for (const name of ['dns-add', 'dns-remove', 'expose']) {
    const { code, stderr } = await weave([name, '10.2.1.1/24', '-h']);
    assert.equal(code, 1, name);
    assert.match(stderr, /-h needs a value/, name);
  }
  assert.doesNotMatch((await weave(['attach', '--', '-h'])).stdout, /Usage/);
  assert.match((await weave(['run', '-h', 'web', 'nginx'])).stderr, /has been removed/);
});
