/** Tests the dashboard overview: the headline, the problem list and the per-host details. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { HostHealth } from '../../../api/host-health.js';
import { MAX_HEALTHY_LINKS_IN_OVERVIEW, OverviewLinkState } from '../../../api/overview.js';
import { buildDashboardOverview } from '../../../dashboard/build-overview.js';
import { findNetworkProblems, summarizeHealth } from '../../../dashboard/find-problems.js';
import { nicknameOf, syntheticReport } from '../../support/browser/synthetic-network.js';

const HOSTS: Readonly<Record<string, Partial<HostHealth>>> = {
  self: { state: 'self' },
  good: { state: 'connected' },
  off: { state: 'stopped' },
  new: { state: 'connecting', level: 'warning', problem: 'not connected yet' },
  poor: { state: 'lossy', level: 'warning', problem: '7 % packet loss' },
  dead: { state: 'unreachable', level: 'fault', problem: 'no answer' },
};

const hostsOf = (kinds: string): HostHealth[] =>
  kinds.split(' ').map((kind, index) => ({
    name: `${index}`,
    nickname: `host${index}`,
    connection: null,
    state: 'connected',
    level: 'ok',
    problem: '',
    fix: null,
    ...HOSTS[kind],
  }));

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
    assert.deepEqual(summarizeHealth(hostsOf(hosts), [], null, 0), { text, level });
  }
  const notReadyReason = summarizeHealth(hostsOf('self good'), [], 'the router is starting', 1);
  assert.deepEqual(notReadyReason, {
    level: 'fault',
    text: "host0 isn't ready",
  });
  const betweenOthers = (state: number) =>
    summarizeHealth(hostsOf('self good good'), [1, 2, state], null, 0).level;
  assert.equal(betweenOthers(OverviewLinkState.oneWay), 'warning');
  assert.equal(betweenOthers(OverviewLinkState.pending), 'ok', 'this host relays');
  assert.deepEqual(summarizeHealth(hostsOf('self good'), [], null, 2), {
    level: 'warning',
    text: 'Both hosts are connected; host0 has 2 warnings',
  });
});

test('the dashboard lists rules and routes, and its headline names their most urgent problem', () => {
  const base = syntheticReport(2);
  const overviewWith = (extras: object) =>
    buildDashboardOverview(
      { ...base, WeaveNet: { ...base.WeaveNet, ...extras } } as typeof base,
      [],
      null,
    );
  const Reason = 'no workload or host is called bd';
  const Unmatched = [{ Rule: 'web -> bd', Side: 'target', Reason }];
  const Rules = { Rules: ['web -> bd'], Unmatched, Unenforced: [], Denied: [] };
  const { summary, problems, rules } = overviewWith({ Rules });
  assert.deepEqual(summary, { level: 'warning', text: '1 rule protects nothing' });
  assert.equal(problems[0]?.text, `the rule web -> bd protects nothing, because ${Reason}`);
  assert.deepEqual(rules, [{ rule: 'web -> bd', origin: '', unmatchedReason: Reason }]);

  const approvals = [
    { gateway: 'gw1', isOffered: false, approvedBy: 'host1' },
    { gateway: 'gw2', isOffered: true, approvedBy: null },
  ];
  const route = { network: '192.168.1.0/24', gateways: [] };
  const Routes = [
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
  const blocked = overviewWith({ Rules, Routes });
  assert.equal(blocked.summary.text, "192.168.1.0/24 can't be reached through gw1");
  assert.deepEqual(blocked.routes, [{ ...route, notes: ['gw2 is waiting for approval'] }]);
  const unenforced = overviewWith({ Rules: { ...Rules, Unenforced: ['old (Weave Net 2)'] } });
  assert.equal(unenforced.summary.text, "Rules aren't fully enforced on old");
});

test('the dashboard groups hosts that have the same fault and lists the most severe problems first', () => {
  const problems = findNetworkProblems(
    hostsOf('self poor dead good dead'),
    [],
    ['the disk is full'],
  );
  assert.deepEqual(
    problems.map(({ hosts, text }) => [hosts, text]),
    [
      [[2, 4], 'no answer'],
      [[1], '7 % packet loss'],
      [[0], 'the disk is full'],
    ],
  );
});

test('the dashboard limits the number of problems that it lists for a partitioned network', () => {
  const links = Array.from({ length: 3000 }, (_, at) => [(at % 50) + 1, 51 + (at % 49), 2]).flat();
  const hosts = hostsOf(['self', ...Array(100).fill('good')].join(' '));
  assert.equal(findNetworkProblems(hosts, links, []).length, 20);
});

test('the dashboard of a large network omits healthy links but shows the address usage of every host', () => {
  const small = buildDashboardOverview(syntheticReport(20, { oneWay: [3, 5] }), [], null);
  assert.equal(small.links.length / 3, (20 * 19) / 2);
  const large = buildDashboardOverview(syntheticReport(60, { oneWay: [3, 5] }), [], null);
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
