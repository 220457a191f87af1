/** Tests the evaluation of soak test samples. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { evaluateSoakSamples, fitLine, type SoakSample } from '../../soak/verdict.ts';
import { SeededNumbers } from '../../support/traffic/garbage.ts';

/** Returns 40 healthy samples that span one hour. `change` overrides fields to inject a failure. */
function samples(change: (at: number) => Partial<SoakSample> = () => ({})): SoakSample[] {
  const noise = new SeededNumbers(4);
  return Array.from({ length: 40 }, (_, at) => ({
    seconds: at * 90,
    residentMb: 90 + noise.below(40) / 10,
    descriptors: 30 + noise.below(4),
    rounds: at * 1000,
    tapReads: at * 1000,
    tapWrites: at * 1000,
    datagramsReceived: at * 1000,
    faults: { loopErrors: 0, forged: 0 },
    established: 1,
    ...change(at),
  }));
}

const failed = (list: readonly SoakSample[]): string[] =>
  evaluateSoakSamples(list)
    .filter(({ ok }) => !ok)
    .map(({ what }) => what);

test('the soak test does not mistake memory fluctuations, warm-up or short-lived file descriptors for leaks', () => {
  assert.deepEqual(failed(samples()), []);
  assert.deepEqual(failed(samples((at) => (at < 10 ? { residentMb: 60 + at * 3 } : {}))), []);
  assert.deepEqual(failed(samples((at) => (at % 5 === 0 ? { descriptors: 39 } : {}))), []);
});

test('the soak test detects leaks, stalls, errors, lost connections and too few samples', () => {
  assert.deepEqual(failed(samples((at) => ({ residentMb: 90 + at * 0.5 }))), [
    'memory usage is stable',
  ]);
  assert.deepEqual(failed(samples((at) => ({ descriptors: 30 + (at >> 3) }))), [
    'no file descriptor leaks',
  ]);
  assert.deepEqual(failed(samples((at) => ({ tapWrites: Math.min(at, 38) }))), [
    'no data plane stalls',
  ]);
  assert.deepEqual(failed(samples(() => ({ faults: { forged: 1 } }))), ['no data plane errors']);
  assert.deepEqual(failed(samples((at) => (at === 7 ? { established: 0 } : {}))), [
    'the connection stays up',
  ]);
  assert.deepEqual(failed(samples().slice(0, 5)), ['samples']);
});

test('fitLine returns the least-squares slope and its standard error', () => {
  const exact = fitLine([0, 1, 2, 5].map((x) => [x, 3 * x + 7] as const));
  assert.ok(Math.abs(exact.slope - 3) < 1e-12 && exact.slopeError < 1e-6);
  // The slope is 1 and the residuals are -0.1, 0.2 and -0.1.
  const rough = fitLine([
    [0, 0],
    [1, 1.3],
    [2, 2],
  ]);
  assert.ok(Math.abs(rough.slope - 1) < 1e-12);
  assert.ok(Math.abs(rough.slopeError - Math.sqrt(0.06 / 2)) < 1e-12);
});
