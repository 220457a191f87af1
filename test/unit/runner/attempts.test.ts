/** Checks which failures are retried, and what the report makes of them. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { type Attempt, chooseRetries } from '../../runner/attempts.ts';
import type { TestJob } from '../../runner/plan.ts';
import { renderReport } from '../../runner/report.ts';

function attempt(name: string, result: Partial<Attempt> = {}, job: Partial<TestJob> = {}): Attempt {
  return {
    job: { name, files: [name], stage: 'ci', kind: 'hosts', checksSafety: false, ...job },
    ...{ startedAtMs: 0, seconds: 60, cpuSeconds: 1, passed: 1, output: '' },
    ...{ failed: [], errors: [], skipped: [], evidence: [], reads: [] },
    ...{ isRetry: false, hasCrashed: false, hasViolation: false, hasFailedAssertion: false },
    ...result,
  };
}
const failure: typeof attempt = (name, result, job) =>
  attempt(name, { failed: ['title'], ...result }, job);
const retriesOf = (...attempts: Attempt[]) => chooseRetries(attempts).map(({ name }) => name);
const RETRY = { isRetry: true };

test('a failed file with real hosts is retried once', () => {
  assert.deepEqual(retriesOf(attempt('a'), failure('b', { hasFailedAssertion: true })), ['b']);
  assert.deepEqual(retriesOf(failure('b', {}, { checksSafety: true })), ['b']);
  assert.deepEqual(retriesOf(failure('b'), failure('b', RETRY)), []);
});

test('a run retries at most three files', () => {
  const three = ['a', 'b', 'c'].map((name) => failure(name));
  assert.deepEqual(retriesOf(...three), ['a', 'b', 'c']);
  assert.deepEqual(retriesOf(...three, attempt('a', RETRY), failure('d')), ['b', 'c']);
  const fromEarlierRuns = [...'wxyz'].flatMap((name) => [failure(name), attempt(name, RETRY)]);
  assert.deepEqual(retriesOf(...fromEarlierRuns, ...three), []);
});

for (const [what, failed] of Object.entries({
  'a unit test': failure('a', {}, { kind: 'computing' }),
  'a file that crashed': failure('a', { hasCrashed: true }),
  'a marked leak': failure('a', { hasViolation: true }),
  'an assertion in a @safety file': failure(
    'a',
    { hasFailedAssertion: true },
    { checksSafety: true },
  ),
})) {
  test(`${what} is never retried`, () => assert.deepEqual(retriesOf(failed), []));
}

test('the report says "passed" only if every file ran in full, and it lists each retry', () => {
  const report = (...others: Attempt[]) => renderReport('X', ['a', 'b'], [attempt('a'), ...others]);
  const skip = { skipped: ['needs luck'] };
  assert.match(report(failure('b'), attempt('b', RETRY)), /passed on X.*RETRIED b: title/s);
  assert.match(report(), /is incomplete on X.*\| b \| +\| not run/s);
  assert.match(report(attempt('b', skip)), /is incomplete on X/);
  assert.match(report(failure('b'), failure('b', RETRY)), /failed on X/);
  assert.match(report(failure('b'), attempt('b', { ...RETRY, ...skip })), /failed on X/);
});

test("a stage's minutes count concurrent files once, and leave out interruptions", () => {
  const attempts = [0, 30_000, 900_000].map((startedAtMs, i) => attempt(`${i}`, { startedAtMs }));
  assert.match(renderReport('X', ['0', '1', '2'], attempts), /^\| ci \| 3 .* 2\.5 \|$/m);
});
