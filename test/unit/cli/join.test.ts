/** Tests `weave join-token` and `weave join`. */
import assert from 'node:assert/strict';
import { mkdtempDisposableSync, readFileSync, statSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import {
  CliCommandError,
  type CommandContext,
  EXIT_CODES,
  IssuerUnreachableError,
} from '../../../cli/command-interface.ts';
import { savePassword } from '../../../cli/io/password-file.ts';
import { formatJoinAddresses } from '../../../cli/request-join-invitation.ts';
import { compareTokenWithMembership, deriveTokenId } from '../../../lib/api/join/token.ts';
import type { RouterStatusReport } from '../../../lib/api/status-report.ts';
import { fake } from '../../support/context.ts';
import { PLAIN_SETTINGS } from '../../support/fakes/router.ts';
import { listedToken } from '../features/membership/member-rig.ts';
import { fixture, setRouterPid } from './fixture.ts';

test("weave join-token prints a ready-to-paste command and the token's lifetime", async (t) => {
  const { control, weave } = await fixture(t);
  const plain = await weave(['join-token']);
  assert.equal(plain.stdout, 'echo weave-TOKEN | weave join 192.0.2.1\n');
  assert.match(
    plain.stderr,
    /valid for 1h and can be used by one host\. Anyone who has the token can join/,
  );
  const limited = await weave(['join-token', '--ttl=30m', '--uses', '5']);
  assert.match(limited.stderr, /valid for 30m and can be used by 5 hosts\./);
  assert.deepEqual(control.calls, ['join-token 3600 1', 'join-token 1800 5']);
  const json = await weave(['join-token', '--output=json']);
  assert.equal((JSON.parse(json.stdout) as { peer: string }).peer, '192.0.2.1');
});

test('join-token adds workers unless it is given --admin, and warns if they could guess the password', async (t) => {
  const { control, weave } = await fixture(t);
  assert.doesNotMatch((await weave(['join-token'])).stderr, /Warning/);
  control.peers.isPasswordGuessable = true;
  assert.match((await weave(['join-token'])).stderr, /as a worker\..*can guess it offline/s);
  const { stderr } = await weave(['join-token', '--admin']);
  assert.match(stderr, /as an admin/);
  assert.doesNotMatch(stderr, /Warning/);
  assert.match((await weave(['join-token', '--admin', '--uses=2'])).stderr, /only one host/);
});

test('join-token prints an npm start command when running from source', async (t) => {
  const { host, weave } = await fixture(t);
  host.isPackaged = false;
  assert.match((await weave(['join-token'])).stdout, /^echo \S+ \| npm start -- join \S+\n$/);
});

test('join-token lists and revokes tokens without issuing one or printing a secret', async (t) => {
  const { control, weave } = await fixture(t);
  const id = '00'.repeat(8);
  control.peers.joinTokens = [listedToken(id)];
  const list = await weave(['join-token', 'list']);
  assert.match(list.stdout, /^0{16} +worker +valid +2020-01-3\d \S+ +2\/5000 +host3, host4$/m);
  assert.match(list.stderr, /Only the tokens that this host issued/);
  const revoked = await weave(['join-token', 'revoke', id]);
  assert.match(revoked.stdout, /^Revoked the join token 0{16}\.\n.* stay members: host3\.\n$/);
  assert.match(revoked.stderr, /host2 issued the token and is unreachable/);
  await weave(['join-token', 'revoke', `weave-${'A'.repeat(54)}`]);
  for (const words of [
    ['revoke', 'weave-0123456789SECRET'],
    ['revoke'],
    ['lst'],
    ['list', '--admin'],
  ]) {
    const { code, stderr } = await weave(['join-token', ...words]);
    assert.notEqual(code, 0, words.join(' '));
    assert.doesNotMatch(stderr, /SECRET/);
  }
  assert.deepEqual(control.calls, [`revoke ${id}`, `revoke ${id}`]);
});

test('join-token rejects invalid --ttl and --uses values', async (t) => {
  const { weave } = await fixture(t);
  assert.match(
    (await weave(['join-token', '--ttl=soon'])).stderr,
    /--ttl: expected a duration of up to 365d, .*got soon/,
  );
  assert.match((await weave(['join-token', '--uses=0'])).stderr, /--uses: expected a number/);
  assert.match((await weave(['join-token', '--ttl=5000d'])).stderr, /up to 365d, .*got 5000d/);
});

test("weave join stores the password and launches a router with the network's options", async (t) => {
  const { control, host, weave, startRouter } = await fixture(t, false);
  setRouterPid(control, 42);
  const Info = 'encrypted   sleeve 82:00:00:00:00:07(host7)';
  const Connections = [
    { Address: '192.0.2.7:6783', Outbound: true, State: 'established', Info, Attrs: null },
  ];
  const Router = { ...control.reporter.base.Router, Encryption: true, Connections };
  const WeaveNet = { ...control.reporter.base.WeaveNet, connections: [{ nickname: 'host7' }] };
  control.reporter.base = { ...control.reporter.base, Router, WeaveNet: WeaveNet as never };
  host.onSleep = startRouter;
  const outcome = await weave(['join', '192.0.2.7', 'weave-T', '--mtu=1400', '--log-file=/l']);
  assert.equal(outcome.code, 0);
  assert.match(outcome.stderr, /^Connected to host7, encrypted\.$/m);
  assert.deepEqual(host.asked, ['192.0.2.7 weave-T']);
  assert.deepEqual(host.saved, ['admin in /etc/weave/password']);
  const range = '--ipalloc-range=10.5.0.0/16';
  const options = ['--password-file=/etc/weave/password', range, '--mtu=1400', '192.0.2.7'];
  assert.deepEqual(host.launches, [{ options, password: null, logFile: '/l', startsAtBoot: true }]);
});

test('weave join reads the token from standard input, a file or an argument', async (t) => {
  const { host, weave } = await fixture(t, false);
  host.tokens = { stdin: 'weave-S', '/f': 'weave-F' };
  host.invalidArgument = 'h';
  const mtu = '--mtu=1400';
  for (const words of [[], [mtu], ['--token-file', '/f', mtu], ['--token-file=/f'], ['weave-A']]) {
    await weave(['join', 'h', ...words]);
  }
  assert.deepEqual(host.asked, ['h weave-S', 'h weave-S', 'h weave-F', 'h weave-F', 'h weave-A']);
});

test('if the router fails to start, weave join says that it can be repeated with the same token', async (t) => {
  const { host, weave } = await fixture(t, false);
  const advice = /run the same command again, which does not need a new token\.$/m;
  host.launched = { pid: 42, logTailIfExited: () => ({ log: 'the port is in use' }) };
  assert.match((await weave(['join', 'h', 'weave-T'])).stderr, advice);
  host.invalidArgument = 'h';
  assert.match((await weave(['join', 'h', 'weave-T'])).stderr, advice);
});

test('weave join --wait retries while the issuer is unreachable, but not after a refusal', async (t) => {
  const { host, weave } = await fixture(t, false);
  host.joinReply = new IssuerUnreachableError(false, 'cannot reach h');
  const once = await weave(['join', 'h', 'weave-T']);
  assert.deepEqual([once.code, host.asked.length], [EXIT_CODES.refused, 1]);
  assert.match(once.stderr, /^cannot reach h\n +-> check that the host is up.*\n.*add --wait 5m/);

  const late = await weave(['join', '--wait', '1m', 'h', 'weave-T']);
  assert.deepEqual([late.code, host.nowMs()], [EXIT_CODES.refused, 60_000]);
  assert.match(late.stderr, /--wait has run out/);

  host.asked = [];
  host.onSleep = () => {
    host.joinReply = new CliCommandError('expired');
  };
  const refused = await weave(['join', 'h', 'weave-T', '--wait=1h']);
  assert.deepEqual([refused.code, host.asked.length], [EXIT_CODES.failed, 2]);
  assert.match((await weave(['join', 'h', 'weave-T', '--wait=soon'])).stderr, /--wait: expected/);
});

test('a token is held only by a member of its network that has its role', () => {
  const secret = new Uint8Array(16).fill(7);
  const issuer = new Uint8Array(16);
  const member = { ...PLAIN_SETTINGS.standing, role: 'worker', caKeys: ['new', 'old'] } as const;
  const compare = (
    caKey: string,
    role: 'admin' | 'worker' | 'ephemeral',
    standing = {},
    token = {},
  ) =>
    compareTokenWithMembership(
      { id: deriveTokenId(secret, caKey, role), secret, issuer, ...token },
      { ...member, ...standing },
    );
  assert.equal(compare('new', 'worker'), 'held');
  assert.equal(compare('old', 'worker'), 'held');
  assert.equal(compare('new', 'admin', { role: 'admin' }), 'held');
  assert.equal(compare('new', 'worker', { role: 'admin' }), 'demotion');
  assert.equal(compare('new', 'admin'), 'needed');
  assert.equal(compare('new', 'ephemeral', { isEphemeral: true }), 'held');
  assert.equal(compare('new', 'ephemeral'), 'permanent');
  assert.equal(compare('new', 'ephemeral', { role: 'admin' }), 'demotion');
  assert.equal(compare('new', 'worker', { isEphemeral: true }), 'needed');
  assert.equal(compare('other', 'worker'), 'needed');
  assert.equal(compare('new', 'worker', { role: null }), 'needed');
  assert.equal(compare('new', 'worker', { hostId: '00'.repeat(16) }), 'needed');
  assert.equal(compare('new', 'worker', {}, { replaces: 2 }), 'needed');
  assert.equal(compare('new', 'worker', {}, { secret: new Uint8Array(16) }), 'needed');
});

test('a reinstalled host is not advised to revoke the token of its former entry', async (t) => {
  const { host, weave } = await fixture(t, false);
  host.invalidArgument = 'h';
  host.joinReply = { role: 'worker', newName: '82:00:00:00:00:09', options: {} };
  const { stderr } = await weave(['join', 'h', `weave-${'A'.repeat(54)}`]);
  assert.match(stderr, /ephemeral entry expires automatically.*--keep-token HOST' for a worker/);
});

test('weave join does not override options given by the user', async (t) => {
  const { host, weave } = await fixture(t, false);
  host.invalidArgument = 'h';
  await weave(['join', 'h', 'weave-T', '--password-file', '/p', '--ipalloc-range', '10.9.0.0/16']);
  assert.deepEqual(host.saved, ['admin in /p']);
  assert.deepEqual(host.launches, []);
});

test("weave join dials the remote peer on that peer's port even if a different local --port is given", async (t) => {
  const { host, weave } = await fixture(t, false);
  host.launched = { pid: 42, logTailIfExited: () => ({ log: '' }) };
  host.joinReply = { role: null, newName: null, options: { port: '6790' } };
  await weave(['join', 'h', 'weave-T', '--port=7000']);
  await weave(['join', 'h:6791', 'weave-T', '--port=7000']);
  assert.deepEqual(
    host.launches.map(({ options }) => options),
    [
      ['--password=', '--port=7000', 'h:6790'],
      ['--password=', '--port=7000', 'h:6791'],
    ],
  );
});

test('weave join ignores an old password in WEAVE_PASSWORD', async (t) => {
  const { host, weave } = await fixture(t, false);
  const old = { WEAVE_PASSWORD: 'of another network' };
  host.launched = { pid: 42, logTailIfExited: () => ({ log: '' }) };
  await weave(['join', 'h', 'weave-T'], old);
  host.joinReply = { role: null, newName: null, options: {} };
  await weave(['join', 'h', 'weave-T'], old);
  assert.deepEqual(
    host.launches.map(({ options, password }) => [options[0], password]),
    [
      ['--password-file=/etc/weave/password', null],
      ['--password=', null],
    ],
  );
});

test('weave join changes nothing if the token is refused', async (t) => {
  const { host, weave } = await fixture(t, false);
  host.joinReply = new CliCommandError('h:6783 refused to let this host join: expired');
  const refused = await weave(['join', 'h', 'weave-T']);
  assert.deepEqual(refused.stderr, 'h:6783 refused to let this host join: expired\n');
  assert.match((await weave(['join'])).stderr, /Not enough non-option arguments/);
  assert.deepEqual([host.saved, host.launches], [[], []]);
});

test('weave join rejects unexpected options sent by the remote router', async (t) => {
  const { host, weave } = await fixture(t, false);
  const options = { 'ipalloc-range': '10.5.0.0/16', 'http-changes': 'any' };
  host.joinReply = { role: 'admin', newName: null, options };
  const { code, stderr } = await weave(['join', 'h', 'weave-T']);
  assert.equal(code, EXIT_CODES.failed);
  assert.match(stderr, /^h sent the option --http-changes, which this version does not accept/);
  assert.deepEqual([host.saved, host.launches], [[], []]);
});

test('refuses to save a password that contains a line break', () => {
  using temporary = mkdtempDisposableSync(join(tmpdir(), 'weave-join-'));
  const folder = temporary.path;
  const path = join(folder, 'password');
  savePassword('one', path);
  for (const password of ['two\n', 'two\nthree']) {
    assert.throws(() => savePassword(password, path), /contains a line break/);
  }
  assert.equal(readFileSync(path, 'utf8'), 'one\n');
});

test('saves the password file with mode 0600', () => {
  using temporary = mkdtempDisposableSync(join(tmpdir(), 'weave-join-'));
  const folder = temporary.path;
  const path = join(folder, 'etc/password');
  for (const password of ['one', 'two']) {
    savePassword(password, path);
    assert.equal(readFileSync(path, 'utf8'), `${password}\n`);
    assert.equal(statSync(path).mode & 0o777, 0o600);
  }
});

test('weave join fails if the new router cannot connect to the peer', async (t) => {
  const { control, host, weave, startRouter } = await fixture(t, false);
  setRouterPid(control, 42);
  const Info = 'connection refused, retry: now';
  const Connections = [
    { Address: '192.0.2.7:6783', Outbound: true, State: 'failed', Info, Attrs: null },
  ];
  control.reporter.base = {
    ...control.reporter.base,
    Router: { ...control.reporter.base.Router, Connections },
  };
  let isStarted = false;
  host.onSleep = async () => {
    if (!isStarted) await startRouter();
    isStarted = true;
  };
  const { code, stderr } = await weave(['join', '192.0.2.7', 'weave-T']);
  assert.equal(code, EXIT_CODES.timeout);
  assert.match(stderr, /not connected to 192\.0\.2\.7 yet\nto 192.*connection refused/);
});

test('weave join refuses --password, which would overwrite the password that it stores', async (t) => {
  const { host, weave } = await fixture(t, false);
  for (const option of [['--password=old'], ['--password', 'old']]) {
    const { stderr } = await weave(['join', '192.0.2.7', 'weave-T', ...option]);
    assert.match(stderr, /omit --password/);
  }
  assert.deepEqual([host.asked, host.launches], [[], []]);
});

test('join-token prints every address, and quotes the brackets that a shell would expand', async (t) => {
  const { host, weave } = await fixture(t);
  host.underlayAddresses = () => ['10.0.2.15', '2001:db8::1:1234'];
  const { stdout } = await weave(['join-token']);
  assert.match(stdout, / join "10\.0\.2\.15,\[2001:db8::1:1234\]"\n$/);
});

test('join-token points out that its command has only private addresses', async (t) => {
  const { host, weave } = await fixture(t);
  assert.doesNotMatch((await weave(['join-token'])).stderr, /only private addresses/);
  host.underlayAddresses = () => ['172.31.0.5'];
  assert.match((await weave(['join-token'])).stderr, /only private addresses/);
});

test('weave join dials a private address once, and then waits to be dialled', async (t) => {
  const { host, weave } = await fixture(t, false);
  const token = `weave-${'A'.repeat(54)}`;
  host.joinReply = new IssuerUnreachableError(false, 'no route');
  assert.match((await weave(['join', '10.0.0.2', token])).stderr, /^ +weave connect 192.0.2.1$/m);
  assert.deepEqual(host.asked, [`10.0.0.2 ${token}`, `null ${token}`]);
  host.underlayAddresses = () => ['172.31.0.5'];
  const { stderr } = await weave(['join', '10.0.0.2:7000', token]);
  assert.match(stderr, /^ +weave connect PUBLIC_ADDRESS:7000$/m);
  assert.doesNotMatch(
    (await weave(['join', '10.0.0.2', token, '--wait=0s'])).stderr,
    /weave connect/,
  );
});

test('the command for a replacement omits the address of the host that it replaces', () => {
  const dead = '82:00:00:00:00:02';
  const context = fake<CommandContext>({ host: { underlayAddresses: () => ['192.168.1.2'] } });
  const report = fake<RouterStatusReport>({
    port: 6783,
    encryption: true,
    peers: [],
    targets: ['198.51.100.1', '198.51.100.2'],
    connections: [{ address: '198.51.100.1:6783', outbound: true, state: 'failed', peer: dead }],
  });
  assert.equal(formatJoinAddresses(report, context), '192.168.1.2,198.51.100.1,198.51.100.2');
  assert.equal(formatJoinAddresses(report, context, dead), '192.168.1.2,198.51.100.2');
});
