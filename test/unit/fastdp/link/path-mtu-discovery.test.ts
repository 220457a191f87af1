/** Tests path MTU discovery, both against Weave Net 2 test vectors and on simulated paths. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { PathMtuDiscovery } from '../../../../fastdp/link/path-mtu-discovery.ts';
import type { Family } from '../../../../lib/core/ip.ts';
import { fc } from '../../../support/fast-check.ts';
import { sleeveVectors } from '../bytes.ts';

/**
 * A simulated path that acknowledges probes. `passes` is the largest overlay MTU that gets through.
 */
class Path {
  readonly pmtu: PathMtuDiscovery;
  nowMs = 0;
  passes: number;
  systemMtu: number;
  sentProbes: number[] = [];
  /** Returns the free space, in bytes, that the next batch of probes finds in the path's queue. */
  freeQueueBytes = () => Number.POSITIVE_INFINITY;
  isNextProbeLost = () => false;
  readonly #overhead: number;

  constructor(overhead: number, systemMtu: number, passes: number, family: Family = 4) {
    this.#overhead = overhead;
    this.systemMtu = systemMtu;
    this.passes = passes;
    this.pmtu = new PathMtuDiscovery({ family, overheadBytes: overhead });
  }

  run(forMs: number, answers = true): void {
    const endMs = this.nowMs + forMs;
    for (;;) {
      const tests: number[] = [];
      for (let bytes = this.pmtu.pollProbeSize(); bytes !== 0; bytes = this.pmtu.pollProbeSize()) {
        tests.push(bytes - 14);
      }
      let freeBytes = tests.length > 0 ? this.freeQueueBytes() : 0;
      for (const mtu of tests) {
        this.sentProbes.push(mtu);
        if (mtu + this.#overhead > this.systemMtu) {
          this.pmtu.handleTooBig(this.systemMtu, this.nowMs);
        } else if (mtu + this.#overhead <= freeBytes) {
          freeBytes -= mtu + this.#overhead;
          if (mtu <= this.passes && answers && !this.isNextProbeLost())
            this.pmtu.handleProbeAck(mtu, this.nowMs);
        }
      }
      if (tests.length > 0) continue;
      const atMs = this.pmtu.nextTimeoutMs();
      if (atMs > endMs) break;
      this.nowMs = Math.max(this.nowMs, atMs);
      this.pmtu.handleTimeout(this.nowMs);
    }
    this.nowMs = endMs;
  }
}

test('PMTU discovery finds the same MTU as Weave Net 2 on the test vectors', () => {
  for (const vector of sleeveVectors.pmtu_search) {
    const { overhead_df, underlay_pmtu_reported, largest_overlay_mtu_that_passes } = vector;
    const path = new Path(overhead_df, underlay_pmtu_reported, largest_overlay_mtu_that_passes);
    path.pmtu.start(0);
    path.run(5_000);
    const label = `${underlay_pmtu_reported}/${largest_overlay_mtu_that_passes}`;
    assert.equal(path.pmtu.state, 'verified', label);
    // Weave Net 2 assumes that an MTU of 552 always works, so compare with the real limit below
    // that.
    if (vector.final_mtu > 552) assert.equal(path.pmtu.mtu, vector.final_mtu, label);
    else assert.equal(path.pmtu.mtu, largest_overlay_mtu_that_passes, label);
    assert.equal(path.pmtu.pollMtuChange(), path.pmtu.mtu);
    assert.equal(path.pmtu.pollMtuChange(), 0);
  }
});

test('PMTU discovery picks a working MTU within 4 s and converges on the exact value', async () => {
  await fc.assert(
    fc.property(
      fc.constantFrom(62, 86),
      fc.integer({ min: 300, max: 9000 }),
      fc.integer({ min: 68, max: 9000 }),
      (overhead, systemMtu, passes) => {
        const path = new Path(overhead, systemMtu, passes);
        path.pmtu.start(0);
        path.run(4_000);
        const real = Math.min(passes, systemMtu - overhead);
        if (passes >= 576 - overhead) assert.ok(path.pmtu.mtu <= passes);
        path.run(60_000);
        assert.equal(path.pmtu.mtu, Math.max(68, real));
        assert.ok(path.pmtu.isMtuKnown);
      },
    ),
    { numRuns: 60 },
  );
});

