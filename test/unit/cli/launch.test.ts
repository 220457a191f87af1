/** Tests `weave launch`, `weave stop` and `weave reset` against a fake host. */

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { type AddressInfo, createServer, type Socket } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { launchDaemon } from '../../../cli/io/launch-daemon.ts';
import { runCli } from '../../../cli/run.ts';
import { createHttpTransport } from '../../../lib/api/io/http-transport.ts';
import { fromServedReport } from '../../../lib/api/report-layout.ts';
import {
  formatApiAddress,
  listCandidateApiAddresses,
  parseApiAddress,
} from '../../../lib/api/router-address.ts';
import { RouterClient } from '../../../lib/api/router-client.ts';
import { RouterUnreachableError } from '../../../lib/api/transport.ts';
import { RequestError } from '../../../lib/core/errors.ts';
import { PLAIN_SETTINGS } from '../../support/fakes/router.ts';
import { listedToken } from '../features/membership/member-rig.ts';
import { FakeHost, fixture, setRouterPid } from './fixture.ts';

test('weave launch starts the router and waits for it to respond', async (t) => {
  const { control, host, weave, startRouter } = await fixture(t, false);
  setRouterPid(control, 42);
  let sleeps = 0;
  host.onSleep = async () => {
    sleeps += 1;
    if (sleeps === 3) await startRouter();
  };
  const outcome = await weave(
    ['launch', '--password', 'pw', '--no-restart', '--port=7000', '--log-file=/l', 'peer1'],
    { WEAVE_PASSWORD: 'other' },
  );
  assert.equal(outcome.stdout, '82:00:00:00:00:01(host1) pid 42\n');
  assert.equal(outcome.code, 0);
  assert.equal(sleeps, 3);
  assert.deepEqual(host.launches, [
    { options: ['--port=7000', 'peer1'], password: 'pw', logFile: '/l', startsAtBoot: false },
  ]);
});

test('weave launch waits for a router that restarts itself after its first response', async (t) => {
  const { control, host, weave, startRouter, stopRouter } = await fixture(t, false);
  setRouterPid(control, 42);
  host.requested = { ...host.requested, givenPeers: ['192.0.2.2'] };
  const onSleep = t.mock.fn(startRouter);
  host.onSleep = onSleep;
  t.mock.method(control.reporter, 'report').mock.mockImplementationOnce(async () => {
    await stopRouter();
    return fromServedReport(control.reporter.base);
  }, 1);
  const { code, stderr } = await weave(['launch', '192.0.2.2']);
  assert.equal(code, 0, stderr);
  assert.deepEqual([onSleep.mock.callCount(), control.peers.targets], [2, ['192.0.2.2']]);
});

test('when run in a terminal, weave launch prints a join command if a join token is available', async (t) => {
  const { control, host, weave, startRouter } = await fixture(t, false);
  setRouterPid(control, 42);
  host.isTerminal = true;
  let isStarted = false;
  host.onSleep = async () => {
    if (!isStarted) await startRouter();
    isStarted = true;
  };
  const { stderr } = await weave(['launch']);
  assert.match(stderr, /^ {4}echo weave-TOKEN \| weave join 192\.0\.2\.1$/m);
  assert.match(stderr, /^To make your machine at home the admin, /m);
  const made = await fixture(t, false);
  setRouterPid(made.control, 42);
  made.host.isTerminal = true;
  made.host.onSleep = made.startRouter;
  made.control.peers.issueToken = () => {
    throw new RequestError('state-unwritable', 'the disk is full', 500);
  };
  const outcome = await made.weave(['launch']);
  assert.equal(outcome.code, 0);
  assert.match(outcome.stderr, /Failed to create a join token: the disk is full/);
});

