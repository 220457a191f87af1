/** Checks which failures are retried, and what a saved run and its report make of them. */
import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { type Attempt, chooseRetries } from '../../runner/attempts.ts';
import type { TestJob } from '../../runner/plan.ts';
import { renderReport } from '../../runner/report.ts';
import { SavedRun } from '../../runner/saved-run.ts';

function attempt(name: string, result: Partial<Attempt> = {}, job: Partial<TestJob> = {}): Attempt {
  return {
    job: { name, files: [name], stage: 'ci', kind: 'hosts', checksSafety: false, ...job },
    ...{ startedAtMs: 0, seconds: 60, cpuSeconds: 1, passed: 1, output: '' },
    ...{ failed: [], errors: [], skipped: [], evidence: [] },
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
  const report = (...others: Attempt[]) => renderReport('X', 2, [attempt('a'), ...others]);
  const skip = { skipped: ['needs luck'] };
  assert.match(report(failure('b'), attempt('b', RETRY)), /passed on X.*RETRIED b: title/s);
  assert.match(report(), /is incomplete on X/);
  assert.match(report(attempt('b', skip)), /is incomplete on X/);
  assert.match(report(failure('b'), failure('b', RETRY)), /failed on X/);
  assert.match(report(failure('b'), attempt('b', { ...RETRY, ...skip })), /failed on X/);
});

test("a stage's minutes count concurrent files once, and leave out interruptions", () => {
  const attempts = [0, 30_000, 900_000].map((startedAtMs, i) => attempt(`${i}`, { startedAtMs }));
  assert.match(renderReport('X', 3, attempts), /^\| ci \| 3 .* 2\.5 \|$/m);
});

test('a run continues only on the same code, and repeats only the files that lacked a tool', (t) => {
  const root = mkdtempSync(join(tmpdir(), 'weave-saved-run-'));
  t.after(() => rmSync(root, { recursive: true }));
  mkdirSync(join(root, 'dist'));
  const openAfterBuilding = (suffix: string): SavedRun => {
    writeFileSync(join(root, 'dist/version'), `3.0.0-dev.20270101000000.${suffix}\n`);
    return new SavedRun(root, 3);
  };
  const first = openAfterBuilding('g1234abc');
  first.save([attempt('a'), failure('b'), attempt('c', { skipped: ['needs luck'] })]);
  assert.match(first.describeReport(), /failed on commit `1234abc`/);
  assert.deepEqual(openAfterBuilding('g1234abc').load(), [attempt('a'), failure('b')]);
  const modified = openAfterBuilding('m5678def');
  assert.deepEqual(modified.load(), []);
  assert.throws(() => first.save([]), /other code was built/);
  modified.save([]);
  assert.match(modified.describeReport(), /on uncommitted changes/);
});
