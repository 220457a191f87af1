/** Tests how benchmark samples are reduced to medians, ratios and target verdicts. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { evaluateImpairedTargets } from '../../../bench/impaired.ts';
import { evaluateMemberTargets } from '../../../bench/members/targets.ts';
import { classifyRoute } from '../../../bench/paths/network.ts';
import { drawChart } from '../../../bench/report/chart.ts';
import { compareBuilds } from '../../../bench/report/comparison.ts';
import { formatApplicationResults, formatTargets } from '../../../bench/report/table.ts';
import {
  evaluateApplicationTargets,
  evaluateMicrobenchmarkTargets,
  evaluateSpeedTargets,
  ratioToBestCompetitor,
  ratioToVxlan,
} from '../../../bench/report/targets.ts';
import {
  atLeast,
  atMost,
  below,
  hasRegression,
  type PerformanceTarget,
} from '../../../bench/report/verdict.ts';
import {
  type BenchMetricValues,
  type BenchSample,
  computeMedians,
  emptyMetricValues,
  listFailedSystems,
} from '../../../bench/sample.ts';

const sample = (
  system: string,
  round: number,
  values: Partial<BenchMetricValues>,
): BenchSample => ({
  system,
  round,
  otherShare: 0,
  notes: [],
  values: { ...emptyMetricValues(), ...values },
});

const verdictsOf = (targets: readonly PerformanceTarget[]): string[] =>
  targets.map(({ verdict }) => verdict);

test('benchmark medians exclude failed measurements', () => {
  const samples = [
    sample('tinc', 1, { tcp1Mbps: 900 }),
    sample('tinc', 2, { tcp1Mbps: null }),
    sample('tinc', 3, { tcp1Mbps: 1000 }),
    sample('nebula', 1, { tcp1Mbps: 5 }),
  ];
  assert.equal(computeMedians(samples, 'tinc').tcp1Mbps, 900);
  assert.equal(computeMedians(samples, 'tinc').smallFps, null);
  assert.equal(computeMedians(samples, 'openvpn').tcp1Mbps, null);
});

/** Samples in which the machine is twice as fast in round 2. This must not affect the ratios. */
const drifting: BenchSample[] = [1, 2].flatMap((round) => [
  sample('vxlan', round, { tcp1Mbps: 15_000 * round, smallFps: 100_000, floodMeanMs: 0.02 }),
  sample('ours-kernel', round, { tcp1Mbps: 14_000 * round, smallFps: 80_000, floodMeanMs: 0.04 }),
  sample('ours-kernel-ipv6', round, { tcp1Mbps: 13_500 * round }),
  sample('tinc', round, { tcp1Mbps: 1000 * round, smallFps: 50_000, floodMeanMs: 0.1 }),
  sample('openvpn', round, {
    tcp1Mbps: 1300 * round,
    tcp4Mbps: 2000,
    smallFps: 80_000,
    floodMeanMs: 0.09,
  }),
  sample('wireguard-go', round, { tcp1Mbps: 1200 * round }),
  sample('ours-aes', round, {
    tcp1Mbps: 6500 * round,
    tcp4Mbps: 2600,
    smallFps: 150_000,
    floodMeanMs: 0.0899,
    loopDelayP99Ms: 12,
  }),
  sample('ours-aegis', round, { tcp1Mbps: 2500 * round }),
  sample('ours-plain', round, { tcp1Mbps: 9000 * round, loopDelayP99Ms: 25 }),
  sample('ours-nacl', round, { tcp1Mbps: 2600 * round }),
]);

test('benchmark ratios compare results from the same round', () => {
  assert.equal(ratioToVxlan(drifting, 'ours-plain', 'tcp1Mbps'), 0.6);
  assert.equal(ratioToBestCompetitor(drifting, 'ours-aes', 'tcp1Mbps'), 5);
  assert.equal(ratioToBestCompetitor(drifting, 'tinc', 'floodMeanMs'), 0.1 / 0.09);
  // If one round has no baseline result, only the other round is used.
  const cut = drifting.filter(({ system, round }) => system !== 'vxlan' || round === 2);
  assert.equal(ratioToVxlan(cut, 'ours-plain', 'tcp1Mbps'), 0.6);
  assert.equal(ratioToVxlan([], 'ours-plain', 'tcp1Mbps'), null);
});