test('only a founder prints tokens, and it offers a hand-over if the router allows one', async (t) => {
  for (const [address, situation, expected] of [
    ['192.0.2.1', 'founder', ['admin 192.0.2.1']],
    ['192.168.1.2', 'founder', ['worker 192.168.1.2', 'admin PUBLIC_ADDRESS']],
    ['192.0.2.1', 'no hand-over', ['worker 192.0.2.1']],
    ['192.168.1.2', 'no hand-over', ['worker 192.168.1.2']],
    ['192.0.2.1', 'restart', []],
  ] as const) {
    const { control, host, weave, startRouter } = await fixture(t, false);
    setRouterPid(control, 42);
    host.requested = { ...host.requested, hasRunBefore: situation === 'restart' };
    const roles: unknown[] = [];
    const issueToken = control.peers.issueToken.bind(control.peers);
    control.peers.issueToken = (limits) => {
      if (limits.handsOver && situation === 'no hand-over')
        throw new RequestError('hand-over-refused', 'refused', 409);
      assert.deepEqual([limits.isForFirstHost, limits.handsOver], [true, limits.isAdmin]);
      roles.push(limits.isAdmin ? 'admin' : 'worker');
      return issueToken(limits);
    };
    host.isTerminal = true;
    host.underlayAddresses = () => [address];
    host.onSleep = startRouter;
    const { stderr } = await weave(['launch']);
    const invited = [...stderr.matchAll(/\| weave join (\S+)/g)].map(
      ([, peer], index) => `${roles[index]} ${peer}`,
    );
    assert.deepEqual(invited, expected, stderr);
  }
});

test('when run in a terminal, weave launch warns if it creates a network without a password', async (t) => {
  for (const Encryption of [false, true]) {
    const { control, host, weave, startRouter } = await fixture(t, false);
    setRouterPid(control, 42);
    const { base } = control.reporter;
    control.reporter.base = { ...base, Router: { ...base.Router, Encryption } };
    host.isTerminal = true;
    host.onSleep = startRouter;
    const { stderr } = await weave(['launch']);
    assert.equal(/^Warning: this network has no password/m.test(stderr), !Encryption, stderr);
  }
});

test('weave launch suggests a join token when the peer has a different password', async (t) => {
  const { control, host, weave, startRouter } = await fixture(t, false);
  setRouterPid(control, 42);
  host.isTerminal = true;
  control.peers.targets = ['192.0.2.7'];
  const address = '192.0.2.7:6783';
  const failed = {
    Address: address,
    Outbound: true,
    State: 'failed',
    Info: 'x, retry: now',
    Attrs: null,
  };
  const { Router, WeaveNet } = control.reporter.base;
  control.reporter.base = {
    ...control.reporter.base,
    Router: { ...Router, Connections: [failed] },
    WeaveNet: {
      ...WeaveNet,
      connections: [{ address, errorCode: 'wrong-password', overlayReason: null }],
    },
  } as unknown as typeof control.reporter.base;
  let isStarted = false;
  host.onSleep = async () => {
    if (!isStarted) await startRouter();
    isStarted = true;
  };
  const { code, stderr } = await weave(['launch', '192.0.2.7']);
  assert.equal(code, 0);
  assert.match(
    stderr,
    /not connected to any peer yet\.\nto 192.*different password\n {2}-> .*join-token/,
  );
  assert.doesNotMatch(stderr, /weave join 192/);
});

test('weave launch passes --socket and the password from the environment to the router', async (t) => {
  const { control, host, weave, startRouter } = await fixture(t, false);
  setRouterPid(control, 42);
  host.onSleep = startRouter;
  await weave(['launch', '--socket=/s', 'p', '--output=json'], { WEAVE_PASSWORD: 'env' });
  assert.deepEqual(host.launches, [
    {
      options: ['--socket=/s', 'p'],
      password: 'env',
      logFile: '/var/log/weave.log',
      startsAtBoot: true,
    },
  ]);
});

test('without a terminal, weave launch prints a join command but issues no token', async (t) => {
  const { control, host, weave, startRouter } = await fixture(t, false);
  setRouterPid(control, 42);
  host.onSleep = startRouter;
  assert.match(
    (await weave(['launch'])).stderr,
    /'weave join-token'.*: weave join 192\.0\.2\.1\n$/,
  );
  assert.deepEqual(control.calls, []);
});

