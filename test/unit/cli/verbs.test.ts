/**
 * Tests the output of each command on success, on a usage error, and when the router rejects the
 * request or is not running.
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { COMMANDS } from '../../../cli/command-list.ts';
import { listCommandHelp } from '../../../cli/help.ts';
import { runCli } from '../../../cli/run.ts';
import { createHttpTransport } from '../../../lib/api/io/http-transport.ts';
import { listCandidateApiAddresses } from '../../../lib/api/router-address.ts';
import { RequestError } from '../../../lib/core/errors.ts';
import { FakeIpam } from '../../support/fakes/ipam.ts';
import { createFault } from '../../support/problems.ts';
import {
  ADMIN_COMMANDS,
  NAMED_HOST_COMMANDS,
  SECOND_HOST_COMMANDS,
  SINGLE_HOST_COMMANDS,
} from '../../support/repeated-commands.ts';
import { listOwners, type ServedReport } from '../../support/served-report.ts';
import { loadVectors } from '../../support/vectors.ts';
import { waitFor } from '../../support/wait.ts';
import { fixture } from './fixture.ts';

const { cases } = loadVectors<{
  cases: { title: string; report: string; pages: Record<string, { body: string }> }[];
}>('status-pages.json');

const ok = (stdout: string) => ({ code: 0, stdout, stderr: '' });

test('weave status surrounds its output with blank lines, but its subcommands do not', async (t) => {
  const { control, weave } = await fixture(t);
  const seen = cases.find(({ title }) => title.includes('host3'));
  assert.ok(seen !== undefined);
  const WeaveNet = { ipam: { summary: 'ready', owners: listOwners(JSON.parse(seen.report)) } };
  control.reporter.base = { ...JSON.parse(seen.report), WeaveNet } as ServedReport;
  control.peers.targets = ['198.51.100.11'];
  const page = (path: string) => seen.pages[path]?.body ?? '';
  assert.deepEqual(await weave(['status']), ok(`\n${page('/status')}\n`));
  assert.deepEqual(await weave(['status', 'ipam']), ok(page('/status/ipam')));
  control.reporter.base = JSON.parse(seen.report) as ServedReport;
  // Peers may be listed in any order.
  const lines = (text: string) => text.split('\n').sort();
  const peers = await weave(['--local', 'status', 'peers']);
  assert.deepEqual(lines(peers.stdout), lines(page('/status/peers')));
  assert.deepEqual(await weave(['status', 'targets']), ok('198.51.100.11\n'));

  const connections = page('/status/connections').replace('truemtu', 'true mtu');
  assert.deepEqual(await weave(['status', 'connections']), ok(connections));
  const off = await weave(['status', 'dns']);
  assert.deepEqual(off, { code: 4, stdout: '', stderr: 'dns is disabled\n' });
});

test('an unknown command produces a one-line error with a suggestion', async (t) => {
  const { weave } = await fixture(t);
  const { code, stdout, stderr } = await weave(['status', 'nosuch']);
  assert.deepEqual([code, stdout], [1, '']);
  assert.equal(stderr, "weave status: Unknown argument: nosuch; see 'weave status --help'\n");
  for (const [words, expected] of [
    [['statsu'], "weave: Did you mean status? See 'weave --help'\n"],
    [['status', 'pers'], /Did you mean peers\?/],
  ] as const) {
    const { stderr: said } = await weave([...words]);
    if (typeof expected === 'string') assert.equal(said, expected);
    else assert.match(said, expected);
  }
  assert.match((await weave(['--version'])).stdout, /^weave /);
});

test('weave status exits with 1 while the router is starting', async (t) => {
  const { control, weave } = await fixture(t);
  control.reporter.isReady = false;
  const { code, stderr } = await weave(['status']);
  assert.equal(code, 1);
  assert.match(stderr, /Version: unreleased/);
});

test('commands print JSON with --output json', async (t) => {
  const { control, weave } = await fixture(t);
  const json = async (...words: string[]): Promise<unknown> => {
    const { code, stdout, stderr } = await weave([...words, '--output', 'json']);
    assert.deepEqual([code, stderr], [0, ''], words.join(' '));
    return JSON.parse(stdout);
  };
  control.reporter.base = {
    ...control.reporter.base,
    Router: {
      ...control.reporter.base.Router,
      Connections: [{ Address: 'a:1', Outbound: true, State: 'failed', Info: 'x', Attrs: null }],
    },
    WeaveNet: {
      problems: [],
      connections: [
        {
          address: 'a:1',
          overlay: null,
          overlayReason: null,
          fastdpError: null,
          errorCode: 'refused',
          protocolVersion: 2,
          peer: null,
          nickname: '',
          roundTrip: null,
        },
      ],
      counters: {},
      ports: null,
      apiRejections: {},
      ipam: null,
      dataPlane: null,
      pid: 1,
    },
  };
  assert.deepEqual(await json('connect', '192.0.2.2'), { changed: true });
  assert.deepEqual(await json('status', 'targets'), ['192.0.2.2']);
  assert.deepEqual(await json('forget', '192.0.2.2'), { changed: true });
  assert.deepEqual(await json('status', 'targets'), []);
  assert.equal(((await json('status')) as ServedReport).Version, 'unreleased');
  const whole = await weave(['--output=json', 'status']);
  assert.ok(whole.stdout.includes('"UID":9856658877133865692'));
  assert.deepEqual(await json('status', 'connections'), [
    {
      address: 'a:1',
      overlay: null,
      overlayReason: null,
      errorCode: 'refused',
      fastdpError: null,
      protocolVersion: 2,
      peer: null,
      nickname: '',
      roundTrip: null,
      outbound: true,
      state: 'failed',
      info: 'x',
      attributes: null,
    },
  ]);
  assert.deepEqual(await json('version'), { version: 'unreleased' });
  assert.deepEqual(await json('attach', '10.2.1.5/24', 'c1'), {
    changed: true,
    addresses: ['10.2.1.5/24'],
  });
  assert.equal(((await json('ps')) as unknown[]).length, 1);
  assert.deepEqual(await json('expose', '10.2.1.1/24'), {
    changed: true,
    addresses: ['10.2.1.1/24'],
  });
  const failed = await weave(['connect', '1.2.3.4:x-y', '--output', 'json']);
  assert.deepEqual(JSON.parse(failed.stderr), {
    error: 'invalid peer name "1.2.3.4:x-y", should be host[:port]',
    exitCode: 2,
  });
});

test('weave connect and weave forget update the connection targets', async (t) => {
  const { host, control, weave } = await fixture(t);
  for (const name of ['a', 'c']) host.resolved.set(name, '192.0.2.9');
  const mistyped = await weave(['connect', 'a', 'b:7000']);
  assert.deepEqual([mistyped.code, mistyped.stdout], [0, '']);
  assert.match(mistyped.stderr, /^Warning: cannot resolve b\. .*'weave forget b:7000'\n$/);
  assert.deepEqual(control.peers.targets, ['a', 'b:7000']);
  assert.deepEqual(await weave(['connect', '--replace', 'c']), ok(''));
  assert.deepEqual(control.peers.targets, ['c']);
  const wrong = await weave(['connect', 'd', '1.2.3.4:x-y']);
  const text = 'invalid peer name "1.2.3.4:x-y", should be host[:port]\n';
  assert.deepEqual(wrong, { code: 2, stdout: '', stderr: text });
  assert.deepEqual(control.peers.targets, ['c', 'd']);
  const forgotten = await weave(['forget', 'c']);
  assert.deepEqual([forgotten.code, forgotten.stdout], [0, '']);
  assert.match(forgotten.stderr, /^Note: open connections are not closed, .*weave remove.*\n$/);
  const { code, stderr } = await weave(['forget', 'd', 'nobody']);
  assert.equal(code, 0);
  assert.match(
    stderr,
    /^Note: nobody is not a connection target; 'weave status targets' lists the names/,
  );
  assert.deepEqual(await weave(['connect', '--replace']), ok(''));
  assert.deepEqual(control.peers.targets, []);
});

test('weave attach and weave detach print addresses, and weave ps lists the attachments', async (t) => {
  const { control, weave } = await fixture(t);
  const id = 'a'.repeat(64);
  assert.deepEqual(
    await weave(['attach', '10.32.5.1/24', 'ip:10.33.1.1/24', '--no-multicast-route', id]),
    ok('10.32.5.1 10.33.1.1\n'),
  );
  assert.deepEqual(control.calls, [`attach ${id} 10.32.5.1/24,ip:10.33.1.1/24 multicast=false`]);
  await weave(['attach', '10.2.1.7/24', '1234']);
  assert.deepEqual(
    await weave(['ps', '--legacy']),
    ok(
      'aaaaaaaaaaaa 1e:d2:e0:e3:0c:b6 10.32.5.1/24 10.33.1.1/24\n' +
        '1234 1e:d2:e0:e3:0c:b6 10.2.1.7/24\n',
    ),
  );
  const some = await weave(['ps', 'unknown', 'aaaaaaaaaaaa']);
  assert.deepEqual(some, {
    ...ok('\naaaaaaaaaaaa 1e:d2:e0:e3:0c:b6 10.32.5.1/24 10.33.1.1/24\n'),
    stderr: 'unknown is not attached on this host\n',
  });
  // A container can be selected by its name or by any prefix of its ID.
  assert.deepEqual((await weave(['ps', 'shop', 'aaaa'])).stdout.match(/10\.32\.5\.1/g)?.length, 2);
  assert.deepEqual(await weave(['detach', '10.2.1.7/24', '1234']), ok('10.2.1.7\n'));
  const container = { id, name: 'shop' };
  const mac = '1e:d2:e0:e3:0c:b6';
  const second = '1e:d2:e0:e3:0c:b7';
  control.attachments.attached = [
    { target: id, container, mac, cidrs: ['10.2.1.8/24'] },
    { target: '/proc/7/ns/net', container, mac: second, cidrs: ['10.3.1.8/24'] },
  ];
  const both = `aaaaaaaaaaaa ${mac} 10.2.1.8/24\naaaaaaaaaaaa ${second} 10.3.1.8/24\n`;
  assert.deepEqual(await weave(['ps', 'aaaaaaaaaaaa']), ok(both), 'a container on two networks');
  const named = both.replaceAll('aaaaaaaaaaaa', 'shop');
  assert.deepEqual(await weave(['ps', 'shop']), ok(named), 'by the name that was asked for');
  control.attachments.failure = new RequestError(
    'no-such-netns',
    'there is no network namespace c9',
  );
  const refused = await weave(['attach', '10.2.1.5/24', 'c9']);
  const stderr = 'there is no network namespace c9\n';
  assert.deepEqual(refused, { code: 2, stdout: '', stderr });
});

test('attach, expose and hide validate their address arguments', async (t) => {
  const { control, weave } = await fixture(t);
  const cases: readonly (readonly [string, number, RegExp])[] = [
    ['attach 999.1.1.1/24 c1', 2, /^invalid CIDR address: 999\.1\.1\.1\/24\n$/],
    ['attach net:10.2.1.1/24 c1', 2, /^invalid subnet - bits after network prefix are not/],
    ['attach net:10.2.1.0/31 c1', 2, /^invalid subnet - smaller than minimum size 4/],
    ['attach net: c1', 1, /^weave attach: expected only a network namespace/],
    [
      'attach 10.2.1.5 c1',
      1,
      /^weave attach: 10\.2\.1\.5: expected an address with a prefix length/,
    ],
    [
      'attach c1 10.2.1.5/24',
      1,
      /^weave attach: 10\.2\.1\.5\/24: addresses must come before other arguments/,
    ],
    ['attach 10.2.1.5/24', 1, /^weave attach: expected a network namespace/],
    ['attach 10.2.1.5/24 c1 c2', 1, /got c1 c2/],
    [
      'attach 10.2.1.5/24 c1 --nope',
      1,
      /^weave attach: Unknown argument: nope; see 'weave attach --help'\n$/,
    ],
    ['expose 10.2.1.300/24', 2, /^invalid CIDR address: 10\.2\.1\.300\/24\n$/],
    ['expose 10.2.1.3/24 extra', 1, /^weave expose: unexpected argument extra/],
    ['hide 10.2.1.3/24 extra', 1, /^weave hide: unexpected argument extra/],
  ];
  for (const [words, code, stderr] of cases) {
    const outcome = await weave(words.split(' '));
    assert.equal(outcome.code, code, `${words}: ${outcome.stderr}`);
    assert.equal(outcome.stdout, '', words);
    assert.match(outcome.stderr, stderr, words);
  }
  assert.deepEqual(control.calls, []);
  for (const words of ['attach c1', 'attach net:default c1', 'detach c1', 'expose']) {
    assert.equal((await weave(words.split(' '))).code, 0, words);
  }
  assert.deepEqual(await weave(['hide']), ok('10.32.0.2\n'));
  assert.deepEqual(control.calls, [
    'attach c1  multicast=true',
    'attach c1 net:default multicast=true',
  ]);
});

test('weave attach shows why it is waiting when address allocation is slow', async (t) => {
  const { control, host, weave, startRouter } = await fixture(t, false);
  const ipam = new FakeIpam();
  ipam.problems = [createFault('no-owners', 'addresses', '2 of 3 peers have to agree first')];
  control.ipam = ipam;
  await startRouter();
  const { promise: hold, resolve: grant } = Promise.withResolvers<void>();
  control.attachments.hold = hold;
  const attaching = weave(['attach', 'c1']);
  await waitFor('the progress message timer', 1000, () => host.later.length === 1);
  for (const work of host.later) work();
  await waitFor("the command's IPAM check", 1000, () => ipam.calls.includes('check'));
  grant();
  const { code, stdout } = await attaching;
  assert.deepEqual([code, stdout], [0, '10.32.0.1\n']);
  assert.deepEqual(host.later, [], 'no timer is left pending');
});

test('weave prime, weave rmpeer and weave ipam check print the results from the address allocator', async (t) => {
  const { control, weave, startRouter, stopRouter } = await fixture(t);
  for (const words of [['prime'], ['ipam', 'check'], ['status', 'ipam']]) {
    assert.notEqual((await weave(words)).code, 0, `${words} with the allocator off`);
  }
  assert.match(
    (await weave(['rmpeer', 'x'])).stderr,
    /^x owns no addresses, so there is nothing to do/,
  );
  await stopRouter();
  const ipam = new FakeIpam();
  control.ipam = ipam;
  await startRouter();
  assert.deepEqual(await weave(['prime']), ok(''));
  assert.deepEqual(await weave(['rmpeer', 'host9']), ok('262144 IPs taken over from host9\n'));
  assert.equal((await weave(['rmpeer', '--force', 'a/b'])).code, 1);
  const takeOvers = ['takeOver host9 force=false', 'takeOver a/b force=true'];
  assert.deepEqual(ipam.calls, ['prime', ...takeOvers]);
  const some = await weave(['rmpeer', 'host0', 'host9']);
  assert.match(some.stderr, /^host0 owns no addresses/);
  assert.deepEqual([some.code, some.stdout], [1, '262144 IPs taken over from host9\n']);
  ipam.failure = new RequestError('ipam-take-over-refused', 'host9 is alive', 409);
  const refused = await weave(['rmpeer', 'host9']);
  assert.deepEqual([refused.code, refused.stderr], [1, 'host9 is alive\n']);
  assert.deepEqual(await weave(['ipam', 'check']), ok('No pending requests, no problems found.\n'));
  const advice = "if the host is permanently gone, run 'weave rmpeer host9' on an admin";
  ipam.problems = [
    createFault('allocation-delayed', 'addresses', 'it waits'),
    createFault('owner-gone', 'addresses/host9', 'host9 is gone', advice),
  ];
  assert.deepEqual(await weave(['ipam', 'check']), ok(`it waits\nhost9 is gone; ${advice}\n`));
  const json = await weave(['ipam', 'check', '--output', 'json']);
  assert.equal(JSON.parse(json.stdout).problems[1].fix.text, advice);
  assert.equal((await weave(['ipam'])).code, 1);
});

test('weave expose adds host addresses and weave hide removes them', async (t) => {
  const { control, weave } = await fixture(t);
  assert.deepEqual(
    await weave(['expose', '10.2.1.1/24', '10.3.1.1/24']),
    ok('10.2.1.1 10.3.1.1\n'),
  );
  const plain = await weave(['expose', '10.4.1.1/24', '--without-masquerade']);
  assert.equal(plain.code, 0);
  assert.deepEqual(
    [...control.attachments.exposed.values()].map((exposure) => exposure.masquerade),
    [true, true, false],
  );
  assert.deepEqual(await weave(['hide', '10.2.1.1/24']), ok('10.2.1.1\n'));
  assert.equal(control.attachments.exposed.size, 2);
});

test('weave report prints JSON or renders a template', async (t) => {
  const { weave } = await fixture(t);
  const { stdout } = await weave(['report']);
  assert.ok(stdout.startsWith('{\n    "Ready": true,') && stdout.endsWith('}'));
  assert.deepEqual(await weave(['report', '-f', '{{.Router.Name}}']), ok('82:00:00:00:00:01'));
  assert.deepEqual(await weave(['report', '--format={{json .Ready}}']), ok('true'));
  const broken = await weave(['report', '-f', '{{.Nope}}']);
  assert.deepEqual([broken.code, broken.stdout], [2, '']);
  assert.match(broken.stderr, /^template: field \.Nope does not exist\. .* weave report \| jq/);
});

test('weave prime and weave rmpeer fail when IPAM is disabled', async (t) => {
  const { weave } = await fixture(t);
  const prime = await weave(['prime']);
  assert.equal(prime.code, 4);
  assert.match(prime.stderr, /IPAM is disabled on this router/);
  assert.equal((await weave(['rmpeer', 'host9'])).code, 1);
});

test('a usage error exits with 1 and prints a one-line reason', async (t) => {
  const { weave } = await fixture(t);
  for (const words of [
    ...[['bogus'], ['connect'], ['forget'], ['rmpeer'], ['prime', 'x'], ['stop', 'x']],
    ...[
      ['reset', 'x'],
      ['report', 'x'],
      ['version', 'x'],
      ['status', 'peers', 'x'],
    ],
    ...[['connect', '--nope', 'a'], ['--socket'], ['report', '-f']],
  ]) {
    const { code, stdout, stderr } = await weave(words);
    assert.deepEqual([code, stdout], [1, ''], words.join(' '));
    assert.match(stderr, /^[^\n]+\n$/, words.join(' '));
    assert.doesNotMatch(stderr, /Usage/, words.join(' '));
  }
  const output = await weave(['status', '--output', 'xml']);
  assert.deepEqual(
    [output.code, output.stderr],
    [2, '--output: expected text or json, got "xml"\n'],
  );
});

test('help is printed to standard output with exit code 0', async (t) => {
  const { weave } = await fixture(t, false);
  for (const words of [['help'], ['--help'], ['--local', 'help'], ['nosuch', '--help']]) {
    const { code, stdout, stderr } = await weave(words);
    assert.deepEqual([code, stderr], [0, ''], words.join(' '));
    assert.match(stdout, /^weave <COMMAND>/);
    assert.match(stdout, /^ {2}(weave attach \S+|attach) +connect a workload/m);
  }
  for (const words of [
    ['attach', '--help'],
    ['help', 'attach'],
  ]) {
    const { code, stdout } = await weave(words);
    assert.equal(code, 0);
    assert.match(stdout, /^weave attach .*\n\nconnect a workload/);
    assert.match(stdout, /^ {2}--name +NAME: DNS name/m);
  }
});

test('removed and unsupported commands fail with an explanation', async (t) => {
  const { weave } = await fixture(t);
  const removed = await weave(['run', 'x']);
  assert.equal(removed.code, 1);
  assert.equal(removed.stderr.trimEnd().split('\n').length, 2);
  const absent = await weave(['attach-bridge', 'br0']);
  assert.equal(absent.code, 1);
  assert.match(absent.stderr, /^weave attach-bridge: .*ip link add/s);
});

test('weave setup and its alias setup-cni install the CNI plugin', async (t) => {
  const { host, weave } = await fixture(t, false);
  assert.deepEqual(await weave(['setup']), { code: 0, stdout: '', stderr: 'Installed.\n' });
  const env = { WEAVE_CNI_PLUGIN_DIR: '/srv/cni', HAIRPIN_MODE: 'false' };
  assert.equal((await weave(['--local', 'setup-cni'], env)).code, 0);
  assert.deepEqual(host.installed, ['usual folder hairpin=true', '/srv/cni hairpin=false']);
  host.isRoot = false;
  assert.match((await weave(['setup'])).stderr, /must be run as 'root'/);
});

test('commands report a stopped router with the same exit codes as Weave Net 2', async (t) => {
  const { weave } = await fixture(t, false);
  const codes: readonly (readonly [string, number])[] = [
    ['status', 1],
    ['status peers', 1],
    ['status --output json', 1],
    ['rmpeer x', 1],
    ['connect x', 7],
    ['forget x', 7],
    ['prime', 7],
    ['report', 7],
    ['expose 10.2.1.1/24', 7],
    ['hide 10.2.1.1/24', 7],
    ['attach 10.2.1.1/24 c1', 7],
    ['detach 10.2.1.1/24 c1', 7],
    ['ps', 7],
  ];
  for (const [words, code] of codes) {
    const outcome = await weave(words.split(' '));
    assert.deepEqual([outcome.code, outcome.stdout], [code, ''], words);
    assert.match(outcome.stderr, /Weave Net is not running: nothing is listening on SOCKET/, words);
  }
  assert.deepEqual(await weave(['version']), ok('weave 3.0.0\n'));
});

test('weave attach sets a default gateway in a network namespace or prints a note if it cannot', async (t) => {
  const { control, weave } = await fixture(t);
  await weave(['attach', 'blue']);
  assert.deepEqual(control.attachments.gateways, ['blue']);
  await weave(['attach', '--no-gateway', 'blue']);
  assert.deepEqual(control.attachments.gateways, ['blue']);
  control.attachments.gatewayFault = 'blue has no default route';
  const { code, stdout, stderr } = await weave(['attach', 'blue']);
  assert.deepEqual([code, stdout], [0, '10.32.0.1\n']);
  assert.equal(stderr, 'Note: blue has no default route\n');
});

test('a port that is out of range is reported as bad input', async (t) => {
  const { host } = await fixture(t, false);
  const connect = (address: string | null, httpAddress: string | null) =>
    createHttpTransport(listCandidateApiAddresses(address, {}, httpAddress));
  const deps = { connect, host, env: {}, stdout() {}, stderr() {} };
  assert.equal(await runCli(['launch', '--http-addr=:99999'], deps), 2);
});

test('every command either changes no state, or reports "changed" and is tested twice in a row', () => {
  const readOnly = [
    ...['status', 'top', 'events', 'doctor', 'report', 'bugreport', 'version', 'ping', 'trace'],
    ...['ps', 'ipam', 'ipam check', 'dns-lookup', 'dns-args', 'docker-bridge-ip'],
    ...['bridge-type', 'route', 'npc', 'npc explain', 'password', 'join-token list'],
  ];
  const createsSecret = ['password rotate', 'join-token'];
  const testedElsewhere = ['compose', 'setup', 'reset', 'launch', 'join', 'join-token revoke'];
  const lines = [
    ...SINGLE_HOST_COMMANDS,
    ...SECOND_HOST_COMMANDS,
    ...ADMIN_COMMANDS,
    ...NAMED_HOST_COMMANDS,
  ];
  for (const { name, command } of listCommandHelp(COMMANDS)) {
    const isReadOnly = readOnly.includes(name) || name.startsWith('status ');
    assert.equal(!command.resultFields, isReadOnly, `does "weave ${name}" change state?`);
    if (isReadOnly || [...createsSecret, ...testedElsewhere].includes(name)) continue;
    const isTested = lines.some((line) => `${line} `.startsWith(`${name} `));
    assert.ok(isTested, `add "weave ${name}" to repeated-commands.ts`);
  }
});

test('weave reset reports a change only if there was something to remove', async (t) => {
  const { host, weave } = await fixture(t, false);
  assert.deepEqual(await weave(['reset', '--force', '--output=json']), ok('{"changed":true}\n'));
  host.leftovers = [];
  assert.deepEqual(await weave(['reset', '--output=json']), ok('{"changed":false}\n'));
});