test('a result between its goal and its floor is missed, and only a worse one is a regression', () => {
  const rates = [2, 1.9, 1, 0.9, null].map((value) =>
    atLeast('rate', { goal: 2, floor: 1 }, value),
  );
  assert.deepEqual(verdictsOf(rates), ['reached', 'missed', 'missed', 'regressed', 'not measured']);
  assert.deepEqual(
    rates.map((target) => hasRegression([target])),
    [false, false, false, true, false],
  );
  const cost = { goal: 1, floor: 2 };
  const inclusive = [1, 2, 2.1, Number.NaN].map((value) => atMost('cost', cost, value));
  assert.deepEqual(verdictsOf(inclusive), ['reached', 'missed', 'regressed', 'regressed']);
  const exclusive = [0, 1, 2].map((value) => below('cost', cost, value));
  assert.deepEqual(verdictsOf(exclusive), ['reached', 'missed', 'regressed']);
  assert.match(formatTargets(rates), /^rate +at least 2 +1 +1\.90 +GOAL MISSED$/m);
});

test('each speed and memory target is compared with its own measurement', () => {
  assert.deepEqual(verdictsOf(evaluateSpeedTargets(drifting)), [
    'reached', // 6500 / 15000
    'reached', // 6500 / 1300
    'regressed', // 2600 / 2000
    'regressed', // 2500 / 1300
    'reached', // 6500 / 1200
    'regressed', // 2500 / 1200
    'missed', // 9000 / 15000
    'reached', // 14000 / 15000
    'missed', // 80000 / 100000
    'regressed', // 0.04 / 0.02
    'reached', // 2600 / 1200
    'reached', // 2600 / 1000
    'not measured',
    'reached', // 13500 / 14000
    'regressed', // 150000 / 80000
    'reached', // 0.0899 / 0.09
    'regressed', // 25 ms
    'not measured',
  ]);
  const micro = evaluateMicrobenchmarkTargets({
    heapMbPerMillionFrames: 1.4,
    naclHeapMbPerMillionFrames: 142,
    privateMbIdle: 55,
    privateMbHundredPeers: 91,
    residentMbHundredPeers: null,
  });
  assert.deepEqual(verdictsOf(micro), ['missed', 'missed', 'reached', 'regressed', 'not measured']);
  const unmeasured = [...evaluateSpeedTargets([]), ...evaluateApplicationTargets([])];
  assert.deepEqual(new Set(verdictsOf(unmeasured)), new Set(['not measured']));
});

const applications = [
  sample('vxlan', 1, { cubicPingP50Ms: 0.06, redis1Rps: 12_800 }),
  sample('nebula', 1, {
    cubicPingP50Ms: 10,
    cpu8000PpsPercent: 20,
    redis1Rps: 5000,
    redis50Rps: 10_000,
  }),
  sample('wireguard-go', 1, { cubicPingP50Ms: 150, cpu8000PpsPercent: 10, redis50Rps: 12_000 }),
  sample('ours-aes', 1, {
    cubicPingP50Ms: 5,
    cubicPingLossPercent: 0.5,
    cpu8000PpsPercent: 20,
    redis1Rps: 4000,
    redis50Rps: 18_000,
  }),
];

test('application goals compare with the best user-space competitor, and CPU use with Nebula', () => {
  const measured = evaluateApplicationTargets(applications).filter(({ value }) => value !== null);
  assert.deepEqual(
    measured.map(({ what, value, verdict }) => [what, value, verdict]),
    [
      ['AES, 16 CUBIC streams, ping p50 / best competitor', 0.5, 'reached'],
      ['AES, 16 CUBIC streams, ping loss, %', 0.5, 'missed'],
      ['AES, CPU per host, 8,000 packets/s / Nebula', 1, 'reached'],
      ['AES, Redis, 1 client / best competitor', 0.8, 'missed'],
      ['AES, Redis, 50 clients / best competitor', 1.5, 'reached'],
    ],
  );
});

