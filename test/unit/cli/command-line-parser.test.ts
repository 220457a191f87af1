/** Tests the command lines that yargs would misread with its default settings. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { fixture } from './fixture.js';

test('positional arguments reach the command as they were typed', async (t) => {
  const { control, weave } = await fixture(t);
  const forget = t.mock.method(control.peers, 'forget');
  const words = ['007', '1e3', '0x10', '-1', '-', 'false', 'a=b', 'help'];
  await weave(['--output=json', 'forget', ...words, '--', '-z', '--local', 'x']);
  await weave(['--output=json', 'forget', 'help']);
  assert.deepEqual(
    forget.mock.calls.map((call) => call.arguments[0]),
    [[...words, '-z', '--local', 'x'], ['help']],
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
    ['reset --nope', 'unknown option --nope'],
    ['reset -z 3', 'unknown option -z'],
    ['reset --no-force', 'unknown option --no-force'],
    ['reset --force.x', 'unknown option --force.x; did you mean --force?', ' See'],
    ['reset --constructor', 'unknown option --constructor'],
    ['reset --get-yargs-completions', 'unknown option --get-yargs-completions'],
    ['reset --force=no', '--force takes no value'],
    ['reset --force false', 'unexpected argument false'],
    ['stop -- now', 'unexpected argument now'],
    ['hide -', 'unexpected argument -'],
    ['report --format', '--format needs a value'],
    ['attach --name -- c1', '--name needs a value'],
    ['expose -h a -h b', '-h may be given only once'],
    ['rmpeer --PEER a b', 'unknown option --PEER'],
    ['route approve 192.168.1.0/24', 'expected approve NETWORK HOST'],
    ['route aprove', "unknown subcommand; did you mean 'weave route approve'?", ' See'],
    ['route remove 192.168.1.0/24 --no-masquerade', 'unknown option --no-masquerade'],
    ['ping --sweep --count 1 host1', '--sweep cannot be combined with --count'],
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

test('a global option with three dashes is an error, and does not hide the next word', async (t) => {
  const { weave } = await fixture(t);
  for (const words of [['---help'], ['---local', 'b']]) {
    const { code, stdout, stderr } = await weave(['forget', 'a', ...words]);
    assert.deepEqual([code, stdout], [1, '']);
    assert.match(stderr, /unknown option ---(help|local)/);
  }
});