test('a repeated weave launch succeeds, changes nothing and issues no token', async (t) => {
  const { control, host, weave } = await fixture(t);
  setRouterPid(control, 42);
  host.isTerminal = true;
  // The router has a setting that the command line does not mention.
  control.settings = { ...PLAIN_SETTINGS, options: { ...PLAIN_SETTINGS.options, mtu: '1300' } };
  const { code, stdout, stderr } = await weave(['launch']);
  assert.deepEqual([code, stdout], [0, '82:00:00:00:00:01(host1) pid 42\n']);
  assert.match(stderr, /already running; nothing was changed/);
  assert.deepEqual(JSON.parse((await weave(['launch', '--output=json'])).stdout), {
    changed: false,
    name: '82:00:00:00:00:01',
    nickname: 'host1',
    pid: 42,
    restarted: false,
    joinCommand: 'weave join 192.0.2.1',
  });
  assert.deepEqual([host.launches, control.calls], [[], []]);
});

test('weave launch waits for the service to apply a new option, and undoes it if that fails', async (t) => {
  const { control, host, weave } = await fixture(t);
  setRouterPid(control, 42);
  const options = { ...PLAIN_SETTINGS.options, mtu: '1300' };
  host.requested = { ...host.requested, options, givenOptions: ['mtu'] };
  const restoreSettings = t.mock.fn();
  host.launched = { pid: null, logTailIfExited: () => null, restoreSettings };
  const failed = await weave(['launch', '--mtu=1300']);
  assert.deepEqual([failed.code, restoreSettings.mock.callCount()], [1, 1]);
  assert.deepEqual(host.launches[0]?.options, ['--take-over', '--mtu=1300']);

  control.settings = { ...PLAIN_SETTINGS, hasSuccessor: true };
  const readyAtMs = host.nowMs() + 20_000;
  host.onSleep = () => {
    if (host.nowMs() < readyAtMs) return;
    control.settings = { ...PLAIN_SETTINGS, options };
    setRouterPid(control, 43);
  };
  const { stdout } = await weave(['launch', '--mtu=1300', '--output=json']);
  assert.match(stdout, /"changed":true,.*"pid":43,"restarted":true/);
});

test('weave launch refuses the changes that a running router cannot take safely', async (t) => {
  const { control, host, weave } = await fixture(t);
  const { options, standing } = PLAIN_SETTINGS;
  const member = { standing: { ...standing, role: 'admin', caKeys: ['new', 'old'] } } as const;
  const otherRange = { options: { mtu: '1300', 'ipalloc-range': 'other' } };
  const base = host.requested;
  for (const [running, requested, advice] of [
    [{}, { ...otherRange, givenOptions: ['ipalloc-range'] }, /--ipalloc-range.*'weave reset'/],
    [otherRange, { givenOptions: ['mtu'] }, /--ipalloc-range that a restart would lose/],
    [{}, { passwordCaKey: 'new' }, /without encryption.*'weave stop'/],
    [member, { passwordCaKey: 'other' }, /another password.*'weave password rotate'/],
    [{ options: { ...options, kubernetes: 'true' } }, {}, /Kubernetes/],
  ] as const) {
    control.settings = { ...PLAIN_SETTINGS, ...running };
    host.requested = { ...base, ...requested };
    const { code, stderr } = await weave(['launch']);
    assert.equal(code, 3);
    assert.match(stderr, advice);
  }
  assert.deepEqual([host.launches, host.savedLaunches], [[], []]);

  setRouterPid(control, 42);
  control.settings = { ...PLAIN_SETTINGS, ...member };
  host.requested = { ...base, passwordCaKey: 'old' };
  const { code, stderr } = await weave(['launch'], { WEAVE_PASSWORD: 'rotated' });
  assert.match(stderr, /ignoring the given password/);
  assert.deepEqual([code, host.savedLaunches[0]?.password], [0, null]);
});

