/**
 * Tests every argument of every command with values that are well-formed but unusable. Each value
 * must be rejected and quoted in the error before the command has any effect.
 *
 * The arguments are read from the help, so a new argument fails this test until it has
 * values here. The options of `weaver` are tested in router/options/.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { COMMANDS } from '../../../cli/command-list.ts';
import { listCommandHelp } from '../../../cli/help.ts';
import { RequestError } from '../../../lib/core/errors.ts';
import { FakeNames } from '../../support/fakes/names.ts';
import { fixture } from './fixture.ts';

const ADDRESSES = ['224.0.0.1/24', '10.47.255.255/12', '127.0.0.1/8', 'net:224.0.0.0/8'];
const INVALID_PEERS = ['2001:db8::1:6783', '224.0.0.1', '0.0.0.0', 'host1:70000', '192.0.2.300'];
const INVALID_NAMES = ['two words', 'a..b', 'x'.repeat(64)];
const INVALID_PORTS = ['0', '70000', '80/icmp'];
const INVALID_TIMES = ['recently', '2026-13-45'];
const INVALID_SUBJECTS = ['network:', 'host:db'];
const UNKNOWN_NAMES = ['nobody'];

/**
 * The command line and unusable values for each argument, with `?` as the placeholder for the
 * value. An entry is null if only the router or the host can validate the argument, which other
 * tests cover.
 */
const IMPOSSIBLE: Readonly<
  Record<string, readonly [words: string, values: readonly string[]] | null>
> = {
  'launch PEER': null,
  'launch --password-file': null,
  'launch --log-file': null,
  'launch OPTION': null,
  'reset --force': null,
  'status VIEW': ['?', ['nosuchview']],
  'top --interval': ['--interval ?', ['0', 'fast']],
  'top --count': ['--count ?', ['0', '-1', 'x']],
  'doctor HOST': ['?', [...INVALID_PEERS, 'host1:ssh']],
  'report -f': null,
  'bugreport --file': null,
  'compose NETWORK': null,
  'compose PLACE': null,
  'compose -f': null,
  'compose -p': null,
  'compose --env-file': null,
  'join PEER': ['? token', [...INVALID_PEERS, 'host1:ssh']],
  'join TOKEN': null,
  'join --token-file': null,
  'join --wait': ['host1 token --wait ?', ['5', '-1h', 'soon']],
  'join --password-file': null,
  'join OPTION': null,
  'join-token --ttl': ['--ttl ?', ['0s', '5', '-1h', '4000d']],
  'join-token --uses': ['--uses ?', ['0', '-1', 'many']],
  'join-token --remove-after': ['--ephemeral --remove-after ?', ['0s', '5', '-1h', '4000d']],
  'join-token --replace': ['--replace ?', UNKNOWN_NAMES],
  'join-token --grant': ['--grant ?', INVALID_SUBJECTS],
  'join-token ID': ['revoke ?', ['0123', 'weave-short']],
  'rename HOST': null,
  'rename NAME': null,
  'remove HOST': null,
  'remove --since': ['--since ? host2', INVALID_TIMES],
  'password --since': ['rotate --since ?', INVALID_TIMES],
  'connect PEER': ['?', INVALID_PEERS],
  'forget PEER': null,
  'rmpeer PEER': null,
  'ping TARGET': ['?', UNKNOWN_NAMES],
  'ping ADDRESS': ['?', ['10.32.0.300']],
  'ping WORKLOAD': ['?', ['free/nobody']],
  'ping NAME': ['?', ['nobody.weave.local']],
  'ping --count': ['--count ? host1', ['0', '-1', 'x']],
  'ping --interval': ['--interval ? host1', ['0', '9999']],
  'ping --size': ['--size ? host1', ['1', '70000']],
  'trace SOURCE': ['? host1', UNKNOWN_NAMES],
  'trace DESTINATION': ['host1 ?', UNKNOWN_NAMES],
  'trace PORT': ['host1 host1 ?', INVALID_PORTS],
  'attach ARGUMENTS': ['? c1', ADDRESSES],
  'attach --name': ['--name ? c1', INVALID_NAMES],
  'attach --add-host': ['--add-host ? c1', ['db', 'db:10.0.0.300', 'db:224.0.0.1']],
  'detach ARGUMENTS': ['? c1', ADDRESSES],
  'ps WORKLOAD': null,
  'expose ADDRESS': ['?', ADDRESSES],
  'expose -h': ['-h ?', INVALID_NAMES],
  'hide ADDRESS': ['?', ADDRESSES],
  'dns-add ARGUMENTS': ['? -h web.weave.local', ['224.0.0.1', '0.0.0.0', '10.0.0.300']],
  'dns-add CONTAINER': ['?', UNKNOWN_NAMES],
  'dns-add -h': ['10.32.0.7 -h ?', INVALID_NAMES],
  'dns-add --cname': ['-h a.weave.local --cname ?', INVALID_NAMES],
  'dns-add --srv': ['-h a.weave.local --srv ?', ['1 2 70000 a', '1 2 3']],
  'dns-remove ARGUMENTS': ['? -h web.weave.local', ['10.0.0.300']],
  'dns-remove CONTAINER': ['?', UNKNOWN_NAMES],
  'dns-remove -h': ['10.32.0.7 -h ?', INVALID_NAMES],
  'dns-remove --cname': ['-h a.weave.local --cname ?', INVALID_NAMES],
  'dns-remove --srv': ['-h a.weave.local --srv ?', ['1 2 70000 a', '1 2 3']],
  'dns-args -h': null,
  'dns-args ARGUMENT': null,
  'dns-lookup NAME': ['?', INVALID_NAMES],
  'allow FROM': ['? db', [...INVALID_NAMES, '224.0.0.1', '0.0.0.0/0']],
  'allow TO': ['web ?', [...INVALID_NAMES, 'any', '10.0.0.300']],
  'allow PORT': ['web ?', ['db:0', 'db:70000', 'db:80/icmp']],
  'allow --remove': ['--remove ? db', INVALID_NAMES],
  'allow --file': ['--file ?', ['no-such-file']],
  'publish FROM': null,
  'publish TO': null,
  'grant HOST': null,
  'grant NAME': null,
  'route NETWORK': [
    'add ? --no-masquerade',
    ['10.0.0.300/24', '0.0.0.0/0', '224.0.0.0/8', '169.254.0.0/16', 'fd00::/64'],
  ],
  'route --site': null,
  'route HOST': null,
  'npc FROM': ['explain ? 10.32.0.1', UNKNOWN_NAMES],
  'npc TO': ['explain 10.32.0.1 ?', UNKNOWN_NAMES],
  'npc PORT': ['explain 10.32.0.1 10.32.0.2 ?', INVALID_PORTS],
};