test('PMTU discovery over IPv6 never searches below an underlay MTU of 1,280', () => {
  for (const passes of [1172, 1180, 1392]) {
    const path = new Path(108, 70_000, passes, 6);
    path.pmtu.start(0);
    path.run(60_000);
    assert.equal(path.pmtu.mtu, passes);
    assert.equal(path.pmtu.maxPayloadBytes, passes + 108 - 48);
    // Fillers are one byte smaller than the size that they confirm.
    assert.equal(Math.min(...path.sentProbes), passes === 1392 ? 1172 : 1171);
    path.pmtu.handleTooBig(900, path.nowMs);
    assert.equal(path.pmtu.mtu, 1172);
  }
});

test('PMTU discovery restores the full MTU soon after a brief decrease', () => {
  const path = new Path(86, 1_500, 1_414);
  path.pmtu.start(0);
  path.run(1_000);
  assert.equal(path.pmtu.mtu, 1_414);
  // Simulate a route change that lowers the path MTU for two seconds.
  Object.assign(path, { systemMtu: 848, passes: 762 });
  path.pmtu.handleTooBig(848, path.nowMs);
  path.run(2_000);
  assert.equal(path.pmtu.mtu, 762);
  Object.assign(path, { systemMtu: 1_500, passes: 1_414 });
  path.run(12_000);
  assert.equal(path.pmtu.mtu, 1_414);
});

test('the MTU stays at 65,535 on a path without a size limit', () => {
  const path = new Path(86, 70_000, 65_535);
  path.pmtu.start(0);
  path.run(10);
  assert.equal(path.pmtu.pollMtuChange(), 65_535);
  assert.equal(path.pmtu.maxPayloadBytes, 65_507);
});

test('PMTU discovery tries smaller sizes when its first probe is silently dropped', () => {
  const path = new Path(86, 70_000, 1_414);
  path.pmtu.start(0);
  path.run(4_000);
  assert.equal(path.pmtu.mtu, 1_414);
});

test('the path MTU is unchanged after a total outage', () => {
  const path = new Path(86, 1500, 1414);
  path.pmtu.start(0);
  path.run(100);
  path.pmtu.noteLargeTraffic();
  path.run(20_000, false);
  assert.equal(path.pmtu.mtu, 1414);
  path.run(20_000);
  assert.equal(path.pmtu.state, 'verified');
  assert.equal(path.pmtu.mtu, 1414);
});

test('a full queue that admits only small probes does not lower the MTU', async () => {
  await fc.assert(
    fc.property(
      fc.constantFrom(1500, 9000),
      fc.array(fc.nat({ max: 99 }), { minLength: 1 }),
      fc.boolean(),
      (systemMtu, freePercents, isFullAtStart) => {
        const mtu = systemMtu - 86;
        const path = new Path(86, systemMtu, mtu);
        path.pmtu.start(0);
        if (!isFullAtStart) path.run(100);
        let batch = 0;
        path.freeQueueBytes = () =>
          (systemMtu * (freePercents[batch++ % freePercents.length] as number)) / 100;
        for (let second = 0; second < 30; second++) {
          path.pmtu.noteLargeTraffic();
          path.run(1_000);
          assert.equal(path.pmtu.mtu, mtu);
        }
      },
    ),
  );
});

test("an MTU black hole is found behind a short queue that the search's own probes fill", () => {
  for (const [systemMtu, passes, queueBytes] of [
    [1500, 1194, 22_000],
    [1500, 1314, 14_000],
    [9000, 1414, 29_000],
    [9000, 1414, 10_000],
  ] as const) {
    const path = new Path(86, systemMtu, passes);
    path.freeQueueBytes = () => queueBytes;
    path.pmtu.start(0);
    path.run(10_000);
    assert.equal(path.pmtu.mtu, passes, `with a queue of ${queueBytes} bytes`);
  }
});

test('an MTU black hole is found on a path that loses every third probe', () => {
  const path = new Path(86, 1500, 1414);
  path.pmtu.start(0);
  path.run(100);
  let probes = 0;
  path.isNextProbeLost = () => ++probes % 3 === 0;
  path.passes = 1200;
  path.pmtu.noteLargeTraffic();
  path.run(5_000);
  assert.equal(path.pmtu.mtu, 1200);
});

test('PMTU discovery restores the full MTU soon after a brief black hole', () => {
  const path = new Path(86, 1500, 1414);
  path.pmtu.start(0);
  path.run(100);
  path.passes = 1200;
  path.pmtu.noteLargeTraffic();
  path.run(5_000);
  assert.equal(path.pmtu.mtu, 1200);
  path.passes = 1414;
  path.run(10_000);
  assert.equal(path.pmtu.mtu, 1414);
});