test('weave launch --http-addr looks for a running router at the usual socket too', async () => {
  const tried: string[] = [];
  const connect = (socket: string | null, httpAddress: string | null) => {
    tried.push(...listCandidateApiAddresses(socket, {}, httpAddress).map(formatApiAddress));
    const send = async ({ path }: { readonly path: string }) =>
      path === '/settings' ? { status: 404, body: '' } : { status: 200, body: 'Service: router\n' };
    return { send };
  };
  const deps = { connect, host: new FakeHost(), env: {}, stdout() {}, stderr() {} };
  assert.equal(await runCli(['launch', '--http-addr', ':7784'], deps), 3);
  assert.deepEqual(tried, ['/run/weave/weave.sock', '127.0.0.1:7784']);
});

test('weave launch --take-over replaces the running router', async (t) => {
  const { control, host, weave } = await fixture(t);
  setRouterPid(control, 42);
  assert.equal((await weave(['launch', '--take-over', 'p'])).code, 0);
  assert.deepEqual(host.launches[0]?.options, ['--take-over', 'p']);
});

test('weave launch does not mistake another program on the API port for a router', async (t) => {
  const answers: readonly ((socket: Socket) => unknown)[] = [
    (socket) => socket.end('HTTP/1.1 200 OK\r\n\r\n<h1>It works!</h1>'),
    (socket) => socket.write('SSH-2.0-OpenSSH_9.2p1\r\n'),
    (socket) => socket.destroy(),
  ];
  for (const answer of answers) {
    const foreign = createServer((socket) => answer(socket.on('error', () => {})));
    await new Promise<void>((resolve) => foreign.listen(0, '127.0.0.1', resolve));
    t.after(() => foreign.close());
    const { port } = foreign.address() as AddressInfo;
    const router = new RouterClient(createHttpTransport([parseApiAddress(`:${port}`)]));
    assert.equal(await router.isRunning(), false);
  }
});

test('weave launch fails on invalid options, without root, or if the router exits during startup', async (t) => {
  const { host, weave } = await fixture(t, false);
  host.invalidArgument = '--port=x';
  assert.deepEqual(await weave(['launch', '--port=x']), {
    code: 2,
    stdout: '',
    stderr: '--port=x: invalid\n',
  });
  assert.equal((await weave(['launch', '--version'])).code, 2);
  host.isRoot = false;
  assert.match((await weave(['launch'])).stderr, /must be run as 'root'/);
  assert.deepEqual(host.launches, []);
  host.isRoot = true;
  host.launched = { pid: 42, logTailIfExited: () => ({ log: 'FATA: no tun\n' }) };
  const ended = await weave(['launch']);
  assert.equal(ended.code, 1);
  assert.match(ended.stderr, /exited during startup; see \/var\/log\/weave.log\nFATA: no tun\n$/);
  assert.equal((await weave(['launch', '--password'])).code, 2);
});

test('weave launch changes nothing if it missed a router that was restarting itself', async (t) => {
  const { control, host, weave, startRouter } = await fixture(t, false);
  setRouterPid(control, 7);
  let hasExited = false;
  host.launched = { pid: 42, logTailIfExited: () => (hasExited ? { log: 'state-in-use' } : null) };
  host.onSleep = async () => {
    if (!hasExited) await startRouter();
    hasExited = true;
  };
  const { code, stdout, stderr } = await weave(['launch']);
  assert.equal(code, 0, stderr);
  assert.match(stdout, /pid 7$/m);
  assert.match(stderr, /already running; nothing was changed/);
  assert.equal(host.launches.length, 1);
});

test('weave launch times out if no router responds or the responding router has a different PID', async (t) => {
  const { control, host, weave, startRouter } = await fixture(t, false);
  assert.equal((await weave(['launch'])).code, 28);
  assert.ok(host.nowMs() >= 30_000);
  setRouterPid(control, 7);
  let started = false;
  host.onSleep = async () => {
    if (!started) await startRouter();
    started = true;
  };
  assert.equal((await weave(['launch'])).code, 28);
});

