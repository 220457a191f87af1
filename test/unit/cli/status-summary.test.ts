/** Tests the summary that `weave status` prints on a terminal. */

import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { runCli } from '../../../cli/run.ts';
import { ApiPath } from '../../../lib/api/http-paths.ts';
import { OverviewEndpoints } from '../../../lib/api/network-overview.ts';
import { fromServedReport } from '../../../lib/api/report-layout.ts';
import { type ApiResponse, RouterUnreachableError } from '../../../lib/api/transport.ts';
import { fixByCommand } from '../../../lib/core/problem.ts';
import { buildDashboardOverview } from '../../../lib/health/build-overview.ts';
import { explainNotReady } from '../../../lib/health/problem-list.ts';
import { renderStatus } from '../../../router/report/status-views.ts';
import { findSources } from '../../../scripts/reference/sources.ts';
import { nameOf, nicknameOf, syntheticReport } from '../../support/browser/synthetic-network.ts';
import { fake } from '../../support/context.ts';
import { emptyReport } from '../../support/fakes/reporter.ts';
import { createFault, createWarning, withProblems } from '../../support/problems.ts';
import type { ServedReport } from '../../support/served-report.ts';
import { projectRoot } from '../../support/vectors.ts';
import { FakeHost, fixture } from './fixture.ts';

async function onTerminal(t: TestContext, report: ServedReport) {
  const made = await fixture(t);
  made.control.reporter.base = report;
  made.host.rows = 24;
  return made;
}

type Answers = Record<string, ApiResponse | Error>;

const json = (value: unknown): ApiResponse => ({
  status: 200,
  body: JSON.stringify(value, (_, field) => (typeof field === 'bigint' ? Number(field) : field)),
});

const answersFor = (report: ServedReport): Answers => ({
  [ApiPath.status]: { status: 200, body: 'Version: 2.8.1\n' },
  [ApiPath.report]: json({ ...report, IPAM: { Range: '10.32.0.0/12' } }),
  [OverviewEndpoints.overview.path]: json(buildDashboardOverview(fromServedReport(report), [])),
});

/**
 * Runs `weave` against canned API responses. Returns stdout and stderr interleaved, as on a
 * terminal.
 */
async function screenOf(answers: Answers, words = ['status']): Promise<string> {
  const host = new FakeHost();
  host.rows = 24;
  let screen = '';
  const print = (text: string): void => {
    screen += text;
  };
  const send = async ({ path }: { path: string }): Promise<ApiResponse> => {
    const answer = answers[path] ?? { status: 404, body: '404 page not found\n' };
    if (answer instanceof Error) throw answer;
    return answer;
  };
  const deps = { connect: () => ({ send }), host, env: {}, stdout: print, stderr: print };
  assert.equal(await runCli(words, deps), 0);
  return screen;
}

function withExtras(report: ServedReport, extras: object): ServedReport {
  return withProblems({
    ...report,
    WeaveNet: { ...report.WeaveNet, ...extras },
  } as ServedReport);
}

test('weave status shows the probed RTT of a relayed host, not that of its avoided link', async () => {
  const avoidedLinks = [{ peer: nameOf(1), reason: '30% packet loss' }];
  const screen = await screenOf({
    ...answersFor(withExtras(syntheticReport(3), { avoidedLinks })),
    '/liveness': json({
      silent: [],
      roundTripsMs: { [nameOf(1)]: 54, [nameOf(2)]: 99 },
    }),
  });
  assert.match(screen, new RegExp(`^${nicknameOf(1)} .* relayed +54.0 ms$`, 'm'));
  assert.doesNotMatch(screen, /99.0 ms/, 'a neighbour keeps the median of its recent probes');
});

test('weave status lists Docker networks, marks absent hosts, and leaves the rest to --full', async () => {
  const containers = [2, 0, 0].map((host) => ({ peer: nameOf(host), id: '', name: 'app' }));
  const networks = Array.from({ length: 12 }, (_, index) => ({
    name: `net${index}`,
    subnet: `10.48.${index}.0/24`,
    containers: index === 0 ? containers : [],
  }));
  const report = withExtras(syntheticReport(3, { stopped: 2 }), { docker: { networks } });
  const screen = await screenOf(answersFor(report));
  const hosts = /^net0 +10.48.0.0.24 +3 +(.*)\nnet1 +10.48.1.0.24 +0 +-$/m.exec(screen)?.[1];
  assert.deepEqual(
    new Set(hosts?.split(', ')),
    new Set([nicknameOf(0), `${nicknameOf(2)} (stopped)`]),
  );
  assert.match(screen, /^net9 .*\n… and 2 more$/m);
  assert.equal(
    renderStatus(fromServedReport(withExtras(emptyReport(), { docker: { networks } }))).match(
      /DockerNetwork: /g,
    )?.length,
    12,
  );
});

