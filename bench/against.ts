/**
 * Implements `npm run bench -- --against COMMIT`, which compares this checkout with another commit.
 * Both builds run at the same time on separate hosts, and take turns test by test. The two results
 * of a test are therefore seconds apart, and their ratio hardly depends on the machine's load.
 */

import { execFileSync } from 'node:child_process';
import { cpSync, existsSync, mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { projectRoot } from '../test/support/vectors.ts';
import { benchmarkImpairedLinks } from './impaired.ts';
import { type BenchmarkOverlayDeps, benchmarkOverlay } from './measure/measure-system.ts';
import type { BenchOptions } from './options.ts';
import { type ComparedResult, compareBuilds, formatComparison } from './report/comparison.ts';
import { BENCH_METRICS, type BenchMetricKey, listFailures } from './sample.ts';
import type { SystemUnderTest } from './system.ts';
import { createVariantOfBuild } from './systems/ours.ts';

const CACHE = join(projectRoot, 'node_modules/.cache/bench-commits');

/** Builds a commit unless it is cached, and returns its `dist` directory. */
export function buildCommit(commit: string): string {
  const git = (...args: string[]): string =>
    execFileSync('git', args, { cwd: projectRoot, encoding: 'utf8' }).trim();
  const hash = git('rev-parse', '--verify', '--end-of-options', `${commit}^{commit}`);
  const cwd = join(CACHE, hash);
  const marker = join(cwd, '.built');
  if (!existsSync(marker)) {
    rmSync(cwd, { recursive: true, force: true });
    mkdirSync(cwd, { recursive: true });
    git('archive', `--output=${join(cwd, 'source.tar')}`, hash);
    execFileSync('tar', ['-xf', 'source.tar'], { cwd });
    for (const args of [['ci'], ['run', 'build', '--ignore-scripts=false']])
      execFileSync('npm', ['--silent', ...args], { cwd, stdio: 'inherit' });
    writeFileSync(marker, '');
  }
  const aegis = join(projectRoot, 'dist/aegis');
  if (existsSync(aegis)) cpSync(aegis, join(cwd, 'dist/aegis'), { recursive: true });
  return join(cwd, 'dist');
}

/** Returns a function that runs the work of its callers one at a time, in order of arrival. */
function createTurns(): NonNullable<BenchmarkOverlayDeps['takeTurn']> {
  let last: Promise<unknown> = Promise.resolve();
  return (work) => {
    const result = last.then(work);
    last = result.catch(() => {});
    return result;
  };
}

/** Measures one build. Throws if a test fails, because the builds would then be out of step. */
async function measure(
  system: SystemUnderTest,
  round: number,
  options: BenchOptions,
  deps: BenchmarkOverlayDeps,
): Promise<ComparedResult[]> {
  const results: ComparedResult[] = [];
  const failures: string[] = [];
  if (!options.impairedOnly) {
    const sample = await benchmarkOverlay(system, round, options, deps);
    failures.push(...listFailures(sample));
    for (const [key, value] of Object.entries(sample.values)) {
      const { label, unit, digits, better } = BENCH_METRICS[key as BenchMetricKey];
      if (value !== null) results.push({ name: `${label}, ${unit}`, value, digits, better });
    }
  }
  if (options.impaired) {
    const sample = await benchmarkImpairedLinks(system, round, options, deps);
    failures.push(...sample.failures);
    for (const [name, value] of Object.entries(sample.megabits))
      results.push({ name: `${name}, Mbit/s`, value, digits: 0, better: 'more' });
  }
  if (failures.length > 0) throw new Error(`${system.label}: ${failures.join('; ')}`);
  return results;
}

/** Prints a comparison for each of our variants. Returns true if any result has regressed. */
export async function benchmarkAgainst(
  commit: string,
  systems: readonly SystemUnderTest[],
  options: BenchOptions,
  deps: BenchmarkOverlayDeps,
): Promise<boolean> {
  const dist = buildCommit(commit);
  let hasRegression = false;
  for (const current of systems.filter(({ group }) => group === 'ours')) {
    const other = createVariantOfBuild(current.id, dist);
    const refusal = await other.refusal?.(options);
    if (refusal) throw new Error(`${commit}: ${refusal}`);
    const rounds: [ComparedResult[], ComparedResult[]][] = [];
    for (let round = 1; round <= options.rounds; round++) {
      const turns = { ...deps, takeTurn: createTurns() };
      const order = round % 2 === 1 ? [current, other] : [other, current];
      const results = await Promise.all(order.map((each) => measure(each, round, options, turns)));
      if (order[0] === other) results.reverse();
      rounds.push(results as [ComparedResult[], ComparedResult[]]);
    }
    const rows = compareBuilds(rounds);
    console.log(`\n${formatComparison(current.label, commit, rows)}`);
    hasRegression ||= rows.some(({ verdict }) => verdict === 'REGRESSION');
  }
  return hasRegression;
}
