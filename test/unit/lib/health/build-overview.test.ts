/** Tests the dashboard overview: the headline, the problem list and the per-host details. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  MAX_HEALTHY_LINKS_IN_OVERVIEW,
  OverviewLinkState,
} from '../../../../lib/api/network-overview.ts';
import { fromServedReport } from '../../../../lib/api/report-layout.ts';
import {
  compareSeverities,
  defineFault,
  defineWarning,
  type Problem,
} from '../../../../lib/core/problem.ts';
import { buildDashboardOverview } from '../../../../lib/health/build-overview.ts';
import type { HostHealth } from '../../../../lib/health/host-health.ts';
import { explainNotReady, summarizeHealth } from '../../../../lib/health/problem-list.ts';
import { nicknameOf, syntheticReport } from '../../../support/browser/synthetic-network.ts';
import { fake } from '../../../support/context.ts';
import { withProblems } from '../../../support/problems.ts';

const WARNING = defineWarning('x', { meaning: '', advice: 'wait' });
const FAULT = defineFault('y', { meaning: '', advice: 'wait' });

const HOSTS: Readonly<Record<string, Partial<HostHealth>>> = {
  self: { state: 'self' },
  good: { state: 'connected' },
  off: { state: 'stopped' },
  new: { state: 'connecting', problem: WARNING.create('host/x', 'not connected yet') },
  poor: { state: 'lossy', problem: WARNING.create('host/x', '7 % packet loss') },
  dead: { state: 'unreachable', problem: FAULT.create('host/x', 'no answer') },
};

const hostsOf = (kinds: string): HostHealth[] =>
  kinds.split(' ').map((kind, index) => ({
    name: `${index}`,
    nickname: `host${index}`,
    connection: null,
    state: 'connected',
    problem: null,
    ...HOSTS[kind],
  }));

function headlineOf(kinds: string, ...local: Problem[]) {
  const hosts = hostsOf(kinds);
  const problems = [...hosts.flatMap(({ problem }) => problem ?? []), ...local];
  return summarizeHealth(
    hosts,
    problems.sort((a, b) => compareSeverities(a.severity, b.severity)),
  );
}

test('the dashboard headline shows only the most severe problem', () => {
  const cases: readonly (readonly [hosts: string, text: string, level: string])[] = [
    ['self', 'Ready; no other hosts have joined yet', 'ok'],
    ['self good', 'Both hosts are connected', 'ok'],
    ['self good good', 'All 3 hosts are connected', 'ok'],
    ['self good off', '2 of 3 hosts are running and connected', 'ok'],
    ['self good new', 'Connecting to host2', 'warning'],
    ['self good poor new', 'host2 and host3 have a degraded connection', 'warning'],
    ['self good poor dead', "host3 can't be reached", 'fault'],
    ['self good dead dead dead', "host2, host3 and 1 more can't be reached", 'fault'],
    ['self dead', "host0 can't reach host1", 'fault'],
    ['self dead dead', "host0 can't reach any of the 2 other hosts", 'fault'],
  ];
  for (const [hosts, text, level] of cases) {
    assert.deepEqual(headlineOf(hosts), { text, level });
  }
  const notReadyReason = headlineOf('self good', explainNotReady('the router is starting'));
  assert.deepEqual(notReadyReason, {
    level: 'fault',
    text: "host0 isn't ready",
  });
  const local = ['rules/a', 'rules/b', 'names'].map((subject) => WARNING.create(subject, ''));
  assert.deepEqual(headlineOf('self good', ...local), {
    level: 'warning',
    text: 'Both hosts are connected; there are problems with rules, names',
  });
});

test('the dashboard lists rules and routes, and its headline mentions their problems', () => {
  const base = syntheticReport(2);
  const overviewWith = (extras: object) =>
    buildDashboardOverview(
      fromServedReport(
        withProblems({ ...base, WeaveNet: { ...base.WeaveNet, ...extras } } as typeof base),
      ),
      [],
    );
  const reason = 'no workload or host is called bd';
  const unmatched = [{ rule: 'web -> bd', side: 'target', cause: 'unseen', reason }];
  const section = { rules: ['web -> bd'], unmatched, unenforced: [], denied: [] };
  const { summary, problems, rules } = overviewWith({ rules: section });
  assert.deepEqual(summary, {
    level: 'warning',
    text: 'Both hosts are connected; there are problems with rules',
  });
  assert.equal(problems[0]?.message, `the rule web -> bd protects nothing, because ${reason}`);
  assert.deepEqual(rules, [
    { rule: 'web -> bd', origin: '', unmatchedReason: reason, level: 'warning' },
  ]);
  const denied = [{ text: 'evil -> db tcp/5432', packets: 3 }];
  assert.deepEqual(overviewWith({ rules: { ...section, denied } }).denied, [
    { host: 0, text: 'evil -> db tcp/5432', packets: 3 },
  ]);
  const untrusted = [{ ...unmatched[0], cause: 'untrusted', fix: 'add the name on an admin' }];
  const [warning] = overviewWith({ rules: { ...section, unmatched: untrusted } }).problems;
  assert.match(JSON.stringify(warning ?? null), /protects nothing.*add the name on an admin/);

  const approvals = [
    { gateway: 'gw1', isOffered: false, approvedBy: 'host1' },
    { gateway: 'gw2', isOffered: true, approvedBy: null },
  ];
  const route = { network: '192.168.1.0/24', gateways: [] };
  const offers = [
    {
      ...route,
      approvals,
      exceptions: [],
      activeGateway: null,
      unavailable: [],
      otherSites: [],
      returnRoutes: [],
    },
  ];
  const blocked = overviewWith({ rules: section, routes: offers });
  assert.deepEqual(blocked.routes, [{ ...route, notes: ['gw2 is waiting for approval'] }]);
  const unenforced = overviewWith({ rules: { ...section, unenforced: ['old (Weave Net 2)'] } });
  assert.equal(unenforced.problems[0]?.message, 'rules are not enforced on old (Weave Net 2)');
});

test("the dashboard shows the router's problems with their hosts, most severe first", () => {
  const full = WARNING.create('storage', 'the disk is full');
  const report = withProblems(syntheticReport(5, { lossy: 1, stopped: 4 }), [full]);
  const { problems, hosts } = buildDashboardOverview(fromServedReport(report), []);
  assert.deepEqual(
    problems.map(({ host: _, ...problem }) => problem),
    report.WeaveNet?.problems,
  );
  assert.deepEqual(
    problems.map(({ host, code }) => [hosts[host]?.nickname, code]),
    [
      [nicknameOf(4), 'router-stopped'],
      [nicknameOf(1), 'poor-link'],
      [nicknameOf(0), 'x'],
    ],
  );
});

test('the dashboard limits the number of problems that it lists', () => {
  const many = Array.from({ length: 100 }, (_, at) => WARNING.create(`routes/${at}`, ''));
  const { problems } = buildDashboardOverview(
    fromServedReport(withProblems(syntheticReport(2), many)),
    [],
  );
  assert.equal(problems.length, 20);
});

test('the dashboard of a large network omits healthy links but shows the address usage of every host', () => {
  const small = buildDashboardOverview(
    fromServedReport(syntheticReport(20, { oneWay: [3, 5] })),
    [],
  );
  assert.equal(small.links.length / 3, (20 * 19) / 2);
  const large = buildDashboardOverview(
    fromServedReport(syntheticReport(60, { oneWay: [3, 5] })),
    [],
  );
  assert.ok((60 * 59) / 2 > MAX_HEALTHY_LINKS_IN_OVERVIEW);
  const [from, to, state] = large.links;
  assert.deepEqual([large.links.length, state], [3, OverviewLinkState.oneWay]);
  const names = [from, to].map((index) => large.hosts[index ?? -1]?.nickname);
  assert.deepEqual(names, [nicknameOf(3), nicknameOf(5)]);
  assert.deepEqual([large.hosts[from ?? -1]?.linkCount, large.hosts[2]?.linkCount], [58, 59]);
  assert.equal(large.workloads.length, 60, 'hosts are not counted as workloads');
  const [, second] = large.hosts;
  assert.deepEqual(
    [second?.nickname, second?.address, second?.dnsName, second?.addressesInUse],
    [nicknameOf(5), '10.32.0.6', `${nicknameOf(5)}.weave.local`, 3],
  );
});

test('a problem points to the affected host even if another host has the same nickname', () => {
  for (const lossy of [1, 2]) {
    const text = JSON.stringify(syntheticReport(3, { lossy }));
    const report = withProblems(JSON.parse(text.replaceAll(nicknameOf(2), nicknameOf(1))));
    const { problems, hosts } = buildDashboardOverview(fromServedReport(report), []);
    assert.deepEqual(
      problems.map(({ host }) => hosts[host]?.state),
      ['lossy'],
    );
  }
});

test('the dashboard highlights an unmatched rule only if weave doctor warns about it', () => {
  const base = syntheticReport(2);
  for (const side of ['source', 'target'] as const) {
    for (const cause of ['stopped', 'unreachable', 'unseen', 'untrusted'] as const) {
      const rules = { rules: ['a -> b'], unmatched: [{ rule: 'a -> b', side, cause, reason: '' }] };
      const report = withProblems(fake({ ...base, WeaveNet: { ...base.WeaveNet, rules } }));
      const [rule] = buildDashboardOverview(fromServedReport(report), []).rules;
      assert.equal(rule?.level, report.WeaveNet?.problems[0]?.severity ?? 'ok', `${cause} ${side}`);
    }
  }
});