test('weave stop requests a shutdown and waits for the router to exit', async (t) => {
  const { control, host, weave } = await fixture(t);
  setRouterPid(control, 42);
  host.alive = true;
  let sleeps = 0;
  host.onSleep = () => {
    sleeps += 1;
    if (sleeps === 4) host.alive = false;
  };
  assert.deepEqual(await weave(['stop']), { code: 0, stdout: '', stderr: '' });
  assert.deepEqual([control.calls, sleeps, host.killed], [['stop'], 4, []]);
});

test('weave stop kills a router that does not exit in time', async (t) => {
  const { control, host, weave } = await fixture(t);
  setRouterPid(control, 42);
  host.alive = true;
  const { code, stderr } = await weave(['stop']);
  assert.equal(code, 0);
  assert.match(stderr, /process 42\) did not stop in time and was killed/);
  assert.deepEqual(host.killed, [42]);
});

test('weave stop does not kill a process that is not a Weave router, even if the API reports its PID', async (t) => {
  const { control, host, weave } = await fixture(t);
  setRouterPid(control, 1);
  host.alive = true;
  host.router = false;
  const { code, stderr } = await weave(['stop']);
  assert.equal(code, 0);
  assert.match(stderr, /process 1 is not a Weave router/);
  assert.deepEqual(host.killed, []);
});

test('weave stop waits for a router that is being launched, and stops it', async (t) => {
  const { control, host, weave, startRouter } = await fixture(t, false);
  setRouterPid(control, 42);
  host.withLaunchLock = async (work) => {
    await startRouter();
    return await work();
  };
  assert.deepEqual(await weave(['stop']), { code: 0, stdout: '', stderr: '' });
  assert.deepEqual(control.calls, ['stop']);
});

test('weave stop succeeds when no router is running', async (t) => {
  const { weave } = await fixture(t, false);
  const stderr = 'Weave is not running (ignore on Kubernetes).\n';
  assert.deepEqual(await weave(['stop']), { code: 0, stdout: '', stderr });
});

test('weave stop and weave reset refuse to run while a Weave Net 2 router is running', async (t) => {
  const { control, host, weave } = await fixture(t);
  const { WeaveNet: _ours, ...report } = control.reporter.base;
  control.reporter.base = { ...report, Version: '2.8.1' } as typeof control.reporter.base;
  for (const words of [['stop'], ['reset', '--force']]) {
    const { code, stderr } = await weave(words);
    assert.deepEqual(
      [code, /Weave Net 2\.8\.1 is running on this host; stop it with/.test(stderr)],
      [1, true],
      stderr,
    );
  }
  assert.deepEqual([host.cleanUps, control.calls], [0, []]);
});

test('weave reset requires --force when the router is not running', async (t) => {
  const { control, host, weave, stopRouter } = await fixture(t);
  setRouterPid(control, 42);
  assert.deepEqual(await weave(['reset']), { code: 0, stdout: '', stderr: '' });
  assert.deepEqual(control.calls, ['reset', 'stop']);
  assert.equal(host.cleanUps, 0);
  host.problems = ['read-only'];
  const incomplete = await weave(['reset']);
  const unclean = "Cleanup is incomplete. Fix the errors above, then run 'weave reset --force'.\n";
  const stays = 'Warning: /var/lib/weave/weave: read-only\n';
  assert.deepEqual(incomplete, { code: 1, stdout: '', stderr: stays + unclean });
  await stopRouter();
  const refused = await weave(['reset']);
  assert.equal(refused.code, 1);
  assert.match(refused.stderr, /^ERROR: weave is not running; unable to remove from cluster\.\n/);
  host.problems = ['something stayed'];
  const forced = await weave(['reset', '--force']);
  const stderr = `Warning: something stayed\n${unclean}`;
  assert.deepEqual(forced, { code: 1, stdout: '', stderr });
  // Only the complete reset has removed the settings, which say where the state is.
  assert.deepEqual([host.cleanUps, host.forgotten], [1, 1]);
});