test('weave status starts with the overall health and a table of hosts', async () => {
  const lines = (await screenOf(answersFor(syntheticReport(2)))).split('\n');
  assert.deepEqual(lines.slice(0, 4), [
    'OK: Both hosts are connected',
    '',
    'HOST        ADDRESS    STATE      RTT',
    'ams-node-1  10.32.0.1  this host  -',
  ]);
  assert.match(lines[4] ?? '', /^fra-node-1 {2}10\.32\.0\.2 {2}connected {2}[\d.]+ ms$/);
});

test('weave status shows the same headline and severity as the dashboard', async () => {
  for (const [report, label] of [
    [syntheticReport(1), 'OK'],
    [syntheticReport(5, { relayed: 2 }), 'OK'],
    [syntheticReport(5, { lossy: 2 }), 'WARNING'],
    [
      withProblems(syntheticReport(5), [createWarning('x', 'storage', 'the disk is full')]),
      'WARNING',
    ],
    [syntheticReport(5, { stopped: 2 }), 'FAULT'],
  ] as const) {
    const { summary, problems } = buildDashboardOverview(fromServedReport(report), []);
    const screen = await screenOf(answersFor(report));
    assert.equal(screen.split('\n')[0], `${label}: ${summary.text}`);
    for (const { message: text, fix } of problems) {
      assert.ok(
        screen.includes(fix === null ? `: ${text}\n` : `: ${text}\n  -> ${fix.text}\n`),
        screen,
      );
    }
  }
});

test('weave status reports an unhealthy router as a fault, and exits with 1 while the router is starting', async (t) => {
  const report = withProblems(syntheticReport(1), [
    explainNotReady('the data plane does not respond'),
  ]);
  const { control, weave } = await onTerminal(t, report);
  assert.match(
    (await weave(['status'])).stdout,
    /^FAULT: \S+ isn't ready\n.*: the data plane does not respond\n/s,
  );
  control.reporter.isReady = false;
  const { code, stdout } = await weave(['status']);
  assert.deepEqual([code, stdout], [1, '']);
});

test('weave status reports address and rule problems in its headline', async () => {
  const problem = createFault('none-free', 'addresses', 'the range is full', 'free some');
  const full = await screenOf(answersFor(withProblems(syntheticReport(2), [problem])));
  assert.match(full, /^FAULT: Both hosts are connected; there are problems with addresses\n/);
  assert.match(full, /^addresses: the range is full\n {2}-> free some$/m);
  const rules = { rules: [], unenforced: ['old-host'], refused: [] };
  const unenforced = await screenOf(answersFor(withExtras(syntheticReport(2), { rules })));
  assert.match(
    unenforced,
    /^WARNING: .* problems with rules\n.*rules: rules are not enforced on old-host/s,
  );
});

test('weave status stays short with 1,000 hosts and lists unhealthy hosts first', async () => {
  const small = syntheticReport(2);
  const overview = buildDashboardOverview(fromServedReport(small), []);
  const network = (broken: number): Answers => {
    const hosts = Array.from({ length: 1000 }, (_, index) => ({
      ...overview.hosts[Math.min(index, 1)],
      nickname: nicknameOf(index),
      ...(index === 500 && { state: 'relayed' }),
      ...(index >= 1000 - broken && { state: 'unreachable', level: 'fault', path: null }),
    }));
    const problems = Array.from({ length: Math.min(broken, 20) }, (_, index) => {
      return { ...createFault('x', 'host', `error ${index}`, 'repair it'), host: 999 - index };
    });
    return {
      ...answersFor(small),
      [OverviewEndpoints.overview.path]: json({ ...overview, hosts, problems }),
    };
  };
  const lines = (await screenOf(network(1))).split('\n');
  assert.ok(lines.length <= 25, lines.join('\n'));
  const names = lines.slice(3, 7).map((line) => line.split(' ')[0]);
  assert.deepEqual(names, [0, 999, 500, 1].map(nicknameOf));
  assert.ok(lines.includes('… and 990 more: 990 connected'));
  const partition = await screenOf(network(400));
  assert.ok(partition.split('\n').length <= 34, partition);
  assert.match(partition, /^… and 990 more: 391 unreachable, 1 relayed, 598 connected$/m);
  assert.match(partition, /^… and more problems; run 'weave status --full'$/m);
});

