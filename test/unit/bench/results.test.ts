/** Tests how benchmark samples are reduced to medians, ratios and target verdicts. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  evaluatePerformanceTargets,
  ratioToBestCompetitor,
  ratioToVxlan,
} from '../../../bench/report/targets.js';
import {
  type BenchMetricValues,
  type BenchSample,
  computeMedians,
  emptyMetricValues,
} from '../../../bench/sample.js';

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

const NO_MICRO = { heapMbPerMillionFrames: null, privateMbIdle: null, privateMbHundredPeers: null };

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
  sample('vxlan', round, { tcp1Mbps: 15_000 * round, floodMeanMs: 0.02 }),
  sample('ours-kernel', round, { tcp1Mbps: 14_000 * round, floodMeanMs: 0.04 }),
  sample('ours-kernel-ipv6', round, { tcp1Mbps: 13_500 * round }),
  sample('tinc', round, { tcp1Mbps: 1000 * round, smallFps: 50_000, floodMeanMs: 0.1 }),
  sample('openvpn', round, {
    tcp1Mbps: 1300 * round,
    tcp4Mbps: 2000,
    smallFps: 80_000,
    floodMeanMs: 0.09,
  }),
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
  assert.equal(ratioToBestCompetitor(drifting, 'ours-aes', 'tcp1Mbps', 'more'), 5);
  assert.equal(ratioToBestCompetitor(drifting, 'tinc', 'floodMeanMs', 'less'), 0.1 / 0.09);
  // If one round has no baseline result, only the other round is used.
  const cut = drifting.filter(({ system, round }) => system !== 'vxlan' || round === 2);
  assert.equal(ratioToVxlan(cut, 'ours-plain', 'tcp1Mbps'), 0.6);
  assert.equal(ratioToVxlan([], 'ours-plain', 'tcp1Mbps'), null);
});

test('each performance target is reported as reached, missed or not measured', () => {
  const verdicts = evaluatePerformanceTargets(drifting, NO_MICRO).map(({ reached }) => reached);
  // 6500/15000, 6500/1300, 2600/2000, 2500/1300, 9000/15000, kernel 14/15 and 0.04/0.02, 2600/1000,
  // over IPv6 - and 13.5/14, 150/80, 0.0899/0.09, 25 ms, -, -, -
  assert.deepEqual(verdicts, [
    ...[true, true, false, false, true, true, false, true, null, true],
    ...[false, true, false, null, null, null],
  ]);
  const micro = { heapMbPerMillionFrames: 0.2, privateMbIdle: 55, privateMbHundredPeers: 91 };
  const withMicro = evaluatePerformanceTargets(drifting, micro).map(({ reached }) => reached);
  assert.deepEqual(withMicro.slice(13), [true, true, false]);
  assert.ok(evaluatePerformanceTargets([], NO_MICRO).every(({ reached }) => reached === null));
});