test('the table shows every application metric, and the chart only the measured ones', () => {
  const table = formatApplicationResults(applications);
  assert.match(table, /^Redis, 1 client, requests\/s +12800 +5000 +– +4000$/m);
  assert.match(table, /^multicast bursts, loss, % +– +– +– +–$/m);
  const chart = drawChart(applications, [{ id: 'ours-aes', label: 'ours', group: 'ours' }], '');
  assert.match(chart, /Redis, 1 client/);
  assert.doesNotMatch(chart, /multicast/);
});

test('the reordering goal compares with wireguard-go in the same round', () => {
  const impaired = (system: string, round: number, megabits: number) => ({
    system,
    round,
    megabits: { '1% reordering, CUBIC': megabits },
    failures: [],
    otherShare: 0,
  });
  const ours = [impaired('ours-aes', 1, 100), impaired('ours-aes', 2, 500)];
  assert.deepEqual(verdictsOf(evaluateImpairedTargets(ours)), ['not measured']);
  const [target] = evaluateImpairedTargets([...ours, impaired('wireguard-go', 2, 1000)]);
  assert.deepEqual([target?.value, target?.verdict], [0.5, 'regressed']);
});

test('the limits for a large network grow with its size above 1,000 members', () => {
  const limitsFor = (members: number): number[][] =>
    evaluateMemberTargets(members, 0, [
      { event: 'removal', cpuSeconds: 0, cpuStall: { cpuMs: 0 } },
    ]).map(({ goal, floor }) => [goal, floor]);
  assert.deepEqual(limitsFor(100).flat(), [5, 5, 0.2, 0.75, 50, 100]);
  assert.deepEqual(limitsFor(5000).flat(), [25, 25, 1, 3.75, 250, 250]);
});

test('a system has failed if it did not start or if any of its measurements failed', () => {
  const noted = (system: string, note: string) => ({ ...sample(system, 1, {}), notes: [note] });
  const failed = listFailedSystems(
    [{ system: 'a', reason: 'round 1: the router exited' }],
    [noted('b', 'ping failed: timeout'), noted('c', 'MTU 1376')],
    [
      { system: 'c', failures: [] },
      { system: 'd', failures: ['timeout'] },
    ],
  );
  assert.deepEqual([...failed], ['a', 'b', 'd']);
});

test('a comparison of builds reports only differences that are large and consistent', () => {
  const verdictOf = (better: 'more' | 'less', ...values: number[]): string | undefined => {
    const result = (value: number) => [{ name: 'x', value, digits: 0, better }];
    return compareBuilds(values.map((value) => [result(value), result(100)]))[0]?.verdict;
  };
  assert.equal(verdictOf('more', 86, 80, 95), 'REGRESSION');
  assert.equal(verdictOf('less', 86, 80, 95), 'better');
  assert.equal(verdictOf('less', 114, 120, 105), 'REGRESSION');
  assert.equal(verdictOf('more', 86, 80, 105), '');
  assert.equal(verdictOf('more', 93, 92, 95), '');
});

test('a transfer has a route only if nearly all of its bytes took that route', () => {
  assert.equal(classifyRoute({ receiverUDP: 1000, receiverTCP: 2, relayTCP: 5 }), 'direct UDP');
  assert.equal(classifyRoute({ receiverUDP: 1000, relayUDP: 1030 }), 'relayed UDP');
  assert.equal(classifyRoute({ receiverTCP: 1000, relayTCP: 1030 }), 'relayed TCP');
  assert.equal(classifyRoute({ receiverTCP: 1000 }), 'direct TCP');
  for (const bytes of [
    {},
    { receiverUDP: 800, receiverTCP: 200 },
    { receiverUDP: 1000, relayUDP: 200 },
    { receiverUDP: 1000, relayTCP: 1000 },
  ])
    assert.match(classifyRoute(bytes), /^no single route/);
});