test('weave status escapes control characters from peers and truncates long nicknames', async () => {
  const hostile = '\u001b[2J\u009b\r\u202e\nOK: forged';
  const report = syntheticReport(3, { stopped: 2 });
  const { hosts, problems, ...rest } = buildDashboardOverview(
    fromServedReport(withProblems(report, [explainNotReady(hostile)])),
    [],
  );
  const overview = {
    ...rest,
    hosts: hosts.map((host) => ({
      ...host,
      nickname: hostile + 'x'.repeat(200),
      address: hostile,
    })),
    problems: problems.map((problem) => ({
      ...problem,
      subject: hostile,
      message: hostile,
      fix: fixByCommand(hostile),
    })),
  };
  const screen = await screenOf({
    ...answersFor(report),
    [OverviewEndpoints.overview.path]: json(overview),
  });
  assert.doesNotMatch(screen, /[^ -~\n…]|^OK/m);
  assert.match(screen, /^\\u001b\[2J.*x… {2}/m);
  const legacy = { '/status/peers': { status: 200, body: 'a(\u001b[2J)\nb\n' } };
  assert.equal(await screenOf(legacy, ['status', 'peers']), 'a(\\u001b[2J)\nb\n');
});

test('weave status prints UNKNOWN and the full status if any health data is unavailable', async () => {
  for (const path of [OverviewEndpoints.overview.path, ApiPath.report]) {
    for (const failure of [
      // This is how a Weave Net 2 router answers a request for the overview.
      { status: 404, body: '404 page not found\n' },
      { status: 500, body: 'internal\nerror' },
      { status: 200, body: '<html>' },
      new RouterUnreachableError('timeout', ['the socket']),
    ]) {
      const screen = await screenOf({ ...answersFor(syntheticReport(2)), [path]: failure });
      assert.match(screen, /^UNKNOWN: No health summary \(.+\)\n\nVersion: 2\.8\.1\n\n$/);
    }
  }
});

test('weave status --full prints the same text as weave status does when its output is piped', async (t) => {
  const { host, weave } = await onTerminal(t, emptyReport());
  const full = await weave(['status', '--full']);
  assert.equal(JSON.parse((await weave(['status', '--output=json'])).stdout).Ready, true);
  // Only stdout decides the format, because stderr is still a terminal in `weave status | grep`.
  host.rows = null;
  host.isTerminal = true;
  assert.deepEqual(await weave(['status']), full);
  assert.match(full.stdout, /^\n {8}Version: /);
});

test('a piped weave status begins with the verdict and the problems, and keeps the report of Weave Net 2', async (t) => {
  const IPAM = { Range: '10.32.0.0/12', DefaultSubnet: '10.32.0.0/12' };
  const report = fake<ServedReport>({ ...syntheticReport(3, { stopped: 2 }), IPAM });
  const { host, weave } = await onTerminal(t, report);
  const [verdict] = (await weave(['status'])).stdout.split('\n');
  host.rows = null;
  const [head = '', ...rest] = (await weave(['status'])).stdout.split('\n\n');
  const [first, ...problems] = head.split('\n');
  assert.deepEqual([first, first?.split(':')[0], problems.length], [verdict, 'FAULT', 1]);
  assert.match(problems[0] ?? '', new RegExp(`^ +Fault: to ${nicknameOf(2)}: `));
  const original = renderStatus(
    fromServedReport(
      fake<ServedReport>({
        ...report,
        WeaveNet: undefined,
      }),
    ),
  );
  assert.ok(rest.join('\n\n').startsWith(original));
  assert.doesNotMatch(rest.join(), /Fault|Warning/);
});

test('weave status runs the readiness probe in a pipe as on a terminal', async (t) => {
  const { control, host, weave } = await onTerminal(t, syntheticReport(1));
  t.mock.method(control.reporter.health, 'checkReadiness', async () => {
    control.reporter.base = withProblems(syntheticReport(1), [explainNotReady('no TAP device')]);
    return { ok: false, text: 'no TAP device' };
  });
  host.rows = null;
  assert.match((await weave(['status'])).stdout, /^FAULT: \S+ isn't ready\n/);
});

test('no command but status and top asks whether its output is a terminal', () => {
  const users = findSources(projectRoot, /\.terminalRows\(|stdout\.isTTY/).map(({ path }) => path);
  assert.deepEqual(users, [
    'cli/commands/status.ts',
    'cli/commands/top.ts',
    'cli/io/create-host-actions.ts',
  ]);
});

test('weave top prints the same screen in a pipe as on a terminal', async (t) => {
  const { host, weave } = await onTerminal(t, syntheticReport(3, { lossy: 2 }));
  const screen = (await weave(['top', '--count=1'])).stdout;
  host.rows = null;
  assert.equal(`\u001b[H\u001b[2J${(await weave(['top'])).stdout}`, screen);
});
