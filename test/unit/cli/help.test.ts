/** Tests the help screens of `weave` and the ways to request them. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { commandName } from '../../../cli/command-interface.ts';
import { COMMANDS } from '../../../cli/command-list.ts';
import { fixture } from './fixture.ts';

const NAMES = COMMANDS.map(commandName);

const listedCommands = (help: string): string[] =>
  help.match(/(?<=^ {2}weave )[a-z][a-z-]+/gm) ?? [];

test('weave shows the everyday commands on one screen with no arguments, -h, --help or help', async (t) => {
  const { weave } = await fixture(t, false);
  const { stdout } = await weave(['help']);
  for (const words of [[], ['-h'], ['--help'], ['help', '-h']]) {
    assert.deepEqual(await weave(words), { code: 0, stdout, stderr: '' }, words.join(' '));
  }
  // The empty string after the last newline stands for the line of the shell's prompt.
  const lines = stdout.split('\n');
  assert.ok(lines.length <= 24, stdout);
  for (const line of lines) assert.ok(line.length <= 80, line);
  assert.match(stdout, /^weave .*\n\nConnect hosts:\n {2}launch +start the router/);
  assert.match(stdout, /'weave help --all'/);
});

test('weave help --all lists every command and the global options', async (t) => {
  const { weave } = await fixture(t, false);
  const { stdout } = await weave(['help', '--all']);
  const [current = '', legacy = ''] = stdout.split("\nFor Weave Net 2's scripts:\n");
  const apart = ['prime', 'docker-bridge-ip', 'bridge-type'];
  const others = NAMES.filter((name) => !apart.includes(name));
  assert.deepEqual(listedCommands(current), [...others, 'completion']);
  assert.deepEqual(listedCommands(legacy), apart);
  assert.match(stdout, /--socket +PATH/);
  assert.match(stdout, /^Example.*\n.*weave launch/m);
});

test('-h and --help explain every command without running it', async (t) => {
  const { control, host, weave } = await fixture(t);
  for (const name of NAMES) {
    const long = await weave([name, '--help']);
    assert.deepEqual([long.code, long.stderr], [0, ''], name);
    assert.ok(long.stdout.startsWith(`weave ${name}`), name);
    for (const line of long.stdout.split('\n')) assert.ok(line.length <= 100, line);
    assert.deepEqual(await weave([name, '-h']), long, name);
  }
  assert.match((await weave(['reset', '--force', '-h'])).stdout, /^weave reset/);
  assert.match((await weave(['route', 'add', '-h'])).stdout, /^weave route add.*--site/s);
  assert.match((await weave(['setup-cni', '-h'])).stdout, /^weave setup/);
  assert.deepEqual([control.calls, host.launches, host.installed, host.cleanUps], [[], [], [], 0]);
});

test('-h does not print help in commands where it means hostname', async (t) => {
  const { weave } = await fixture(t);
  for (const name of ['dns-add', 'dns-remove', 'expose']) {
    const { code, stderr } = await weave([name, '10.2.1.1/24', '-h']);
    assert.equal(code, 1, name);
    assert.match(stderr, /Not enough arguments following: h/, name);
  }
  assert.match((await weave(['run', '-h', 'web', 'nginx'])).stderr, /has been removed/);
});