test('weave reset requires --force on a Kubernetes node', async (t) => {
  const { control, weave } = await fixture(t);
  setRouterPid(control, 42);
  const { WeaveNet: own, ...report } = control.reporter.base;
  const podNetwork = { role: 'only', pods: 3, waiting: 0 };
  control.reporter.base = {
    ...report,
    WeaveNet: { ...own, podNetwork },
  } as typeof control.reporter.base;
  const { code, stderr } = await weave(['reset']);
  assert.match(stderr, /^A reset would disconnect this Kubernetes node's pods/);
  assert.deepEqual([code, control.calls], [1, []]);
  assert.equal((await weave(['reset', '--force'])).code, 0);
  assert.deepEqual(control.calls, ['reset', 'stop']);
});

test('weave reset stops the router and then fails if a Docker network was left behind', async (t) => {
  const { control, weave } = await fixture(t);
  setRouterPid(control, 42);
  control.resetProblems.push('cannot remove the Docker network "weave"');
  const { code, stderr } = await weave(['reset']);
  assert.equal(code, 1);
  assert.match(stderr, /^Warning: cannot remove the Docker network "weave"\nCleanup is incomplete/);
  assert.deepEqual(control.calls, ['reset', 'stop']);
});

test('weave reset on an isolated host explains how peers can reclaim its addresses', async (t) => {
  const { control, weave } = await fixture(t);
  setRouterPid(control, 42);
  const { WeaveNet: own, ...report } = control.reporter.base;
  const owners = [{ peer: 'a' }, { peer: 'b' }];
  control.reporter.base = {
    ...report,
    WeaveNet: { ...own, ipam: { owners } },
  } as unknown as typeof control.reporter.base;
  const { code, stderr } = await weave(['reset']);
  assert.match(
    stderr,
    /^Warning: no other host could be notified .* 'weave rmpeer 82:00:00:00:00:01'/,
  );
  assert.equal(code, 0);
});

test('weave reset names the reusable join tokens that it ends', async (t) => {
  const { control, weave } = await fixture(t);
  setRouterPid(control, 42);
  control.peers.joinTokens = [listedToken('aa'), listedToken('bb', { state: 'expired' })];
  assert.match((await weave(['reset'])).stderr, /^Warning: the join token aa stops working.*\n$/);
});

test('weave reset on a removed host does not advise reclaiming its addresses', async (t) => {
  const { control, weave } = await fixture(t);
  setRouterPid(control, 42);
  const { WeaveNet: own, ...report } = control.reporter.base;
  const members = { status: 'removed', hosts: [{ peer: 'a' }, { peer: 'b' }] };
  control.reporter.base = {
    ...report,
    WeaveNet: { ...own, members },
  } as unknown as typeof control.reporter.base;
  const { code, stderr } = await weave(['reset']);
  assert.deepEqual([code, stderr], [0, '']);
});

test('weave reset names a file that it cannot remove and reports incomplete cleanup', async (t) => {
  const { host, weave } = await fixture(t, false);
  host.removeLaunchSettings = () => {
    rmSync('/proc/version');
    return true;
  };
  const { code, stderr } = await weave(['reset', '--force']);
  assert.match(stderr, /^Warning: E[A-Z]+, .*'\/proc\/version'\nCleanup is incomplete\./);
  assert.equal(code, 1);
});

test('the CLI reports an unwritable file by name, without a stack trace', async (t) => {
  const { host, weave } = await fixture(t, false);
  host.askToJoin = async () => ({
    peer: '192.0.2.1',
    role: 'admin',
    newName: null,
    options: {},
    save: () => void writeFileSync('/proc/nowhere/password', ''),
  });
  const { code, stderr } = await weave(['join', '192.0.2.1', 'weave-T']);
  assert.match(stderr, /^ENOENT: .*'\/proc\/nowhere\/password'\n$/);
  assert.equal(code, 1);
});

test('weave reset succeeds when there is nothing to clean up', async (t) => {
  const { host, weave } = await fixture(t, false);
  host.leftovers = [];
  assert.deepEqual(await weave(['reset']), { code: 0, stdout: '', stderr: '' });
  host.passwordFiles = [{ path: '/etc/weave/password', movedTo: null }];
  const text =
    "The network password file /etc/weave/password was kept for the next 'weave launch'. Empty it before you create a new network, which would otherwise admit the hosts that were removed from this one.\n";
  assert.deepEqual(await weave(['reset']), { code: 0, stdout: '', stderr: text });
});

test('commands refuse a DOCKER_HOST that points to another host', async (t) => {
  const { host, weave } = await fixture(t, false);
  host.launched = { pid: 42, logTailIfExited: () => ({ log: '' }) };
  for (const command of ['launch', 'stop', 'reset']) {
    for (const address of [
      'tcp://198.51.100.9:2376',
      'ssh://me@far',
      'far:2375',
      'tcp://127.example.org',
      'tcp://[2001:db8::9]:2376',
    ]) {
      assert.match(
        (await weave([command], { DOCKER_HOST: address })).stderr,
        /^DOCKER_HOST points/,
      );
    }
  }
  await weave(['launch', '-port', '7000'], { DOCKER_HOST: 'tcp://localhost:2375' });
  await weave(['--local', 'launch'], { DOCKER_HOST: 'tcp://far:2375' });
  await weave(['launch'], { DOCKER_HOST: 'unix:///run/user@1000/docker.sock' });
  assert.equal(host.launches.length, 3);
  assert.deepEqual(host.launches[0]?.options, ['--port', '7000']);
});

test('weave launch gives the router a private log file and passes the password through the environment', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'weave-launch-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const logFile = join(folder, 'weave.log');
  writeFileSync(logFile, 'old\n', { mode: 0o644 });
  const program = join(folder, 'daemon.mjs');
  writeFileSync(
    program,
    'console.log(process.argv.slice(2).join(" "), process.env.WEAVE_PASSWORD.length);',
  );
  const launched = launchDaemon(
    { options: ['--port=1', 'p'], password: 'four', logFile, startsAtBoot: true },
    program,
  );
  let exited = launched.logTailIfExited();
  while (exited === null) {
    await new Promise((resolve) => setImmediate(resolve));
    exited = launched.logTailIfExited();
  }
  assert.equal(exited.log, '--port=1 p 4\n');
  assert.equal(readFileSync(logFile, 'utf8'), 'old\n--port=1 p 4\n');
  assert.equal(statSync(logFile).mode & 0o777, 0o600);
});

test('weave launch leaves the mode of a log file such as /dev/null alone', (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'weave-launch-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const logFile = join(folder, 'pipe');
  execFileSync('mkfifo', ['--mode=666', logFile]);
  launchDaemon({ options: [], password: null, logFile, startsAtBoot: true }, '--version');
  assert.equal(statSync(logFile).mode & 0o777, 0o666);
});

test('weave launch --check-config works while a router is running', async (t) => {
  const { host, weave } = await fixture(t);
  assert.equal((await weave(['launch', '--check-config'])).code, 0);
  assert.deepEqual(host.launches, []);
});

test('stop and reset do not take a frozen or inaccessible router for a stopped one', async () => {
  for (const [reason, code] of [
    ['timeout', 28],
    ['denied', 1],
  ] as const) {
    for (const words of [['stop'], ['reset', '--force']]) {
      const host = new FakeHost();
      const send = () => Promise.reject(new RouterUnreachableError(reason, ['/weave.sock']));
      const deps = { connect: () => ({ send }), host, env: {}, stdout() {}, stderr() {} };
      assert.deepEqual([await runCli(words, deps), host.cleanUps], [code, 0]);
    }
  }
});