/**
 * Lists the arguments that take a value according to a command's help, such as `attach ADDRESS` and
 * `attach --name`.
 */
const argumentsOf = (help: string): string[] =>
  help.match(/(?<=^ {2})[A-Z]+(?= {2})|(?<=^ +)-[a-z-]+(?=(, \S+)? +[A-Z'][A-Z:' ]*: )/gm) ?? [];

test('every command rejects unusable argument values without side effects', async (t) => {
  const { control, host, weave, startRouter } = await fixture(t, false);
  control.names = new FakeNames();
  control.policies = {
    statusText: () => '',
    metrics: async () => '',
    podAddresses: () => [],
    explain: (_from, _to, port) => {
      throw new RequestError('port-invalid', `expected PORT, got "${port}"`);
    },
  };
  await startRouter();
  const problems: string[] = [];
  const expected = listCommandHelp(COMMANDS).flatMap(({ name, help }) =>
    argumentsOf(help).map((argument) => `${name.split(' ')[0]} ${argument}`),
  );
  for (const name of ['route NETWORK', 'report -f', 'dns-add --srv', 'attach --add-host']) {
    assert.ok(expected.includes(name), `${name} was not found in the help`);
  }
  for (const name of expected.filter((key) => IMPOSSIBLE[key] === undefined)) {
    problems.push(`${name}: no impossible values in this test`);
  }
  for (const [name, wrong] of Object.entries(IMPOSSIBLE)) {
    if (wrong === null) continue;
    const [words, values] = wrong;
    const command = name.split(' ')[0] as string;
    for (const value of values) {
      const before = JSON.stringify([
        control.calls,
        control.peers.targets,
        [...control.attachments.exposed],
        host.launches,
      ]);
      const argv = words.split(' ').map((word) => (word === '?' ? value : word));
      const { code, stderr } = await weave([command, ...argv]);
      const after = JSON.stringify([
        control.calls,
        control.peers.targets,
        [...control.attachments.exposed],
        host.launches,
      ]);
      const quotesValue = stderr.includes(value.replace('net:', '').slice(0, 30));
      if (code === 0 || !quotesValue)
        problems.push(`${name} ${value.slice(0, 30)}: ${code} ${stderr.slice(0, 150)}`);
      if (before !== after) problems.push(`${name} ${value.slice(0, 30)}: has done something`);
    }
  }
  assert.equal(problems.join('\n'), '');
});