test('a link without large frames sends only periodic PMTU probes to check whether the MTU has increased', () => {
  const path = new Path(86, 1500, 1414);
  path.pmtu.start(0);
  path.run(100);
  path.sentProbes = [];
  path.run(4 * 60_000);
  assert.deepEqual(path.sentProbes, []);
  path.run(2 * 60_000);
  assert.deepEqual(path.sentProbes, [59_986]);
});

test('PMTU discovery ignores a kernel-reported MTU that probes have shown to be too large', () => {
  const path = new Path(86, 1500, 1300);
  path.pmtu.start(0);
  path.run(20_000);
  assert.equal(path.pmtu.mtu, 1300);
  path.run(6 * 60_000);
  assert.equal(path.pmtu.mtu, 1300);
  path.pmtu.handleTooBig(1500, path.nowMs);
  assert.equal(path.pmtu.mtu, 1300, 'late refusals of bigger datagrams change nothing');
  path.passes = 1414;
  path.run(6 * 60_000);
  assert.equal(path.pmtu.mtu, 1414);
});

test('PMTU discovery tolerates unsolicited acknowledgements and EMSGSIZE errors without a valid MTU', () => {
  const path = new Path(62, 1500, 1438);
  path.pmtu.handleProbeAck(1438, 0);
  path.pmtu.handleProbeAck(0, 0);
  assert.equal(path.pmtu.mtu, 65_535);
  path.pmtu.handleTooBig(0, 0);
  path.run(100);
  assert.equal(path.pmtu.mtu, 1438);
  path.pmtu.handleProbeAck(9000, path.nowMs);
  path.pmtu.handleProbeAck(0, path.nowMs);
  assert.equal(path.pmtu.mtu, 1438);
  path.pmtu.handleTooBig(20, path.nowMs);
  assert.ok(path.pmtu.mtu >= 68);
});

test('the PMTU state machine stays within bounds and terminates for any input sequence', async () => {
  const input = fc.record({
    kind: fc.constantFrom('big', 'verified', 'time', 'traffic', 'start', 'path'),
    value: fc.oneof(fc.nat({ max: 70_000 }), fc.constantFrom(1414, 1438, 552, 59_986, 0)),
  });
  await fc.assert(
    fc.property(fc.array(input, { maxLength: 120 }), (inputs) => {
      const pmtu = new PathMtuDiscovery({ family: 4, overheadBytes: 86 });
      let nowMs = 0;
      for (const { kind, value } of inputs) {
        if (kind === 'big') pmtu.handleTooBig(value, nowMs);
        else if (kind === 'verified') pmtu.handleProbeAck(value, nowMs);
        else if (kind === 'traffic') pmtu.noteLargeTraffic();
        else if (kind === 'start') pmtu.start(nowMs);
        else if (kind === 'path') pmtu.handlePathChange(nowMs);
        else {
          const dueMs = pmtu.nextTimeoutMs();
          if (dueMs !== Infinity) nowMs = Math.max(nowMs, dueMs);
          pmtu.handleTimeout(nowMs);
        }
        for (let tests = 0; pmtu.pollProbeSize() !== 0; tests++) assert.ok(tests < 40);
        assert.ok(pmtu.mtu >= 68 && pmtu.mtu <= 65_535);
        assert.ok(pmtu.maxPayloadBytes <= 65_507);
      }
      let steps = 0;
      while (pmtu.state !== 'verified' && pmtu.state !== 'idle' && steps++ < 500) {
        nowMs = pmtu.nextTimeoutMs();
        pmtu.handleTimeout(nowMs);
      }
      assert.ok(steps < 500, 'the search terminates without replies');
    }),
  );
});

test('an idle link sets no timer before its next probe, and verifies in the round after large traffic', () => {
  const path = new Path(86, 1500, 1414);
  path.pmtu.start(0);
  path.run(60_000);
  assert.equal(path.pmtu.nextTimeoutMs(), 300_000);
  path.sentProbes = [];
  path.pmtu.noteLargeTraffic();
  path.pmtu.skipRoundsUntil(60_000);
  path.run(999);
  assert.deepEqual(path.sentProbes, []);
  path.run(1);
  assert.deepEqual(path.sentProbes, [1414]);
});
