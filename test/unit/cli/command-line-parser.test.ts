/** Tests the command lines that yargs would misread with its default settings. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { fixture } from './fixture.ts';

test('positional arguments reach the command as they were typed', async (t) => {
  const { control, weave } = await fixture(t);
  const forget = t.mock.method(control.peers, 'forget');
  const words = ['007', '1e3', '0x10', '-1', 'false', 'a=b', 'help'];
  await weave(['--output=json', 'forget', ...words]);
  await weave(['--output=json', 'forget', 'help']);
  assert.deepEqual(
    forget.mock.calls.map((call) => call.arguments[0]),
    [words, ['help']],
  );
});

test('global options work before and after the command', async (t) => {
  const { weave } = await fixture(t);
  const env = { DOCKER_HOST: 'tcp://192.0.2.9:2375' };
  assert.notEqual((await weave(['status'], env)).code, 0);
  const before = await weave(['--local', 'status'], env);
  assert.equal(before.code, 0);
  assert.deepEqual(await weave(['status', '--local'], env), before);
});

test('a usage error names the argument and the reason, and has no effect', async (t) => {
  const { control, weave } = await fixture(t);
  const cases = [
    ['reset --nope', 'Unknown argument: nope'],
    ['reset -z 3', 'Unknown argument: z'],
    ['reset --no-force', 'Unknown argument: no-force'],
    ['reset --force.x', 'Unknown argument: force.x'],
    ['reset --context x', 'Unknown argument: context'],
    ['reset -help', 'Unknown argument: help'],
    ['reset --force=no', 'Argument unexpected for: force'],
    ['reset --force false', 'Unknown argument: false'],
    ['stop -- now', 'Unknown argument: --'],
    ['hide -- 10.2.1.1/24', 'Unknown argument: --'],
    ['hide -', 'Unknown argument: -'],
    ['connect --replace -', 'Unknown argument: -'],
    ['forget a ---local b', 'Unknown argument: -local'],
    ['report --format', 'Not enough arguments following: format'],
    ['expose -h a -h b', '-h may be given only once'],
    ['route approve 192.168.1.0/24', 'Not enough non-option arguments: got 1, need at least 2'],
    ['route aprove', 'Did you mean approve?', ' See'],
    ['route remove 192.168.1.0/24 --no-masquerade', 'Unknown argument: no-masquerade'],
    ['ping --sweep --count 1 host1', 'Arguments sweep and count are mutually exclusive'],
  ] as const;
  for (const [line, message, see = '; see'] of cases) {
    const command = `weave ${line.split(' ')[0]}`;
    const stderr = `${command}: ${message}${see} '${command} --help'\n`;
    assert.deepEqual(await weave(line.split(' ')), { code: 1, stdout: '', stderr });
  }
  assert.deepEqual(control.calls, []);
});

test('errors do not repeat a misplaced password or token', async (t) => {
  const { weave } = await fixture(t);
  const token = `weave-${'hunter2'.repeat(12)}`;
  for (const line of [
    '--password=hunter2 launch',
    '--password hunter2 launch',
    'status --password hunter2',
    'lanch --password hunter2',
    `nosuchcommand ${token}`,
    'connect --password=hunter2',
    `join-token ${token}`,
    `join ${token}`,
    token,
  ]) {
    const { code, stdout, stderr } = await weave(line.split(' '));
    assert.notEqual(code, 0, line);
    assert.doesNotMatch(stdout + stderr, /hunter2/, line);
  }
});

test("a command's own option is rejected before the command's name", async (t) => {
  const { control, weave } = await fixture(t);
  const { code, stderr } = await weave(['--replace', 'host2', 'connect']);
  assert.deepEqual([code, control.peers.targets], [1, []]);
  assert.match(stderr, /expected a command, followed by its options/);
});
